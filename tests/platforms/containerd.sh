#!/usr/bin/env bash
# containerd.sh XEBEC OLD NEW [XEBEC_0_7]: a node's containerd changes from the folder OLD, with 1.7, to NEW, with 2.3 or later, and back.
# With the binary of Xebec 0.7, it also follows the upgrade notes from that version and back. Run by `make test-long PARTS=containerd`.
# No package is needed: /opt/xebec/libexec stands for the node archive.
export XEBEC_PACKAGES=none
xebec=$(realpath "$1") old=$(realpath "$2") new=$(realpath "$3") released=${4:+$(realpath "$4")}
# shellcheck source=common.sh
. "$(dirname "$0")/common.sh"
data=$TMPDIR/data
export KUBECONFIG=$data/server/admin.kubeconfig
HOSTS_FILE=/etc/containerd/conf.d/99-nvidia.toml
OWN_FILE=$data/agent/etc/containerd/config.toml.d/99-nvidia.toml
# What NVIDIA's GPU operator writes: a runtime, and a copy of the host's settings.
RUNTIME='[plugins."io.containerd.grpc.v1.cri".containerd.runtimes.nvidia-cdi]
runtime_type = "io.containerd.runc.v2"'
SETTINGS='[plugins."io.containerd.grpc.v1.cri".cni]
conf_dir = "/etc/cni/net.d"'

# start XEBEC: ends the server, and starts that binary.
start() {
    if [ -n "${server-}" ]; then kill "$server" && wait "$server"; fi
    "$1" server --data-dir "$data" --node-name node '--eviction-hard=memory.available<10Mi' >>"$TMPDIR/server.log" 2>&1 &
    server=$!
    eventually kubectl get serviceaccount default
}

node_shows() { prints "$1" kubectl get node node --output "jsonpath=$2"; }
node_is_ready() { node_shows "^$1" '{.status.conditions[?(@.type=="Ready")].status}'; }
version() { "$1/containerd" --version | cut -d ' ' -f 3; }

# unpack FOLDER: replaces the programs as tar does, and waits until the agent runs them.
unpack() {
    install -D -t /opt/xebec/libexec "$1"/{containerd,containerd-shim-runc-v2,ctr}
    [ ! -e "$1/runc" ] || install "$1/runc" /opt/xebec/libexec
    [ -z "${server-}" ] || eventually node_shows "//v?$(version "$1" | tr -d v)" '{.status.nodeInfo.containerRuntimeVersion}'
}

# run POD [CLASS]: its container exits once /tmp/exit exists. Each pod has a process with a name of its own.
run() {
    kubectl apply --filename - <<END
---
{apiVersion: v1, kind: Pod, metadata: {name: $1}, spec: {runtimeClassName: ${2:-null}, terminationGracePeriodSeconds: 0, containers: [
  {name: main, image: "xebec-example:1", command: [sh, -c, "while [ ! -e /tmp/exit ]; do echo alive; sleep 1; done; : pod-$1"]}]}}
END
    eventually works "$1"
}
process() { pgrep --full "^sh -c while.*: pod-$1\$" --runstates R,S,D --parent "$(pgrep --delimiter , containerd-shim)"; }
is_gone() { ! pgrep --full "^sh -c while.*: pod-$1\$"; }
works() { kubectl exec "$1" -- true && prints alive kubectl logs "$1" --tail 1 && [ "$(process "$1" | wc -l)" = 1 ]; }
restarts() { prints "^$2\$" kubectl get pod "$1" --output 'jsonpath={.status.containerStatuses[0].restartCount}'; }

# survives POD PID
survives() {
    eventually works "$1"
    [ "$(process "$1")" = "$2" ] || fail "the pod $1 was restarted"
    restarts "$1" 0
}

# Its container is started again after an exit, and the pod can be deleted.
is_managed() {
    kubectl exec "$1" -- sh -c 'mkdir -p /tmp; : >/tmp/exit' || true
    eventually restarts "$1" 1
    eventually works "$1"
    kubectl delete pod "$1"
    eventually is_gone "$1"
}

containerd_pid() { pgrep --full '^/opt/xebec/libexec/containerd --config'; }
replaces() { containerd_pid | grep -vx "$1"; }
has_shims() { [ "$(pgrep --count --runstates R,S,D containerd-shim)" = "$1" ]; }

for folder in /opt /etc/containerd; do mount -n -t tmpfs tmpfs $folder; done
mkdir -p "${HOSTS_FILE%/*}" "${OWN_FILE%/*}"
printf '%s\n' 'version = 2' "$RUNTIME" "$SETTINGS" >$HOSTS_FILE
scripts/build-example-image.sh "$data/agent/images/example.tar"
trap '[ $? = 0 ] || { tail -n 20 "$TMPDIR/server.log" "$data/agent/containerd/containerd.log"; print_warnings; }' EXIT

step "Pods of containerd 1.7 survive the upgrade of Xebec, and then the change of containerd"
unpack "$old"
start "${released:-$xebec}"
run old
run old-managed
old_pid=$(process old) managed_pid=$(process old-managed)
start "$xebec"
unpack "$new"
survives old "$old_pid"
survives old-managed "$managed_pid"
is_managed old-managed

step "Only the runtime is taken from the host's drop-in file"
kubectl apply --filename - <<<$'---\n{apiVersion: node.k8s.io/v1, kind: RuntimeClass, metadata: {name: gpu}, handler: nvidia-cdi}'
run new gpu
new_pid=$(process new)
node_is_ready True

if [ -n "$released" ]; then
    step "Under Xebec 0.7, containerd loads the whole file, until it is moved as the notes say"
    start "$released"
    eventually node_is_ready False
    printf '%s\n' "$RUNTIME" >"$OWN_FILE"
    rm $HOSTS_FILE
    before=$(containerd_pid)
    kill "$before"
    eventually replaces "$before"
    eventually node_is_ready True
    survives old "$old_pid"
    survives new "$new_pid"
    run rolled-back gpu
    is_managed rolled-back
fi

step "After the return to 1.7, its own pod still runs, and the other has started again, and runs once"
unpack "$old"
survives old "$old_pid"
eventually restarts new 1
eventually works new
kubectl delete pod new
run returned
is_managed returned

step "A halt leaves no process and no socket of either containerd"
start "$xebec"
unpack "$new"
run last
# The shim that 1.7 could not reach is gone too.
eventually has_shims 2
kill "$server" && wait "$server"
"$xebec" halt --data-dir "$data"
has_shims 0
[ -z "$(ls /run/containerd/s)" ] || fail "sockets of shims are left"
step Passed
