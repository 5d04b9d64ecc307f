#!/usr/bin/env bash
# boot.sh NAME: as process 1 of new namespaces, boots systemd in the directory NAME.
set -euo pipefail
mount --rbind "$1" "$1"
cd "$1"
mount -t proc proc proc
# No namespace holds these sysctls. The kubelet is shown files that have what it would write.
for group in fs kernel vm; do mount --bind -o ro proc/sys/$group proc/sys/$group; done
for pair in vm/overcommit_memory=1 vm/panic_on_oom=0 kernel/panic=10 kernel/panic_on_oops=1 \
    kernel/keys/root_maxkeys=1000000 kernel/keys/root_maxbytes=25000000 "kernel/random/boot_id=$(</proc/sys/kernel/random/uuid)"; do
    file=$(mktemp)
    echo "${pair#*=}" >"$file"
    chmod 644 "$file"
    mount --bind "$file" "proc/sys/${pair%=*}"
done
mount -t sysfs -o ro sysfs sys
mount -t tmpfs tmpfs sys/fs/cgroup
while read -r _ point kind options _; do mount -t "$kind" -o "$options,X-mount.mkdir" cgroup ".$point"; done <../cgroups
mount -t tmpfs -o mode=755 tmpfs dev
cp -a /dev/{null,zero,full,random,urandom,tty,loop-control} dev
ln -s pts/ptmx dev/ptmx
ln -s null dev/kmsg
for number in {0..63}; do mknod "dev/loop$number" b 7 "$number"; done
pivot_root . mnt
umount -l /mnt
mount --make-rshared /
exec env -i container=other /lib/systemd/systemd
