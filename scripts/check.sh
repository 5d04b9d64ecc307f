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
set_test_limits
options=(--config .config/check.toml --package workspace-hack --package "$crate" --tests)
cargo nextest run --cargo-profile quick "${options[@]}" --no-tests=warn "$@"
cargo clippy --profile quick "${options[@]}" -- -D warnings
