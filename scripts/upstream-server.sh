#!/usr/bin/env bash
# Stands in for `xebec server` in `chaos bench api --start upstream=scripts/upstream-server.sh`: runs etcd, kube-apiserver,
# kube-controller-manager and kube-scheduler from the PATH, on loopback. Their clients' rate limits are lifted.
# etcd must be 3.5.13 or later. With an older one, kube-apiserver serves no consistent list from its cache, and some watches fail.
set -euo pipefail
while [ $# -gt 0 ]; do
    case $1 in
    --https-port=*) port=${1#*=} ;;
    --store-peer-port=*) etcd_port=${1#*=} ;;
    --data-dir) folder=$2 ;;
    esac
    shift
done
mkdir -p "$folder/server"
cd "$folder/server"
trap 'kill -KILL $(jobs -p); wait' EXIT

token=$(openssl rand -hex 16)
echo "$token,admin,admin,system:masters" >tokens.csv
openssl genrsa -out service-account.key 2048
key=(-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes)
openssl req -x509 "${key[@]}" -keyout ca.key -out ca.crt -subj /CN=ca
openssl req -x509 "${key[@]}" -keyout tls.key -out tls.crt -subj /CN=kube-apiserver -CA ca.crt -CAkey ca.key \
    -addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=CA:FALSE
cat >starting.kubeconfig <<END
current-context: bench
contexts: [{name: bench, context: {cluster: bench, user: admin}}]
clusters: [{name: bench, cluster: {server: "https://127.0.0.1:$port", certificate-authority-data: "$(base64 -w0 ca.crt)"}}]
users: [{name: admin, user: {token: "$token"}}]
END

etcd_url=http://127.0.0.1:$etcd_port
etcd --data-dir etcd --listen-client-urls "$etcd_url" --advertise-client-urls "$etcd_url" --listen-peer-urls http://127.0.0.1:0 \
    --initial-cluster default=http://localhost:2380 &
kube-apiserver --etcd-servers "$etcd_url" --bind-address 127.0.0.1 --secure-port "$port" --advertise-address 192.0.2.1 \
    --endpoint-reconciler-type none --tls-cert-file tls.crt --tls-private-key-file tls.key --token-auth-file tokens.csv \
    --authorization-mode Node,RBAC --service-cluster-ip-range 10.43.0.0/16 --service-account-issuer https://kubernetes.default.svc \
    --service-account-key-file service-account.key --service-account-signing-key-file service-account.key &
until curl --fail --silent --noproxy '*' --cacert ca.crt "https://127.0.0.1:$port/readyz"; do sleep 0.1; done
client=(--kubeconfig starting.kubeconfig --secure-port 0 --leader-elect=false --kube-api-qps 5000 --kube-api-burst 5000)
kube-controller-manager "${client[@]}" --root-ca-file ca.crt --service-account-private-key-file service-account.key &
kube-scheduler "${client[@]}" &
# The benchmark begins when this file is there.
cp starting.kubeconfig admin.kubeconfig
wait
