#!/usr/bin/env bash
# fetch-test-data.sh: downloads the files of Kubernetes with which tests compare Xebec, and the CRDs of operators that tests apply, and puts
# them below $XEBEC_TEST_DATA.
set -euo pipefail
data=${XEBEC_TEST_DATA:?name a folder for outside data}
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
# shellcheck source=pinned-git.sh
. "$(dirname "$0")/pinned-git.sh"

fetch() { # fetch NAME REPOSITORY TAG_OR_COMMIT FOLDER TREE: copies a folder of Kubernetes
    local target=$data/kubernetes/$1
    check_out "kubernetes/$2" "${@:3}"
    mkdir -p "$(dirname "$target")"
    rm -rf "${target:?}"
    cp -r "$folder" "$target"
    echo "==> Fetched $target"
}

fetch_crds() { # fetch_crds NAME PATTERN OWNER/REPOSITORY TAG FOLDER TREE: joins the folder's files that match into one YAML file
    local target=$data/software/$1.yaml
    check_out "${@:3}"
    mkdir -p "$(dirname "$target")"
    print_yaml "$2" >"$work/joined"
    mv "$work/joined" "$target"
    echo "==> Fetched $target"
}

fetch wire api v0.36.0 testdata/HEAD a4c6a8eda6ce3d2a7d5c1b519e8ce20da4981269
fetch releases/1.37/wire api 10b39a39bcee995dfe7cd5e8e7b922be5e46f1e2 testdata/HEAD 5cd962cdd97cb555d8f93ff8bc02b3cf55ce2dfc
fetch discovery kubernetes v1.36.0 api/discovery 55dac7100abbc814fee0ecbf9becfbb64096cd3f
fetch openapi-v3 kubernetes v1.36.0 api/openapi-spec/v3 7a56b1287391e13a5098aaa59444108b2dc23101

"$(dirname "$0")/fetch-gateway-api.sh" "$data/software/gateway-api.yaml"
fetch_crds crds/argo-cd '*-crd.yaml' argoproj/argo-cd v3.4.7 manifests/crds e953de9c61d3fbdd5b6b8100d62160f10cb59c87
fetch_crds crds/cert-manager '*.yaml' cert-manager/cert-manager v1.21.1 deploy/crds 9291754fb81bb96995352a12c8750e41b5b7e416
fetch_crds crds/cloudnative-pg '*.yaml' cloudnative-pg/cloudnative-pg v1.30.0 config/crd/bases 9cb0067e8489110b3ffdbe94dac3881c6d75a484
fetch_crds crds/flux-helm '*.yaml' fluxcd/helm-controller v1.5.5 config/crd/bases 708d6f95db841dc104712d7aee5b4951d4e97757
fetch_crds crds/flux-kustomize '*.yaml' fluxcd/kustomize-controller v1.8.5 config/crd/bases 368d5e40a6a3148b6ce4cd7fa9e4f08bf9208f30
fetch_crds crds/flux-source '*.yaml' fluxcd/source-controller v1.8.5 config/crd/bases 86f2bb971f90af8d2bd8edc4d6a40b9ca30e3810
fetch_crds crds/metallb '*.yaml' metallb/metallb v0.16.1 config/crd/bases 6549983648781d14ae78d39a8fb4ec7e27645625
fetch_crds crds/prometheus-operator '*.yaml' prometheus-operator/prometheus-operator v0.93.0 example/prometheus-operator-crd \
    dbcb61f0bea4ff702272afc35274827b14676b85
fetch_crds crds/traefik 'traefik.io_*.yaml' traefik/traefik-helm-chart v41.3.0 traefik/crds a8accbe560890c0e6cadf51412a5163ec481f2f5
