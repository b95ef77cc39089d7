# Boots a Debian whose PID 1 is systemd; see debian.py. Must run in new namespaces.
# Arguments: the directory of the unpacked system, and an empty directory for the overlay.
set -e
read -r init _ </proc/self/stat # the PID of this process on the host
echo "$init" >"$2/init"

mount --make-rprivate /
mkdir -p "$2/changes" "$2/work" "$2/root"
mount -t overlay -o "lowerdir=$1,upperdir=$2/changes,workdir=$2/work" overlay "$2/root"
cd "$2/root"
mount -t proc proc proc
mount -t sysfs sysfs sys
mount -t cgroup2 cgroup2 sys/fs/cgroup
mount -t tmpfs -o mode=755 dev dev
for device in null zero full random urandom tty; do
    : >dev/$device
    mount --bind /dev/$device dev/$device
done
ln -s /proc/self/fd dev/fd
mkdir dev/pts dev/shm
mount -t devpts -o newinstance,ptmxmode=666 devpts dev/pts
ln -s pts/ptmx dev/ptmx
mount -t tmpfs -o mode=755 run run
ip link set lo up
ip link add eth0 type veth peer name nobody # a network without other hosts
ip address add 192.0.2.1/24 dev eth0
ip link set eth0 up
ip link set nobody up
ip route add default via 192.0.2.2
pivot_root . mnt
umount -l mnt
exec env -i container=kvraft PATH=/usr/sbin:/usr/bin:/sbin:/bin \
    /usr/lib/systemd/systemd --system --log-target=console --show-status=no
