# The testbed for shell scripts: its command, and the one way to wait. Sourced, not run.
# shellcheck shell=bash

fail() { echo "error: $*" >&2; exit 1; }

# testbed ARGUMENT...: runs the command that TESTBED names, or else that of the PROFILE, or else the newest build.
testbed() {
    local program=${TESTBED-} built
    if [ -z "$program" ]; then
        for built in "${CARGO_TARGET_DIR:-$HOME/.cache/xebec/target}"/${PROFILE:-*}/testbed; do
            [ ! "$built" -nt "$program" ] || program=$built
        done
    fi
    [ -x "$program" ] || fail "the command testbed is not built: run 'make testbed PROFILE=quick'"
    "$program" "$@"
}

# eventually COMMAND...: repeats it every POLL_SECONDS until it succeeds, for WAIT_TIMEOUT seconds. `set -e` does not apply in the command.
eventually() {
    local deadline=$((SECONDS + ${WAIT_TIMEOUT:-300})) output
    until output=$("$@" 2>&1); do
        [ $SECONDS -lt $deadline ] || fail "'$*' timed out; the last attempt printed: $output"
        sleep "${POLL_SECONDS:-2}"
    done
}
