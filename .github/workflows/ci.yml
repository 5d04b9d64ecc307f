name: CI

on:
  push:
    branches: [main]
  pull_request:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:
  # A release needs the long parts too.
  workflow_call:

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.event_name }}-${{ github.ref }}
  cancel-in-progress: true

jobs:
  gate:
    if: github.event_name != 'schedule'
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    steps:
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0
      - uses: ./.github/actions/prepare
      - uses: ./.github/actions/test-data
      - run: sudo --preserve-env=HOME,PATH,CI env "PATH=$PATH" "XEBEC_TEST_DATA=$HOME/test-data" XEBEC_REQUIRE_TEST_DATA=1 .ci/run

  # Not part of the gate, because a new advisory must not fail an unchanged tree there.
  advisories:
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    steps:
      - uses: actions/checkout@v4
      - uses: EmbarkStudios/cargo-deny-action@v2
        with:
          command: check advisories

  # Builds the last release once for all long parts, which take it from the cache.
  last-release:
    if: github.event_name == 'schedule' || github.event_name == 'workflow_dispatch' || github.ref_type == 'tag'
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0
      - uses: ./.github/actions/prepare
      - uses: ./.github/actions/test-data

  all:
    needs: last-release
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    steps:
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0
      - uses: ./.github/actions/prepare
      - uses: ./.github/actions/test-data
      - run: sudo --preserve-env=HOME,PATH,CI env "PATH=$PATH" "XEBEC_TEST_DATA=$HOME/test-data" XEBEC_REQUIRE_TEST_DATA=1 make test-all lint

  coverage:
    needs: last-release
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    steps:
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0
      - uses: ./.github/actions/prepare
      - uses: ./.github/actions/test-data
      - run: sudo --preserve-env=HOME,PATH,CI env "PATH=$PATH" "XEBEC_TEST_DATA=$HOME/test-data" XEBEC_REQUIRE_TEST_DATA=1 make coverage
      - uses: actions/upload-artifact@v4
        if: ${{ !cancelled() }}
        with:
          name: coverage
          path: ~/.cache/xebec/target/coverage/report

  long:
    needs: last-release
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    strategy:
      fail-fast: false
      matrix:
        part:
          - simulation
          - install
          - platforms
          - arm64
          - node-simulation
          - containerd
          - kubelet
          - comparisons
          - upgrade
          - reference
          - import
          - migrate
          - clients
          - tenants
          - soak
          - load
          - cargo-install
          - slow
          - long-forms
          - master-files
          - vm
          - chaos-store
          - chaos-cluster
          - chaos-distance
          - chaos-nodes
          - chaos-operations
          - chaos-operator
    steps:
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0
      - uses: ./.github/actions/prepare
      - uses: ./.github/actions/test-data
      - name: Fetch the published programs for the reference cluster
        if: matrix.part == 'reference'
        run: |
          command -v skopeo || { sudo apt-get update && sudo apt-get install --yes skopeo; }
          scripts/fetch-reference-programs.sh ~/reference-programs
      - run: sudo --preserve-env=HOME,PATH,CI env "PATH=$PATH" "XEBEC_TEST_DATA=$HOME/test-data" XEBEC_REQUIRE_TEST_DATA=1 "REFERENCE_PROGRAMS=$HOME/reference-programs" make test-long PARTS=${{ matrix.part }}
