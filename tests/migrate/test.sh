#!/usr/bin/env bash
# test.sh PROGRAMS [kubeadm] [k3s]: moves clusters in by the commands of docs/import.md, on machines that boot systemd.
# PROGRAMS is the directory with xebec, testbed and csi-driver. Needs root and scripts/setup-slow-tests.sh.
set -euo pipefail
here=$(dirname "$(realpath "$0")")
PROGRAMS=$(realpath "$1") TOOLS=${XDG_CACHE_HOME:-$HOME/.cache}/xebec
export PROGRAMS TOOLS
shift
[ $# -gt 0 ] || set -- kubeadm k3s
[ -x "$TOOLS/kubernetes/bin/kubeadm" ] || { echo "error: kubeadm is missing: install micromamba, and run scripts/setup-slow-tests.sh" >&2; exit 1; }

root=$TOOLS/node-root
included=systemd,dbus,iproute2,procps,containerd,runc,containernetworking-plugins,iptables,nftables
if [ "$(cat "$root/.installed" 2>/dev/null)" != "$included" ]; then
    echo "==> Making the root of a node"
    rm -rf --one-file-system "$root"
    unshare --mount mmdebstrap --quiet --variant=minbase --include="$included" \
        --keyring=/usr/share/keyrings/debian-archive-keyring.gpg bookworm "$root"
    echo "$included" >"$root/.installed"
fi
for scenario; do "$here/../../scripts/sandbox.sh" bash "$here/$scenario.sh"; done
