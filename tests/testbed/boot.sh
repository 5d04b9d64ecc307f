#!/bin/sh
# boot.sh FOLDER: boots systemd in FOLDER/root, with processes, mounts, devices and cgroups of its own.
set -eu
folder=$1

if [ $$ != 1 ]; then
    grep -E '^\S+ /sys/fs/cgroup\S* cgroup2? ' /proc/mounts >"$folder/cgroups"
    while read -r _ point _; do
        own=$point/${folder##*/}
        mkdir "$own"
        [ "${point##*/}" != cpuset ] || cp "$point/cpuset.cpus" "$point/cpuset.mems" "$own"
        echo $$ >"$own/cgroup.procs"
    done <"$folder/cgroups"
    exec unshare --pid --mount --uts --ipc --cgroup --kill-child sh "$0" "$@"
fi

cd "$folder/root"
mount -t proc proc proc
# No namespace holds these sysctls.
for group in fs kernel vm; do mount --bind -o ro proc/sys/$group proc/sys/$group; done
cat /proc/sys/kernel/random/uuid >"$folder/boot_id"
mount --bind -o ro "$folder/boot_id" proc/sys/kernel/random/boot_id
mount -t sysfs -o ro sysfs sys
mount -t tmpfs tmpfs sys/fs/cgroup
while read -r _ point kind options _; do
    mkdir -p ".$point"
    mount -t "$kind" -o "$options" cgroup ".$point"
done <"$folder/cgroups"
mount -t tmpfs -o mode=755 tmpfs dev
cp -a /dev/null /dev/zero /dev/full /dev/random /dev/urandom /dev/tty dev
ln -s pts/ptmx dev/ptmx
# For local volumes. The kernel creates loop devices on demand, but only in the host's /dev.
cp -a /dev/loop-control dev
for number in $(seq 0 63); do mknod "dev/loop$number" b 7 "$number"; done
# These would change the kernel that the tests run on, or look for a network.
for unit in systemd-sysctl.service systemd-binfmt.service systemd-modules-load.service systemd-remount-fs.service \
    proc-sys-fs-binfmt_misc.automount getty.target timers.target; do
    ln -sf /dev/null "etc/systemd/system/$unit"
done
pivot_root . mnt
umount -l /mnt
mount --make-rshared /
exec env -i container=other /lib/systemd/systemd
