# A Debian machine under QEMU: Debian's kernel, systemd, cgroup v2, AppArmor, DHCP. Sourced, not run.
#
# $MACHINE is an empty folder for the overlay of its disk, console.log, and `share`, which is /mnt in the machine. The caller runs in
# mount and PID namespaces of its own, which take the network namespace and QEMU with them. The only device in that network namespace
# is the loopback, where QEMU forwards SSH, the API and the example's NodePort.

# The folder of the cached disk, its release of Debian, and the packages that it has beside those of the system.
DISK=$TOOLS/vm
SUITE=trixie
PREINSTALLED='e2fsprogs ca-certificates containerd runc containernetworking-plugins nftables socat podman wireguard-tools'

install_qemu() {
    local tool updated= tools=(qemu-system-x86 qemu-utils mmdebstrap debian-archive-keyring e2fsprogs openssh-client iproute2 binutils podman)
    for tool in "${tools[@]}"; do
        # One at a time: QEMU's installation removes a qemu-utils of another version.
        [ "$(dpkg-query --show --showformat '${db:Status-Status}' "$tool" 2>/dev/null)" != installed ] || continue
        echo "==> Installing $tool"
        [ -n "$updated" ] || apt-get update -q >/dev/null
        updated=yes
        DEBIAN_FRONTEND=noninteractive apt-get install -y -q --no-install-recommends "$tool" >/dev/null || fail "cannot install $tool"
    done
}

# make_disk FOLDER: writes the disk, its kernel and initrd, and root's SSH key there.
make_disk() {
    local root=$MACHINE/root extra=$MACHINE/extra
    put() { install -D -m 644 /dev/stdin "$extra/$1"; }
    ssh-keygen -q -t ed25519 -N '' -C '' -f "$1/key"
    put root/.ssh/authorized_keys <"$1/key.pub"
    put etc/hosts <<<$'127.0.0.1 localhost\n127.0.1.1 vm\n::1 localhost'
    put etc/fstab <<<$'/dev/vda / ext4 defaults 0 1\nshare /mnt 9p ro,trans=virtio,msize=512000 0 0'
    put etc/systemd/network/50-lan.network <<<$'[Match]\nName=en*\n[Network]\nDHCP=ipv4'
    # A small initrd is unpacked sooner under emulation.
    put etc/initramfs-tools/conf.d/small <<<$'MODULES=list\nRESUME=none\nFSTYPE=ext4'
    put etc/initramfs-tools/modules <<<$'virtio_pci\nvirtio_blk\ncrc32c_generic\next4'
    mmdebstrap --quiet --variant=apt --keyring=/usr/share/keyrings/debian-archive-keyring.gpg --dpkgopt=force-confold \
        --setup-hook="sync-in '$extra' /" \
        --include='linux-image-amd64 initramfs-tools zstd systemd-sysv systemd-resolved libpam-systemd udev dbus apparmor kmod procps' \
        --include="openssh-server iproute2 $PREINSTALLED" "$SUITE" "$root"
    echo vm >"$root/etc/hostname"
    ln -sf ../run/systemd/resolve/stub-resolv.conf "$root/etc/resolv.conf"
    chroot "$root" systemctl --quiet enable systemd-networkd systemd-resolved
    # These only lengthen each boot, as do AppArmor's profiles of desktop programs.
    chroot "$root" systemctl --quiet mask apt-daily{,-upgrade}.timer e2scrub_{all.timer,reap.service} ldconfig.service user@0.service \
        modprobe@{drm,efi_pstore,configfs,fuse}.service {getty@tty1,getty-static,serial-getty@ttyS0}.service \
        podman{,-auto-update,-clean-transient,-restart}.service
    find "$root/etc/apparmor.d" -maxdepth 1 -type f ! -name runc -delete
    cp "$root"/boot/vmlinuz-* "$1/kernel"
    cp "$root"/boot/initrd.img-* "$1/initrd"
    mke2fs -q -t ext4 -d "$root" "$1/disk" 8G >/dev/null
    rm -rf --one-file-system "$root" "$extra"
}

# Under nested virtualization /dev/kvm may open, and still run no kernel. Without a disk, a kernel that runs ends in this panic.
kvm_works() {
    local console
    console=$(timeout --signal KILL --foreground 30 qemu-system-x86_64 -accel kvm -cpu host -m 512M -nodefaults -display none -no-reboot \
        -serial stdio -kernel "$DISK/kernel" -append 'console=ttyS0 panic=-1' </dev/null 2>&1) || return 1
    [[ $console = *'Unable to mount root fs'* ]]
}

# The disk in the cache is built again when its recipe changes.
cache_disk() {
    local recipe
    recipe=$({ declare -f make_disk && echo "$SUITE $PREINSTALLED"; } | sha256sum)
    if [ "$(cat "$DISK/.installed" 2>/dev/null)" != "$recipe" ]; then
        echo "==> Building the disk of Debian $SUITE in $DISK"
        mkdir "$MACHINE/new"
        make_disk "$MACHINE/new"
        rm -rf "$DISK"
        mv "$MACHINE/new" "$DISK"
        sync --file-system "$DISK"
        echo "$recipe" >"$DISK/.installed"
    fi
}

# A machine that has never booted.
build() {
    cache_disk
    qemu-img create -q -f qcow2 -F raw -b "$DISK/disk" "$MACHINE/overlay"
    mkdir "$MACHINE/share"
    touch "$MACHINE/network"
    unshare --net="$MACHINE/network" ip link set lo up
    if kvm_works; then
        echo "==> The machine uses KVM"
        processor=(-accel kvm -cpu host -smp 2)
    else
        echo "==> KVM does not work here: the machine is emulated"
        # With -icount the machine's clock counts its instructions, so a busy host does not make its timeouts expire.
        processor=(-accel tcg -cpu Nehalem -smp 1 -icount shift=1)
    fi
}

# beside COMMAND...: runs it on the host, in the machine's network namespace.
beside() { nsenter --net="$MACHINE/network" -- "$@"; }

# Returns at once; `run true` succeeds when the machine is up.
boot() {
    local port forward=
    for port in 22 6443 30080; do forward+=",hostfwd=tcp:127.0.0.1:$port-:$port"; done
    # With random addresses QEMU would translate each program and library again whenever it starts.
    beside qemu-system-x86_64 "${processor[@]}" -machine q35,sata=off,smbus=off -m 3G -nodefaults -display none \
        -kernel "$DISK/kernel" -initrd "$DISK/initrd" \
        -append 'root=/dev/vda console=ttyS0 norandmaps mitigations=off init_on_alloc=0 cryptomgr.notests' \
        -drive "file=$MACHINE/overlay,format=qcow2,if=virtio" -device virtio-rng-pci \
        -netdev "user,id=lan,ipv6=off$forward" -device virtio-net-pci,netdev=lan,romfile= \
        -virtfs "local,path=$MACHINE/share,mount_tag=share,security_model=none,readonly=on" \
        -chardev "file,id=console,path=$MACHINE/console.log,append=on" -serial chardev:console -daemonize -pidfile "$MACHINE/pid"
}

# run COMMAND: runs it as root in the machine, for at most $COMMAND_TIMEOUT seconds.
run() {
    beside timeout --foreground "$COMMAND_TIMEOUT" ssh -n -F /dev/null -i "$DISK/key" -o BatchMode=yes -o LogLevel=ERROR \
        -o StrictHostKeyChecking=no -o UserKnownHostsFile=/dev/null -o KexAlgorithms=curve25519-sha256 -o ConnectTimeout=30 \
        root@127.0.0.1 "$@"
}

# The machine loses what is only in its page cache.
cut_power() {
    local pid
    pid=$(<"$MACHINE/pid")
    kill -KILL "$pid"
    while kill -0 "$pid" 2>/dev/null; do sleep 0.1; done
}
