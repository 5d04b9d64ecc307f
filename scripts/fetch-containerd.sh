#!/usr/bin/env bash
# fetch-containerd.sh FOLDER [VERSION]: downloads containerd, its shim and ctr for $ARCH into the folder, as their makers link them statically.
# The default version is that of the node archive. CONTAINERD_RELEASES names a mirror of the releases.
set -euo pipefail
folder=${1:?usage: $0 FOLDER [VERSION]}
version=${2:-2.3.9}
: "${ARCH:=$(uname -m)}" "${CONTAINERD_RELEASES:=https://github.com/containerd/containerd/releases/download}"
architecture=${ARCH/x86_64/amd64}
url=$CONTAINERD_RELEASES/v$version/containerd-static-$version-linux-${architecture/aarch64/arm64}.tar.gz
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

curl --fail --fail-early --silent --show-error --location --connect-timeout 30 --speed-time 60 \
    --output "$work/containerd.tar.gz" "$url" --output "$work/checksum" "$url.sha256sum"
echo "$(cut -c 1-64 "$work/checksum")  $work/containerd.tar.gz" | sha256sum --check --quiet >&2
tar --extract --no-same-owner --file "$work/containerd.tar.gz" --directory "$work"
install -D -t "$folder" "$work"/bin/{ctr,containerd-shim-runc-v2,containerd}
