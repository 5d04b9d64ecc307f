#!/bin/sh
# Installs Xebec's packages from this folder, with those that the machine lacks. It needs no network and starts nothing.
set -eu
fail() { echo "error: $*" >&2; exit 1; }

[ "$(id -u)" = 0 ] || fail "installing needs root: use sudo"
system=$(. /etc/os-release && echo "$ID${VERSION_ID-} $(uname -m)")
[ "$system" = "@SYSTEM@" ] || fail "this bundle is for @SYSTEM@, not $system: with a network, install the .deb, .rpm or .tar.gz"

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
mkdir -p "$work/lists/partial"
ln -s "$(cd "$(dirname "$0")" && pwd)/packages" "$work/packages"
echo "deb [trusted=yes] file:$work/packages ./" >"$work/sources.list"
from_bundle() {
    DEBIAN_FRONTEND=noninteractive apt-get -qq -o "Dir::Etc::SourceList=$work/sources.list" -o Dir::Etc::SourceParts=- \
        -o "Dir::State::lists=$work/lists" -o "Dir::Cache=$work" -o APT::Sandbox::User=root -o DPkg::Lock::Timeout=600 "$@" >"$work/log" 2>&1 ||
        fail "$(tail -n 20 "$work/log")"
}

set -- xebec wireguard-tools
had_containerd=$(command -v containerd || true)
echo "Installing $*"
from_bundle update
from_bundle install --no-install-recommends --no-remove "$@"
# Its package starts a daemon; Xebec runs one of its own.
[ -n "$had_containerd" ] || [ ! -d /run/systemd/system ] || systemctl disable --now --quiet containerd
echo "Done. 'xebec install server' makes this machine the first master."
