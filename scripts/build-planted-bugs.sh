#!/usr/bin/env bash
# Builds a store with bugs planted on purpose, of which its environment chooses one. It is beside the binary, and serves
# nobody but the test of chaos' checkers.
set -euo pipefail
cd "$(dirname "$0")/.."
target="${CARGO_TARGET_DIR:-target}"
echo "==> Building a store with planted bugs"
# --workspace: with the dependencies and features of the tests' build.
cargo build --profile quick --workspace --example serve --features etcd-api/planted-bugs
cp "$target/quick/examples/serve" "$target/quick/planted-bugs"
