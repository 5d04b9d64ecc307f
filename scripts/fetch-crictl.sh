#!/usr/bin/env bash
# fetch-crictl.sh FOLDER: downloads crictl for this machine into the folder. Neither Debian nor conda-forge has it.
set -euo pipefail
cd "${1:?usage: $0 FOLDER}"
version=v1.36.0
url=https://github.com/kubernetes-sigs/cri-tools/releases/download/$version/crictl-$version-linux-$(dpkg --print-architecture).tar.gz

curl --fail --fail-early --silent --show-error --location --output crictl.tar.gz "$url" --output crictl.sha256 "$url.sha256"
echo "$(cut -c 1-64 crictl.sha256)  crictl.tar.gz" | sha256sum --check
tar --extract --no-same-owner --file crictl.tar.gz crictl
