# shellcheck shell=bash
# Machines that can reboot, and a registry for them. Machine N is named mN, has the address $SUBNET.1N, and its root is the directory mN.
set -euo pipefail
here=$(dirname "$(realpath "$0")")
cd "${XEBEC_SANDBOX:?run tests/migrate/test.sh}"
# shellcheck source=../testbed/testbed.sh
. "$here/../testbed/testbed.sh"
export TESTBED=$PROGRAMS/testbed TESTBED_DIR=$PWD WAIT_TIMEOUT=400 POLL_SECONDS=3
SUBNET=198.18.7
REGISTRY=http://$SUBNET.1:5000
kubectls=("$TOOLS"/kubectl/kubectl-*)
holders=()
# By the number of a machine, a further command of `ip` for each boot.
routes=()

step() { echo "==> ${SECONDS}s: $*"; }
kubectl() { "${kubectls[-1]}" "$@"; }

on() { # on MACHINE COMMAND...
    nsenter --all --target "$(pgrep --parent "${holders[${1#m}]}")" env -i HOME=/root PATH=/usr/local/bin:/usr/sbin:/usr/bin "${@:2}"
}

prints() { # prints TEXT COMMAND...: the command may fail
    local printed
    printed=$("${@:2}" 2>&1) || true
    [[ $printed = *"$1"* ]] || { echo "error: '$1' is not in: $printed"; return 1; }
}

put() { install -D -m "${2:-644}" /dev/stdin "$1"; }

create_machine() { # create_machine MACHINE PROGRAM...
    local program unit
    mkdir -p "$1" "$1".{upper,work,lib}
    mount -t overlay -o "lowerdir=$TOOLS/node-root,upperdir=$1.upper,workdir=$1.work" overlay "$1"
    # containerd's overlays cannot be stored on an overlay.
    mount --bind "$1.lib" "$1/var/lib"
    mount --bind -o X-mount.mkdir shared "$1/shared"
    for program in "$PROGRAMS/xebec" "${@:2}"; do
        touch "$1/usr/local/bin/${program##*/}"
        mount --bind -o ro "$program" "$1/usr/local/bin/${program##*/}"
    done
    echo "$1" >"$1/etc/hostname"
    echo "127.0.0.1 localhost" >"$1/etc/hosts"
    echo "nameserver $SUBNET.1" >"$1/etc/resolv.conf"
    tr -d - </proc/sys/kernel/random/uuid >"$1/etc/machine-id"
    # These would change the kernel that the test runs on.
    for unit in systemd-{sysctl,binfmt,modules-load,remount-fs}.service proc-sys-fs-binfmt_misc.automount {getty,timers}.target; do
        ln -s /dev/null "$1/etc/systemd/system/$unit"
    done
}

boot() { # boot MACHINE: with a new network stack and new cgroups
    local number=${1#m} name=$1-$SECONDS network point
    network=$(testbed host "1$number")
    nsenter --net="$network" ip -batch - <<<"${routes[number]-}"
    nsenter --net="$network" sysctl -q net.ipv4.ip_forward=1
    (
        while read -r _ point _; do
            mkdir "$point/$name"
            [ "${point##*/}" != cpuset ] || cp "$point"/cpuset.{cpus,mems} "$point/$name"
            echo $BASHPID >"$point/$name/cgroup.procs"
        done <cgroups
        exec nsenter --net="$network" unshare --pid --mount --uts --ipc --cgroup --kill-child bash "$here/boot.sh" "$1"
    ) &
    holders[number]=$!
    eventually on "$1" systemctl is-active dbus
}

reboot_machine() {
    on "$1" systemctl reboot || true
    wait "${holders[${1#m}]}" 2>/dev/null || true
    boot "$1"
}

with_libraries() { # with_libraries DIRECTORY PROGRAM...: copies the programs to usr/local/bin there
    install -D -t "$1/usr/local/bin" "${@:2}"
    # Go's programs need the loader without naming it; the shell names it.
    { ldd /bin/sh "${@:2}" 2>/dev/null || true; } | sed -n 's|^\t[^/]*\(/[^ ]*\) .*|\1|p' | sort -u | xargs -r cp --parents -t "$1"
}

push_blob() { # push_blob NAME FILE: prints the fields of its descriptor
    local digest upload
    digest=sha256:$(openssl dgst -sha256 -r "$2" | cut -d ' ' -f 1)
    upload=$(curl -fsS --noproxy '*' -X POST -w '%header{location}' "$REGISTRY/v2/$1/blobs/uploads/")
    curl -fsS --noproxy '*' -T "$2" "$upload&digest=$digest"
    echo "\"size\": $(stat -c %s "$2"), \"digest\": \"$digest\""
}

push_image() { # push_image NAME TAG ENTRYPOINT: the directory images/NAME with busybox becomes registry.test/NAME:TAG
    local layer type=application/vnd.oci.image
    mkdir -p "images/$1"
    cp -a busybox/bin "images/$1"
    tar --create --file layer.tar --directory "images/$1" .
    layer=$(push_blob "$1" layer.tar)
    printf '{"architecture": "%s", "os": "linux", "config": {"Env": ["PATH=/usr/local/bin:/bin"], "Entrypoint": [%s]},
        "rootfs": {"type": "layers", "diff_ids": [%s]}}' "$(dpkg --print-architecture)" "$3" "${layer##* }" >config.json
    curl -fsS --noproxy '*' -X PUT -H "Content-Type: $type.manifest.v1+json" "$REGISTRY/v2/$1/manifests/$2" --data "{\"schemaVersion\": 2,
        \"config\": {\"mediaType\": \"$type.config.v1+json\", $(push_blob "$1" config.json)},
        \"layers\": [{\"mediaType\": \"$type.layer.v1.tar\", $layer}]}"
    rm -r "images/$1" layer.tar
}

static_pod() {
    echo '{"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "vip"},
        "spec": {"hostNetwork": true, "containers": [{"name": "main", "image": "registry.test/pause:1"}]}}'
}

finish() {
    local status=$? number
    set +e
    [ $status = 0 ] || kubectl --request-timeout=20s get nodes,pods,events -A | tail -n 80
    for number in "${!holders[@]}"; do
        [ $status = 0 ] || on "m$number" journalctl --lines=40 --output=cat
        ! on "m$number" journalctl --identifier=xebec | grep 'panicked at ' || status=1
    done
    find shared -type f -print0 | xargs -0 -r -n 1 losetup --noheadings --output NAME --associated | xargs -r losetup --detach
    exit $status
}
trap finish EXIT

grep -E '^\S+ /sys/fs/cgroup\S* cgroup2? ' /proc/mounts >cgroups
mkdir -p shared busybox/bin
cp "$(command -v busybox)" busybox/bin
for applet in sh sleep cat nslookup wget httpd; do ln -s busybox "busybox/bin/$applet"; done
testbed up --masters 0 --subnet $SUBNET.0
echo "{version: 0.1, storage: {filesystem: {rootdirectory: $PWD/registry}}, http: {addr: '${REGISTRY#*//}'}}" >registry.yaml
testbed start registry -- "$TOOLS/runtime/docker-registry" serve registry.yaml
eventually curl -fsS --noproxy '*' $REGISTRY/v2/
push_image pause 1 '"sh", "-c", "trap exit TERM; sleep 9999 & wait"'
