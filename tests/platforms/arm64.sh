# An agent from the archive for aarch64, on an emulated machine with the processor and the 16 K pages of a Raspberry Pi 5.
# Its master runs from the archive for x86_64. Sourced by archive.sh.
# shellcheck shell=bash disable=SC2154
CONSOLE=$root/var/log/xebec-arm64-console.log

# The initrd has busybox and the kernel's modules, and the disk has the archive.
make_arm64_machine() {
    local initrd=$TMPDIR/initrd disk=$TMPDIR/disk
    cp -a "$TOOLS/arm64/initrd" "$initrd"
    install tests/platforms/arm64-init.sh "$initrd/init"
    (cd "$initrd" && find . | busybox cpio -o -H newc >"$initrd.cpio")
    mkdir -p "$disk"/{dev,etc,opt,proc,run,sys,tmp,var/log}
    tar -xzf "$XEBEC_PACKAGES"/xebec-node-*-aarch64.tgz -C "$disk/opt"
    install -D -t "$disk/var/lib/xebec/agent/images" "$disk"/opt/xebec/share/xebec/images/*
    mke2fs -q -t ext4 -d "$disk" "$disk.ext4" 8G
    rm -r "$initrd" "$disk"
}

# boot_arm64 TOKEN. With -icount the machine's clock counts its instructions, so a busy host does not make its timeouts expire.
boot_arm64() {
    qemu-system-aarch64 -machine virt -cpu cortex-a76 -icount shift=1 -m 2G -nodefaults -display none -no-reboot \
        -kernel "$TOOLS/arm64/kernel" -initrd "$TMPDIR/initrd.cpio" \
        -append "quiet panic=-1 norandmaps mitigations=off init_on_alloc=0 cryptomgr.notests XEBEC_TOKEN=$1" \
        -drive "file=$TMPDIR/disk.ext4,format=raw,if=virtio,cache=unsafe" \
        -netdev tap,id=lan,ifname=lan,script=no,downscript=no -device virtio-net-pci,netdev=lan,romfile= -serial "file:$CONSOLE" -daemonize
}

with_arm64() {
    # shellcheck disable=SC2034
    local WAIT_TIMEOUT=1200 token client
    token=$(openssl rand -hex 16)
    ip tuntap add lan mode tap
    ip address add 192.0.2.1/24 dev lan
    ip link set lan up
    make_arm64_machine
    boot_busybox
    boot_arm64 "$token"
    # The machine's clock, and with it its heartbeat, is slow while the machine is busy.
    start_server --node-name master --advertise-address 192.0.2.1 --token "$token" --node-monitor-grace-period 10m

    step "The preflight checks pass on aarch64, and the node joins"
    eventually grep -E 'Starting the agent|Kernel panic' "$CONSOLE"
    prints 'Starting the agent' cat "$CONSOLE"
    eventually prints '^pi +Ready' kubectl get nodes --selector kubernetes.io/arch=arm64
    eventually prints '^master +Ready' kubectl get nodes --selector kubernetes.io/arch=amd64

    step "The node runs the example with 16 K pages"
    kubectl cordon master
    kubectl apply -f packaging/examples/hello.yaml
    kubectl wait deployment/hello --for condition=Available --timeout "${WAIT_TIMEOUT}s"
    kubectl wait job/hello-once --for condition=Complete --timeout "${WAIT_TIMEOUT}s"
    eventually prints 'counted to 10' kubectl logs job/hello-once
    eventually example_responds
    eventually prints 'KernelPageSize: +16 kB' kubectl exec deployment/hello -- cat /proc/1/smaps

    step "The example responds at its NodePort, and to a pod on x86_64"
    eventually prints 'Hello from' curl -sm 30 --noproxy '*' http://192.0.2.2:30080
    client=$(kubectl get pods --field-selector spec.nodeName=master --output name)
    eventually prints 'Hello from' kubectl exec "$client" -- wget -T 30 -qO- http://hello

    step "A local volume works, and the node reports its usage"
    write_to_volume
    eventually volume_is_kept
    eventually kubectl top node pi
    kubectl get nodes,pods --output wide
    ! grep 'panicked at ' "$CONSOLE" || fail "the agent panicked"
}
