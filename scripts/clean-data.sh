#!/usr/bin/env bash
# Removes what a stopped server left behind: its containers, mounts, network and data.
set -euo pipefail
. "$(dirname "$0")/common.sh"

# The copy of this cluster's kubeconfig that up.sh has made, known by its CA.
if ca=$(grep -s certificate-authority-data "$KUBECONFIG_FILE") && grep -qsF -- "$ca" "$KUBE_DIR/xebec"; then
    [ ! "$KUBE_DIR/config" -ef "$KUBE_DIR/xebec" ] || rm "$KUBE_DIR/config"
    rm "$KUBE_DIR/xebec"
fi
[ ! -d "$DATA_DIR" ] || "$XEBEC" halt --purge --data-dir "$DATA_DIR"
rm -f "$LOG_FILE"
echo "Removed all data in $DATA_DIR."
