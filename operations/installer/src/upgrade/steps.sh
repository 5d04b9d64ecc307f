# The steps of `xebec upgrade` on one machine: sh -c THIS xebec ROLE STEP [ARGUMENT]. They need nothing of the version that runs there.
set -eu
umask 022
# `su` leaves these out.
PATH=$PATH:/usr/sbin:/sbin
role=$1 unit=xebec-$1 step=$2 argument=${3-}

fail() { echo "$*" >&2; exit 1; }
# Runs a program without letting it write to the connection, which may have broken.
quietly() { said=$("$@" 2>&1) || fail "$said"; }
property() { systemctl show --value --property "$1" "$unit"; }
# Checksum and version of a binary.
describe() { version=$("$1" --version) && echo "$(sha256sum <"$1" | cut -d ' ' -f 1) ${version#xebec }"; }
# Whole or not at all, also if power fails. Without -f, the sync of uutils flushes every file system, and hangs with any of them.
put() {
    rm -f "$2.part"
    { install -m 755 "$1" "$2.part" && sync -f "$2.part" && mv "$2.part" "$2"; } || { rm -f "$2.part"; return 1; }
}
# Like put, but by a hard link where that is possible, which works on a full disk.
place() {
    [ "$(stat -L -c %d:%i "$1")" != "$(stat -L -c %d:%i "$2" 2>/dev/null)" ] || return 0
    { ln -fL "$1" "$2.part" 2>/dev/null && sync -f "$2.part" && mv "$2.part" "$2"; } || put "$1" "$2"
}
# The files that the service has open. Some close meanwhile, at which one implementation of readlink stops.
open_files() { find "$process/fd/" -type l -printf '%l\n' 2>/dev/null || true; }
# DATA_DIR/server of a running master. The store's real path does not lead there if the data directory only links to it, but the service has
# that directory open too.
find_server() {
    open_files | sed -e 's,/store/LOCK$,,' -e t -e 's,$,/server,' |
        while read -r one; do [ ! -d "$one/tls/etcd" ] || [ ! -f "$one/store/LOCK" ] || echo "$one"; done | sed -n 1p
}
# The service's arguments, each ended by a zero byte.
arguments() {
    if [ "$state" = running ]; then
        tail --zero-terminated --lines=+2 "$process/cmdline"
    else
        property ExecStart | sed -n 's/.* argv\[\]=[^ ]* \([^;]*\) ;.*/\1/p' | tr ' \n' '\0\0'
    fi
}
restart() {
    systemctl daemon-reload
    systemctl restart --no-block "$unit"
}

command -v systemctl >/dev/null || fail "this machine has no systemd: upgrade it by running \`xebec install $1\` of the new version there"
program=$(property ExecStart | sed -n 's/^{ path=\([^ ]*\) .*/\1/p')
[ -n "$program" ] || fail "there is no service $unit"
process=/proc/$(property MainPID)
staged=$program.staged
# A rollback stages only a hard link, because a full disk has no room even for a directory.
if [ -f "$staged" ]; then new=$staged before=$program.before; else new=$staged/xebec before=$staged/before; fi
# A rollback must also work while the service is stopped or keeps exiting.
state=$(property SubState)
if [ "$state" = running ]; then current=$process/exe; else current=$program; fi

# These steps go on if their connection breaks, so each must wait for the end of the one before.
case $step in
switch | revert | clear)
    trap '' HUP PIPE
    exec 9<"${program%/*}"
    flock 9
    ;;
esac

case $step in
lock)
    flock --nonblock /run/xebec-upgrade.lock sh -c 'echo locked; cat' || fail "another upgrade of this cluster is in progress"
    ;;
inspect)
    # A binary that does not even print its version can still be replaced.
    found=$(describe "$current") || found=
    echo "$state:$(property InvocationID) $found"
    ;;
inspect-previous)
    echo list:
    describe "$program.previous" 2>/dev/null || true
    ;;
stage)
    flock "${program%/*}" rm -rf "$staged"
    mkdir "$staged"
    cd "$staged"
    cat >"new.$argument"
    case $argument in
    deb) dpkg-deb --fsys-tarfile new.deb | tar -xO ./usr/bin/xebec ;;
    rpm) rpm2archive - <new.rpm | tar -xzO ./usr/bin/xebec ;;
    gz) tar -xzOf new.gz --wildcards '*/bin/xebec' ;;
    *) cat new.binary ;;
    esac >xebec
    chmod 755 xebec
    describe ./xebec
    ;;
stage-previous)
    flock "${program%/*}" rm -rf "$staged"
    [ -f "$program.previous" ] || fail "no earlier version is kept here, as on a machine that joined after the upgrade: run" \
        "'xebec upgrade FILE' with the earlier version's file instead, or add --skip with this machine's name"
    place "$program.previous" "$staged"
    describe "$staged"
    ;;
check-flags)
    cd /
    { arguments; printf -- '--help\0'; } | xargs -0 "$new" >/dev/null
    ;;
ask)
    echo list:
    if [ "$argument" = staged ]; then asked=$new; else asked=$current; fi
    shift 3
    timeout 600 "$asked" check-upgrade "$@"
    ;;
filter-tables)
    echo list:
    for save in iptables-save ip6tables-save; do "$save" -t filter 2>/dev/null || true; done
    ;;
containerd)
    echo list:
    # The agent takes the newer of the two.
    for one in /opt/xebec/libexec/containerd containerd; do "$one" --version 2>/dev/null || true; done
    for file in /etc/containerd/conf.d/*.toml; do [ ! -f "$file" ] || echo "$file"; done
    ;;
interface)
    echo list:
    if { arguments; cat "/etc/xebec/$role.yaml" "$process/environ" || true; } 2>/dev/null | tr '\0' '\n' |
        grep -Eiq '^(--|XEBEC_)?(node.ip|advertise.address|network.interface)([=: ]|$)'; then
        echo "a flag decides"
        exit 0
    fi
    # A service that runs has its data directory open.
    name=$({ open_files; cat "/etc/xebec/$role.data-dir" 2>/dev/null || true; } |
        while read -r one; do [ ! -s "$one/$role/network-interface" ] || awk 1 "$one/$role/network-interface"; done | sed -n 1p)
    if [ -n "$name" ] && all=$(ip -o address show scope global) && ! echo "$all" | cut -d ' ' -f 2 | grep -Fqx "$name"; then
        name="$name, which has no address"
    fi
    echo "${name:-none is recorded}"
    ;;
tunnels)
    echo list:
    data_dir=$(cat "/etc/xebec/$role.data-dir" 2>/dev/null) || data_dir=/var/lib/xebec
    cat "$data_dir/agent/network/nodes.json" 2>/dev/null || exit 0
    echo
    ip -o address | sed -n 's,^[0-9]*: \([^ ]*\) *inet6* \([^ /]*\).*,address \1 \2,p'
    bridge fdb show | sed -n 's/.* dev xebec-vxlan6* dst \([^ ]*\).*/\1/p' | while read -r to; do echo "route $(ip -o route get "$to" || true)"; done
    ;;
records)
    echo list:
    # Only a service that runs has its data directory open.
    { find_server; sed 's,$,/server,' "/etc/xebec/$role.data-dir" 2>/dev/null || true; echo "${argument:+$argument/server}"; } |
        while read -r one; do
            [ -n "$one" ] || continue
            for file in key-rotation restoring.json; do [ ! -e "$one/$file" ] || echo "$one/$file"; done
            # The marker of a copy that nobody has asked for is empty.
            [ ! -s "$one/copy" ] || echo "$one/copy"
        done
    ;;
snapshot)
    server=$(find_server)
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
    place "$current" "$before"
    if [ -f "$staged/new.deb" ] && dpkg-query --search "$program" >/dev/null 2>&1; then
        # Nobody could answer a question about a configuration file that was edited.
        quietly dpkg --force-confold --install "$staged/new.deb"
    elif [ -f "$staged/new.rpm" ] && rpm --query --file "$program" >/dev/null; then
        # Releases are not signed, which rpm 6 can be set to require.
        quietly rpm --upgrade --nosignature --oldpackage --replacepkgs "$staged/new.rpm"
    else
        place "$new" "$program"
    fi
    restart
    ;;
revert)
    place "$before" "$program"
    restart
    ;;
reinstall)
    # The service can still run the old version although the new package is installed, which its next start would run.
    cmp -s "$new" "$program" || place "$new" "$program"
    ;;
log)
    journalctl --identifier=xebec --lines=8 --output=cat --no-pager
    ;;
clear)
    rm -rf "$staged" "$staged.part" "$program.before" "$program.before.part" "$program.part" "$program.previous.part"
    ;;
esac
