#!/usr/bin/env bash
# Makes cargo compile this repository's crates again if another clone was the last to use CARGO_TARGET_DIR. Dependencies stay compiled.
# Cargo does not tell clones apart: it reuses any build that is newer than the sources, even if that build has another clone's code.
set -euo pipefail
cd "$(dirname "$0")/.."
last_clone=${CARGO_TARGET_DIR:?the Makefile sets it}/last-clone
! grep -qsxF "$(pwd -P)" "$last_clone" || exit 0

# The crates in the repository are those without a source.
awk -v RS= -F '"' '/^\[\[package\]\]/ && !/\nsource = / { print $2 }' Cargo.lock | while read -r crate; do
    # There is a folder for each profile, also below each target triple. A hash of 16 digits follows the crate's name.
    rm -rf "$CARGO_TARGET_DIR"/{*,*/*}/.fingerprint/"$crate"-????????????????
done
mkdir -p "$CARGO_TARGET_DIR"
pwd -P >"$last_clone"
