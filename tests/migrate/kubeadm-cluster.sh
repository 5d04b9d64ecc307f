# shellcheck shell=bash
# `kubeadm init` on m1 and `kubeadm join` on m2, with images that are made of conda-forge's programs.
# shellcheck source=machines.sh
. "$(dirname "$0")/machines.sh"
upstream=$TOOLS/kubernetes/bin
version=$("$upstream/kubeadm" version -o short)
routes=([1]="route add 10.244.1.0/24 via $SUBNET.12" [2]="route add 10.244.0.0/24 via $SUBNET.11")

push_images() {
    local name
    with_libraries images/kube-proxy /usr/sbin/xtables-nft-multi
    cp -r --parents /usr/lib/*/xtables images/kube-proxy
    cp --parents /lib/*-linux-gnu/libm.so.6 images/kube-proxy
    for name in ip{,6}tables{,-save,-restore}; do ln -s xtables-nft-multi "images/kube-proxy/usr/local/bin/$name"; done
    for name in kube-{apiserver,controller-manager,scheduler,proxy}; do
        with_libraries "images/$name" "$upstream/$name"
        push_image "$name" "$version" ''
    done
    with_libraries images/coredns "$TOOLS/upstream/bin/coredns"
    push_image coredns v1.8.4 '"coredns"'
    install -D "$TOOLS/etcd-3.5.1/etcd" images/etcd/etcd
    put images/etcd/usr/local/bin/etcd 755 <<'END'
#!/bin/sh
# Drops the flags of etcd 3.6.
for flag; do shift; case $flag in --feature-gates=* | --watch-progress-*) ;; *) set -- "$@" "$flag" ;; esac; done
exec /etcd "$@"
END
    push_image etcd 3.5.1 ''
    with_libraries images/csi "$PROGRAMS/csi-driver" /sbin/{losetup,blkid,mkfs.ext4,e2fsck,resize2fs} /bin/{mount,umount,findmnt,df}
    push_image csi 1 '"csi-driver"'
}

prepare() { # prepare MACHINE
    create_machine "$1" "$upstream"/{kubeadm,kubelet} "$TOOLS/etcd-3.5.1/etcdctl"
    put "$1/etc/containerd/config.toml" <<END
version = 2
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "registry.test/pause:1"
restrict_oom_score_adj = true
enable_unprivileged_ports = true
cni.bin_dir = "/opt/cni/bin"
registry.mirrors."registry.test".endpoint = ["$REGISTRY"]
END
    mkdir -p "$1/opt/cni"
    ln -s /usr/lib/cni "$1/opt/cni/bin"
    put "$1/etc/cni/net.d/10-pods.conf" <<END
{"cniVersion": "0.4.0", "name": "pods", "type": "bridge", "isDefaultGateway": true, "hairpinMode": true,
 "ipam": {"type": "host-local", "subnet": "10.244.$((${1#m} - 1)).0/24"}}
END
    printf '[Service]\nExecStart=/usr/local/bin/kubelet\nRestart=always\nRestartSec=5\n[Install]\nWantedBy=multi-user.target\n' |
        put "$1/usr/lib/systemd/system/kubelet.service"
    put "$1/usr/lib/systemd/system/kubelet.service.d/10-kubeadm.conf" <<'END'
[Service]
Environment="ACCESS=--bootstrap-kubeconfig=/etc/kubernetes/bootstrap-kubelet.conf --kubeconfig=/etc/kubernetes/kubelet.conf"
EnvironmentFile=-/var/lib/kubelet/kubeadm-flags.env
EnvironmentFile=-/etc/default/kubelet
ExecStart=
ExecStart=/usr/local/bin/kubelet $ACCESS --config=/var/lib/kubelet/config.yaml $KUBELET_KUBEADM_ARGS $KUBELET_EXTRA_ARGS
END
    echo "KUBELET_EXTRA_ARGS=--max-pods=7${1#m}" >"$1/etc/default/kubelet"
    boot "$1"
    on "$1" systemctl enable --now containerd
    on "$1" systemctl enable kubelet
}

create_cluster() {
    push_images
    prepare m1
    prepare m2
    # etcd 3.5.1 lacks the paths of these probes, and a busy machine must not restart a component.
    for name in etcd kube-{apiserver,controller-manager,scheduler}; do
        echo "spec: {containers: [{name: $name, livenessProbe: null, readinessProbe: null, startupProbe: null}]}" | put "shared/patches/$name.yaml"
    done
    put shared/kubeadm.yaml <<END
apiVersion: kubeadm.k8s.io/v1beta4
kind: InitConfiguration
nodeRegistration: {taints: []}
patches: {directory: /shared/patches}
---
apiVersion: kubeadm.k8s.io/v1beta4
kind: ClusterConfiguration
kubernetesVersion: $version
imageRepository: registry.test
etcd: {local: {imageTag: 3.5.1}}
dns: {imageTag: v1.8.4}
networking: {podSubnet: 10.244.0.0/16}
apiServer:
  certSANs: [api.example]
  extraArgs: [{name: token-auth-file, value: /logins/tokens.csv}]
  extraVolumes: [{name: logins, hostPath: /etc/logins, mountPath: /logins}]
---
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
cgroupDriver: cgroupfs
failSwapOn: false
oomScoreAdj: 0
evictionHard: {memory.available: 10Mi}
imageGCHighThresholdPercent: 100
---
apiVersion: kubeproxy.config.k8s.io/v1alpha1
kind: KubeProxyConfiguration
conntrack: {maxPerCore: 0}
oomScoreAdj: 0
END
    echo static-token,robot,1 | put m1/etc/logins/tokens.csv
    on m1 kubeadm init --config /shared/kubeadm.yaml --skip-phases preflight >init.log
    export KUBECONFIG=$PWD/m1/etc/kubernetes/admin.conf
    # CoreDNS 1.8 does not know this option of `cache`.
    kubectl get configmap -n kube-system coredns -o yaml | sed '/ disable /d' | kubectl replace -f -
    kubectl delete pods -n kube-system -l k8s-app=kube-dns --wait=false
    eventually prints 10.244.0.0 kubectl get node m1 -o 'jsonpath={.spec.podCIDR}'
    on m2 sh -c "$(on m1 kubeadm token create --print-join-command) --node-name worker --skip-phases preflight" >join.log
    "$PROGRAMS/csi-driver" plugin disks.example none "$PWD/shared/disks" /run/csi.sock /run/unused.sock >plugin.log 2>&1 &
    eventually test -S /run/csi.sock
    "$PROGRAMS/csi-driver" controller disks.example /run/csi.sock "$KUBECONFIG" >controller.log 2>&1 &
}
