#!/usr/bin/env bash
# Formatting, lints and dependency rules; any finding fails.
set -euo pipefail
cd "$(dirname "$0")/.."

echo "==> rustfmt"
cargo fmt --all --check
echo "==> clippy"
cargo clippy --profile quick --workspace --all-targets -- -D warnings
echo "==> cargo deny"
folder="${XDG_CACHE_HOME:-$HOME/.cache}/xebec/cargo-deny"
PATH=$PATH:$folder/bin
if ! cargo deny --version >/dev/null 2>&1; then
    # Compiling it takes minutes.
    micromamba create --yes --quiet --prefix "$folder" --channel conda-forge cargo-deny >/dev/null 2>&1 ||
        cargo install --locked --quiet cargo-deny --target-dir "${CARGO_TARGET_DIR:-target}/tools"
fi
cargo deny check licenses bans sources
