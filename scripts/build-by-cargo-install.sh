#!/usr/bin/env bash
# Installs the last commit as a user does with cargo, outside the clone, for the test that runs pods with it. Nothing is optimised.
set -euo pipefail
repository=$(realpath "$(dirname "$0")/..")
target="${CARGO_TARGET_DIR:-$repository/target}"
echo "==> cargo install --git"
cd /
CARGO_PROFILE_DEV_DEBUG=false CARGO_INCREMENTAL=0 cargo install --quiet --locked --debug --force --git "file://$repository" xebec \
    --target-dir "$target" --root "$target/quick/installed"
