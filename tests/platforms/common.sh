# What the tests of this folder share. Each runs in scripts/sandbox.sh, on the packages in the folder that XEBEC_PACKAGES names.
# shellcheck shell=bash
set -euo pipefail
: "${XEBEC_SANDBOX:?run this through scripts/sandbox.sh}" "${XEBEC_PACKAGES:?name a folder with static packages}" "${WAIT_TIMEOUT:=300}"
cd "$(dirname "$0")/../.." || exit
. scripts/tools.sh
. tests/testbed/testbed.sh

step() { echo "==> $* (at $SECONDS s)"; }

# prints PATTERN COMMAND...: whether its output matches, whatever its status.
prints() {
    local output
    output=$("${@:2}" 2>&1) || true
    grep -qE -- "$1" <<<"$output" || { echo "expected '$1' of '${*:2}', got: $output" >&2; return 1; }
}

print_warnings() { kubectl get events --field-selector type=Warning --output custom-columns=:.message | tail -n 10; }

# A pod of the example reaches its Service by name.
example_responds() { prints 'Hello from' kubectl exec deployment/hello -- wget -T 5 -qO- http://hello; }

write_to_volume() {
    kubectl apply -f tests/platforms/volume.yaml
    eventually kubectl exec volume -- sh -c 'echo kept >/data/file && sync /data/file'
}
volume_is_kept() { prints '^kept' kubectl exec volume -- cat /data/file; }
