# A step of package.sh: compiles $BINARY, and holds it to what the docs promise.
[ -z "${BINARY:-}" ] || return 0

compile ${profile:+"-Cprofile-use=$profile"}
BINARY=$compiled

headers=$(readelf --program-headers --dynamic "$BINARY")
[[ $headers != *@(INTERP|NEEDED)* ]] || fail "the binary is not static"
[[ $ARCH != x86_64 || $headers = *GNU_RELRO*BIND_NOW* ]] || fail "the binary lacks full RELRO"
