# cgroups.sh: the cgroup drivers on a machine with systemd and the bundle. A file `older` is taken as the binary of 0.2.0.
set -eu
export KUBECONFIG=/var/lib/xebec/server/admin.kubeconfig
ROOT=/sys/fs/cgroup
if [ -e $ROOT/cgroup.controllers ]; then
    MEMORY=$ROOT/%s/memory.max PIDS=$ROOT/%s/pids.max WEIGHT=$ROOT/%s/cpu.weight HALF_A_CPU=20 LIFT=MemoryMax
else
    MEMORY=$ROOT/memory/%s/memory.limit_in_bytes PIDS=$ROOT/pids/%s/pids.max WEIGHT=$ROOT/cpu/%s/cpu.shares HALF_A_CPU=512 LIFT=MemoryLimit
fi

await() {
    for _ in $(seq ${TRIES:-240}); do
        ! "$@" >/tmp/last 2>&1 || return 0
        sleep 1
    done
    echo "never true: $*" && cat /tmp/last && kubectl describe pods && exit 1
}
has() { grep -H . "$(printf "$1" "$2")" && [ "$(cat "$(printf "$1" "$2")")" = "$3" ]; }
field() { kubectl get "$1" -o "jsonpath={.$2}"; }
container() { field "pod/$1" 'status.containerStatuses[0].containerID' | cut -d/ -f3; }
slice() { echo "kubepods-burstable-pod$(field "pod/$1" metadata.uid | tr - _).slice"; }
driver_is() { kubectl get --raw "/api/v1/nodes/$(hostname)/proxy/configz" | grep "\"cgroupDriver\":\"$1\""; }
runs_in() { kubectl exec "$1" -- true && find $ROOT -type d -path "*/$2/*$(container "$1")*" | grep .; }
inactive() { ! systemctl is-active "$1"; }
healthy() { await xebec status --check node; }
change_to() { install "$1" /usr/bin/xebec && systemctl restart xebec-server && healthy; }
reboot_xebec() { systemctl stop xebec-server && xebec halt && systemctl start xebec-server && healthy; }
start() {
    await kubectl run "$1" --image=xebec-example:1 --overrides='{"spec": {"terminationGracePeriodSeconds": 0, "containers": [{"name": "c",
        "image": "xebec-example:1", "command": ["sleep", "9999"], "resources": {"requests": {"cpu": "500m"}, "limits": {"memory": "64Mi"}}}]}}'
    await kubectl exec "$1" -- true
}
limited() {
    burstable=kubepods.slice/kubepods-burstable.slice
    has "$MEMORY" kubepods.slice "$ALL_PODS" && has "$WEIGHT" $burstable $HALF_A_CPU &&
        has "$MEMORY" "$burstable/$(slice "$1")" $(($2 << 20)) && has "$WEIGHT" "$burstable/$(slice "$1")" $HALF_A_CPU &&
        has "$PIDS" "$burstable/$(slice "$1")" 300
}

cp /usr/bin/xebec current
if [ -e older ]; then
    echo "a node of 0.2.0 keeps its containers and its driver"
    install older /usr/bin/xebec
    ip route add default dev eth0
    xebec install server
    start web
    before=$(container web)
    install current /usr/bin/xebec
fi
xebec install server --kube-reserved memory=300Mi --pod-max-pids 300
healthy
ALL_PODS=$((($(field "node/$(hostname)" status.capacity.memory | tr -d Ki) << 10) - (300 << 20)))
if [ -e older ]; then
    await driver_is cgroupfs
    await has "$MEMORY" kubepods $ALL_PODS
    start second && runs_in second kubepods/burstable && kubectl delete pod second
    [ "$(container web)" = "$before" ]
    reboot_xebec
else
    start web
fi

echo "pods run in slices, whose limits survive a reload and come back"
await driver_is systemd
await runs_in web "$(slice web)"
await limited web 64
# Or a shutdown would end containers before their preStop hooks.
[ "$(systemctl show --property Conflicts "kubepods*" | sort -u | xargs)" = Conflicts= ]
systemctl daemon-reload
systemctl daemon-reexec
limited web 64
systemctl set-property --runtime kubepods.slice $LIFT=infinity
echo max >"$(printf "$PIDS" "$burstable/$(slice web)")"
await limited web 64
kubectl patch pod web --subresource resize -p '{"spec": {"containers": [{"name": "c", "resources": {"limits": {"memory": "96Mi"}}}]}}'
await limited web 96
kubectl get --raw "/api/v1/nodes/$(hostname)/proxy/stats/summary" | grep -q '"name":"web"'

unit=$(slice web)
kubectl delete pod web
await inactive "$unit"

echo "an operator's containerd decides the driver"
systemctl stop xebec-server
sed 's|/var/lib/xebec/agent/containerd/containerd.sock|/run/own.sock|; s|^state = .*|state = "/run/own"|; s|SystemdCgroup = false|SystemdCgroup = true|' \
    /var/lib/xebec/agent/containerd/config.toml >own.toml
xebec halt
systemd-run --unit own-containerd --property Delegate=yes --property KillMode=process containerd --config "$PWD/own.toml"
xebec install server --container-runtime-endpoint unix:///run/own.sock --cgroup-driver cgroupfs
start web
await runs_in web "$(slice web)"
await limited web 64
kubectl delete pod web
await sh -c "! find $ROOT -type d -name '*pods*-pod*' -o -type d -name 'pod*' | grep ."
