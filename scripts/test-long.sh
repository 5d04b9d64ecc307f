#!/usr/bin/env bash
# test-long.sh [PART]...: the tests that take long or assert timings. Without names, all but conformance. Needs root.
set -euo pipefail
cd "$(dirname "$0")/.."
. scripts/tools.sh
all=(slow long-forms simulation install platforms arm64 node-simulation controller-simulation containerd kubelet comparisons upgrade reference hosts master-files import migrate clients tenants soak load cargo-install vm chaos)
: "${CHAOS_MINUTES:=30}"

chaos_parts=(chaos-{store,cluster,distance,nodes,operations,operator})
only_by_name=(conformance "${chaos_parts[@]}")

run_chaos() { # run_chaos PART FLAG...
    cargo build --profile quick "${TEST_TARGETS[@]}" &&
        scripts/sandbox.sh "$CARGO_TARGET_DIR/quick/chaos" run --minutes "$CHAOS_MINUTES" --data-dir "$CARGO_TARGET_DIR/$1" "${@:2}"
}

compare_with_kubelet() {
    local kubelet=${KUBELET:-$TOOLS/kubernetes/bin/kubelet}
    [ -x "$kubelet" ] || { echo "error: $kubelet is missing: install micromamba, or name a kubelet in KUBELET" >&2; return 1; }
    python3 -B tests/kubelet/compare.py --xebec "$CARGO_TARGET_DIR/quick/xebec" --kubelet "$kubelet" \
        --results "$CARGO_TARGET_DIR/kubelet" "${SCENARIOS-}"
}

change_containerd() { # change_containerd FOLDER
    local old released=$CARGO_TARGET_DIR/xebec-0.7 packed=${XEBEC_TEST_DATA:-}/released/84b4d69f/xebec.xz
    old=$(scripts/setup-containerd.sh 1.7) || return
    if [ -f "$packed" ]; then xz -dc "$packed" | install -D /dev/stdin "$released" || return; else released=; fi
    scripts/sandbox.sh tests/platforms/containerd.sh "$CARGO_TARGET_DIR/quick/xebec" "$old" "$1" "$released"
}

run_part() {
    case $1 in
    slow) scripts/test.sh --run-ignored=only ;;
    simulation) SIM_MINUTES=${SIM_MINUTES:-60} scripts/test.sh --profile simulation --no-capture ;;
    containerd)
        local version programs status=0
        scripts/setup-slow-tests.sh || return
        for version in ${CONTAINERD_VERSIONS:-1.7 2 2.3 2.4}; do
            programs=$(scripts/setup-containerd.sh "$version") || { status=1; continue; }
            PATH=$programs:$PATH scripts/test.sh --profile containerd || status=1
            [[ $version != 2.[34] ]] || change_containerd "$programs" || status=1
        done
        return $status
        ;;
    kubelet)
        local programs status=0
        scripts/setup-slow-tests.sh && cargo build --profile quick "${TEST_TARGETS[@]}" && programs=$(scripts/setup-containerd.sh 1.7) || return
        compare_with_kubelet || status=1
        PATH=$programs:$PATH compare_with_kubelet || status=1
        return $status
        ;;
    comparisons)
        scripts/setup-slow-tests.sh || return
        [ -x "$TOOLS/go-nocgo/bin/go" ] || from_conda go-nocgo || { echo "error: Go and CoreDNS need micromamba" >&2; return 1; }
        PATH=$TOOLS/go-nocgo/bin:$TOOLS/upstream/bin:$PATH COMPARISONS_RECORD=1 scripts/test.sh -E 'test(/^comparisons::/)' &&
            PYTHONPATH=tests/testbed COMPARISONS_RECORD=1 scripts/sandbox.sh python3 -B tests/tests/system/comparisons/compare_controllers.py \
                "${XEBEC:-$CARGO_TARGET_DIR/quick/xebec}"
        ;;
    long-forms | install | upgrade | master-files | import | load) scripts/test.sh --profile "$1" ;;
    reference) scripts/setup-slow-tests.sh && scripts/setup-reference.sh && scripts/test.sh --profile "$1" ;;
    hosts) scripts/setup-slow-tests.sh && scripts/test.sh --profile "$1" ;;
    migrate) scripts/setup-slow-tests.sh && cargo build --profile quick "${TEST_TARGETS[@]}" && tests/migrate/test.sh "$CARGO_TARGET_DIR/quick" ;;
    clients) scripts/setup-slow-tests.sh && scripts/setup-clients.sh && scripts/test.sh --profile "$1" ;;
    tenants)
        local images=$CARGO_TARGET_DIR/xebec-example.tar
        scripts/setup-slow-tests.sh && cargo build --profile quick "${TEST_TARGETS[@]}" && scripts/build-example-image.sh "$images" &&
            scripts/sandbox.sh python3 -B tests/tenants/run.py "$CARGO_TARGET_DIR/quick/xebec" "$images" --whole
        ;;
    soak)
        scripts/setup-slow-tests.sh && cargo build --profile quick "${TEST_TARGETS[@]}" &&
            scripts/sandbox.sh python3 -B tests/soak/soak.py "$CARGO_TARGET_DIR/quick/xebec" --minutes "${SOAK_MINUTES:-30}" ${SOAK_LEAK:+--leak}
        ;;
    conformance)
        scripts/setup-slow-tests.sh || return
        if [ -n "${XEBEC-}" ]; then make testbed PROFILE=quick; else cargo build --profile quick "${TEST_TARGETS[@]}"; fi || return
        PROFILE=quick tests/conformance/test.sh
        ;;
    platforms) tests/platforms/test.sh ;;
    arm64) tests/platforms/test-arm64.sh ;;
    cargo-install) scripts/build-by-cargo-install.sh && scripts/test.sh --profile "$1" ;;
    node-simulation) SIM_SEEDS=${SIM_SEEDS:-0..10000} scripts/test.sh --profile "$1" ;;
    controller-simulation) SIM_SEEDS=${SIM_SEEDS:-0..5000} scripts/test.sh --profile "$1" ;;
    vm)
        local scenarios status=0
        scripts/setup-slow-tests.sh && cargo build --profile quick "${TEST_TARGETS[@]}" || return
        [ -z "${VM_SCENARIOS-}" ] || { tests/vm/test.sh; return; }
        for scenarios in 'master offline' bundle deb wireguard; do VM_SCENARIOS=$scenarios tests/vm/test.sh || status=1; done
        return $status
        ;;
    chaos) for one in "${chaos_parts[@]}"; do run_part "$one" || return; done ;;
    chaos-distance) run_chaos "$1" --level cluster --round-trip-ms 300 --rate 10 --clients 5 ;;
    chaos-operations)
        local commit packed older=$CARGO_TARGET_DIR/xebec-released versions=()
        commit=$(last_release)
        packed=${XEBEC_TEST_DATA:-}/released/$commit/xebec.xz
        if [ -f "$packed" ]; then
            xz -dc "$packed" | install -D /dev/stdin "$older" || return
            versions=(--program "$older" --upgrade-to "$CARGO_TARGET_DIR/quick/xebec")
        else
            echo "==> Skipping upgrades and rollbacks: XEBEC_TEST_DATA has no released/$commit/xebec.xz"
        fi
        run_chaos "$1" --level operations "${versions[@]}"
        ;;
    chaos-operator)
        scripts/setup-slow-tests.sh && cargo build --profile quick "${TEST_TARGETS[@]}" &&
            "$CARGO_TARGET_DIR/quick/chaos" operator --minutes "$CHAOS_MINUTES"
        ;;
    chaos-*) run_chaos "$1" --level "${1#chaos-}" ;;
    esac
}

[ $# -gt 0 ] || set -- "${all[@]}"
for part; do
    [[ " ${all[*]} ${only_by_name[*]} " = *" $part "* ]] ||
        { echo "error: there is no part '$part'; there are: ${all[*]}, and ${only_by_name[*]}" >&2; exit 2; }
done
failed=
for part; do
    echo "==> Long tests: $part"
    run_part "$part" || failed+=" $part"
done
[ -z "$failed" ] || { echo "error: these parts failed:$failed" >&2; exit 1; }
