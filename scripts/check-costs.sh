#!/usr/bin/env bash
# check-costs.sh RELEASED NEW: fails if a load costs the new binary over a fifth more than that of the last release, in bytes written or in
# instructions. Both must be built in the same way. See docs/development/benchmarks.md.
#
#   COSTS=…      "written", "instructions" or both
#   LOADS=…      some of "writes operators webhooks selectors rest day"
#   SCALE=0.1    shortens the loads, all but the day [default: 1 for bytes, 0.1 for instructions]
#   CHAOS=FILE   the load generator [default: built here]
set -euo pipefail
: "${COSTS:=written instructions}" "${LOADS:=writes operators webhooks selectors rest day}"
TOLERANCE_PERCENT=20

usage() { echo "error: $*" >&2; exit 2; }
[ $# = 2 ] || usage "give two binaries: check-costs.sh RELEASED NEW"
for binary; do [[ -f $binary && -x $binary ]] || usage "'$binary' is no program"; done
for cost in $COSTS; do [[ $cost = @(written|instructions) ]] || usage "COSTS has '$cost'; there are written and instructions"; done
for load in $LOADS; do
    [[ $load = @(writes|operators|webhooks|selectors|rest|day) ]] ||
        usage "LOADS has '$load'; there are writes, operators, webhooks, selectors, rest and day"
done
released=$(realpath "$1")
new=$(realpath "$2")
CHAOS=${CHAOS:+$(realpath "$CHAOS")}
cd "$(dirname "$0")/.."
: "${CARGO_TARGET_DIR:=$PWD/target}"
if [ -z "$CHAOS" ]; then
    cargo build --profile quick --locked --package chaos
    CHAOS=$CARGO_TARGET_DIR/quick/chaos
fi

# Not below /tmp, which may be in memory: no write would be counted there.
compare() {
    "$CHAOS" bench "$@" --start "released=$released" --start "new=$new" --tolerance $TOLERANCE_PERCENT --data-dir "$CARGO_TARGET_DIR/costs"
}

check() { # check COST LOAD
    case $1-$2 in
    written-day) compare day --compare written --warm-up-mb 128 --rounds 3 ;;
    # One flush of a write buffer may fall into any step.
    written-*) compare "$2" --compare written --warm-up-mb 128 --noise-mb 9 --scale "${SCALE:-1}" ;;
    # The whole day is too long for valgrind. The script has its requests in small batches.
    instructions-day) chaos/bench/scripts/instructions.py "$released" "$new" --tolerance $TOLERANCE_PERCENT ;;
    instructions-*) compare "$2" --instructions --scale "${SCALE:-0.1}" ;;
    esac
}

failed=
for cost in $COSTS; do
    for load in $LOADS; do
        echo "==> Comparing the load $load: $cost"
        check "$cost" "$load" || failed+=" $load ($cost)"
    done
done
[ -z "$failed" ] || { echo "error: these comparisons failed:$failed" >&2; exit 1; }
