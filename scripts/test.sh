#!/usr/bin/env bash
# Builds and runs the tests of one of nextest's profiles (.config/nextest.toml), and lists those that lacked something.
# Arguments go to nextest. Whole-system tests need root.
set -euo pipefail
cd "$(dirname "$0")/.."
. scripts/tools.sh

cargo_tool nextest
# It mostly waits for downloads.
scripts/setup-tests.sh &
setup=$!
XEBEC_SKIPPED=$(mktemp) XEBEC_DEBUG_TEXT=$(mktemp)
export XEBEC_SKIPPED XEBEC_DEBUG_TEXT
trap 'wait; rm "$XEBEC_SKIPPED" "$XEBEC_DEBUG_TEXT"' EXIT
echo "==> Building the binary and all tests"
cargo build --profile quick "${TEST_TARGETS[@]}"
scripts/build-planted-bugs.sh
wait $setup
PATH=$PATH:$TOOLS/older-kubectl/bin
# sudo allows 1,024 open files, and some tests hold several stores and their clients in one process.
ulimit -Sn 65536 2>/dev/null || ulimit -Sn hard
# Three slots for each core: whole-system tests mostly wait. .config/nextest.toml says how many slots a test takes.
export NEXTEST_TEST_THREADS=${NEXTEST_TEST_THREADS:-$(($(nproc) < 8 ? $(nproc) * 3 : 24))}
status=0
host_before=$(scripts/host-state.sh)
# The same targets as above: nothing is compiled again.
cargo nextest run --cargo-profile quick "${TEST_TARGETS[@]}" --no-fail-fast "$@" || status=$?

if [ -s "$XEBEC_SKIPPED" ]; then
    echo "==> These tests were skipped, or a part of each (docs/development/README.md#skipped-tests):"
    sort -u "$XEBEC_SKIPPED" | sed 's/^/    /'
else
    echo "==> No test was skipped"
fi
if [ -s "$XEBEC_DEBUG_TEXT" ]; then
    echo "==> xebec has shown Rust's debug text, which should be put into words:"
    sed -n 's/^/    /; 1,40p' "$XEBEC_DEBUG_TEXT"
fi
if ! diff <(echo "$host_before") <(scripts/host-state.sh); then
    echo "error: the host changed during the tests (< before, > after); a test that does this belongs in the sandbox (.config/nextest.toml)" >&2
    status=1
fi
if grep -q ': missing tool: ' "$XEBEC_SKIPPED"; then
    echo "error: scripts/setup.sh or scripts/setup-tests.sh must install every tool that a test needs" >&2
    exit 1
fi
if [ -n "${XEBEC_REQUIRE_TEST_DATA-}" ] && grep -Eq ": no (kubernetes|software|released/$(last_release))/" "$XEBEC_SKIPPED"; then
    echo "error: tests lacked Kubernetes' files, operators' CRDs or the last release: run scripts/fetch-test-data.sh and scripts/build-last-release.sh" >&2
    exit 1
fi
exit $status
