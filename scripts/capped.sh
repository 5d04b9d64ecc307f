#!/usr/bin/env bash
# capped.sh NAME BYTES PIDS COMMAND...: runs a command in new cgroups with limits on memory and processes, which it sees as the root,
# as in a container. It has a mount namespace of its own. For tests of eviction; only inside scripts/sandbox.sh.
# capped.sh --remove NAME: kills all that runs in those cgroups, and removes them.
set -euo pipefail

[[ -n ${XEBEC_SANDBOX-} ]] || { echo "error: run $0 through scripts/sandbox.sh" >&2; exit 2; }
hierarchies=$(awk '$3 ~ /^cgroup/ && $2 ~ /^\/sys\/fs\/cgroup/ {print $3, $2, $4}' /proc/mounts)

case ${1-} in
--remove)
    cgroups=()
    while read -r _ point _; do cgroups+=("$point/${2:?the name is missing}"); done <<<"$hierarchies"
    for ((try = 0; try < 300; try++)); do
        find "${cgroups[@]}" -name cgroup.procs -exec cat {} + 2>/dev/null | grep -vx 0 | sort -u | xargs -r kill -KILL 2>/dev/null || true
        find "${cgroups[@]}" -depth -type d -delete 2>/dev/null || true
        [ -n "$(ls -d "${cgroups[@]}" 2>/dev/null)" ] || exit 0
        sleep 0.1
    done
    echo "error: the cgroups $2 are still in use" >&2
    exit 1
    ;;
--enter)
    while read -r type point options; do
        umount -n --lazy "$point"
        mount -n -t "$type" -o "$options" cgroup "$point"
    done <<<"$hierarchies"
    if [ -e /sys/fs/cgroup/cgroup.controllers ]; then
        # In cgroup v2 only a cgroup without processes can delegate.
        mkdir /sys/fs/cgroup/init
        echo $$ >/sys/fs/cgroup/init/cgroup.procs
        for controller in $(</sys/fs/cgroup/cgroup.controllers); do
            echo "+$controller" >/sys/fs/cgroup/cgroup.subtree_control
        done
    fi
    exec "${@:2}"
    ;;
'' | -*)
    echo "usage: $0 NAME BYTES PIDS COMMAND... | --remove NAME" >&2
    exit 2
    ;;
*)
    limits=0
    while read -r type point _; do
        own=$point/$1
        mkdir "$own"
        [[ $type != cgroup || ! -e $point/cpuset.cpus ]] || cp "$point"/cpuset.{cpus,mems} "$own"
        for limit in "memory.limit_in_bytes $2" "memory.max $2" "pids.max $3"; do
            [ -e "$own/${limit% *}" ] || continue
            echo "${limit#* }" >"$own/${limit% *}"
            limits=$((limits + 1))
        done
        # By default all of it would weigh as much as one process beside it.
        [ ! -e "$own/cpu.shares" ] || echo 16384 >"$own/cpu.shares"
        [ ! -e "$own/cpu.weight" ] || echo 1600 >"$own/cpu.weight"
        echo $$ >"$own/cgroup.procs"
    done <<<"$hierarchies"
    [ $limits = 2 ] || { echo "error: the cgroup controllers memory and pids are needed" >&2; exit 1; }
    exec unshare --cgroup --mount "$0" --enter "${@:4}"
    ;;
esac
