#!/usr/bin/env bash
# Runs Kubernetes' conformance specs against three masters, each with a node. Run by `make test-long PARTS=conformance`;
# docs/development/README.md describes the variables.
set -euo pipefail
cd "$(dirname "$0")/../.."
. scripts/tools.sh
. scripts/common.sh
. tests/testbed/testbed.sh

require_root
[[ -f ${E2E_TEST-} && -x $E2E_TEST ]] || fail "E2E_TEST must name the program e2e.test of Kubernetes 1.38"
ginkgo=$(dirname "$E2E_TEST")/ginkgo
[ -x "$ginkgo" ] || fail "$ginkgo is missing: put the ginkgo of the same Kubernetes release beside e2e.test"
archives=("${E2E_IMAGES-}"/*.tar)
[[ -n ${E2E_IMAGES-} && -f ${archives[0]} ]] || fail "E2E_IMAGES must name a folder with the suite's images as docker archives (*.tar)"

command -v skopeo >/dev/null || install_packages skopeo
[ -n "${XEBEC_SANDBOX-}" ] || exec scripts/sandbox.sh tests/conformance/test.sh

export TESTBED_DIR=$XEBEC_SANDBOX
# The first address of the testbed's network is that of this script.
registry=172.30.99.1:5000
results=$CARGO_TARGET_DIR/conformance

# The nodes pull from a mirror. Importing the archives would not do for specs with the pull policy Always.
serve_images() {
    local archive image images
    echo "{mirrors: {registry.k8s.io: {endpoint: ['http://$registry']}}}" >"$TESTBED_DIR/mirrors.yaml"
    echo "{version: 0.1, storage: {filesystem: {rootdirectory: $TESTBED_DIR/registry}}, http: {addr: ':5000'}}" >"$TESTBED_DIR/registry.yaml"
    OTEL_TRACES_EXPORTER=none testbed start registry -- "$TOOLS/runtime/docker-registry" serve "$TESTBED_DIR/registry.yaml"
    eventually curl -fsS http://127.0.0.1:5000/v2/
    for archive in "${archives[@]}"; do
        images=$(skopeo list-tags "docker-archive:$archive" | grep -o 'registry\.k8s\.io/[^"]*') ||
            fail "$archive has no image whose name begins with registry.k8s.io/"
        for image in $images; do
            echo "==> Pushing $image"
            skopeo copy --quiet --dest-tls-verify=false "docker-archive:$archive:$image" "docker://127.0.0.1:5000/${image#*/}"
        done
    done
}

# No proxy can be reached from the sandbox.
unset {http,https}_proxy {HTTP,HTTPS}_PROXY
rm -rf "$results"
mkdir -p "$results"
trap 'echo "==> Logs and reports are in $results"' EXIT
serve_images
testbed up --masters 3 --masters-run-pods --subnet 172.30.99.0 --program "$XEBEC" --logs "$results" \
    --server-flag="--private-registry=$TESTBED_DIR/mirrors.yaml"

# The last master joined as a follower: it forwards the suite's writes, and the controllers run elsewhere.
# Ginkgo runs the specs marked [Serial] alone, after all others.
"$ginkgo" --procs="${E2E_PROCESSES:-8}" --timeout=4h --no-color --silence-skips --fail-on-empty \
    --label-filter="${E2E_LABELS:-Conformance}" --focus="${E2E_FOCUS:-.}" "$E2E_TEST" -- \
    --provider=skeleton --kubeconfig="$TESTBED_DIR/master-3/server/admin.kubeconfig" --report-dir="$results" --disable-log-dump 2>&1 |
    tee "$results/e2e.log"
for master in master-{1,2,3}; do
    [ -e "/proc/$(cat "$TESTBED_DIR/$master.pid")/exe" ] || fail "$master ended during the run"
done
