#!/usr/bin/env bash
# Installs Xebec as a user does with cargo, for the test that runs pods with it: from a repository of this clone's files, which is gone
# afterwards, as is the build. Nothing is optimised.
set -euo pipefail
cd "$(dirname "$0")/.."
root=${CARGO_TARGET_DIR:-$PWD/target}/quick/installed
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

echo "==> cargo install --git"
git init --quiet "$work/xebec"
git ls-files -z --cached --others --exclude-standard | tar --create --ignore-failed-read --null --files-from=- |
    tar --extract --directory "$work/xebec"
cd "$work"
git -C xebec add --all --force
git -C xebec -c user.name=Xebec -c user.email=xebec@localhost -c commit.gpgSign=false commit --quiet --message Xebec
CARGO_PROFILE_DEV_DEBUG=false CARGO_INCREMENTAL=0 cargo install --quiet --locked --debug --force --git "file://$work/xebec" xebec \
    --target-dir build --root "$root"
