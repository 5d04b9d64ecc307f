# A step of package.sh: compiles $BINARY, and holds it to what the docs promise.
[ -z "${BINARY:-}" ] || return 0

compile ${profile:+"-Cprofile-use=$profile"}
BINARY=$compiled

# The libraries of Ubuntu 22.04; Debian 12's are no older.
for oldest in GLIBC_2.35 GLIBCXX_3.4.30 CXXABI_1.3.13; do
    needs=$({ readelf --version-info --wide "$BINARY" | grep -o "${oldest%_*}_[0-9.]\+"; echo "$oldest"; } | sort -V | tail -n 1)
    [ "$needs" = "$oldest" ] || fail "the binary needs $needs, which Ubuntu 22.04 lacks: build on Debian 12 or Ubuntu 22.04"
done
[ "$ARCH" != x86_64 ] || [ "$(stat -c %s "$BINARY")" -lt 70000000 ] || echo "warning: the binary has more than 70 MB" >&2
