# What test.sh and test-arm64.sh do before they enter a sandbox, which has no network.
# shellcheck shell=bash

# pack_test_build FORMATS: links the test build statically, packs it, and sets XEBEC_PACKAGES.
pack_test_build() {
    export XEBEC_PACKAGES=$CARGO_TARGET_DIR/quick/static
    rm -rf "$XEBEC_PACKAGES"
    cargo rustc --profile quick --locked --bin xebec -- -Ctarget-feature=+crt-static -Cstrip=symbols
    GATEWAY_API=$(gateway_api_for_tests) \
        BINARY=$CARGO_TARGET_DIR/quick/xebec OUT=$XEBEC_PACKAGES LEVEL=1 FORMATS=$1 packaging/package.sh
}
