#!/bin/sh
# The entry point of the image: it prepares the container as an init system prepares a machine, and runs `xebec ARGUMENTS` under tini,
# which reaps orphans.
set -eu
DATA=/var/lib/xebec
K3S_DATA=/var/lib/rancher/k3s
K3S_IMAGES=$K3S_DATA/agent/images
K3S_CONFIG=/etc/rancher/k3s/config.yaml
CGROUPS=/sys/fs/cgroup
# By their paths, because this shell prefers its own applets.
mount() { /opt/xebec/libexec/mount -n "$@"; }
UNSHARE=/opt/xebec/libexec/fallback/unshare

# In a new cgroup namespace, new mounts have the container's cgroup as their root. Pods then count against the container's limits, and
# the nodes of one host do not share `kubepods`.
mount_cgroups() {
    # These may be bind mounts of the host's, which must stay mounted there.
    mount --make-rprivate $CGROUPS
    if [ -e $CGROUPS/cgroup.controllers ]; then
        umount -l $CGROUPS
        mount -t cgroup2 cgroup2 $CGROUPS
        delegate_controllers
        return
    fi
    hierarchies=$(grep -E "^\S+ $CGROUPS/\S+ cgroup2? " /proc/mounts | sed 's/,release_agent=[^, ]*//')
    echo "$hierarchies" | while read -r _ point type options _; do
        umount -l "$point"
        mount -t "$type" -o "$options,rw" cgroup "$point"
    done
}

# In cgroup v2 only a cgroup without processes can delegate. `docker exec` may add one at any moment.
delegate_controllers() {
    mkdir -p $CGROUPS/init
    for _ in 1 2 3 4 5; do
        while read -r pid; do echo "$pid" 2>/dev/null >$CGROUPS/init/cgroup.procs || true; done <$CGROUPS/cgroup.procs
        ! sed 's/[^ ][^ ]*/+&/g' $CGROUPS/cgroup.controllers >$CGROUPS/cgroup.subtree_control || return 0
    done
    echo "error: cannot enable the cgroup controllers of this container" >&2
    exit 1
}

# A node sets sysctls such as kernel.panic, which here would be the host's. User namespaces need one complete mount of proc.
protect_sysctls() {
    mount -t proc -o X-mount.mkdir proc /run/proc
    for group in fs kernel vm; do mount --bind -o ro /proc/sys/$group /proc/sys/$group; done
}

prepare_node() {
    mount_cgroups
    protect_sysctls
    # A restart of the container is a reboot. The rest of /run may hold the engine's secrets.
    for folder in containerd netns xebec; do mount -t tmpfs -o mode=755,X-mount.mkdir tmpfs /run/$folder; done
    mount --make-rshared /
    # For local volumes. The kernel creates loop devices on demand, but only in the host's /dev.
    for number in $(seq 0 127); do [ -e "/dev/loop$number" ] || mknod -m 600 "/dev/loop$number" b 7 "$number"; done
    link /opt/xebec/share/xebec/images/xebec-example.tar $DATA/agent/images/xebec-example.tar
    link_k3s_images
    [ ! -f /etc/rancher/k3s/registries.yaml ] || link /etc/rancher/k3s/registries.yaml /etc/xebec/registries.yaml
}

# The volume may have the links of an earlier container. Xebec does not read k3s' lists of images to pull.
link_k3s_images() {
    for archive in "$DATA"/agent/images/*; do
        case $(readlink "$archive") in "$K3S_IMAGES"/*) [ -e "$archive" ] || rm "$archive" ;; esac
    done
    for archive in "$K3S_IMAGES"/*; do
        case $archive in
        *.txt) echo "warning: $archive is not used" >&2 ;;
        *) [ ! -f "$archive" ] || link "$archive" "$DATA/agent/images/${archive##*/}" ;;
        esac
    done
}

# link TARGET PATH, unless something is there.
link() {
    (umask 077 && mkdir -p "${2%/*}")
    [ -e "$2" ] || [ -L "$2" ] || ln -s "$1" "$2" || echo "warning: $1 is not used" >&2
}

# Testcontainers for Python sets K3S_URL to the name that it also gives in --tls-san, and sets no token.
has_own_url() {
    [ -z "${XEBEC_TOKEN-}${K3S_TOKEN-}${K3S_CLUSTER_SECRET-}${K3S_TOKEN_FILE-}${K3S_CONFIG_FILE-}" ] || return 1
    for argument; do case $argument in --token* | -t* | --config* | -c*) return 1 ;; esac; done
    for argument; do [ "${K3S_URL-}" != "https://${argument#--tls-san=}:6443" ] || return 0; done
    return 1
}

# The paths and the log line are those that the k3s module of testcontainers expects.
prepare_server() {
    if has_own_url "$@"; then
        echo "warning: K3S_URL is ignored, because it names this master and there is no token" >&2
        unset K3S_URL
    fi
    export K3S_KUBECONFIG_OUTPUT="${K3S_KUBECONFIG_OUTPUT:-/etc/rancher/k3s/k3s.yaml}"
    export XEBEC_KUBECONFIG_SERVER="${XEBEC_KUBECONFIG_SERVER:-https://127.0.0.1:6443}"
    mkdir -p $K3S_DATA/server/manifests 2>/dev/null || true
    link $K3S_DATA/server/manifests $DATA/server/manifests
    link $DATA/server/admin.kubeconfig /root/.kube/config
    for delay in $(yes 0.2 | head -n 50) $(yes 2 | head -n 300); do
        sleep "$delay"
        xebec status --check node >/dev/null 2>&1 || continue
        echo "The node is Ready (for testcontainers: Node controller sync successful)"
        break
    done &
}

# A compose file of k3s has its volume at k3s' path, and the image's own volume is then an anonymous one, which goes with the container.
use_k3s_volume() {
    grep -q " $K3S_DATA " /proc/mounts || return 0
    # Data that is there already, or a volume that the user has named, comes first.
    [ -z "$(ls -A $DATA)" ] || return 0
    grep -Eq "/[0-9a-f]{64}/_data $DATA " /proc/self/mountinfo || return 0
    if [ -d $K3S_DATA/server/db ] && [ ! -d $K3S_DATA/xebec ]; then
        echo "warning: $K3S_DATA holds a cluster of k3s, which is left alone: 'xebec import' takes one over" >&2
    fi
    # The replicas of a service share its volume.
    if ! { (umask 077 && mkdir -p $K3S_DATA/xebec) && exec 9>$K3S_DATA/xebec.lock && flock -n 9 &&
        mount --bind $K3S_DATA/xebec $DATA; } 2>/dev/null; then
        echo "warning: the volume at $K3S_DATA cannot hold this container's data: mount one at $DATA, or a new container starts empty" >&2
        exec 9<&-
        return
    fi
    # This process alone keeps the lock, so that no pod inherits the file.
    sleep 2147483647 &
    exec 9<&-
    # Compose gives each new container another host name, and local volumes belong to a node's name.
    [ -s $DATA/host-name ] || hostname | tr "[:upper:]" "[:lower:]" >$DATA/host-name
    K3S_NODE_NAME=${K3S_NODE_NAME:-$(cat $DATA/host-name)}
    export K3S_NODE_NAME
}

[ "${1-}" = --in-cgroup-namespace ] || use_k3s_volume
[ ! -f $K3S_CONFIG ] || export K3S_CONFIG_FILE="${K3S_CONFIG_FILE:-$K3S_CONFIG}"
# k3s' compose file gives its agents no command, only K3S_URL. A master that has joined stays one.
if [ $# = 0 ]; then
    if [ -n "${K3S_URL-}" ] && [ ! -d $DATA/server/store ]; then set -- agent; else set -- server; fi
fi
if [ "${1-}" = --in-cgroup-namespace ]; then
    shift
    prepare_node
elif [ "${1-}" = server ] || [ "${1-}" = agent ]; then
    ! $UNSHARE --cgroup true 2>/dev/null || exec $UNSHARE --cgroup "$0" --in-cgroup-namespace "$@"
    echo "warning: this container is not privileged, so it cannot run pods: add --privileged, or run 'server --disable-agent'" >&2
fi
[ "${1-}" != server ] || prepare_server "$@"
exec tini -s -- xebec "$@"
