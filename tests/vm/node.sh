# What only a real kernel with systemd can show: cgroups, SCTP, swap, a full root disk. Sourced by test.sh.

check_cgroups() {
    step "Checking the limits of kubepods.slice" run '
        cd /sys/fs/cgroup/kubepods.slice && grep -x "[0-9]*" memory.max && grep -x "[0-9]*" pids.max &&
            [ "$(systemctl show --value --property TasksMax kubepods.slice)" = "$(cat pids.max)" ] &&
            [ $(($(systemctl show --value --property MemoryMax kubepods.slice) / 4096)) = $(($(cat memory.max) / 4096)) ]'
    step "Checking the OOM score of Xebec's containerd" run 'grep -x -- -999 /proc/$(pgrep --full "[c]ontainerd .*xebec.*config.toml")/oom_score_adj'
    step "Checking that a shutdown does not stop the slices" run '[ "$(systemctl show --property Conflicts "kubepods*" | sort -u | xargs)" = Conflicts= ]'
    # The example's servers have a limit of 64Mi. A reload makes systemd write what it believes.
    step "Checking that containers are scopes in their pods' slices" run '
        systemctl daemon-reload && cd /sys/fs/cgroup/kubepods.slice/kubepods-burstable.slice &&
            [ "$(cat kubepods-burstable-pod*.slice/memory.max | grep -cx 67108864)" = 3 ] &&
            [ "$(cat kubepods-burstable-pod*.slice/cri-containerd-*.scope/memory.max | grep -cx 67108864)" = 3 ]'
}

# netns APP: the network namespace of the pod with that label.
netns() {
    local address
    address=$(kubectl get pods --selector "app=$1" --output 'jsonpath={.items[0].status.podIP}')
    run "for name in \$(ls /run/netns); do ! ip -n \$name address | grep -qF ' $address/' || echo \$name; done" | grep .
}

# sctp_answer NETNS
sctp_answer() { run "ip netns exec $1 socat -u SCTP4-CONNECT:10.43.0.99:90,connect-timeout=3 - 2>&1 | grep -oE 'hello|timed out'"; }
sctp_gives() { equal "$2" "$(sctp_answer "$1")"; }

check_sctp() {
    local server allowed denied
    kubectl wait --for condition=Ready --timeout 100s pods --selector 'app in (hello-rc, hello-daemon)'
    server=$(netns writer) allowed=$(netns hello-rc) denied=$(netns hello-daemon)
    run "systemd-run --quiet --unit sctp ip netns exec $server socat SCTP4-LISTEN:9000,fork 'SYSTEM:echo hello'"
    kubectl apply --filename tests/vm/sctp.yaml --selector step=service
    wait_until "SCTP reaches a pod through its Service" sctp_gives "$denied" hello
    kubectl apply --filename tests/vm/sctp.yaml
    wait_until "a NetworkPolicy denies SCTP from one pod" sctp_gives "$denied" 'timed out'
    step "Checking that it allows SCTP from the other" sctp_gives "$allowed" hello
    run 'systemctl stop sctp'
    kubectl delete --filename tests/vm/sctp.yaml
}

filler_is_evicted() { equal 'Failed Evicted' "$(kubectl get pod filler --output 'jsonpath={.status.phase} {.status.reason}')"; }
has_disk_pressure() { equal True "$(kubectl get node vm --output 'jsonpath={.status.conditions[?(@.type=="DiskPressure")].status}')"; }
other_containers() { kubectl get pods --selector app --output 'jsonpath={.items[*].status.containerStatuses[*].state.running}'; }

check_full_disk() {
    local before
    kubectl wait --for condition=Ready --timeout 100s pods --selector app
    before=$(other_containers)
    step "Filling the root disk from an emptyDir" kubectl apply --filename tests/vm/filler.yaml
    wait_until "the pod is evicted" filler_is_evicted
    wait_until "the node reports DiskPressure" has_disk_pressure
    wait_until "the space is free again" run '[ "$(df --output=avail --block-size=G / | tr -dc 0-9)" -ge 4 ]'
    wait_until "the API takes writes" kubectl delete pod filler --ignore-not-found
    wait_until "the node is Ready" node_is_ready
    step "Checking that no other pod was harmed" equal "$before" "$(other_containers)"
}

# As much as the machine has memory, so that a container's share is about its request.
add_swap() {
    run 'fallocate -l 3G /swap && chmod 600 /swap && mkswap --quiet /swap && echo "/swap none swap" >>/etc/fstab && swapon /swap && sync'
}

swapper_has_ended() { equal Failed "$(kubectl get pod swapper --output 'jsonpath={.status.phase}')"; }

# Needs add_swap, and an agent with --swap-behavior LimitedSwap.
check_swap() {
    kubectl apply --filename tests/vm/swap.yaml
    wait_until "two containers have exceeded their memory limits" swapper_has_ended
    step "Checking that only the container without swap was killed" equal '0 137' "$(kubectl get pod swapper --output 'jsonpath={..exitCode}')"
}
