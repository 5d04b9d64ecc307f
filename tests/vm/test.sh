#!/usr/bin/env bash
# A master on a virtual machine with Debian 13: systemd's cgroups, SCTP, graceful shutdown, a power cut and a full disk.
# Then an agent on the same machine, which boots without a master. VM_SCENARIOS=master or VM_SCENARIOS=offline runs one of the two.
# VM_SCENARIOS=image runs the container image instead, which XEBEC_PACKAGES must hold.
# VM_SCENARIOS=bundle or VM_SCENARIOS=deb follows the README on a stock machine instead.
# VM_SCENARIOS=wireguard installs nothing, and runs the network's kernel tests of WireGuard.
# It packs the test build, or installs the deb in the folder that XEBEC_PACKAGES names. Run by `make test-long PARTS=vm`.
set -euo pipefail
cd "$(dirname "$0")/../.."
. scripts/tools.sh
. tests/testbed/testbed.sh
. tests/vm/image.sh
. tests/vm/machine.sh
. tests/vm/node.sh
. tests/vm/offline.sh
. tests/vm/readme.sh
. tests/vm/shutdown.sh
. tests/vm/wireguard.sh

: "${VM_SCENARIOS:=master offline}"
[[ $VM_SCENARIOS != @(bundle|deb) ]] || use_stock_disk

# In seconds, for emulation on a busy host.
WAIT_TIMEOUT=1200
POLL_SECONDS=3
COMMAND_TIMEOUT=1200
JOURNAL_TIMEOUT=180

# step WHAT COMMAND...: the command must succeed.
step() {
    local start=$SECONDS
    last_step=$1
    echo "==> $1"
    "${@:2}"
    echo "    took $((SECONDS - start)) s"
}

wait_until() { step "Waiting until $1" eventually "${@:2}"; }

# equal EXPECTED ACTUAL
equal() { [ "$1" = "$2" ] || { echo "expected '$1', got '$2'"; return 1; }; }

# On the host, where it is not emulated.
kubectl() {
    beside timeout --foreground 120 kubectl --kubeconfig "$MACHINE/kubeconfig" --cache-dir "$MACHINE/kube-cache" \
        --server "https://127.0.0.1:${API_PORT:-6443}" "$@"
}

print_journal() {
    [ -e "$MACHINE/console.log" ] || return 0
    echo "==> The end of the machine's console"
    tail -n 50 "$MACHINE/console.log"
    echo "==> The machine's journal"
    COMMAND_TIMEOUT=$JOURNAL_TIMEOUT run 'journalctl --no-pager --no-hostname --lines 3000' || true
    [ ! -s "$MACHINE/kubeconfig" ] || kubectl get nodes,pods,pvc,events --output wide || true
}

share_files() {
    scripts/build-test-packages.sh
    cp "${XEBEC_PACKAGES:-$CARGO_TARGET_DIR/quick/dist}"/xebec_*_amd64.deb "$MACHINE/share/xebec.deb"
    scripts/build-example-image.sh "$MACHINE/share/xebec-example.tar"
}

boot_id() { cat "$MACHINE/boot-id" 2>/dev/null; }

has_new_boot_id() {
    local id
    id=$(COMMAND_TIMEOUT=60 run 'cat /proc/sys/kernel/random/boot_id') && [ "$id" != "$(boot_id)" ] && echo "$id" >"$MACHINE/boot-id"
}

wait_for_boot() { wait_until "the machine has booted" has_new_boot_id; }

# The boot ID shows that the status is not the one from before the reboot.
node_is_ready() {
    equal "$(boot_id) True" "$(kubectl get node vm --output 'jsonpath={.status.nodeInfo.bootID} {.status.conditions[?(@.type=="Ready")].status}')"
}

# Each pod puts its name into the page.
example_responds() {
    local pages
    pages=$(beside curl --disable --silent --show-error --fail --fail-early --noproxy '*' --max-time 30 'http://127.0.0.1:30080/?[1-20]') &&
        equal 3 "$(sort -u <<<"$pages" | grep -c '^Hello from Xebec from hello-')"
}

# Only this file is synced: the rest of the machine's page cache is still there to be lost.
write_to_volume() { kubectl exec writer -- sh -c "echo $(boot_id) | dd of=/data/boot-$(boot_id) conv=fsync"; }

volume_has_data() { equal "$(sort -u "$MACHINE/written")" "$(kubectl exec writer -- sh -c 'sort /data/boot-*')"; }

# Each boot finds the files of all earlier ones, and adds its own.
check_workloads() {
    wait_until "all three pods of the example respond at its NodePort" example_responds
    [ ! -e "$MACHINE/written" ] || wait_until "the volume has the data of every earlier boot" volume_has_data
    wait_until "a pod has synced a file to its volume" write_to_volume
    boot_id >>"$MACHINE/written"
}

check_recovery() {
    wait_for_boot
    wait_until "the node is Ready" node_is_ready
    check_workloads
}

install_deb() {
    step "Installing the deb" run 'dpkg --install /mnt/xebec.deb && install -D -m 644 -t /var/lib/xebec/agent/images /mnt/xebec-example.tar'
}

install_xebec() {
    step "Checking that it has cgroup v2" run 'test -e /sys/fs/cgroup/cgroup.controllers'
    install_deb
    step "xebec install server" run 'xebec install server'
    run 'cat /var/lib/xebec/server/admin.kubeconfig' >"$MACHINE/kubeconfig"
    wait_until "the node is Ready" node_is_ready
    wait_until "the example and a pod with a volume are applied" kubectl apply -f packaging/examples/hello.yaml -f tests/vm/volume.yaml
    check_workloads
}

# Debian's own containerd.service keeps running.
nothing_is_left() {
    local left
    left=$(run '
        ls -d /etc/xebec /var/lib/xebec/* /etc/systemd/system/*.wants/xebec-* 2>/dev/null
        pgrep --list-full "xebec|containerd-shim|httpd|pause|sleep"
        pgrep --list-full containerd | grep xebec
        { cat /proc/mounts; losetup --list; ip -brief link; ip netns list; nft list tables; } | grep -iE "xebec|kubelet|cni-|veth"
        true') && equal '' "$left"
}

check_master() {
    install_xebec
    check_cgroups
    check_sctp
    check_cancelled_shutdown
    check_reboot

    # The next boots are those of a minimal Debian.
    step "Removing D-Bus and logind" run 'systemctl --quiet mask dbus.socket dbus.service systemd-logind.service && sync /etc/systemd/system'
    step "Cutting the power" cut_power
    boot
    check_recovery
    check_reboot
    check_full_disk
}

if [[ $$ != 1 || ${1-} != --init ]]; then
    [ $EUID = 0 ] || fail "this test needs root"
    [ "$(uname -m)" = x86_64 ] || fail "this test runs only on x86_64"
    install_qemu
    mkdir -p "$TOOLS/vm-tmpfs"
    # However this shell ends, the kernel ends the namespaces, and with them all processes and the tmpfs.
    setpriv --pdeathsig KILL unshare --mount --pid --kill-child --mount-proc tests/vm/test.sh --init &
    wait $!
    exit
fi

MACHINE=$TOOLS/vm-tmpfs
mount -n -t tmpfs -o mode=755 tmpfs "$MACHINE"
export TMPDIR=$MACHINE
trap '[ $? = 0 ] || { print_journal >&2; fail "the last step was: ${last_step-}"; }' EXIT

step "Preparing the machine" build
case $VM_SCENARIOS in
image) ;;
wireguard) step "Preparing the network's tests" share_network_tests ;;
bundle | deb) step "Preparing the packages" share_packages ;;
*) step "Preparing the deb and the example's image" share_files ;;
esac
boot
wait_for_boot
for scenario in $VM_SCENARIOS; do
    "check_$scenario"
    [ "$scenario" != wireguard ] || continue
    [[ $scenario = @(image|bundle|deb) ]] || step "xebec uninstall --purge" run 'xebec uninstall --purge'
    wait_until "no file, process, mount, device or rule of Xebec is left" nothing_is_left
done
step "Checking that Xebec never panicked" run '! journalctl --no-pager --identifier xebec | grep "panicked at "'
echo "==> Passed in $SECONDS s"
