#!/usr/bin/env bash
# capped.sh NAME BYTES PIDS COMMAND...: runs a command in new cgroups with limits on memory and processes, which it sees as the root,
# as in a container. It has a mount namespace of its own. For tests of eviction; only inside scripts/sandbox.sh.
# capped.sh --remove NAME: kills all that runs in those cgroups, and removes them.
# capped.sh --memory NAME BYTES PID: limits the memory that a running process and its new children take from now on.
# capped.sh --lift NAME: ends that limit, and leaves the processes running.
# capped.sh --cpu NAME PERCENT PID: limits a running process to that share of one core.
set -euo pipefail

[[ -n ${XEBEC_SANDBOX-} ]] || { echo "error: run $0 through scripts/sandbox.sh" >&2; exit 2; }
hierarchies=$(awk '$3 ~ /^cgroup/ && $2 ~ /^\/sys\/fs\/cgroup/ {print $3, $2, $4}' /proc/mounts)

if [ -e /sys/fs/cgroup/cgroup.controllers ]; then
    memory=/sys/fs/cgroup uncapped=/sys/fs/cgroup/init memory_limit=memory.max swap_limit=memory.swap.max
else
    memory=/sys/fs/cgroup/memory uncapped=$memory memory_limit=memory.limit_in_bytes swap_limit=memory.swappiness
fi

case ${1-} in
--memory)
    own=$memory/${2:?the name is missing}
    mkdir -p "$own"
    echo "$3" >"$own/$memory_limit"
    [ ! -e "$own/$swap_limit" ] || echo 0 >"$own/$swap_limit"
    echo "$4" >"$own/cgroup.procs"
    ;;
--cpu)
    # A short period makes the process slow, where the default would pause it for long.
    period=20000 quota=$(($3 * 200))
    if [ -e /sys/fs/cgroup/cgroup.controllers ]; then
        own=/sys/fs/cgroup/${2:?the name is missing}
        mkdir "$own"
        echo "$quota $period" >"$own/cpu.max"
    else
        own=/sys/fs/cgroup/cpu/${2:?the name is missing}
        mkdir "$own"
        echo "$period" >"$own/cpu.cfs_period_us"
        echo "$quota" >"$own/cpu.cfs_quota_us"
    fi
    echo "$4" >"$own/cgroup.procs"
    ;;
--lift)
    own=$memory/${2:?the name is missing}
    for ((try = 0; try < 300; try++)); do
        # A process may end, or start another, meanwhile.
        for pid in $(<"$own/cgroup.procs"); do echo "$pid" 2>/dev/null >"$uncapped/cgroup.procs" || true; done
        ! rmdir "$own" 2>/dev/null || exit 0
        sleep 0.1
    done
    echo "error: the cgroup $2 is still in use" >&2
    exit 1
    ;;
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
    echo "usage: $0 NAME BYTES PIDS COMMAND... | --remove NAME | --memory NAME BYTES PID | --lift NAME | --cpu NAME PERCENT PID" >&2
    exit 2
    ;;
*)
    limits=0
    while read -r type point _; do
        own=$point/$1
        mkdir "$own"
        [[ $type != cgroup || ! -e $point/cpuset.cpus ]] || cp "$point"/cpuset.{cpus,mems} "$own"
        for limit in "$memory_limit $2" "pids.max $3"; do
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
