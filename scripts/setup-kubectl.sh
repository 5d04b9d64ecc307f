#!/usr/bin/env bash
# Installs kubectl if the machine has none that suits: from the distribution, conda-forge or Kubernetes' own download, whichever is reachable.
set -euo pipefail
. "$(dirname "$0")/tools.sh"

# The oldest minor version that is good enough (that of Debian 13), and the one that is downloaded.
oldest=32 release=v1.36.0
target=/usr/local/bin/kubectl

suits() { [ "${1:-0}" -ge $oldest ]; }
installed_minor() { kubectl version --client 2>/dev/null | sed -nE 's/^Client Version: v1\.([0-9]+).*/\1/p'; }

from_distribution() {
    suits "$(apt-cache policy kubectl 2>/dev/null | sed -nE 's/^ *Candidate: 1\.([0-9]+).*/\1/p')" &&
        DEBIAN_FRONTEND=noninteractive apt-get install -y -q --no-install-recommends kubectl >/dev/null
}

from_conda_forge() { from_conda kubernetes-client && install "$TOOLS/kubernetes-client/bin/kubectl" $target; }

from_kubernetes() {
    local url file=$TOOLS/kubectl.download
    url=https://dl.k8s.io/release/$release/bin/linux/$(uname -m | sed 's/x86_64/amd64/; s/aarch64/arm64/')/kubectl
    curl --fail --silent --show-error --location --connect-timeout 10 --create-dirs --output "$file" "$url" &&
        echo "$(curl --fail --silent --show-error --location "$url.sha256")  $file" | sha256sum --check --quiet &&
        install "$file" $target && rm "$file"
}

! suits "$(installed_minor)" || exit 0
if [ -e $target ]; then
    echo "warning: $target is older than 1.$oldest and stays; Xebec is tested with newer ones" >&2
    exit 0
fi
echo "==> Installing kubectl"
from_distribution || from_conda_forge || from_kubernetes ||
    { echo "error: cannot install kubectl. Install 1.$oldest or newer: https://kubernetes.io/docs/tasks/tools/" >&2; exit 1; }
