# The README's Install, its example, a HelmChart and its Remove, on a stock machine. Sourced by test.sh.
# The commands are read from the pages, and run in the machine with the kubectl and the helm of the package.
# shellcheck shell=bash

# A bundle installs only on the distribution that has built it. The machine has no container runtime and no nftables.
# shellcheck disable=SC2034
use_stock_disk() {
    [ "$(. /etc/os-release && echo "$ID")" = debian ] || fail "VM_SCENARIOS=$VM_SCENARIOS runs only on Debian"
    SUITE=$(. /etc/os-release && echo "$VERSION_CODENAME")
    DISK=$TOOLS/vm-stock
    PREINSTALLED=curl
}

# block PAGE HEADING: prints the first block of shell commands below the heading.
block() {
    awk -v heading="$2" '
        /^#+ / && !open { below = (substr($0, index($0, " ") + 1) == heading) }
        open && /^```/ { exit }
        open { print }
        below && /^```sh$/ { open = 1 }' "$1" | grep . || fail "$1 has no commands below '$2'"
}

# follow PAGE HEADING [FIRST LINE]: runs those commands in the machine, and stops at the first that fails.
follow() {
    local commands
    commands=$(block "$1" "$2" | tail -n "+${3:-1}")
    step "Following '$2' of $1" run "set -ex; $commands"
}

share_packages() {
    local packages=${XEBEC_PACKAGES:-$CARGO_TARGET_DIR/quick/dist} share=$MACHINE/share
    scripts/build-test-packages.sh
    tar --create --gzip --file "$share/guestbook.tgz" --directory packaging/examples guestbook
    if [ "$VM_SCENARIOS" = bundle ]; then
        cp "$packages"/xebec-bundle-*-x86_64.tar "$share"
        return
    fi
    # The machine has no network, so the bundle's other packages stand in for Debian's mirror.
    cp "$packages"/xebec_*_amd64.deb "$share"
    tar --extract --file "$packages"/xebec-bundle-*-x86_64.tar --directory "$share" --strip-components 1 --exclude 'xebec_*.deb'
    (cd "$share/packages" && dpkg-scanpackages . >Packages 2>/dev/null)
}

check_stock() { step "Checking that the machine has none of the programs" run '! command -v containerd runc nft kubectl helm cc'; }

apply_chart() {
    run "kubectl apply -f - <<END
apiVersion: helm.cattle.io/v1
kind: HelmChart
metadata: {name: guestbook, namespace: kube-system}
spec: {targetNamespace: default, chartContent: $(base64 --wrap 0 "$MACHINE/share/guestbook.tgz")}
END"
}

chart_is_ready() { equal 1 "$(kubectl get statefulset guestbook --output 'jsonpath={.status.readyReplicas}')"; }

check_chart_and_removal() {
    run 'cat /var/lib/xebec/server/admin.kubeconfig' >"$MACHINE/kubeconfig"
    wait_until "all three pods of the example respond at its NodePort" example_responds
    wait_until "a HelmChart is created" apply_chart
    wait_until "the chart's pod is ready" chart_is_ready
    wait_until "helm lists the release" run 'helm list --deployed --short | grep -x guestbook'
    wait_until "xebec status reports no problem" run 'xebec status'
    follow README.md Remove
    step "Checking that the programs and root's kubeconfig are gone" \
        run '! command -v xebec kubectl helm && ! ls -d /root/.kube/config 2>/dev/null && ! ls -d /usr/share/xebec 2>/dev/null'
}

check_bundle() {
    check_stock
    run 'ln -s /mnt/xebec-bundle-*.tar .'
    follow README.md Install
    check_chart_and_removal
}

check_deb() {
    check_stock
    step "Giving apt a mirror" run 'cp /mnt/xebec_*.deb . && echo "deb [trusted=yes] file:/mnt/packages ./" >/etc/apt/sources.list && apt-get update'
    follow docs/install.md 'The deb and the rpm'
    follow README.md Install 2
    check_chart_and_removal
}
