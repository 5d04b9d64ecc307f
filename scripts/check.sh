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
cargo nextest run --cargo-profile quick "${options[@]}" --tests --no-tests="$no_tests" "$@"
cargo clippy --profile quick "${options[@]}" --all-targets -- -D warnings
