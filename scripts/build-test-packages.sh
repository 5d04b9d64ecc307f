#!/usr/bin/env bash
# Packs the tests' build into $CARGO_TARGET_DIR/quick/dist, unless XEBEC_PACKAGES names other packages. nextest runs it before the
# tests that need packages: the bundle is made of downloads, and a test's sandbox has no network.
set -euo pipefail
cd "$(dirname "$0")/.."
. scripts/tools.sh
[ -z "${XEBEC_PACKAGES-}" ] || exit 0

build=$(realpath "${CARGO_TARGET_DIR:-target}/quick")
kubectls=("$TOOLS"/kubectl/kubectl-*)
rm -rf "$build/dist"
trap 'rm -f "$build/stripped"' EXIT
strip "$build/xebec" -o "$build/stripped"
helm=${XDG_CACHE_HOME:-$HOME/.cache}/xebec/conda/bin/helm
[ ! -x "$helm" ] || export HELM=$helm
PGO='' GATEWAY_API=$(gateway_api_for_tests) \
    BINARY=$build/stripped OUT=$build/dist LEVEL=1 FORMATS='deb rpm bundle' KUBECTL=${kubectls[-1]} packaging/package.sh >/dev/null
[ -z "${NEXTEST_ENV-}" ] || echo "XEBEC_PACKAGES=$build/dist" >>"$NEXTEST_ENV"
