#!/usr/bin/env bash
# build-last-release.sh: builds the last release of the changelog from the clone's history, and puts it where the upgrade tests look for
# it below $XEBEC_TEST_DATA. Without it, they upgrade this version to itself.
set -euo pipefail
cd "$(dirname "$0")/.."
. scripts/tools.sh
commit=$(last_release)
packed=${XEBEC_TEST_DATA:?name a folder for outside data}/released/${commit:?}/xebec.xz
[ ! -s "$packed" ] || exit 0

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
git archive "$commit" | tar --extract --directory "$work"
CARGO_TARGET_DIR=$work/target cargo build --manifest-path "$work/Cargo.toml" --profile quick --locked --bin xebec
mkdir -p "${packed%/*}"
xz -1 <"$work/target/quick/xebec" >"$packed.part"
mv "$packed.part" "$packed"
