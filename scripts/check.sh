#!/usr/bin/env bash
# check.sh CRATE [FILTER...]: runs one crate's tests and clippy, built incrementally and with debug assertions (.config/check.toml).
set -euo pipefail
cd "$(dirname "$0")/.."
# shellcheck source=scripts/tools.sh
. scripts/tools.sh

crate=${1-}
[ -n "$crate" ] || { echo "error: name a crate, as in: make check CRATE=validation" >&2; exit 2; }
[ "$crate" != tests ] || { echo "error: the whole-system tests need the binary. Run: sudo scripts/test.sh SUBJECT::" >&2; exit 2; }
shift

cargo_tool nextest
install_rust_linters
set_test_limits
options=(--config .config/check.toml --package workspace-hack --package "$crate")
# Some crates have no tests, but a filter that matches none is a mistake.
if [ $# = 0 ]; then no_tests=warn; else no_tests=fail; fi
XEBEC_SKIPPED=$(mktemp)
export XEBEC_SKIPPED
trap 'rm "$XEBEC_SKIPPED"' EXIT
report=$(new_reports_directory)/$crate.xml
status=0
run_nextest "$report" "${options[@]}" --tests --no-tests="$no_tests" "$@" || status=$?
if grep -qs '<testcase' "$report"; then
    scripts/test-summary.py "$XEBEC_SKIPPED" "$report"
fi
if [ $status != 0 ]; then
    exit $status
fi
if [ "$crate" = raft-store ]; then
    echo "==> The simulation needs another build, and is left out. make test-all runs it, and make lint checks it."
fi
# --all-targets would build workspace-hack as a benchmark, and so check its dev-dependencies: most of the workspace.
cargo clippy --profile quick "${options[@]}" --lib --bins --tests --examples -- -D warnings
