#!/bin/sh
# The first process of the node's new namespaces. Usage: boot.sh FILE-SYSTEM BASE-IMAGE PROGRAMS ADDRESS HIERARCHY...
# It runs in the node's folder, prints "up", and exits when its standard input is closed. That ends the whole node.
set -eu
lower=$1 base=$2 programs=$3 address=$4
shift 4

mkdir root changes work var-lib
mount -t overlay -o "lowerdir=$lower,upperdir=changes,workdir=work" none root
cd root
mount --bind ../var-lib var/lib  # image layers cannot be stored on an overlay
mount --bind -o ro,X-mount.mkdir "$base" opt/base
mount --bind -o ro,X-mount.mkdir "$programs" opt/kubernetes
mount -t proc none proc
mount -t sysfs -o ro none sys
for place in run dev sys/fs/cgroup; do mount -t tmpfs -o mode=755 none $place; done
mount -t tmpfs -o X-mount.mkdir none dev/shm
mount -t devpts -o X-mount.mkdir,newinstance,ptmxmode=666 none dev/pts

# In a cgroup namespace, these mounts show only the node's own groups.
for hierarchy; do
  if [ "$hierarchy" = unified ]; then
    mount -t cgroup2 none sys/fs/cgroup
    sed -E 's/[^ ]+/+&/g' sys/fs/cgroup/cgroup.controllers >sys/fs/cgroup/cgroup.subtree_control
    continue
  fi
  mount -t cgroup -o "X-mount.mkdir,$hierarchy" none "sys/fs/cgroup/$hierarchy"
  for controller in $(echo "$hierarchy" | tr , ' '); do
    [ "$controller" = "$hierarchy" ] || ln -s "$hierarchy" "sys/fs/cgroup/$controller"
  done
done

cp -a /dev/null /dev/zero /dev/full /dev/random /dev/urandom /dev/tty dev
cp -a /dev/null dev/kmsg  # the kubelet must open it, but has no use for the machine's log
cp -P /dev/fd /dev/stdin /dev/stdout /dev/stderr dev
ln -s pts/ptmx dev/ptmx

# Only the network's parameters belong to a namespace. The others become read-only, and the kubelet reads the values
# that it insists on from plain files.
mount --bind proc/sys/net proc/sys/net
mount --rbind proc/sys proc/sys
mount -o remount,bind,ro proc/sys
while read -r name value; do
  echo "$value" >"run/${name##*/}"
  mount --bind "run/${name##*/}" "proc/sys/$name"
done <<END
vm/overcommit_memory 1
vm/panic_on_oom 0
kernel/panic 10
kernel/panic_on_oops 1
kernel/keys/root_maxkeys 1000000
kernel/keys/root_maxbytes 25000000
END

# There is no default route, and no link to the machine.
ip link set lo up
ip link add pods address 02:00:00:00:00:01 up type bridge
ip address add "$address/24" dev pods
ip route add 10.96.0.0/12 dev pods  # Services
echo 1 >proc/sys/net/ipv4/ip_forward
hostname node1
printf '127.0.0.1 localhost\n%s node1\n' "$address" >etc/hosts
echo "nameserver $address" >etc/resolv.conf

pivot_root . mnt
exec chroot . sh -ec 'umount --lazy /mnt; mount --make-rshared /; echo up; exec catatonit -- cat'
