#!/usr/bin/env bash
# Starts `xebec server` in the background, runs the example on it, and says what to type next.
set -euo pipefail
. "$(dirname "$0")/common.sh"
EXAMPLE_URL=http://localhost:30080

require_root
if running; then
    echo "xebec is already running (process $(cat "$PID_FILE")); 'make down' stops it."
else
    mkdir -p "$DATA_DIR/agent/images" "$RUN_DIR"
    cp -u "$CARGO_TARGET_DIR/xebec-example.tar" "$DATA_DIR/agent/images/"
    echo "==> Starting xebec server (data in $DATA_DIR, log in $LOG_FILE)"
    setsid "$XEBEC" server --data-dir "$DATA_DIR" ${XEBEC_FLAGS:-} >>"$LOG_FILE" 2>&1 </dev/null &
    echo $! >"$PID_FILE"
fi

wait_until 120 "the API server" api_ready
wait_until 120 "the node" node_ready

echo "==> Starting the example"
kubectl --kubeconfig "$KUBECONFIG_FILE" apply -f "$(dirname "$0")/../packaging/examples/hello.yaml" >/dev/null
wait_until 120 "the example" curl --fail --silent --noproxy '*' --max-time 2 "$EXAMPLE_URL"

# As the caller, and never in the place of a kubeconfig that is there.
as_caller() { setpriv --reuid "$CALLER" --regid "$(id -g "$CALLER")" --clear-groups "$@"; }
as_caller sh -c 'umask 077 && mkdir -p "$1" && cat >"$1/xebec"' sh "$KUBE_DIR" <"$KUBECONFIG_FILE"
[ -e "$KUBE_DIR/config" ] || as_caller ln -sf xebec "$KUBE_DIR/config"

printf '\nXebec is up, and the example is at %s\n\n' "$EXAMPLE_URL"
[ "$KUBE_DIR/config" -ef "$KUBE_DIR/xebec" ] || echo "  export KUBECONFIG=$KUBE_DIR/xebec"
cat <<EOF
  kubectl get nodes,pods
  sudo make down          # stops the server
  sudo make clean-data    # removes its containers, network and data
EOF
[ "${PROFILE:-}" != quick ] || printf '\n%s\n' "This build is hardly optimised. To measure speed: make down && make up PROFILE=release"
