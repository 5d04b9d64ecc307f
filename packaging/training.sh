# A step of package.sh: sets $profile, which tells the compiler what code is hot. Empty unless PGO asks for one.
profile=
shipped=$OUT/$name.profdata
if [ -z "${PGO:-}" ]; then
    # One of an earlier run would get a checksum beside packages that it did not guide.
    [ ! -e "$shipped" ] || fail "$shipped is of a profile-guided build: give it as PGO=FILE, or move it away"
    return 0
fi
[ -z "${BINARY:-}" ] || fail "PGO guides a build, and BINARY is built already: give one of them"
if [ "$PGO" != yes ]; then
    [ -f "$PGO" ] || fail "PGO=$PGO: no such file. Give a profile, or PGO=yes to train one"
    profile=$(realpath "$PGO")
    [ "$profile" -ef "$shipped" ] || cp "$profile" "$shipped"
    return 0
fi
[ "$ARCH" = "$(uname -m)" ] || fail "PGO=yes runs the binary: train on a machine of $ARCH, and give its profile as PGO=FILE"

# Raw profiles change their format with LLVM's version.
llvm=$(${RUSTC:-rustc} -vV | sed -n 's/^LLVM version: \([0-9]*\).*/\1/p')
find_profdata() {
    for profdata in "$(${RUSTC:-rustc} --print target-libdir)/../bin/llvm-profdata" "llvm-profdata-$llvm" llvm-profdata; do
        [[ $("$profdata" --version 2>/dev/null) != *"LLVM version $llvm."* ]] || return 0
    done
    return 1
}
find_profdata || { rustup component add llvm-tools && find_profdata; } ||
    fail "PGO=yes needs llvm-profdata of LLVM $llvm: rustup component add llvm-tools, or apt-get install llvm-$llvm"

cargo build --profile quick --locked --workspace --bin chaos
# rustc keeps dead code in such a build, but ours refers to parts of RocksDB that are not compiled.
compile -Cprofile-generate -Clink-arg=-Wl,--gc-sections
# train LOAD MASTERS
train() {
    # With %p, each process creates a file of its own at its start, and fills it when it exits normally.
    LLVM_PROFILE_FILE=$work/$1-$2-%p.profraw "$CARGO_TARGET_DIR/quick/chaos" bench "$1" --masters "$2" --start "xebec=$compiled" --data-dir "$work/$1-$2"
    [ -n "$(find "$work" -maxdepth 1 -name "$1-$2-*.profraw" -size +0)" ] || fail "the server of 'chaos bench $1' wrote no profile"
    [ -z "$(find "$work" -maxdepth 1 -name "$1-$2-*.profraw" -empty)" ] || fail "a server of 'chaos bench $1' ended without writing its profile"
}
# No published result is of these loads. Code that never ran is optimised for size.
train training 1
train training 3
train webhooks 1
profile=$shipped
"$profdata" merge --output "$profile" "$work"/*.profraw
