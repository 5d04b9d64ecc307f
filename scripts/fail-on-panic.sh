#!/usr/bin/env bash
# fail-on-panic.sh COMMAND...: runs a command, and fails if an xebec process that it started has panicked, even one that recovered.
set -euo pipefail

XEBEC_PANIC_LOG=$(mktemp --tmpdir xebec-panics.XXXX)
# XEBEC_VERIFY makes the store panic if one of its invariants is violated.
export XEBEC_PANIC_LOG XEBEC_VERIFY=1
trap 'rm -f "$XEBEC_PANIC_LOG"' EXIT
# Tests also run xebec as other users.
chmod 622 "$XEBEC_PANIC_LOG"

status=0
env --default-signal=INT,QUIT "$@" <&0 &
trap 'kill $! 2>/dev/null || true; wait $! || true' INT TERM
wait $! || status=$?
if [ -s "$XEBEC_PANIC_LOG" ]; then
    echo "error: xebec panicked:" >&2
    sort "$XEBEC_PANIC_LOG" | uniq -c >&2
    exit 101
fi
exit $status
