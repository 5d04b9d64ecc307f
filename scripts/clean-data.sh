#!/usr/bin/env bash
# Removes what a stopped server left behind: its containers, mounts, network and data.
set -euo pipefail
. "$(dirname "$0")/common.sh"

[ ! -d "$DATA_DIR" ] || "$XEBEC" halt --purge --data-dir "$DATA_DIR"
rm -f "$LOG_FILE"
echo "Removed all data in $DATA_DIR."
