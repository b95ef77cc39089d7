# Boots a Debian whose PID 1 is systemd; see debian.py. Must run in new namespaces.
# Arguments: the unpacked system, the host's directory, the PID that holds the LAN's network
# namespace, the host's number, and the command that starts systemd.
set -e
system=$1 directory=$2 lan=$3 number=$4
shift 4
read -r init _ </proc/self/stat # the PID of this process outside
echo "$init" >"$directory/init"

# The MAC address survives a reboot, so the other hosts' ARP caches stay valid.
nsenter --net --target "$lan" ip link add "h$number" up master lan type veth \
    peer name eth0 address "$(printf 02:00:00:00:00:%02x "$number")" netns 1
ip link set lo up
ip link set eth0 up
ip address add "10.0.0.$number/24" dev eth0
ip route add default via 10.0.0.254
# A new network namespace inherits this setting.
echo 0 >/proc/sys/net/ipv4/ip_forward

mount --make-rprivate /
cd "$directory"
mkdir -p changes work root
mount -t overlay -o "lowerdir=$system,upperdir=changes,workdir=work" overlay root
# The layers of images are overlays too, which cannot be stored in an overlay.
for store in docker containerd; do
    [ -d root/var/lib/$store ] || continue
    mkdir -p $store
    mount --bind $store root/var/lib/$store
done
cd root
mount -t proc proc proc
mount -t sysfs -o ro sysfs sys
mount -t cgroup2 cgroup2 sys/fs/cgroup
mount -t tmpfs -o mode=755 dev dev
mount -t tmpfs -o mode=755 run run

# The kernel is shared, and only its network settings belong to a namespace.
mount --bind proc/sys proc/sys
mount --bind proc/sys/net proc/sys/net
mount -o remount,bind,ro proc/sys
for place in proc/sysrq-trigger proc/irq proc/bus; do
    [ ! -e $place ] || mount --bind -o ro $place $place
done
cat proc/sys/kernel/random/uuid >run/boot_id
mount --bind -o ro run/boot_id proc/sys/kernel/random/boot_id

mkdir dev/net dev/pts dev/shm
cp -a /dev/null /dev/zero /dev/full /dev/random /dev/urandom /dev/tty dev
mknod -m 666 dev/net/tun c 10 200
mount -t devpts -o newinstance,ptmxmode=666,mode=620,gid=5 devpts dev/pts
ln -s pts/ptmx dev/ptmx
ln -s /proc/self/fd dev/fd

pivot_root . mnt
cd /
hash -r
umount -l mnt
mount --make-rshared /
exec "$@"
