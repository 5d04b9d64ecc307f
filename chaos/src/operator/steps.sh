#!/usr/bin/env bash
# steps.sh COMMAND...: runs one of these functions, or any other command, on a machine of the operator. step.rs describes the steps.
set -euo pipefail
server=/var/lib/xebec/server
# After a purge, the operator runs the downloaded binary.
PATH=$PATH:/usr/local/share
role=server
for one in agent witness; do [ ! -e /etc/xebec/$one.yaml ] || role=$one; done
config=/etc/xebec/$role.yaml unit=xebec-$role

kubectl() { GOGC=off command kubectl --kubeconfig $server/admin.kubeconfig "$@"; }
install_again() { xebec install $role "$@"; }
add_file() { install_again --config $config --config "$1"; }
decline() { echo n | script --quiet --return --command "$*" /dev/null; }
undo() { xebec undo --since "$(cat since)" --yes "$@"; }

edit() {
    sed -i '/^max-pods:/d; /^{}$/d' $config
    # A witness has no such setting.
    [ $role = witness ] || echo "max-pods: $1" >>$config
}

change_data_dir() { # change_data_dir MOVES_DATA
    local usual=/var/lib/xebec other=/var/lib/xebec-$SRANDOM
    systemctl is-active $unit
    grep -qsxz 1d /proc/[0-9]*/cmdline
    cp $config usual.yaml
    systemctl stop $unit
    if $1; then mv $usual $other; fi
    if install_again --data-dir $other; then
        # Second copies of the pods get this long to start, and outlast the service.
        sleep 20
    fi
    systemctl stop $unit
    cp usual.yaml $config
    if $1; then mv -T $other $usual; fi
    wait_for_start
}

snapshot() {
    xebec snapshot save
    local saved=("$server"/snapshots/on-demand-*)
    cp "${saved[-1]}" saved.snapshot
    cp $server/token saved.token
}

restore() { # restore ADDRESS
    mkdir -p fetched
    scp -q -o ConnectTimeout=10 "$1:saved.*" fetched
    xebec cluster restore fetched/saved.snapshot --replace --token "$(cat fetched/saved.token)"
}

upgrade() { # upgrade BUILD FLAG...
    trap 'rm next' EXIT
    cat /usr/local/share/xebec - <<<"$1" >next
    xebec upgrade next "${@:2}"
}

# Prints a new bearer token.
issue() {
    case $1 in
    ServiceAccountToken) kubectl create token default --duration 24h ;;
    JoinToken) xebec token create --description held | sed 's/.*:://' ;;
    esac
}

rotate() {
    case $1 in
    Certificate) xebec certificate rotate-ca "${@:2}" ;;
    ServiceAccountToken) xebec certificate rotate-service-account-key "${@:2}" ;;
    esac
}

revoke() {
    case $1 in
    JoinToken) xebec token list | awk '/held/ { print $1 }' | xargs -n 1 xebec token delete ;;
    PreSharedToken) xebec token rotate --new-token "$(cat /proc/sys/kernel/random/uuid)" ;;
    InternalCa)
        xebec cluster reset
        rm $server/tls/{etcd/peer,etcd/server,front-proxy}-ca.*
        systemctl restart $unit
        ;;
    *) rotate "$1" --finish ;;
    esac
}

CLAIM='{accessModes: [ReadWriteOnce], resources: {requests: {storage: 16Mi}}}'
# Prints the fields of a pod on the node $1. It writes other rows to each empty volume, and is ready once they are on the disk.
database() {
    local script='[ -s /data/rows ] || sed s/^/rows-/ /proc/sys/kernel/random/uuid >/data/rows; sync -f /data; touch /dev/shm/ready'
    echo "nodeSelector: {kubernetes.io/hostname: $1}, terminationGracePeriodSeconds: 0, containers: [{name: db, image: 'xebec-example:1',
        command: [sh, -c, '$script; exec sleep 1d'], volumeMounts: [{name: data, mountPath: /data}],
        startupProbe: {exec: {command: [ls, /dev/shm/ready]}, periodSeconds: 1, timeoutSeconds: 30, failureThreshold: 300}}]"
}

deploy() { # deploy NODE
    local name=db-$SRANDOM
    kubectl create secret generic $name --from-literal value=$SRANDOM
    kubectl wait --for condition=Ready --timeout 0 "node/$1"
    kubectl wait --for create --timeout 1h serviceaccount/default storageclass/local
    # Like other drivers, this one then really deletes.
    kubectl annotate storageclass local local.xebec.io/keep-deleted=0
    kubectl create --validate=false -f - <<END
---
{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {name: $name, labels: {app: db}}, spec: $CLAIM}
---
{apiVersion: v1, kind: Pod, metadata: {name: $name, labels: {app: db}},
    spec: {$(database "$1"), volumes: [{name: data, persistentVolumeClaim: {claimName: $name}}]}}
END
    kubectl wait --for condition=Ready --timeout 1h pod/$name
}

begin_period() {
    kubectl get configmap settings >/dev/null 2>&1 || kubectl create configmap settings
    # The times of creation have whole seconds.
    sleep 1
    date --utc +%FT%TZ >since
    kubectl delete configmap settings
}

mistake() {
    local name=app-$SRANDOM
    case $1 in
    ScaleUp)
        kubectl create --validate=false -f - <<END
---
{apiVersion: apps/v1, kind: StatefulSet, metadata: {name: $name}, spec: {replicas: 0, selector: {matchLabels: {app: $name}},
    persistentVolumeClaimRetentionPolicy: {whenScaled: Delete}, volumeClaimTemplates: [{metadata: {name: data}, spec: $CLAIM}],
    template: {metadata: {labels: {app: $name}}, spec: {$(database "$HOSTNAME")}}}}
END
        begin_period
        kubectl scale statefulset $name --replicas 1
        kubectl rollout status statefulset $name
        ;;
    Rescue)
        begin_period
        for name in $(kubectl get pv -o name); do kubectl patch "$name" -p '{"spec": {"persistentVolumeReclaimPolicy": "Retain"}}'; done
        kubectl delete pvc,pod --selector app=db
        ;;
    Trial)
        begin_period
        kubectl create deployment $name --image xebec-example:1 --replicas 0
        kubectl rollout status deployment $name
        kubectl delete deployment $name
        kubectl wait --for delete replicaset --selector app=$name
        ;;
    esac
}

damage() {
    systemctl stop $unit
    case $1 in
    Stop) return ;;
    Datastore) rm -f /var/lib/xebec/$role/store/store.json ;;
    # A start could write these files again before the next step.
    TokenFile) rm -f $server/token && return ;;
    SigningKey) rm -f $server/tls/sa.key && return ;;
    CaFile) rm -f $server/tls/ca.crt && return ;;
    Typo) echo 'typo: true' >>$config ;;
    Build) tail -n 1 /usr/local/bin/xebec >failing-build ;;
    esac
    systemctl start --no-block $unit
}

# A master without a quorum never completes its start.
wait_for_start() { ! systemctl is-enabled --quiet $unit 2>/dev/null || timeout 20 systemctl start $unit 2>/dev/null; }

repair() {
    rm -f failing-build
    [ ! -e $config ] || sed -i '/^typo:/d' $config
    wait_for_start || true
}

"$@"
