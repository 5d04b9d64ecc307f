"""takeover.py XEBEC IMAGES: imports a running upstream cluster, whose programs are on the PATH, and changes its node over."""
import base64
import json
import os
import sqlite3
import ssl
import sys
import urllib.request

import upstream
from upstream import ADDRESS, ETCD, NODE, kill, retry_sh, sh, start, testbed

XEBEC, IMAGES = sys.argv[1:3]
OBJECTS = os.path.join(os.path.dirname(os.path.abspath(__file__)), "objects.yaml")
KEYS = "--pki-dir pki --encryption-provider-config encryption.json"
CONTAINERS = "kubectl get pods -o 'jsonpath={..containerID} {..restartCount}'"


def objects():
    """All that the old kubeconfig lists."""
    resources = set(sh("kubectl api-resources --verbs=watch -o name").split())
    resources -= {"events", "events.events.k8s.io", "leases.coordination.k8s.io"}
    items = json.loads(sh(f"kubectl get -A --show-managed-fields -o json {','.join(resources)}"))["items"]
    # Of some empty lists of 1.30, kubectl shows the list itself.
    items = [item for item in items if not item["kind"].endswith("List")]
    return {f"{item['kind']} {item['metadata'].get('namespace', '')}/{item['metadata']['name']}": item for item in items}


def differences(old, new, path=""):
    if isinstance(old, dict) and isinstance(new, dict):
        return [found for key in {*old, *new} for found in differences(old.get(key), new.get(key), f"{path}.{key}")]
    if isinstance(old, list) and isinstance(new, list) and len(old) == len(new):
        return [found for pair in zip(old, new) for found in differences(*pair, path)]
    is_right = int(new) > int(old) if path == ".metadata.resourceVersion" else old == new
    return [] if is_right else [f"{path}: {old!r:.200} -> {new!r:.200}"]


def is_reconciled(item):
    """Whether every API server brings it up to date when it starts."""
    meta = item["metadata"]
    marks = {"rbac.authorization.kubernetes.io/autoupdate", "apf.kubernetes.io/autoupdate-spec"}
    return marks & set(meta.get("annotations", {})) or meta["name"] == "extension-apiserver-authentication"


def compare(before, source):
    """Without controllers, so that nobody changes anything."""
    sh(f"rm -rf copy; {XEBEC} import {source} --data-dir copy")
    start("copy", f"{XEBEC} server --data-dir copy --disable-agent --controllers=-ttl-controller")
    retry_sh("kubectl get --raw /readyz")
    after, found = objects(), []
    for name, old in before.items():
        new = after.get(name)
        # The report lists it as left out.
        if name == "APIService /v1beta3.flowcontrol.apiserver.k8s.io":
            continue
        if not (new and is_reconciled(old) and old["metadata"]["uid"] == new["metadata"]["uid"]):
            found += [f"{name} {difference}" for difference in differences(old, new)]
    assert not found, "\n".join(found)
    print(len(before), "objects are equal from", source, flush=True)
    kill("copy")


def write_kine(path):
    """The same keys in kine's table, each behind an older row."""
    database = sqlite3.connect(path)
    database.execute("""CREATE TABLE kine (id INTEGER PRIMARY KEY AUTOINCREMENT, name INTEGER, created INTEGER, deleted INTEGER,
        create_revision INTEGER, prev_revision INTEGER, lease INTEGER, value BLOB, old_value BLOB)""")
    for pair in json.loads(sh(f"etcdctl --endpoints {ETCD} get '' --prefix -w json"))["kvs"]:
        for value in b"outdated", base64.b64decode(pair["value"]):
            database.execute("INSERT INTO kine (name, deleted, value) VALUES (?, 0, ?)", (base64.b64decode(pair["key"]).decode(), value))
    database.commit()


def old_cluster():
    """Returns its objects, with the kubelet frozen and only etcd left of the control plane."""
    upstream.control_plane()
    upstream.node(IMAGES)
    retry_sh(f"kubectl apply -f '{OBJECTS}'")
    for workload in "deployment/web", "statefulset/db", "daemonset/logs":
        sh(f"kubectl rollout status {workload} --timeout 5m")
    sh("kubectl wait job/once --for condition=Complete --timeout 5m")
    kill("controllers", "scheduler")
    sh(f"kill -STOP {testbed.pid('kubelet')}")
    before, containers = objects(), sh(CONTAINERS)
    kill("apiserver")
    sh(f"etcdctl --endpoints {ETCD} snapshot save snapshot.db")
    write_kine("state.db")
    return before, containers


def take_over(containers):
    token = sh("cat $(ls /var/lib/kubelet/pods/*/volumes/*/kube-api-access-*/token | head -1)")
    report = sh(f"{XEBEC} import snapshot.db {KEYS} --data-dir master")
    print(report, flush=True)
    assert all(part in report for part in ("CoreDNS", "kube-proxy", "/run/local-path", "api.example", "10.244.0.0/16"))
    start("master", f"{XEBEC} server --data-dir master --disable-agent")
    sh(f"kill -CONT {testbed.pid('kubelet')}")
    retry_sh("kubectl get --raw /readyz")
    request = urllib.request.Request(f"https://{ADDRESS}:6443/api", headers={"Authorization": f"Bearer {token}"})
    urllib.request.urlopen(request, context=ssl.create_default_context(cafile="pki/ca.crt"))
    sh("kubectl create service nodeport second --tcp 80 --node-port 30080 2>&1 | grep 'already allocated'")
    sh("kubectl create service clusterip second --tcp 80 --clusterip 10.100.0.80 2>&1 | grep 'already allocated'")
    # Once this has run, controllers, scheduler and kubelet have seen all objects.
    sh("kubectl create job again --from cronjob/nightly; kubectl wait job/again --for condition=Complete --timeout 5m")
    sh("kubectl delete job again --cascade=foreground")
    kill("kubelet")
    sh(f"kubectl label node {NODE} node-restriction.kubernetes.io/xebec-master=true")
    upstream.kubelet("--rotate-server-certificates")
    assert retry_sh("kubectl logs db-0") == "open sesame\n"
    assert sh(CONTAINERS) == containers
    assert len(sh("kubectl get replicasets,controllerrevisions -o name").split()) == 3
    print("no container was restarted", flush=True)


def change_node_over():
    uid = f"kubectl get node {NODE} -o jsonpath={{.metadata.uid}}"
    before = sh(uid)
    sh(f"kubectl drain {NODE} --ignore-daemonsets --delete-emptydir-data --timeout 3m")
    kill("kubelet")
    retry_sh("ctr -n k8s.io tasks list -q | xargs -r -n 1 ctr -n k8s.io tasks kill --signal SIGKILL")
    kill("containerd")
    sh(f"kubectl wait node/{NODE} --for condition=Ready=Unknown --timeout 3m")
    sh(f"mkdir -p node/agent/images; cp '{IMAGES}' node/agent/images")
    token = sh(f"{XEBEC} token create --kubeconfig master/server/admin.kubeconfig")
    start("agent", f"""{XEBEC} agent --data-dir {os.getcwd()}/node --node-name {NODE} --server https://{ADDRESS}:6443 --token {token}
        --eviction-hard memory.available<10Mi""")
    sh(f"kubectl uncordon {NODE}")
    for workload in "deployment/web", "statefulset/db", "daemonset/logs":
        retry_sh(f"kubectl exec {workload} -- cat /password/word")
    assert sh(uid) == before


def main():
    before, containers = old_cluster()
    for source in "snapshot.db", "state.db", f"--endpoints {ETCD}":
        compare(before, f"{source} {KEYS}")
    kill("etcd")
    take_over(containers)
    change_node_over()


if __name__ == "__main__":
    # The sandbox ends the processes, and removes the directory.
    os.chdir(os.environ["XEBEC_SANDBOX"])
    os.environ["no_proxy"] = os.environ["NO_PROXY"] = "*"
    try:
        main()
    except BaseException:
        testbed.print_logs()
        raise
