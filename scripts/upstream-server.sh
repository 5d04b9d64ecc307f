#!/usr/bin/env bash
# Stands in for `xebec server` in `chaos bench api --start upstream=scripts/upstream-server.sh`: runs etcd, kube-apiserver,
# kube-controller-manager and kube-scheduler from the PATH, on loopback. Their clients' rate limits are lifted, and etcd has no TLS.
# With `--masters 3`, each master has all four, and the last two are elected, as under kubeadm.
# etcd must be 3.5.13 or later. With an older one, kube-apiserver serves no consistent list from its cache, and some watches fail.
set -euo pipefail
command=$1
while [ $# -gt 0 ]; do
    case $1 in
    --bind-address=*) address=${1#*=} ;;
    --https-port=*) port=${1#*=} ;;
    --store-peer-port=*) etcd_port=${1#*=} ;;
    --data-dir) folder=$2 ;;
    esac
    shift
done
# A further master needs only the first one's keys, so its token is the folder that has them.
[ "$command" != token ] || exec realpath "$folder/server"
mkdir -p "$folder/server"
cd "$folder/server"
trap 'kill -KILL $(jobs -p); wait' EXIT

number=${address##*.}
etcd_url=http://$address:$etcd_port
peer_url() { echo "http://127.0.1.$1:$etcd_port"; }
call() { curl --fail --silent --noproxy '*' "$@"; }
key=(-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes)
if [ "$number" = 1 ]; then
    echo "$(openssl rand -hex 16),admin,admin,system:masters" >tokens.csv
    openssl genrsa -out service-account.key 2048
    openssl req -x509 "${key[@]}" -keyout ca.key -out ca.crt -subj /CN=ca
    state=new
else
    cp "$XEBEC_TOKEN"/{tokens.csv,service-account.key,ca.key,ca.crt} .
    until call -d "{\"peerURLs\": [\"$(peer_url "$number")\"]}" "http://127.0.0.1:$etcd_port/v3/cluster/member/add"; do sleep 1; done
    state=existing
fi
openssl req -x509 "${key[@]}" -keyout tls.key -out tls.crt -subj /CN=kube-apiserver -CA ca.crt -CAkey ca.key \
    -addext "subjectAltName=IP:$address" -addext basicConstraints=CA:FALSE
cat >starting.kubeconfig <<END
current-context: bench
contexts: [{name: bench, context: {cluster: bench, user: admin}}]
clusters: [{name: bench, cluster: {server: "https://$address:$port", certificate-authority-data: "$(base64 -w0 ca.crt)"}}]
users: [{name: admin, user: {token: "$(cut -d, -f1 tokens.csv)"}}]
END

members=$(for member in $(seq "$number"); do echo "$member=$(peer_url "$member")"; done | paste -sd,)
etcd --name "$number" --data-dir etcd --listen-client-urls "$etcd_url" --advertise-client-urls "$etcd_url" \
    --listen-peer-urls "$(peer_url "$number")" --initial-advertise-peer-urls "$(peer_url "$number")" \
    --initial-cluster "$members" --initial-cluster-state $state &
kube-apiserver --etcd-servers "$etcd_url" --bind-address "$address" --secure-port "$port" --advertise-address "192.0.2.$number" \
    --endpoint-reconciler-type none --tls-cert-file tls.crt --tls-private-key-file tls.key --token-auth-file tokens.csv \
    --authorization-mode Node,RBAC --service-cluster-ip-range 10.43.0.0/16 --service-account-issuer https://kubernetes.default.svc \
    --service-account-key-file service-account.key --service-account-signing-key-file service-account.key &
until call --cacert ca.crt "https://$address:$port/readyz"; do sleep 0.1; done
client=(--kubeconfig starting.kubeconfig --secure-port 0 --kube-api-qps 5000 --kube-api-burst 5000)
[ "${BENCH_MASTERS:-1}" -gt 1 ] || client+=(--leader-elect=false)
kube-controller-manager "${client[@]}" --root-ca-file ca.crt --service-account-private-key-file service-account.key &
kube-scheduler "${client[@]}" &
# The benchmark begins when this file is there.
cp starting.kubeconfig admin.kubeconfig
wait
