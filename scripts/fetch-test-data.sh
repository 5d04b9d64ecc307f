#!/usr/bin/env bash
# fetch-test-data.sh: downloads the files of Kubernetes with which tests compare Xebec, and puts them below $XEBEC_TEST_DATA.
# Each folder is pinned by the id of its git tree, which is a checksum of the names and contents of its files.
set -euo pipefail
data=${XEBEC_TEST_DATA:?name a folder for outside data}/kubernetes
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

fetch() { # fetch NAME REPOSITORY TAG_OR_COMMIT FOLDER TREE
    local clone=$work/$2-$3 found
    if [ ! -d "$clone" ]; then
        git init --quiet "$clone"
        git -C "$clone" remote add origin "https://github.com/kubernetes/$2"
        git -C "$clone" fetch --quiet --depth 1 --filter blob:none origin "$3:refs/pinned"
    fi
    found=$(git -C "$clone" rev-parse "refs/pinned:$4")
    [ "$found" = "$5" ] || { echo "error: $4 of kubernetes/$2 $3 is the tree $found, but $0 pins $5" >&2; exit 1; }
    git -C "$clone" sparse-checkout set "$4"
    git -C "$clone" checkout --quiet --detach refs/pinned
    mkdir -p "$(dirname "$data/$1")"
    rm -rf "${data:?}/$1"
    cp -r "$clone/$4" "$data/$1"
    echo "==> Fetched $data/$1"
}

fetch wire api v0.36.0 testdata/HEAD a4c6a8eda6ce3d2a7d5c1b519e8ce20da4981269
fetch releases/1.37/wire api 10b39a39bcee995dfe7cd5e8e7b922be5e46f1e2 testdata/HEAD 5cd962cdd97cb555d8f93ff8bc02b3cf55ce2dfc
fetch discovery kubernetes v1.36.0 api/discovery 55dac7100abbc814fee0ecbf9becfbb64096cd3f
fetch openapi-v3 kubernetes v1.36.0 api/openapi-spec/v3 7a56b1287391e13a5098aaa59444108b2dc23101
