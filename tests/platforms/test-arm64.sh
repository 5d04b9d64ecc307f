#!/usr/bin/env bash
# An emulated ARM machine, as a master and then as a node of a master on this one. Run by `make test-long PARTS=arm64`.
# It cross-compiles a release, unless XEBEC_PACKAGES names a folder with the node archives of both architectures.
set -euo pipefail
cd "$(dirname "$0")/../.."
. scripts/tools.sh
. tests/platforms/setup.sh

[ "$(uname -m)" = x86_64 ] || { echo "error: this test runs only on x86_64" >&2; exit 1; }
install_packages qemu-system-arm busybox-static mmdebstrap debian-archive-keyring e2fsprogs curl openssl

if [ ! -d "$TOOLS/arm64" ]; then
    echo "==> Unpacking Debian's arm64 kernel with 16 K pages"
    new=$TOOLS/arm64.part
    rm -rf --one-file-system "$new"
    mkdir -p "$new"/initrd/{bin,dev}
    mmdebstrap --quiet --mode=chrootless --variant=extract --keyring=/usr/share/keyrings/debian-archive-keyring.gpg \
        --architectures=arm64 --include=linux-image-arm64-16k,busybox-static trixie "$new/root"
    (
        cd "$new/root/usr"
        cp ../boot/vmlinuz-* "$new/kernel"
        cp bin/busybox "$new/initrd/bin"
        cp -a --parents lib/modules/*/kernel/{crypto,lib,net,fs/{ext4,jbd2,mbcache.*,overlayfs}} \
            lib/modules/*/kernel/drivers/{block/{loop,virtio_blk}.*,net/{vxlan,{net_failover,veth,virtio_net}.*}} "$new/initrd"
        busybox depmod -b "$new/initrd" "$(basename lib/modules/*)"
    )
    rm -rf --one-file-system "$new/root"
    mv "$new" "$TOOLS/arm64"
fi

if [ -z "${XEBEC_PACKAGES-}" ]; then
    pack_test_build node
    GATEWAY_API=$(gateway_api_for_tests) ARCH=aarch64 OUT=$XEBEC_PACKAGES LEVEL=1 FORMATS=node packaging/package.sh
fi
scripts/sandbox.sh tests/platforms/archive.sh arm64_master
scripts/sandbox.sh tests/platforms/archive.sh arm64
