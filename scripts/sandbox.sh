#!/usr/bin/env bash
# sandbox.sh COMMAND...: runs a command with network, mount, PID, UTS, IPC and cgroup namespaces of its own, so that a node in it
# leaves the host alone. However the command ends, its processes, mounts, loop devices, cgroups and temporary files go with it.
# It guards against accidents, and is no security boundary. Without root there is nothing to guard, and the command runs as it is.
#
# Three processes: the caller's child, which may be killed; `supervise`, which outlives it to clean up; `init`, PID 1 inside.
set -euo pipefail

# The first address is the gateway, which does not exist: no packet leaves. RFC 2544 reserves the range for tests.
NETWORK=198.19.255

# Type, mount point and options of each of the host's cgroup hierarchies.
hierarchies() {
    local point type options
    while read -r _ point type options _; do
        [[ $type != cgroup* || $point != /sys/fs/cgroup* ]] || echo "$type $point $options"
    done </proc/mounts
}

# Lets the children of a cgroup use all its controllers (cgroup v2).
delegate() {
    local controller
    for controller in $(<"$1/cgroup.controllers"); do
        echo "+$controller" >"$1/cgroup.subtree_control" 2>/dev/null || true
    done
}

# Creates the sandbox's cgroups, and moves the calling process there.
enter_cgroups() {
    local type point own
    while read -r type point _; do
        own=$point/${XEBEC_SANDBOX##*/}
        [ "$type" = cgroup ] || delegate "$point"
        mkdir "$own"
        [[ $type != cgroup || ! -e $point/cpuset.cpus ]] || cp "$point"/cpuset.{cpus,mems} "$own"
        echo $BASHPID >"$own/cgroup.procs"
    done <<<"$HIERARCHIES"
}

clean_up() {
    local point cgroups=() try
    while read -r _ point _; do cgroups+=("$point/${XEBEC_SANDBOX##*/}"); done <<<"$HIERARCHIES"
    # A cgroup is busy until its last process has been reaped.
    for ((try = 0; try < 100; try++)); do
        find "${cgroups[@]}" -depth -type d -delete 2>/dev/null || true
        [ -n "$(ls -d "${cgroups[@]}" 2>/dev/null)" ] || break
        sleep 0.1
    done
    rm -rf --one-file-system "$XEBEC_SANDBOX"
}

# A new sysfs shows the sandbox's network devices, and new cgroup mounts have its cgroup as their root.
mount_sys() {
    local type point options links
    links=$(find /sys/fs/cgroup -maxdepth 1 -type l -printf '%l %p\n')
    umount -n --lazy /sys
    mount -n -t sysfs sysfs /sys
    [[ $HIERARCHIES = 'cgroup2 /sys/fs/cgroup '* ]] || mount -n -t tmpfs -o mode=755 tmpfs /sys/fs/cgroup
    while read -r type point options; do
        mount -n -t "$type" -o "$options,X-mount.mkdir" cgroup "$point"
    done <<<"$HIERARCHIES"
    [ -z "$links" ] || xargs -n 2 ln -s <<<"$links"
    if [ -e /sys/fs/cgroup/cgroup.controllers ]; then
        # In cgroup v2 only a cgroup without processes can delegate.
        mkdir /sys/fs/cgroup/init
        echo $$ >/sys/fs/cgroup/init/cgroup.procs
        delegate /sys/fs/cgroup
    fi
}

# What a node writes outside its data directory.
mount_private_directories() {
    local own=$XEBEC_SANDBOX/.root resolv_conf
    resolv_conf=$(readlink -m /etc/resolv.conf)
    mount -n -t tmpfs -o mode=755 tmpfs /run
    mkdir -p "$own"/{lib,log} /run/{host-lib,lock} "${resolv_conf%/*}"
    mount -n --bind "$own/log" /var/log
    mount -n --rbind /var/lib /run/host-lib
    ln -s /run/host-lib/* "$own/lib"
    rm -f "$own"/lib/{cni,kubelet,xebec}
    mount -n --bind "$own/lib" /var/lib
    # Those of another CNI provider.
    mount -n -t tmpfs -o mode=755,X-mount.mkdir tmpfs /etc/cni
    mount -n -t tmpfs -o mode=755,X-mount.mkdir tmpfs /opt/cni
    # Nobody listens there, so queries for outside names fail at once.
    echo "nameserver $NETWORK.2" >"$own/resolv.conf"
    [ -e "$resolv_conf" ] || : >"$resolv_conf"
    mount -n --bind "$own/resolv.conf" "$resolv_conf"
}

# No namespace holds these sysctls. The kernel lets a user namespace mount proc only if one mount shows all of it.
protect_sysctls() {
    local group
    mount -n -t proc -o X-mount.mkdir proc /run/proc
    for group in fs kernel vm; do mount -n --bind -o ro /proc/sys/$group /proc/sys/$group; done
}

create_network() {
    ip -batch - <<END
link set lo up
link add eth0 type veth peer name gateway
address add $NETWORK.2/24 dev eth0
link set gateway up
link set eth0 up
route add default via $NETWORK.1
END
}

# runc freezes a container for a moment, and may be killed meanwhile. In cgroup v1 a frozen process does not die.
thaw_cgroups() {
    local state
    while read -r state; do
        echo THAWED >"$state" || true
    done < <(grep -rlE 'FROZEN|FREEZING' --include=freezer.state /sys/fs/cgroup/freezer 2>/dev/null)
}

# Only here do the paths of their files still show whose they are. A device that is in use is freed with its last mount.
detach_loop_devices() {
    local backing file
    for backing in /sys/block/loop*/loop/backing_file; do
        { read -r file <"$backing"; } 2>/dev/null || continue
        backing=${backing#/sys/block/}
        [[ $file != "$XEBEC_SANDBOX"/* ]] || losetup --detach "/dev/${backing%%/*}" 2>/dev/null || true
    done
}

# Unlike a command in the foreground, this lets the shell act on signals.
run() {
    env --default-signal=INT,QUIT "$@" <&0 &
    wait $!
}

case ${1-} in
--supervise)
    shift
    XEBEC_SANDBOX=$(mktemp --directory --tmpdir xebec.XXXX) HIERARCHIES=$(hierarchies)
    export XEBEC_SANDBOX HIERARCHIES
    trap 'trap "" TERM; kill 0; wait; clean_up; exit 143' TERM
    chmod 755 "$XEBEC_SANDBOX"
    status=0
    run unshare --net --mount --pid --uts --ipc --kill-child --mount-proc "$0" --enter "$@" || status=$?
    trap '' TERM
    clean_up
    exit $status
    ;;
--enter)
    [ $$ = 1 ] || exit 2
    enter_cgroups
    exec unshare --cgroup "$0" --init "${@:2}"
    ;;
--init)
    [ $$ = 1 ] || exit 2
    shift
    trap 'exit 143' TERM
    mount_sys
    # As PID 1 of a namespace, -1 is the processes in it and no others.
    trap 'kill -KILL -1 2>/dev/null || true; thaw_cgroups; detach_loop_devices' EXIT
    mount_private_directories
    protect_sysctls
    # As under systemd. `unshare` has made all mounts private, so they have no peers outside the sandbox.
    mount -n --make-rshared /
    create_network
    unset HIERARCHIES
    mkdir /run/watchdogs
    # kubectl keys its cache by address, and all sandboxes have the same addresses.
    XEBEC_WATCHDOG_STAND_IN=/run/watchdogs TMPDIR=$XEBEC_SANDBOX KUBECACHEDIR=/run/kube-cache run "$@"
    ;;
'' | -*)
    echo "usage: $0 COMMAND..." >&2
    exit 2
    ;;
*)
    set -- "$(dirname "$0")/fail-on-panic.sh" "$@"
    [[ $EUID = 0 && -z ${XEBEC_SANDBOX-} ]] || exec "$@"
    trap 'kill $!; wait $!; exit 143' INT TERM
    run setsid setpriv --pdeathsig TERM "$0" --supervise "$@"
    ;;
esac
