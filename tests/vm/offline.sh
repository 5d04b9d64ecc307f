# shellcheck shell=bash
# The machine as an agent with --offline-start: it is cut off from its master, loses power, boots, and rejoins. Sourced by test.sh.
# The master runs on the host, in the machine's network namespace.
MASTER_ADDRESS=192.0.2.1
MASTER_PORT=7443

start_master() {
    dpkg-deb --extract "$MACHINE/share/xebec.deb" "$MACHINE/package"
    beside ip address add $MASTER_ADDRESS/32 dev lo
    # An emulated machine's clock, and with it its heartbeat, is slow while the machine is busy.
    beside "$MACHINE/package/usr/bin/xebec" server --disable-agent --data-dir "$MACHINE/master" --https-port $MASTER_PORT \
        --advertise-address $MASTER_ADDRESS --node-monitor-grace-period 3m >"$MACHINE/master.log" 2>&1 &
    eventually cp "$MACHINE/master/server/admin.kubeconfig" "$MACHINE/kubeconfig"
    export API_PORT=$MASTER_PORT
    eventually kubectl get serviceaccount default
}

install_agent() {
    local token
    token=$(beside "$MACHINE/package/usr/bin/xebec" token create --kubeconfig "$MACHINE/kubeconfig")
    # An emulated machine's clock falls behind, even during the check that compares it with the master's.
    run "date --set @$(date +%s) && XEBEC_TOKEN=$token xebec install agent --skip-checks \
        --server https://$MASTER_ADDRESS:$MASTER_PORT --offline-start --swap-behavior LimitedSwap"
}

cut_off() {
    beside nft "table ip cut { chain input { type filter hook input priority 0; ip daddr $MASTER_ADDRESS tcp dport $MASTER_PORT drop; }; }"
}

# application_reports GREETING: it has its objects, reads the same row as ever by both names, and is kept from the denied port.
application_reports() {
    local line row
    line=$(run 'cat /var/log/site/app') && row=${line##* } && [ "$row" != unreachable ] || return
    [ -s "$MACHINE/row" ] || echo -n "$row" >"$MACHINE/row"
    equal "$1 swordfish eyJ unreachable $(<"$MACHINE/row") $row" "$line"
}

containers() { run 'ls /run/containerd/runc/k8s.io'; }
node_is_lost() { equal Unknown "$(kubectl get node vm --output 'jsonpath={.status.conditions[?(@.type=="Ready")].status}')"; }
pods_show() { equal "$1" "$(kubectl get pods --output 'jsonpath={..restartCount} {..ready}')"; }

check_offline() {
    local before
    step "Starting a master on the host" start_master
    install_deb
    step "Adding swap" add_swap
    step "xebec install agent --offline-start" install_agent
    wait_until "the node is Ready" node_is_ready
    kubectl apply --filename tests/tests/system/node/offline/site.yaml
    wait_until "the application reaches its database" application_reports hello
    wait_until "the node has stored the network" run 'cd /var/lib/xebec/agent/network && grep -q db-0 services.json && grep -q db-0 policies.json'

    step "Cutting the node off" cut_off
    step "Cutting the power" cut_power
    kubectl patch configmap settings --patch '{"data": {"greeting": "again"}}'
    boot
    wait_for_boot
    run 'rm -f /var/log/site/app'
    wait_until "the application reaches its database without a master" application_reports hello
    before=$(containers)

    wait_until "the master counts the node as lost" node_is_lost
    step "Connecting the node again" beside nft delete table ip cut
    wait_until "the node is Ready" node_is_ready
    wait_until "the application has the master's ConfigMap" application_reports again
    wait_until "both pods are ready, with only the restart of the boot" pods_show '1 1 true true'
    step "Checking that no container has restarted" equal "$before" "$(containers)"
    check_swap
}
