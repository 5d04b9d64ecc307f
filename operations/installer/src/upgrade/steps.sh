# The steps of `xebec upgrade` on one machine: sh -c THIS xebec ROLE STEP [ARGUMENT]. They need nothing of the version that runs there,
# except to convert its data.
set -eu
umask 022
unit=xebec-$1 step=$2 argument=${3-}

fail() { echo "$*" >&2; exit 1; }
property() { systemctl show --value --property "$1" "$unit"; }
# Checksum and version of a binary.
describe() { version=$("$1" --version) && echo "$(sha256sum <"$1" | cut -d ' ' -f 1) ${version#xebec }"; }
# Whole or not at all, also if power fails.
put() { install -m 755 "$1" "$2.part" && sync "$2.part" && mv "$2.part" "$2"; }
restart() {
    systemctl daemon-reload
    systemctl restart --no-block "$unit"
}

command -v systemctl >/dev/null || fail "this machine has no systemd: upgrade it by running \`xebec install $1\` of the new version there"
program=$(property ExecStart | sed -n 's/^{ path=\([^ ]*\) .*/\1/p')
[ -n "$program" ] || fail "there is no service $unit"
process=/proc/$(property MainPID)
staged=$program.staged

case $step in
lock)
    flock --nonblock /run/xebec-upgrade.lock sh -c 'echo locked; cat' || fail "another upgrade of this cluster is in progress"
    ;;
running)
    [ "$(property SubState)" = running ] || fail "$unit is not running ($(property SubState))"
    found=$(describe "$process/exe")
    echo "$(property InvocationID) $found"
    ;;
stage)
    rm -rf "$staged"
    mkdir "$staged"
    cd "$staged"
    cat >"new.$argument"
    case $argument in
    deb) dpkg-deb --fsys-tarfile new.deb | tar -xO ./usr/bin/xebec ;;
    rpm) rpm2archive - <new.rpm | tar -xzO ./usr/bin/xebec ;;
    gz) tar -xzOf new.gz --wildcards '*/bin/xebec' ;;
    previous) cat "$program.previous" || fail "no earlier version is kept here: give its file" ;;
    *) cat new.binary ;;
    esac >xebec
    chmod 755 xebec
    describe ./xebec
    # It must accept the flags and the configuration of the service.
    cd /
    { tail --zero-terminated --lines=+2 "$process/cmdline"; printf -- '--help\0'; } | xargs -0 "$staged/xebec" >/dev/null
    ;;
snapshot)
    # The store's real path does not lead to the data directory if that only links to it, but the service has that directory open too.
    server=$(readlink "$process"/fd/* | sed -e 's,/store/LOCK$,,' -e t -e 's,$,/server,' |
        while read -r one; do [ ! -d "$one/tls/etcd" ] || [ ! -f "$one/store/LOCK" ] || echo "$one"; done | sed -n 1p)
    [ -n "$server" ] || fail "$unit has no data directory open"
    cd "$server/tls/etcd"
    umask 077
    mkdir -p "$server/snapshots"
    file=$server/snapshots/before-upgrade-$(date -u +%Y-%m-%dT%H%M%SZ).snapshot
    "$process/exe" snapshot save "$file" --endpoints "$argument" --cacert server-ca.crt --cert client.crt --key client.key
    echo "$file"
    ;;
keep)
    put "$process/exe" "$program.previous"
    ;;
switch)
    put "$process/exe" "$staged/before"
    if [ -n "$argument" ]; then
        # The directory has any name if the data directory only links to it.
        store=$(readlink "$process"/fd/* | sed -n 's,/LOCK$,,p' | while read -r one; do [ ! -f "$one/store.json" ] || echo "$one"; done)
        [ -n "$store" ] || fail "$unit has no datastore open"
        # Whatever fails from here on, the service must not stay stopped.
        trap restart EXIT
        trap 'exit 1' HUP INT PIPE TERM
        systemctl stop "$unit"
        "$staged/before" convert-data --to "$argument" --data-dir "$store"
    fi
    if [ -f "$staged/new.deb" ] && dpkg-query --search "$program" 2>/dev/null; then
        dpkg --install "$staged/new.deb"
    elif [ -f "$staged/new.rpm" ] && rpm --query --file "$program"; then
        rpm --upgrade --oldpackage --replacepkgs "$staged/new.rpm"
    else
        put "$staged/xebec" "$program"
    fi
    trap - EXIT
    restart
    ;;
revert)
    put "$staged/before" "$program"
    restart
    ;;
log)
    journalctl --identifier=xebec --lines=8 --output=cat --no-pager
    ;;
clear)
    rm -rf "$staged"
    ;;
esac
