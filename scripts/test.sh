#!/usr/bin/env bash
# Builds and runs the tests of one of nextest's profiles (.config/nextest.toml), and summarizes their times and outcomes.
# Arguments go to nextest. Without any, this is `make test-all`, which leaves out the tests that are marked as slow. With `--gate`, it runs
# only those of them that scripts/gate-filter.sh chooses. Whole-system tests need root.
set -euo pipefail
cd "$(dirname "$0")/.."
. scripts/tools.sh

is_gate=
[ "${1-}" != --gate ] || { is_gate=yes; shift; }
cargo_tool nextest
# It mostly waits for downloads.
if [ $# = 0 ]; then scripts/setup-tests.sh; else scripts/setup-slow-tests.sh; fi &
setup=$!
XEBEC_SKIPPED=$(mktemp) XEBEC_DEBUG_TEXT=$(mktemp)
export XEBEC_SKIPPED XEBEC_DEBUG_TEXT XEBEC_VERIFY=1
trap 'wait; rm "$XEBEC_SKIPPED" "$XEBEC_DEBUG_TEXT"' EXIT
echo "==> Building the binary and all tests"
cargo build --profile quick "${TEST_TARGETS[@]}"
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
chosen=()
if [ -n "$is_gate" ]; then
    filter=$(cargo nextest list --color never --cargo-profile quick "${TEST_TARGETS[@]}" --message-format oneline -E 'binary_id(tests::system)' |
        cut -d ' ' -f 2 | scripts/gate-filter.sh)
    chosen=(-E "$filter")
fi
run_tests tests "${TEST_TARGETS[@]}" "${chosen[@]}" "$@"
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

grep -qs '<testcase' "$reports"/{tests,simulation}.xml || { echo "error: no test has run" >&2; status=1; }
scripts/test-summary.py "$XEBEC_SKIPPED" "$reports"/{tests,simulation}.xml || status=$?
echo "==> The duration of every test is in $reports"
if [ -s "$XEBEC_DEBUG_TEXT" ]; then
    echo "==> xebec has shown Rust's debug text, which should be put into words:"
    sed -n 's/^/    /; 1,40p' "$XEBEC_DEBUG_TEXT"
fi
check_host_is_unchanged "$host_before" || status=1
if grep -q ': missing tool: ' "$XEBEC_SKIPPED"; then
    echo "error: scripts/setup.sh or scripts/setup-tests.sh must install every tool that a test needs" >&2
    exit 1
fi
if [ -n "${XEBEC_REQUIRE_TEST_DATA-}" ] && grep -Eq ": no (kubernetes|software|released/$(last_release))/" "$XEBEC_SKIPPED"; then
    echo "error: tests lacked Kubernetes' files, operators' CRDs or the last release: run scripts/fetch-test-data.sh and scripts/build-last-release.sh" >&2
    exit 1
fi
exit $status
