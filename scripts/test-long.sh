#!/usr/bin/env bash
# test-long.sh [PART]...: the tests that take long or assert timings. Without names, all of them. Needs root.
set -euo pipefail
cd "$(dirname "$0")/.."
. scripts/tools.sh
all=(install containerd upgrade import load cargo-install vm chaos)
: "${CHAOS_MINUTES:=30}"

run_part() {
    case $1 in
    containerd)
        local version programs status=0
        scripts/setup-tests.sh || return
        for version in 1.7 2; do
            programs=$(scripts/setup-containerd.sh $version) && PATH=$programs:$PATH scripts/test.sh --profile containerd || status=1
        done
        return $status
        ;;
    install | upgrade | import | load) scripts/test.sh --profile "$1" ;;
    cargo-install) scripts/build-by-cargo-install.sh && scripts/test.sh --profile "$1" ;;
    vm) cargo build --profile quick "${TEST_TARGETS[@]}" && tests/vm/test.sh ;;
    chaos) run_part chaos-store && run_part chaos-cluster && run_part chaos-nodes ;;
    chaos-*)
        cargo build --profile quick "${TEST_TARGETS[@]}" &&
            scripts/sandbox.sh "$CARGO_TARGET_DIR/quick/chaos" run --level "${1#chaos-}" --minutes "$CHAOS_MINUTES" --data-dir "$CARGO_TARGET_DIR/$1"
        ;;
    esac
}

[ $# -gt 0 ] || set -- "${all[@]}"
for part; do
    [[ " ${all[*]} chaos-store chaos-cluster chaos-nodes " = *" $part "* ]] ||
        { echo "error: there is no part '$part'; there are: ${all[*]}, and chaos-store, chaos-cluster, chaos-nodes" >&2; exit 2; }
done
failed=
for part; do
    echo "==> Long tests: $part"
    run_part "$part" || failed+=" $part"
done
[ -z "$failed" ] || { echo "error: these parts failed:$failed" >&2; exit 1; }
