#!/usr/bin/env bash
# Prints the state of the host that a node or a test could change, and none that only other software changes.
# scripts/test.sh compares it before and after the tests.
export LC_ALL=C
exec 2>/dev/null
section() { sort | sed "s|^|$1: |"; }

(cd /proc/sys && grep . kernel/{hostname,panic,panic_on_oops,keys/root_max*} vm/{overcommit_memory,panic_on_oom} \
    net/ipv4/{ip_forward,conf/all/{route_localnet,send_redirects}} net/ipv6/conf/all/forwarding) | section sysctl
ip -brief link | grep -oE '^(xebec|x[tc][0-9])[^ @]*' | section link
ip netns list | grep -oE '^(cni-|xebec|x[tc][0-9])\S*' | section netns
nft list tables | grep -i xebec | section nftables
iptables-save | grep -oE '^:XEBEC\S*' | section iptables
awk '/xebec|k8s\.io/ || $2 ~ /^\/tmp\/\.tmp/ {print $2}' /proc/mounts | section mount
find /sys/fs/cgroup -maxdepth 4 -type d \( -name 'xebec.*' -o -path '*/kubepods*' -o -path '*/k8s.io*' \) | section cgroup
losetup --list --noheadings --output BACK-FILE | grep -E 'xebec|/\.tmp|/agent/' | section 'loop device'
find /run/xebec /run/containerd/runc/k8s.io /var/lib/{cni/results,kubelet} /var/log/{pods,containers} "${TMPDIR:-/tmp}"/xebec.???? -maxdepth 1 |
    section file
pgrep --list-name --exact 'xebec|csi-driver|device-driver|chaos' | section process
exit 0
