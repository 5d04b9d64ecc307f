#!/usr/bin/env bash
# A cluster of kubeadm with kube-proxy, CoreDNS and a CSI volume moves in. Its DNS, its data and its settings are there at the end.
# shellcheck source=kubeadm-cluster.sh
. "$(dirname "$0")/kubeadm-cluster.sh"

# A pod of each node reads the volume through the name of its Service.
is_served() {
    local pods pod
    mapfile -t pods < <(kubectl get pods -l app=csi -o name)
    [ ${#pods[@]} = 2 ] || return
    for pod in "${pods[@]}"; do
        prints precious timeout 30 "${kubectls[-1]}" exec "$pod" -- wget -qO- http://web.default.svc.cluster.local/file || return
    done
}
has_ended() { ! on m1 pgrep "$1"; }
identities() { kubectl get nodes,pvc,pv -o 'jsonpath={.items[*].metadata.uid}'; }

change_over() { # change_over MACHINE NODE FLAG...
    step "changing $2 over"
    kubectl drain "$2" --ignore-daemonsets --delete-emptydir-data --timeout 400s
    eventually prints '<>' kubectl get node "$2" -o 'jsonpath=<{.status.volumesInUse}>'
    on "$1" xebec migrate node --apply "${@:3}"
    reboot_machine "$1"
    eventually prints xebec kubectl get node "$2" -o 'jsonpath={.status.nodeInfo.kubeletVersion}'
    kubectl uncordon "$2"
    eventually kubectl wait pod/web-0 --for condition=Ready
}

step "creating the old cluster"
create_cluster
static_pod >m1/etc/kubernetes/manifests/kube-vip.yaml
kubectl apply -f "$here/workloads.yaml"
for machine in m1 m2; do eventually test -S $machine/var/lib/kubelet/plugins/disks/csi.sock; done
PYTHONPATH=$TOOLS/python/etcd3 python3 -B "$here/registrar.py" m{1,2}/var/lib/kubelet/plugins_registry/old.sock &
eventually kubectl exec web-0 -- sh -c 'echo precious >/data/file'
eventually is_served
before=$(identities)

step "switching the control plane"
on m2 xebec migrate node
prints 'nothing was changed: move' on m1 xebec migrate control-plane --apply
mv m1/etc/kubernetes/manifests/kube-{apiserver,controller-manager,scheduler}.yaml m1/etc/kubernetes/
eventually has_ended kube-apiserver
pki=/etc/kubernetes/pki/etcd
on m1 etcdctl --cacert $pki/ca.crt --cert $pki/peer.crt --key $pki/peer.key snapshot save /root/old.db
mv m1/etc/kubernetes/manifests/etcd.yaml m1/etc/kubernetes/
eventually has_ended etcd
on m1 xebec import /root/old.db
on m1 xebec migrate control-plane --apply
prints 'do not run Xebec' on m1 xebec migrate addons --apply

change_over m2 worker --token "$(on m1 xebec token create)"
change_over m1 m1
eventually is_served

step "retiring CoreDNS, and then kube-proxy"
on m1 xebec migrate addons coredns --apply
eventually prints 'No resources' kubectl get pods -n kube-system -l k8s-app=kube-dns
eventually is_served
on m1 xebec migrate addons --apply
eventually prints 'No resources' kubectl get pods -n kube-system
for machine in m1 m2; do [[ $(on $machine iptables-save) != *KUBE-SVC* ]]; done
# The new pod has another address, which only Xebec's proxy knows.
kubectl delete pod web-0
eventually is_served

[ "$(identities)" = "$before" ]
[[ $(kubectl get storageclass local) != *default* ]]
prints '71 72' kubectl get nodes -o 'jsonpath={.items[*].status.capacity.pods}'
prints robot kubectl --kubeconfig /dev/null --server "https://$SUBNET.11:6443" --tls-server-name api.example \
    --certificate-authority m1/etc/kubernetes/pki/ca.crt --token static-token auth whoami
kubectl exec vip-m1 -- sleep 0
eventually on m1 xebec status
step "the cluster of kubeadm has moved in"
