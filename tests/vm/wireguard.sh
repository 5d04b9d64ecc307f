# The network's kernel tests of WireGuard, which most hosts of tests skip for want of the module. Sourced by test.sh.
# shellcheck shell=bash

# NETWORK_TESTS names the test program of the crate node-network, in place of the test build's.
share_network_tests() {
    local program=${NETWORK_TESTS-}
    [ -n "$program" ] || program=$(cargo build --profile quick "${TEST_TARGETS[@]}" --message-format json |
        sed -n 's|.*"executable":"\([^"]*/node_network-[0-9a-f]*\)".*|\1|p')
    strip "$program" -o "$MACHINE/share/network-tests"
}

# One test at a time, because one of them sets the clock.
run_wireguard_tests() {
    run 'XEBEC_TEST_MAY_SET_CLOCK=yes /mnt/network-tests routes::tests::encryption:: --test-threads 1 --nocapture 2>&1' |
        tee "$MACHINE/wireguard.log"
    ! grep -q 'skipped: ' "$MACHINE/wireguard.log" || fail "a test was skipped"
    grep -q '^test result: ok. [1-9]' "$MACHINE/wireguard.log" || fail "no test ran"
}

check_wireguard() { step "Sending pods' traffic through WireGuard" run_wireguard_tests; }
