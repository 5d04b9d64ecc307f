name: Prepare the runner
description: micromamba for the tests' tools, and the RocksDB library of earlier runs
runs:
  using: composite
  steps:
    - uses: mamba-org/setup-micromamba@v2
    - uses: actions/cache@v4
      with:
        path: ~/.cache/xebec/rocksdb
        key: rocksdb-${{ runner.arch }}-${{ hashFiles('raft-store/third-party/librocksdb-sys/compile.sh') }}
