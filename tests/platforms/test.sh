#!/usr/bin/env bash
# The static binary, the node archive and the image. Run by `make test-long PARTS=platforms`.
# It links the test build statically and packs it, unless XEBEC_PACKAGES names the folder of `make package`.
set -euo pipefail
cd "$(dirname "$0")/../.."
. scripts/tools.sh
. tests/platforms/setup.sh

install_packages podman netavark aardvark-dns python3-pip iptables busybox-static mmdebstrap debian-archive-keyring curl openssl procps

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

[ -n "${XEBEC_PACKAGES-}" ] || pack_test_build 'node image'

status=0
scripts/sandbox.sh tests/platforms/archive.sh busybox || status=1
scripts/sandbox.sh tests/platforms/archive.sh openrc || status=1
scripts/sandbox.sh tests/platforms/image.sh testcontainers compose k3s_compose || status=1
[ "$(uname -m)" != x86_64 ] || VM_SCENARIOS=image tests/vm/test.sh || status=1
exit $status
