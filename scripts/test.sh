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
XEBEC_SKIPPED=$(mktemp)
export XEBEC_SKIPPED
trap 'wait; rm "$XEBEC_SKIPPED"' EXIT
echo "==> Building the binary and all tests"
cargo build --profile quick "${TEST_TARGETS[@]}"
scripts/build-planted-bugs.sh
wait $setup
# One more than there are cores: the tests with containers mostly wait.
export NEXTEST_TEST_THREADS=${NEXTEST_TEST_THREADS:-$(($(nproc) + 1))}
status=0
# The same targets as above: nothing is compiled again.
cargo nextest run --cargo-profile quick "${TEST_TARGETS[@]}" --no-fail-fast "$@" || status=$?

if [ -s "$XEBEC_SKIPPED" ]; then
    echo "==> These tests were skipped, or a part of each (docs/development.md#skipped-tests):"
    sort -u "$XEBEC_SKIPPED" | sed 's/^/    /'
else
    echo "==> No test was skipped"
fi
if grep -q ': missing tool: ' "$XEBEC_SKIPPED"; then
    echo "error: scripts/setup.sh or scripts/setup-tests.sh must install every tool that a test needs" >&2
    exit 1
fi
exit $status
