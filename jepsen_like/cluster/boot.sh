# Becomes a machine of its own, whose PID 1 is systemd: see machines.py.
# Arguments: its folder, the only part of the disk that it may write to. Needs namespaces of its own.
set -e
folder=$1
read -r init _ </proc/self/stat # what the host calls this process
echo "$init" >"$folder/init"

mount --make-rprivate /
mount -t tmpfs -o mode=755 run /run
mkdir /run/dev /run/folder
mount --bind "$folder" /run/folder
for device in null zero full random urandom tty; do
    : >/run/dev/$device
    mount --bind /dev/$device /run/dev/$device
done
ln -s /proc/self/fd /run/dev/fd
mount --rbind /run/dev /dev

mount --bind "$folder/machine-id" /etc/machine-id
mount --bind "$folder/etc" /etc/systemd
mount --bind "$folder/lib" /usr/lib/systemd/system
for place in /usr/lib/systemd/system-generators /var/log /tmp; do
    mount -t tmpfs -o mode=1777 none $place
done
mkdir -p "$folder"
mount --bind /run/folder "$folder"

# The kernel is the host's, and so are its settings.
mount -t proc proc /proc
mount --bind /proc/sys /proc/sys
mount --bind /sys /sys
mount -t cgroup2 cgroup2 /sys/fs/cgroup
for place in /proc/sys /sys /; do
    mount -o remount,bind,ro $place
done
exec env -i container=kvraft PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin \
    setpriv --bounding-set=-sys_time,-sys_module,-sys_rawio,-sys_boot,-syslog,-net_admin,-audit_control,-audit_read \
    /usr/lib/systemd/systemd --system --log-target=console --show-status=no
