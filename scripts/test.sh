#!/usr/bin/env bash
# Builds and runs the tests of one of nextest's profiles (.config/nextest.toml), and summarizes their times and outcomes.
# Arguments go to nextest. Without any, the tests marked as slow are left out. Whole-system tests need root.
set -euo pipefail
cd "$(dirname "$0")/.."
. scripts/tools.sh

cargo_tool nextest
# It mostly waits for downloads.
scripts/setup-tests.sh &
setup=$!
XEBEC_SKIPPED=$(mktemp) XEBEC_DEBUG_TEXT=$(mktemp)
export XEBEC_SKIPPED XEBEC_DEBUG_TEXT XEBEC_VERIFY=1
trap 'wait; rm "$XEBEC_SKIPPED" "$XEBEC_DEBUG_TEXT"' EXIT
echo "==> Building the binary and all tests"
cargo build --profile quick "${TEST_TARGETS[@]}"
scripts/build-planted-bugs.sh
cargo build --profile quick "${SIMULATION_TARGETS[@]}"
wait $setup
PATH=$PATH:$TOOLS/older-kubectl/bin
set_test_limits
status=0
host_before=$(scripts/host-state.sh)
reports=$(new_reports_directory)
run_tests() { # run_tests REPORT ARGUMENT...
    run_nextest "$reports/$1.xml" --no-fail-fast --no-tests=pass "${@:2}" || status=$?
}
[[ $# = 0 || $* = *--run-ignored* ]] || set -- --run-ignored=all "$@"
# The same targets as above: nothing is compiled again.
run_tests tests "${TEST_TARGETS[@]}" "$@"
run_tests simulation "${SIMULATION_TARGETS[@]}" "$@"
if [ $# = 0 ]; then
    echo "==> Running the examples in doc comments"
    # rustdoc takes seconds for each crate, so it gets only those with a code block in a doc comment.
    documented=(-p workspace-hack)
    while read -r file; do
        documented+=(-p "$(cd "$(dirname "$file")" && cargo pkgid)")
    done < <(grep -rlE --include='*.rs' --exclude-dir=target '^\s*//[/!] ```' .)
    cargo test --profile quick "${documented[@]}" --doc --quiet >"$reports/doc.txt" 2>&1 || { status=$?; cat "$reports/doc.txt"; }
fi

scripts/test-summary.py "$XEBEC_SKIPPED" "$reports"/{tests,simulation}.xml || status=$?
echo "==> The duration of every test is in $reports"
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
