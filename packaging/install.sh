#!/bin/sh
# Downloads a release of Xebec, checks it, and installs it with apt-get or dnf, or else into /opt/xebec. Arguments go to `xebec install`:
#
#   curl -fsSL URL/install.sh | sh -s - server
#   curl -fsSL URL/install.sh | XEBEC_TOKEN=K10… sh -s - agent --server https://MASTER:6443
#
# XEBEC_URL names another folder with a release's files, such as a mirror.
set -eu

fail() { echo "error: $*" >&2; exit 1; }
download() { curl --fail --silent --show-error --location --retry 3 --output "$1" "$url/$1" || fail "cannot download $url/$1"; }

# Waits up to ten minutes for another apt, such as the daily update. DPkg::Lock::Timeout does not cover the locks of lists and archives.
apt_get() {
    for _ in $(seq 120); do
        status=0
        LC_ALL=C DEBIAN_FRONTEND=noninteractive apt-get "$@" 2>errors || status=$?
        if [ "$status" = 0 ] || ! grep -q 'Could not get lock' errors; then break; fi
        echo "Waiting for another run of apt to end"
        sleep 5
    done
    cat errors >&2
    return "$status"
}

# Succeeds unless the node archive is in use, or no repository has a program that the rpm needs, as on RHEL 10. A failure of dnf decides
# nothing: it could put the archive on a machine that is meant to have the rpm.
takes_rpm() {
    if rpm --quiet --query xebec; then return 0; fi
    if [ -e /opt/xebec ]; then return 1; fi
    for program in runc containerd containernetworking-plugins; do
        if rpm --quiet --query --whatprovides "$program"; then continue; fi
        providers=$(dnf --quiet --assumeyes repoquery --whatprovides "$program" </dev/null) || fail "dnf cannot read its repositories"
        if [ -z "$providers" ]; then
            echo "No repository has $program, so Xebec is installed from its node archive, which brings it."
            return 1
        fi
    done
}

unpack() {
    mkdir -p /opt || return
    if ! selinuxenabled 2>/dev/null; then tar -xzf "$1" -C /opt; return; fi
    # The rpm requires this policy, without which containers do not start.
    if command -v dnf >/dev/null; then dnf install --assumeyes container-selinux || return; fi
    tar -xzf "$1" -C /opt && restorecon -R /opt/xebec/
}

# A function, so that a download of this file that breaks off runs nothing.
main() {
    # The release workflow fills this in.
    url=${XEBEC_URL:-@RELEASE_URL@}
    case $url in @*) fail "this copy belongs to no release: set XEBEC_URL to a folder with the files of 'make package'" ;; esac
    [ "$(id -u)" = 0 ] || fail "installing needs root: pipe into 'sudo sh'"
    xebec=xebec
    if command -v apt-get >/dev/null; then
        pattern="xebec_.*_$(dpkg --print-architecture)\.deb"
    elif command -v dnf >/dev/null && takes_rpm; then
        pattern="xebec-.*\.$(uname -m)\.rpm"
    else
        pattern="xebec-node-.*-$(uname -m)\.tgz"
        xebec=/opt/xebec/bin/xebec
    fi

    work=$(mktemp -d)
    trap 'rm -rf "$work"' EXIT
    chmod 755 "$work"
    cd "$work"
    download SHA256SUMS
    line=$(grep -x "[0-9a-f]*  $pattern" SHA256SUMS) || fail "$url has no package for $(uname -m)"
    package=${line##* }
    echo "Downloading $package"
    download "$package"
    echo "$line" | sha256sum -c >/dev/null 2>&1 || fail "$package does not match its checksum; nothing was installed"

    case $package in
    *.deb) apt_get update -qq && apt_get install --yes --no-install-recommends "./$package" ;;
    *.rpm) dnf install --assumeyes "./$package" ;;
    *.tgz) unpack "$package" ;;
    esac </dev/null || fail "cannot install $package"
    if [ $# -gt 0 ]; then
        "$xebec" install "$@" </dev/null
    else
        echo "Done. '$xebec install server' makes this machine the first master."
    fi
}

main "$@"
