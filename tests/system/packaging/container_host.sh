# Boots the host of container_host.py, which then runs the commands on its standard input. Must run
# in new namespaces. Arguments: the installed system, an empty directory, the clone and an address.
set -e
cd "$2"
mkdir changes work root state
mount -t overlay -o "lowerdir=$1,upperdir=changes,workdir=work" overlay root
# The layers of images are overlays too, which cannot be stored in an overlay.
mount --bind state root/var/lib
cd root
mkdir clone
mount --bind "$3" clone
mount --rbind /dev dev
mount -t tmpfs run run
mount -t proc proc proc
mount -t sysfs -o ro sysfs sys
mount -t tmpfs cgroups sys/fs/cgroup
while IFS=: read -r _ controllers _; do
    [ -n "$controllers" ] || continue
    mkdir "sys/fs/cgroup/${controllers#name=}"
    mount -t cgroup -o "$controllers" cgroup "sys/fs/cgroup/${controllers#name=}"
done </proc/self/cgroup

echo node >proc/sys/kernel/hostname
# Only the network's kernel settings belong to a namespace, so protect the others.
for settings in proc/sys/*; do
    [ "$settings" = proc/sys/net ] || mount --bind -o ro "$settings" "$settings"
done
# The kubelet exits unless it reads these values, or can write them.
pretend() { echo "$2" >"run/${1##*/}" && mount --bind "run/${1##*/}" "proc/sys/$1"; }
pretend kernel/panic 10
pretend kernel/panic_on_oops 1
pretend vm/overcommit_memory 1

echo 1 >proc/sys/net/ipv4/ip_forward
ip link set lo up
ip address add "$4" dev lo
cp --remove-destination /etc/resolv.conf etc
echo "127.0.0.1 localhost node" >etc/hosts
pivot_root . mnt
umount -l mnt
mount --make-rshared /
exec env -i HOME=/root PATH=/usr/sbin:/usr/bin:/opt/conda/bin catatonit -- sh
