#!/usr/bin/env bash
# Three masters and two agents on this machine, each in a network namespace with an address of its own; then the example.
# Nothing of it touches the machine's own network but one bridge. Where it is up already, whoever was killed is started
# again. `make ha-down` removes it all.
set -euo pipefail
cd "$(dirname "$0")/.."
. scripts/common.sh
. tests/testbed/testbed.sh
: "${NETWORK:=172.30.99}"
export TESTBED_DIR=${TESTBED_DIR:-/var/lib/xebec-ha}

require_root
testbed up --masters 3 --agents 2 --subnet "$NETWORK.0" --program "$XEBEC" --images "$CARGO_TARGET_DIR/xebec-example.tar" ||
    fail "it did not come up; logs are in $TESTBED_DIR/*.log, and 'make ha-down' removes it"

export KUBECONFIG=$TESTBED_DIR/master-3/server/admin.kubeconfig
kubectl get deployment hello >/dev/null 2>&1 || kubectl apply -f packaging/examples/hello.yaml
kubectl rollout status deployment/hello --timeout=120s
for agent in "$NETWORK".{21,22}; do
    echo "==> http://$agent:30080 says:"
    WAIT_TIMEOUT=60 POLL_SECONDS=0.3 eventually curl -fsS --noproxy '*' -m 2 "http://$agent:30080"
    curl -fsS --noproxy '*' -m 5 "http://$agent:30080"
done
echo
"$XEBEC" status

cat <<EOF

Three masters and two agents are up. Any master may go:

  export KUBECONFIG=$KUBECONFIG
  kubectl get nodes,pods -o wide
  kill -9 \$(cat $TESTBED_DIR/master-1.pid)
  kubectl scale deployment hello --replicas=10 && kubectl get pods -w

'make ha' starts again what was killed; 'make ha-down' removes everything.
EOF
