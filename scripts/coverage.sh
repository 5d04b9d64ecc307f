#!/usr/bin/env bash
# Measures which lines the tests of the crates run, and writes the reports into $CARGO_TARGET_DIR/coverage/report. Needs root.
# The whole-system tests are left out: they kill their processes, and a killed process writes no counts.
set -euo pipefail
cd "$(dirname "$0")/.."
. scripts/tools.sh

# A folder of its own, so that the next ordinary build compiles nothing again.
export CARGO_TARGET_DIR=${CARGO_TARGET_DIR:-$TOOLS/target}/coverage
reports=$CARGO_TARGET_DIR/report
mkdir -p "$reports"
cargo_tool llvm-cov
[ -n "${LLVM_COV-}" ] || rustup component add llvm-tools ||
    { echo "error: without rustup, set LLVM_COV and LLVM_PROFDATA to the tools of rustc's version of LLVM" >&2; exit 1; }

# Dead code must be dropped: it refers to parts of RocksDB that are not compiled.
export RUSTFLAGS="${RUSTFLAGS-} -Clink-arg=-Wl,--gc-sections"
# Each test is a process. With %4m, those of one program add their counts to four files, instead of writing one file each.
settings=$(LLVM_PROFILE_FILE_NAME=xebec-%4m.profraw cargo llvm-cov show-env --sh)
eval "$settings"
cargo llvm-cov clean --profraw-only
scripts/build-example-image.sh "$CARGO_TARGET_DIR/xebec-example.tar"

status=0
scripts/test.sh -E 'not binary_id(tests::system)' || status=$?

report() { # report FLAG...
    cargo llvm-cov report --workspace --profile quick --failure-mode all --ignore-filename-regex '/(chaos|tests|third-party)/' "$@"
}
report --lcov --output-path "$reports/lcov.info"
report --html --output-dir "$reports"
report >"$reports/summary.txt"
sed -n '1p; /^TOTAL/p' "$reports/summary.txt" | tr -s ' '
echo "==> The reports are in $reports"
exit $status
