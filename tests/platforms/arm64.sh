# The archive for aarch64 on an emulated machine with the processor and the 16 K pages of a Raspberry Pi 5, 1 GB of memory and a slow disk:
# as an agent of a master on x86_64, or as a master. Sourced by archive.sh.
# shellcheck shell=bash disable=SC2154
CONSOLE=$root/var/log/xebec-arm64-console.log
# Slower than an SD card of class A1, which promises 1,500 reads, 500 writes and 10 MB of sequential writes a second.
SD_CARD=throttling.iops-read=1500,throttling.iops-write=100,throttling.bps-read=20000000,throttling.bps-write=10000000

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
    ip tuntap add lan mode tap
    ip address add 192.0.2.1/24 dev lan
    ip link set lan up
}

# boot_arm64 ARGUMENT OF XEBEC... With -icount the machine's clock counts its instructions, so a busy host does not make its timeouts expire.
boot_arm64() {
    qemu-system-aarch64 -machine virt -cpu cortex-a76 -icount shift=1 -m 1G -nodefaults -display none -no-reboot -pidfile "$TMPDIR/qemu.pid" \
        -kernel "$TOOLS/arm64/kernel" -initrd "$TMPDIR/initrd.cpio" \
        -append "quiet panic=-1 norandmaps mitigations=off init_on_alloc=0 cryptomgr.notests -- $*" \
        -drive "file=$TMPDIR/disk.ext4,format=raw,if=virtio,cache=unsafe,$SD_CARD" \
        -netdev tap,id=lan,ifname=lan,script=no,downscript=no -device virtio-net-pci,netdev=lan,romfile= -serial "file:$CONSOLE" -daemonize
}

on_arm64() { busybox nc 192.0.2.2 2222 <<<"{ $*; } 2>&1; exit"; }

wait_for_preflight_checks() {
    eventually grep -E 'Starting Xebec|Kernel panic' "$CONSOLE"
    prints 'Starting Xebec' cat "$CONSOLE"
}

check_console() { ! grep -E 'panicked at |Out of memory' "$CONSOLE" || fail "Xebec panicked, or the machine ran out of memory"; }

run_example_on_arm64() {
    kubectl apply -f packaging/examples/hello.yaml
    kubectl wait deployment/hello --for condition=Available --timeout "${WAIT_TIMEOUT}s"
    kubectl wait job/hello-once --for condition=Complete --timeout "${WAIT_TIMEOUT}s"
    eventually prints 'counted to 10' kubectl logs job/hello-once
    eventually example_responds
    eventually prints 'KernelPageSize: +16 kB' kubectl exec deployment/hello -- cat /proc/1/smaps
}

with_arm64() {
    # shellcheck disable=SC2034
    local WAIT_TIMEOUT=1200 token client
    token=$(openssl rand -hex 16)
    make_arm64_machine
    boot_busybox
    boot_arm64 agent --server https://192.0.2.1:6443 --token "$token"
    # The machine's clock, and with it its heartbeat, is slow while the machine is busy.
    start_server --node-name master --advertise-address 192.0.2.1 --token "$token" --node-monitor-grace-period 10m

    step "The preflight checks pass on aarch64, and the node joins"
    wait_for_preflight_checks
    eventually prints '^pi +Ready' kubectl get nodes --selector kubernetes.io/arch=arm64
    eventually prints '^master +Ready' kubectl get nodes --selector kubernetes.io/arch=amd64

    step "The node runs the example with 16 K pages"
    kubectl cordon master
    run_example_on_arm64

    step "The example responds at its NodePort, and to a pod on x86_64"
    eventually prints 'Hello from' curl -sm 30 --noproxy '*' http://192.0.2.2:30080
    client=$(kubectl get pods --field-selector spec.nodeName=master --output name)
    eventually prints 'Hello from' kubectl exec "$client" -- wget -T 30 -qO- http://hello

    step "A local volume works, and the node reports its usage"
    write_to_volume
    eventually volume_is_kept
    eventually kubectl top node pi
    kubectl get nodes,pods --output wide
    check_console
}

# Prints the name of each Secret that the API has acknowledged, until a request fails.
write_secrets() {
    local n=0
    while kubectl create secret generic "write-$((++n))" --from-literal "n=$n" --request-timeout 30s --output name; do :; done
}

with_arm64_master() {
    # shellcheck disable=SC2034
    local WAIT_TIMEOUT=1200 KUBECONFIG=$TMPDIR/kubeconfig acknowledged=$TMPDIR/acknowledged writer
    mkdir -p "${CONSOLE%/*}"
    trap '[ $? = 0 ] || tail -n 40 "$CONSOLE"' EXIT
    make_arm64_machine
    boot_arm64 server

    step "A master starts on aarch64, and runs the example and a local volume"
    wait_for_preflight_checks
    eventually prints '^healthy$' on_arm64 'xebec status && echo healthy'
    on_arm64 cat /var/lib/xebec/server/admin.kubeconfig >"$KUBECONFIG"
    run_example_on_arm64
    write_to_volume

    step "The power is cut during writes"
    write_secrets >"$acknowledged" &
    writer=$!
    eventually grep -x secret/write-50 "$acknowledged"
    check_console
    kill -KILL "$(<"$TMPDIR/qemu.pid")"
    wait "$writer"
    boot_arm64 server

    step "The master comes back with every acknowledged write, the example and the volume"
    wait_for_preflight_checks
    eventually example_responds
    eventually prints 'Hello from' curl -sm 30 --noproxy '*' http://192.0.2.2:30080
    eventually volume_is_kept
    kubectl get secrets --output name >"$TMPDIR/stored"
    ! grep -vxFf "$TMPDIR/stored" "$acknowledged" || fail "these acknowledged writes are lost"
    eventually prints '^healthy$' on_arm64 'xebec status && echo healthy'
    on_arm64 free -m
    check_console
}
