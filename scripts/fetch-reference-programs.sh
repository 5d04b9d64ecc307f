#!/usr/bin/env bash
# fetch-reference-programs.sh FOLDER: fills a new folder for REFERENCE_PROGRAMS with the published manifests and images of cert-manager,
# CloudNativePG, the CSI hostpath driver and the Prometheus operator, and with the manifests that give them work. It needs curl and skopeo.
set -euo pipefail
folder=${1:?usage: $0 FOLDER}
own=$(dirname "$0")/../tests/tests/system/reference/manifests/further

for tool in curl skopeo; do
    command -v $tool >/dev/null || { echo "error: $0 needs $tool; install the package of that name" >&2; exit 1; }
done
mkdir -p "$folder"
[ -z "$(ls -A "$folder")" ] || { echo "error: $folder is not empty; name a new folder" >&2; exit 1; }

# The files are applied in the order of their names: first the programs, then their work.
download() { # download NAME URL
    echo "==> Fetching $2"
    curl --fail --silent --show-error --location --retry 3 --output "$folder/1-$1.yaml" "$2"
}

github=https://github.com raw=https://raw.githubusercontent.com
download cert-manager $github/cert-manager/cert-manager/releases/download/v1.21.1/cert-manager.yaml
download prometheus-operator $github/prometheus-operator/prometheus-operator/releases/download/v0.93.0/bundle.yaml
download cloudnative-pg $raw/cloudnative-pg/cloudnative-pg/v1.30.0/releases/cnpg-1.30.0.yaml
# The driver's DaemonSet names this version of the provisioner, and brings no role for it.
download csi-access $raw/kubernetes-csi/external-provisioner/v6.3.0/deploy/kubernetes/rbac.yaml
for part in driverinfo plugin storageclass-fast; do
    download csi-$part $raw/kubernetes-csi/csi-driver-host-path/v1.18.0/deploy/kubernetes-distributed/hostpath/csi-hostpath-$part.yaml
done
# The nodes reach no registry.
sed -i 's/imagePullPolicy: Always$/imagePullPolicy: IfNotPresent/' "$folder/1-cloudnative-pg.yaml"
for file in "$own"/*.yaml; do cp "$file" "$folder/2-${file##*/}"; done

# Only names with a registry match, which leaves out the images of setup-reference.sh.
sed -nE 's/^ *(- )?(image: |imageName: |--prometheus-config-reloader=)"?([a-z0-9]+\.[a-z0-9.]+\/[^" ]+)"?$/\3/p' "$folder"/*.yaml | sort -u |
    while read -r image; do
        echo "==> Fetching $image"
        skopeo copy --quiet --retry-times 3 "docker://$image" "docker-archive:$folder/${image//[\/:]/_}.tar:$image"
    done
