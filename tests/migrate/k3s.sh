#!/usr/bin/env bash
# Machines with the files of two servers and an agent of k3s move in. k3s itself does not run: no package source of the tests has it.
# shellcheck source=machines.sh
. "$(dirname "$0")/machines.sh"
k3s=var/lib/rancher/k3s
export KUBECONFIG=$PWD/m1/var/lib/xebec/server/admin.kubeconfig

prepare() { # prepare MACHINE ROLE SERVICE NODE
    create_machine "$1" "$TOOLS/conda/bin/helm"
    printf '#!/bin/sh\nexec sleep 9999\n' | put "$1/usr/local/bin/k3s" 755
    put "$1/etc/systemd/system/$3.service" <<END
[Install]
WantedBy=multi-user.target
[Service]
EnvironmentFile=-/etc/systemd/system/$3.service.env
ExecStart=/usr/local/bin/k3s \\
    $2 \\
    '--node-name' '$4' \\

END
    put "$1/etc/rancher/k3s/config.yaml" <<END
token: a-long-secret-from-the-vault-7f3a9c1e5b
node-ip: $SUBNET.1${1#m}
kubelet-arg: [max-pods=250, eviction-hard=memory.available<10Mi]
END
    echo "mirrors: {registry.test: {endpoint: ['$REGISTRY']}}" >"$1/etc/rancher/k3s/registries.yaml"
    static_pod | put "$1/$k3s/agent/pod-manifests/kube-vip.yaml"
    boot "$1"
    on "$1" systemctl enable --now "$3"
}

step "writing the files of k3s"
prepare m1 server k3s pi
prepare m2 agent k3s-agent small
prepare m3 server k3s second
echo "K3S_URL='https://$SUBNET.11:6443'" | tee m2/etc/systemd/system/k3s-agent.service.env >m3/etc/systemd/system/k3s.service.env
server=m1/$k3s/server
mkdir -p $server/{db,tls}
for ca in server client request-header; do
    openssl ecparam -name prime256v1 -genkey -noout -out $server/tls/$ca-ca.key
    openssl req -x509 -key $server/tls/$ca-ca.key -subj "/CN=k3s-$ca-ca@1" -days 3650 -out $server/tls/$ca-ca.crt
done
openssl genrsa -out $server/tls/service.key 2048
python3 -B "$here/k3s_state.py" $server/db/state.db
echo '{apiVersion: v2, name: app, version: 1.0.0}' | put shared/app/Chart.yaml
printf 'apiVersion: v1\nkind: ConfigMap\nmetadata: {name: "{{ .Values.name }}-{{ .Release.Revision }}"}\n' | put shared/app/templates/all.yaml
on m1 helm package /shared/app --destination /$k3s/server/static/charts
put $server/manifests/vpn.yaml <<END
apiVersion: v1
kind: Pod
metadata: {name: vpn}
spec:
  securityContext: {sysctls: [{name: net.ipv4.ip_forward, value: "1"}]}
  containers: [{name: main, image: "registry.test/pause:1"}]
END

step "switching the control plane"
prints 'nothing was changed: run `systemctl disable' on m1 xebec migrate control-plane --apply
for machine in m1 m3; do on $machine systemctl disable --now k3s; done
on m1 xebec import /$k3s/server/db/state.db
on m1 xebec migrate control-plane --apply
eventually kubectl wait -n kube-system helmchart/old --for condition=Ready
echo '{"apiVersion": "helm.cattle.io/v1", "kind": "HelmChartConfig", "metadata": {"name": "old", "namespace": "kube-system"},
    "spec": {"valuesContent": "name: upgraded"}}' >m1/var/lib/xebec/server/manifests/config.yaml
eventually kubectl get configmap -n kube-system upgraded-2
echo "max-pods: 250" | put m3/etc/xebec/server.yaml
on m3 xebec migrate control-plane --apply --join "https://$SUBNET.11:6443" --token "$(on m1 xebec token create --role server)"
prints NotFound kubectl get node second

step "changing the nodes over"
(umask 077 && on m2 xebec migrate node --apply --token "$(on m1 xebec token create)" -- --max-pods 20)
prints 755 on m2 stat -c %a /etc/xebec
for machine in m1 m1 m3; do on $machine xebec migrate node --apply; done
prints 'would run twice' on m1 xebec migrate control-plane --apply
prints 'would run twice' on m2 timeout 60 xebec agent --config /etc/xebec/agent.yaml
on m1 systemctl restart xebec-server
eventually prints 'would run twice' on m1 xebec status
rm m2/etc/systemd/system/k3s-xebec-guard.service # as on a machine that version 0.6 has moved
for machine in m1 m3 m2; do reboot_machine $machine; done
on m2 xebec migrate node --apply
on m2 xebec install agent
for pod in vpn vip-{pi,second,small}; do eventually kubectl exec "$pod" -- sleep 0; done
prints '250 250 20' kubectl get nodes -o 'jsonpath={.items[*].status.capacity.pods}'
prints inactive on m2 systemctl is-active k3s-agent

step "guarding the volumes against k3s' uninstall script"
guard=etc/systemd/system/k3s-xebec-guard.service
for machine in m1 m2 m3; do cmp /dev/null $machine/$guard; done
step "the machines of k3s have moved in"
