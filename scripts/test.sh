#!/usr/bin/env bash
# Every test: unit, property, tidy and whole-system. Whole-system tests need root, containerd and kubectl.
set -euo pipefail
cd "$(dirname "$0")/.."
# It mostly waits for downloads.
scripts/setup-tests.sh &
setup=$!
trap wait EXIT
echo "==> Building the binary and all tests"
# In one go, so that both are built from the same dependencies.
cargo build --profile quick --workspace --lib --bins --tests
scripts/build-planted-bugs.sh
wait $setup
if cargo nextest --version >/dev/null 2>&1; then
    # One more than there are cores: the tests with containers mostly wait.
    export NEXTEST_TEST_THREADS=${NEXTEST_TEST_THREADS:-$(($(nproc) + 1))}
    # The same targets as above: nothing is compiled again.
    exec cargo nextest run --cargo-profile quick --workspace --lib --bins --tests --no-fail-fast "$@"
fi
exec cargo test --profile quick --workspace "$@"
