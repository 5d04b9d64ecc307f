#!/usr/bin/env bash
# idle.sh XEBEC [MOUNT OPTIONS]: what an idle master with its node writes to a block device with ext4, in MB a day.
# It waits for the first compactions and then measures two of their periods, which takes 21 minutes.
set -euo pipefail
[[ -n ${XEBEC_SANDBOX-} && $# -ge 1 ]] || { echo "usage: scripts/sandbox.sh $0 XEBEC [MOUNT OPTIONS]" >&2; exit 2; }
warm_up_seconds=660 seconds=600

disk=$TMPDIR/disk
truncate --size=4G "$disk.img"
mkfs.ext4 -q -E lazy_itable_init=0,lazy_journal_init=0 "$disk.img"
mkdir "$disk"
mount -o "loop,${2:-defaults}" "$disk.img" "$disk"
device=$(findmnt --noheadings --output=SOURCE "$disk")
sectors() { awk '{print $7}' "/sys/block/${device##*/}/stat"; }

"$1" server --data-dir "$disk/xebec" --log-level error &
sleep $warm_up_seconds
before=$(sectors)
sleep $seconds
after=$(sectors)
kubectl --kubeconfig "$disk/xebec/server/admin.kubeconfig" wait node --all --for=condition=Ready
echo "$(((after - before) * 512 * 86400 / seconds / 1000000)) MB a day"
