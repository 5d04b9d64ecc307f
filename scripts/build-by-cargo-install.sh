#!/usr/bin/env bash
# Installs Xebec as a user does with cargo, for the test that runs pods with it: from a repository of this clone's files. Nothing is optimised.
# Afterwards the repository is gone and the build is under another name: the program finds neither, and the next run reuses the dependencies.
set -euo pipefail
cd "$(dirname "$0")/.."
target=$(realpath --canonicalize-missing "${CARGO_TARGET_DIR:-target}")
work=$target/cargo-install
rm -rf "$work/xebec"
mkdir -p "$work"
[ ! -d "$work/kept" ] || mv --no-target-directory "$work/kept" "$work/build"
trap 'rm -rf "$work/xebec"; [ ! -d "$work/build" ] || mv "$work/build" "$work/kept"' EXIT

echo "==> cargo install --git"
git init --quiet "$work/xebec"
git ls-files -z --cached --others --exclude-standard | tar --create --ignore-failed-read --null --files-from=- |
    tar --extract --directory "$work/xebec"
cd "$work"
git -C xebec add --all --force
git -C xebec -c user.name=Xebec -c user.email=xebec@localhost -c commit.gpgSign=false commit --quiet --message Xebec
# Cargo would take our crates of another commit for fresh. They are those without a source in the lock file.
mapfile -t ours < <(awk -v RS= -F'"' '/^\[\[package/ && !/\nsource = / { print "--package=" $2 }' xebec/Cargo.lock)
[ ! -d build ] || cargo clean --quiet --locked --manifest-path xebec/Cargo.toml --target-dir build "${ours[@]}"
CARGO_PROFILE_DEV_DEBUG=false CARGO_INCREMENTAL=0 cargo install --quiet --locked --debug --force --git "file://$work/xebec" xebec \
    --target-dir build --root "$target/quick/installed"
