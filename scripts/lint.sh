#!/usr/bin/env bash
# Formatting, lints and dependency rules; any finding fails. `--gate` leaves out rustdoc, which takes as long as all the others.
set -euo pipefail
cd "$(dirname "$0")/.."
. scripts/tools.sh

install_rust_linters
echo "==> rustfmt"
cargo fmt --all --check
echo "==> clippy"
cargo clippy --profile quick --workspace --all-targets -- -D warnings
cargo clippy --profile quick "${SIMULATION_TARGETS[@]}" -- -D warnings
if [ "${1-}" != --gate ]; then
    echo "==> rustdoc"
    # Doc comments are also the text of --help, where a URL stands bare.
    RUSTDOCFLAGS='-D warnings -A rustdoc::bare_urls' cargo doc --profile quick --workspace --no-deps --document-private-items
fi
echo "==> unused dependencies"
cargo_tool machete
cargo machete
echo "==> cargo deny"
cargo_tool deny
cargo deny check licenses bans sources
scripts/lint-scripts.sh
