#!/usr/bin/env bash
# The static binary, the node archive and the image. Run by `make test-long PARTS=platforms`.
# It links the test build statically and packs it, unless XEBEC_PACKAGES names the folder of `make package`.
set -euo pipefail
cd "$(dirname "$0")/../.."
. scripts/tools.sh

tools=(podman python3-pip iptables busybox-static mmdebstrap debian-archive-keyring curl openssl procps)
if ! dpkg --status "${tools[@]}" >/dev/null 2>&1; then
    echo "==> Installing ${tools[*]}"
    apt-get update -q >/dev/null
    DEBIAN_FRONTEND=noninteractive apt-get install -y -q --no-install-recommends "${tools[@]}" >/dev/null
fi

# Debian 12's podman-compose cannot give containers fixed addresses.
[ -d "$TOOLS/podman-compose" ] || python3 -m pip install --quiet --no-compile --target "$TOOLS/podman-compose" podman-compose==1.6.0

# Debian 13 has a newer glibc than the one that releases are linked with.
if [ ! -d "$TOOLS/openrc" ]; then
    echo "==> Unpacking a root with OpenRC"
    root=$TOOLS/openrc.part
    rm -rf --one-file-system "$root"
    mkdir -p "$TOOLS"
    mmdebstrap --quiet --mode=chrootless --variant=extract --keyring=/usr/share/keyrings/debian-archive-keyring.gpg \
        --include=base-files,openrc,busybox-static,libc-bin,libnss-myhostname trixie "$root"
    chroot "$root" /usr/bin/busybox --install -s /usr/bin
    mv "$root" "$TOOLS/openrc"
fi

if [ -z "${XEBEC_PACKAGES-}" ]; then
    export XEBEC_PACKAGES=$CARGO_TARGET_DIR/quick/static
    rm -rf "$XEBEC_PACKAGES"
    cargo rustc --profile quick --locked --bin xebec -- -Ctarget-feature=+crt-static -Cstrip=symbols
    BINARY=$CARGO_TARGET_DIR/quick/xebec OUT=$XEBEC_PACKAGES LEVEL=1 FORMATS='node image' packaging/package.sh
fi

status=0
scripts/sandbox.sh tests/platforms/archive.sh busybox || status=1
scripts/sandbox.sh tests/platforms/archive.sh openrc || status=1
scripts/sandbox.sh tests/platforms/image.sh testcontainers compose || status=1
exit $status
