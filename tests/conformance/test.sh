#!/usr/bin/env bash
# Runs Kubernetes' conformance specs against three masters, each with a node. Run by `make test-long PARTS=conformance`;
# docs/development/README.md describes the variables.
set -euo pipefail
cd "$(dirname "$0")/../.."
. scripts/tools.sh
. scripts/ha-common.sh

fail() {
    echo "error: $*" >&2
    exit 1
}

require_root
[[ -f ${E2E_TEST-} && -x $E2E_TEST ]] || fail "E2E_TEST must name the program e2e.test of Kubernetes 1.36"
ginkgo=$(dirname "$E2E_TEST")/ginkgo
[ -x "$ginkgo" ] || fail "$ginkgo is missing: put the ginkgo of the same Kubernetes release beside e2e.test"
archives=("${E2E_IMAGES-}"/*.tar)
[[ -n ${E2E_IMAGES-} && -f ${archives[0]} ]] || fail "E2E_IMAGES must name a folder with the suite's images as docker archives (*.tar)"

command -v skopeo >/dev/null || install_packages skopeo
[ -n "${XEBEC_SANDBOX-}" ] || exec scripts/sandbox.sh tests/conformance/test.sh

HA_DIR=$XEBEC_SANDBOX
registry=$NETWORK.1:5000
results=$CARGO_TARGET_DIR/conformance

# The nodes pull from a mirror. Importing the archives would not do for specs with the pull policy Always.
serve_images() {
    local archive image images
    echo "{mirrors: {registry.k8s.io: {endpoint: ['http://$registry']}}}" >"$HA_DIR/mirrors.yaml"
    echo "{version: 0.1, storage: {filesystem: {rootdirectory: $HA_DIR/registry}}, http: {addr: '$registry'}}" >"$HA_DIR/registry.yaml"
    OTEL_TRACES_EXPORTER=none "$TOOLS/runtime/docker-registry" serve "$HA_DIR/registry.yaml" >"$HA_DIR/registry.log" 2>&1 &
    echo $! >"$HA_DIR/registry.pid"
    wait_for 60 "the registry" registry curl -fs "http://$registry/v2/"
    for archive in "${archives[@]}"; do
        images=$(skopeo list-tags "docker-archive:$archive" | grep -o 'registry\.k8s\.io/[^"]*') ||
            fail "$archive has no image whose name begins with registry.k8s.io/"
        for image in $images; do
            echo "==> Pushing $image"
            skopeo copy --quiet --dest-tls-verify=false "docker-archive:$archive:$image" "docker://$registry/${image#*/}"
        done
    done
}

start_masters() {
    local number join=()
    for number in $MASTERS; do
        plug_in "$number"
        ln -s "$results/master-$number.log" "$HA_DIR/$number.log"
        start "$number" server --node-name "master-$number" --advertise-address "$NETWORK.$number" \
            --private-registry "$HA_DIR/mirrors.yaml" "${join[@]}"
        wait_for 180 "master-$number" "$number" node_is_ready "master-$number"
        join=(--join "https://$NETWORK.$number:6443" --token "$("$XEBEC" token create --role server --kubeconfig "$(kubeconfig "$number")")")
    done
}

# No proxy can be reached from the sandbox.
unset {http,https}_proxy {HTTP,HTTPS}_PROXY
rm -rf "$results"
mkdir -p "$results"
trap 'echo "==> Logs and reports are in $results"' EXIT
create_bridge
serve_images
start_masters

# The last master joined as a follower: it forwards the suite's writes, and the controllers run elsewhere.
# Ginkgo runs the specs marked [Serial] alone, after all others.
"$ginkgo" --procs="${E2E_PROCESSES:-8}" --timeout=4h --no-color --silence-skips --fail-on-empty \
    --label-filter=Conformance --focus="${E2E_FOCUS:-.}" "$E2E_TEST" -- \
    --provider=skeleton --kubeconfig="$(kubeconfig "${MASTERS##* }")" --report-dir="$results" --disable-log-dump 2>&1 | tee "$results/e2e.log"
for number in $MASTERS; do
    runs "$number" || fail "master-$number ended during the run"
done
