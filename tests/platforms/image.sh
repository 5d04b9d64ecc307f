#!/usr/bin/env bash
# image.sh testcontainers|compose|k3s_compose|timing...: the image under podman, as testcontainers' k3s module runs it, as three masters,
# or from a compose file of k3s.
# `timing` measures the start of a cluster, and asserts no limit.
# shellcheck source=common.sh
. "$(dirname "$0")/common.sh"
export KUBECONFIG=$TMPDIR/kubeconfig CONTAINERS_CONF=$TMPDIR/containers.conf CONTAINERS_STORAGE_CONF=$TMPDIR/storage.conf

load_image() {
    # The sandbox has no systemd, and may not raise limits.
    printf '%s\n' '[containers]' "default_ulimits = ['nofile=$(ulimit -Hn):$(ulimit -Hn)', 'nproc=4096:4096']" 'log_driver = "k8s-file"' \
        'http_proxy = false' '[engine]' 'cgroup_manager = "cgroupfs"' 'runtime = "runc"' 'events_logger = "none"' 'lock_type = "file"' \
        '[network]' "network_config_dir = '$TMPDIR/networks'" >"$CONTAINERS_CONF"
    printf '%s\n' '[storage]' 'driver = "overlay"' "graphroot = '$TMPDIR/storage'" 'runroot = "/run/storage"' >"$CONTAINERS_STORAGE_CONF"
    podman load --quiet --input "$XEBEC_PACKAGES"/xebec-image-*-"$(uname -m)".tar
    image=$(podman images --format '{{.Repository}}:{{.Tag}}')
    trap '[ $? = 0 ] || { podman ps --all --quiet | xargs -rn 1 podman logs --names --tail 20; print_warnings; }' EXIT
}

use() { podman cp "$1:/etc/rancher/k3s/k3s.yaml" "$KUBECONFIG"; }
has_no_zombies() { ! prints '^Z' podman exec "$1" ps -o stat; }

with_testcontainers() {
    step "The container starts as testcontainers starts k3s"
    podman create --name k3s --privileged --cgroupns host --tmpfs /run --tmpfs /var/run --publish 6443:6443 --env K3S_KUBECONFIG_MODE=644 \
        --env K3S_URL=https://localhost:6443 --volume /sys/fs/cgroup:/sys/fs/cgroup:rw "$image" server --disable=traefik --tls-san=localhost
    podman cp packaging/examples/hello.yaml k3s:/var/lib/rancher/k3s/server/manifests/
    podman start k3s
    eventually prints 'Node controller sync successful' podman logs k3s
    use k3s
    prints ' Ready' kubectl --context default --server https://localhost:6443 get nodes
    step "Its manifest is applied, and an image is imported"
    eventually example_responds
    podman exec k3s ctr -n=k8s.io images import /opt/xebec/share/xebec/images/xebec-example.tar
    step "Pods stay in the container's cgroup, and leave no zombies"
    write_to_volume
    prints 'memory.*libpod.*/kubepods|^0::.*libpod.*/kubepods' cat "/proc/$(pgrep --newest --full '^sleep 86400')/cgroup"
    kubectl delete pods --selector app=hello --grace-period 1
    eventually has_no_zombies k3s
    step "Pods and their data come back after a restart"
    podman restart k3s
    eventually volume_is_kept
    eventually example_responds
    eventually podman exec k3s xebec status
    podman rm --force --volumes k3s

    step "A master without a node needs no privileges"
    podman run --detach --name api --publish 6443:6443 "$image" server --disable-agent
    eventually use api
    eventually kubectl create configmap written
    podman rm --force --volumes api
}

all_are_healthy() { [ "$(kubectl get nodes | grep -c ' Ready')" = 3 ] && for n in 1 2 3; do podman exec xebec-$n xebec status || return; done; }

with_compose() {
    local leader
    step "Three masters start at once"
    XEBEC_TOKEN=$(openssl rand -hex 16) PYTHONPATH=$TOOLS/podman-compose \
        python3 -m podman_compose --in-pod false --project-name xebec --file "$XEBEC_PACKAGES/xebec-compose.yaml" up --detach >/dev/null
    eventually use xebec-1
    eventually all_are_healthy
    kubectl apply -f packaging/examples/hello.yaml
    eventually example_responds

    step "They survive the kill of the leader"
    leader=$(podman exec xebec-1 xebec member list | sed -n 's/.*master-\(.\) .*leader.*/\1/p')
    use "xebec-$((${leader:?} % 3 + 1))"
    podman stop --time 0 "xebec-$leader"
    eventually kubectl create configmap without-the-leader

    step "They come back after all are restarted"
    podman stop --all
    podman start --all
    eventually all_are_healthy
    kubectl get configmap without-the-leader
    eventually example_responds
    podman rm --force --all
}

k3s_compose() {
    IMAGE=$image PYTHONPATH=$TOOLS/podman-compose \
        python3 -m podman_compose --in-pod false --project-name k3s --file tests/platforms/k3s-compose.yaml "$@" >/dev/null
}
ready_nodes_are() { [ "$(kubectl get nodes | grep -c ' Ready')" = "$1" ]; }

with_k3s_compose() {
    local node
    step "A compose file of k3s gives one master and two agents"
    k3s_compose up --detach --scale agent=2
    eventually ready_nodes_are 3
    [ "$(podman exec k3s_server_1 xebec member list | grep -cE 'leader|voter')" = 1 ] || fail "an agent has become a master"
    kubectl apply -f packaging/examples/hello.yaml
    eventually example_responds

    step "New containers find the cluster in the volume at k3s' path"
    node=$(podman exec k3s_server_1 hostname)
    podman rm --force --all
    k3s_compose up --detach --scale agent=2
    eventually kubectl get deployment hello
    eventually podman exec k3s_server_1 xebec status --check node
    eventually prints "^$node +Ready +control-plane" kubectl get nodes --selector node-role.kubernetes.io/control-plane
    eventually example_responds
    podman rm --force --all
}

with_timing() {
    # shellcheck disable=SC2034
    local POLL_SECONDS=0.1 start
    elapsed() { echo "$((($(date +%s%N) - start) / 1000000)) ms: $1"; }
    step "From podman run to a Ready pod that resolves a Service"
    rm -f "$KUBECONFIG"
    start=$(date +%s%N)
    podman run --detach --name timed --privileged --publish 6443:6443 --volume "$TMPDIR:/output" \
        "$image" server --write-kubeconfig /output/kubeconfig >/dev/null
    elapsed "the container runs"
    eventually test -s "$KUBECONFIG"
    eventually kubectl create --validate=false -f tests/platforms/resolver.yaml
    elapsed "the pod is created"
    kubectl wait pod/resolver --for condition=Ready --timeout "${WAIT_TIMEOUT}s" >/dev/null
    prints '^resolved' kubectl logs --follow --limit-bytes 8 resolver
    elapsed "the pod is Ready, and has resolved the Service"
    podman rm --force --time 0 --volumes timed >/dev/null
}

load_image
for scenario; do "with_$scenario"; done
step "Passed"
