#!/usr/bin/env bash
# `make test`: shows that this build works on this machine. It runs the tests of the API server and the controllers, and the whole-system
# tests of .config/smoke-tests. It needs root, and no nextest, which only micromamba or minutes of compiling would provide.
set -euo pipefail
cd "$(dirname "$0")/.."
. scripts/tools.sh

install_packages procps xz-utils
artifacts=$(mktemp)
trap 'rm "$artifacts"' EXIT
echo "==> Building the tests"
cargo build --profile quick --locked --workspace --lib --bins --test system --test api --test cluster \
    --message-format json-render-diagnostics >"$artifacts"
set_test_limits
host_before=$(scripts/host-state.sh)
status=0
scripts/run-smoke-tests.py "$artifacts" .config/smoke-tests "$NEXTEST_TEST_THREADS" || status=$?
check_host_is_unchanged "$host_before" || status=1
[ $status = 0 ] || exit $status
echo "==> This build works here. For the other tests, run: sudo make test-all"
