#!/usr/bin/env bash
# Reads the names of the whole-system tests, and prints nextest's filter for what the gate runs after `make test`: every test that needs no
# cluster, and a sixth of the other whole-system tests. The hash of the tree's files chooses the sixth, so the same code gets the same verdict.
set -euo pipefail
cd "$(dirname "$0")/.."
PARTS=6

hash=$(git ls-files -z --cached --others --exclude-standard | LC_ALL=C sort -zu | while IFS= read -rd '' file; do
    [ ! -f "$file" ] || printf '%s\0' "$file"
done | xargs -0 sha256sum | sha256sum)
part=$((0x${hash:0:8} % PARTS))
echo "==> This tree draws part $((part + 1)) of $PARTS of the other whole-system tests" >&2
# `make test` has run these two programs.
printf 'not (binary_id(tests::system) or binary_id(api-server::api) or binary_id(controllers::cluster))'
grep -vxFf .config/smoke-tests | LC_ALL=C sort | awk -v parts=$PARTS -v part=$part 'NR % parts == part { printf " or test(=%s)", $0 }'
