#!/bin/busybox sh
# Process 1 of the machine of arm64.sh, which gives it the arguments for Xebec. If a command fails, the kernel panics.
# shellcheck shell=sh
set -eu
export PATH=/opt/xebec/bin:/bin

# runc cannot start containers in an initrd.
if [ ! -d /opt/xebec ]; then
    /bin/busybox --install -s /bin
    ln -s bin /sbin
    mount -t devtmpfs devtmpfs /dev
    modprobe -a virtio_blk virtio_net crc32c_generic ext4 loop
    mkdir /disk
    mount -t ext4 /dev/vda /disk
    [ -e /disk/init ] || cp -a /bin /sbin /lib /init /disk
    exec switch_root /disk /init "$@"
fi

mount -t devtmpfs devtmpfs /dev
mount -t proc proc /proc
mount -t sysfs sysfs /sys
mount -t cgroup2 cgroup2 /sys/fs/cgroup
mount -t tmpfs tmpfs /run
mount --make-rshared /
ln -sfn ../run /var/run
hostname pi
echo '127.0.0.1 localhost' >/etc/hosts
echo 'nameserver 192.0.2.1' >/etc/resolv.conf
ip link set lo up
ip link set eth0 up
ip address add 192.0.2.2/24 dev eth0
ip route add default via 192.0.2.1

# The test's shell. The machine's only network ends in the test's sandbox.
nc -ll -p 2222 -e /bin/sh &

# Without a master, because this machine's clock falls behind the master's.
xebec check
echo "Starting Xebec"
xebec "$@" &
wait $!
