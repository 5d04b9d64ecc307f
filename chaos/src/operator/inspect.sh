#!/usr/bin/env bash
# Prints the state of this machine as JSON, with the fields of `Machine` in state.rs.
set -u
shopt -s nullglob
data=/var/lib/xebec

build() { tail -n 1 "$1" 2>/dev/null; }
# Turns lines of a value and a name into an object.
object() { echo "{$(sed -E 's/(\S+) +(.*)/"\2": "\1"/' | paste -sd ,)}"; }

volumes_and_snapshots() {
    local volume rows
    for volume in "$data"/agent/storage/pvc-*; do
        # With --null-data, grep skips the holes of an image.
        rows=$(grep -rahosE --null-data --max-count 1 'rows-[0-9a-f-]{36}' "$volume" | head -c 41)
        [ -z "$rows" ] || echo "$rows ${volume##*/}"
    done
    find $data/server/snapshots -name '*.snapshot' -printf '%s %f\n' 2>/dev/null
}

keys() { find $data/server -regex '.*/[cs]a\(-[a-z]*\)?\.key' -exec md5sum {} + 2>/dev/null | sed -E 's/(\S+).*/"\1"/' | paste -sd ,; }

# Each of the operator's pods ends in `sleep 1d`, and has its name as its host name.
duplicate_pods() {
    grep -lsxz '1[d]' /proc/[0-9]*/cmdline | sed 's/cmdline$/environ/' | xargs -r grep -hsz ^HOSTNAME= | tr '\0' '\n' |
        cut -d = -f 2 | sort | uniq -d | paste -sd ' '
}

role='' invocation='' pid=0 is_impaired=false
for one in server agent witness; do
    [ ! -L /etc/systemd/system/multi-user.target.wants/xebec-$one.service ] || role+=$one
    if systemctl is-active --quiet xebec-$one; then
        invocation=$(systemctl show --value --property InvocationID xebec-$one)
        pid=$(systemctl show --value --property MainPID xebec-$one)
    fi
done
if grep -qs '^typo:' /etc/xebec/{server,agent,witness}.yaml || ! grep -q 1 /sys/class/net/eth0/carrier; then is_impaired=true; fi

cat <<END
{
    "role": "$role",
    "invocation": "$invocation",
    "running_build": "$(build "/proc/$pid/exe")",
    "installed_build": "$(build /usr/local/bin/xebec)",
    "previous_build": "$(build /usr/local/bin/xebec.previous)",
    "is_impaired": $is_impaired,
    "duplicate_pods": "$(duplicate_pods)",
    "files": $(md5sum /etc/xebec/{server,agent,witness}.yaml 2>/dev/null | object),
    "data": $(volumes_and_snapshots | object),
    "keys": [$(keys)]
}
END
