#!/usr/bin/env -S python3 -B
"""Measures a full node under the agent, and under the kubelet; see docs/development/benchmarks.md. As root:

    scripts/sandbox.sh chaos/bench/scripts/kubelet.py XEBEC [KUBELET] [--pods 110] [--rest 120]

One master without a node holds the pods, which are bound to their node from the start. Each has its own ConfigMap,
Secret, token and probes. The agent runs first. The kubelet then gets the same containerd, with the configuration, the CNI plugins
and the images that the agent has left. Xebec's process is also the service proxy.
"""
import argparse
import json
import os
import re
import shutil
import subprocess
import sys
import tempfile
import time
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[3] / "tests/testbed"))

from processes import cpu_seconds, memory
from testbed import ADDRESS, Api, Testbed, show_kubelet_its_sysctls, wait

PODS = "/api/v1/pods"
NAMESPACES = 50
IMAGE = "xebec-example:1"


def get(kubeconfig, path):
    return Api(kubeconfig).request("GET", path)


def is_ready(item):
    conditions = [] if item["kind"] == "Status" else item.get("status", {}).get("conditions", [])
    return any(c["type"] == "Ready" and c["status"] == "True" for c in conditions)


def create_pod(api: Api, node: str, number: int) -> dict:
    """Creates the objects that a pod names, and returns the pod. Each tenth has a claim, of a host path, which both agents can mount."""
    name, namespace = f"{node}-{number}", f"tenant-{number % NAMESPACES}"
    folder, metadata = f"/api/v1/namespaces/{namespace}", {"name": name, "namespace": namespace}
    api.send("POST", f"{folder}/serviceaccounts", {"metadata": metadata})
    api.send("POST", f"{folder}/configmaps", {"metadata": metadata, "data": {"index.html": name}})
    api.send("POST", f"{folder}/secrets", {"metadata": metadata, "stringData": {"password": name}})
    volumes = {"config": {"configMap": {"name": name}}, "secret": {"secret": {"secretName": name}}, "data": {"emptyDir": {}}}
    if number % 10 == 0:
        claim, size = {"accessModes": ["ReadWriteOnce"], "storageClassName": ""}, {"storage": "16Mi"}
        volume = {**claim, "capacity": size, "claimRef": metadata, "hostPath": {"path": tempfile.mkdtemp()}}
        api.send("POST", "/api/v1/persistentvolumes", {"metadata": {"name": name}, "spec": volume})
        api.send("POST", f"{folder}/persistentvolumeclaims", {"metadata": metadata, "spec": {**claim, "resources": {"requests": size}}})
        volumes["data"] = {"persistentVolumeClaim": {"claimName": name}}
    container = {
        "name": "web", "image": IMAGE, "command": ["httpd", "-f", "-p", "8080", "-h", "/www"],
        "resources": {"requests": {"cpu": "1m", "memory": "4Mi"}},
        "readinessProbe": {"httpGet": {"port": 8080, "path": "/secret/password"}, "timeoutSeconds": 10},
        "livenessProbe": {"httpGet": {"port": 8080, "path": "/config/index.html"}, "periodSeconds": 20, "timeoutSeconds": 10},
        "volumeMounts": [{"name": volume, "mountPath": f"/www/{volume}"} for volume in volumes],
    }
    spec = {"nodeName": node, "serviceAccountName": name, "terminationGracePeriodSeconds": 1, "containers": [container]}
    return {"metadata": metadata, "spec": {**spec, "volumes": [{"name": volume, **source} for volume, source in volumes.items()]}}


def start_pods(kubeconfig, node, numbers):
    """Returns the seconds from the creation of the first pod until the API shows each pod Ready."""
    api = Api(kubeconfig, keep_alive=True)
    pods = [create_pod(api, node, number) for number in numbers]
    events, begun = get(kubeconfig, f"{PODS}?watch=1&timeoutSeconds=1800"), time.monotonic()
    for pod in pods:
        api.send("POST", f"/api/v1/namespaces/{pod['metadata']['namespace']}/pods", pod)
    times = {}
    for line in events:
        pod = json.loads(line)["object"]
        assert pod.get("status", {}).get("phase") != "Failed", pod["status"]
        if is_ready(pod):
            times.setdefault(pod["metadata"]["name"], time.monotonic() - begun)
        if len(times) == len(pods):
            return sorted(times.values())
    raise TimeoutError("the pods")


def delete_pods(kubeconfig):
    for number in range(NAMESPACES):
        Api(kubeconfig).send("DELETE", f"/api/v1/namespaces/tenant-{number}/pods", {})
    wait("the end of the pods", lambda: not json.load(get(kubeconfig, PODS))["items"], 1)


def measure(node, pid, kubeconfig, options):
    wait("the node", lambda: is_ready(json.load(get(kubeconfig, f"/api/v1/nodes/{node}"))))
    # The first pod waits for its image, and for the bridge.
    start_pods(kubeconfig, node, [options.pods + 1])
    delete_pods(kubeconfig)
    containerd = int(subprocess.check_output(["pgrep", "--exact", "--oldest", "containerd"]))
    before = cpu_seconds(pid)
    times = start_pods(kubeconfig, node, range(options.pods))
    result = {"all pods Ready, s": times[-1], "half of them Ready, s": times[len(times) // 2], "CPU until then, s": cpu_seconds(pid) - before}
    time.sleep(options.rest / 2)
    before = {what: cpu_seconds(process) for what, process in (("CPU", pid), ("containerd's CPU", containerd))}
    time.sleep(options.rest)
    for (what, used), process in zip(before.items(), (pid, containerd)):
        result[f"{what} at rest, millicores"] = 1000 * (cpu_seconds(process) - used) / options.rest
    result["resident memory at rest, MiB"] = memory(pid, "VmRSS")
    result["of which anonymous, MiB"] = memory(pid, "RssAnon")
    for what, value in result.items():
        print(f"{node:12}{what:40}{value:10.1f}", flush=True)
    delete_pods(kubeconfig)


def run_agent(options, testbed):
    folder = testbed.directory
    subprocess.run([Path(__file__).resolve().parents[3] / "scripts/build-example-image.sh", folder / "example.tar"], check=True)
    testbed.up(options.xebec, f"--address={ADDRESS}", "--agents=1", f"--images={folder}/example.tar", "--agent-flag=--node-name=xebec")
    for number in range(NAMESPACES):
        Api(testbed.kubeconfig()).send("POST", "/api/v1/namespaces", {"metadata": {"name": f"tenant-{number}"}})
    measure("xebec", testbed.pid("agent-1"), testbed.kubeconfig(), options)
    shutil.copytree(cni_directory(folder), f"{folder}/cni")
    testbed.stop("agent-1", kill=True)
    subprocess.run([options.xebec, "halt", "--data-dir", f"{folder}/agent-1"], capture_output=True)


def cni_directory(folder):
    return re.search(r'conf_dir = "(.*)"', open(f"{folder}/agent-1/agent/containerd/config.toml").read())[1]


def run_kubelet(options, testbed):
    folder, kubeconfig = testbed.directory, testbed.kubeconfig()
    shutil.copytree(f"{folder}/cni", cni_directory(folder), dirs_exist_ok=True)
    runtime = f"{folder}/agent-1/agent/containerd"
    with open(f"{folder}/kubelet.json", "w") as file:
        # Upstream's defaults, but for what the sandbox cannot give: swap, cgroups, disk and capabilities are the host's.
        json.dump({
            "apiVersion": "kubelet.config.k8s.io/v1beta1", "kind": "KubeletConfiguration",
            "containerRuntimeEndpoint": f"unix://{runtime}/containerd.sock", "clusterDNS": ["10.43.0.10"], "clusterDomain": "cluster.local",
            "failSwapOn": False, "failCgroupV1": False, "oomScoreAdj": 0,
            "evictionHard": {"memory.available": "10Mi"}, "imageGCHighThresholdPercent": 100,
        }, file)
    command = [options.kubelet, "--config", f"{folder}/kubelet.json", "--kubeconfig", kubeconfig, "--hostname-override", "kubelet"]
    command += ["--node-ip", ADDRESS, "--root-dir", f"{folder}/kubelet", "--cert-dir", f"{folder}/kubelet/pki"]
    show_kubelet_its_sysctls()
    # cAdvisor looks for containerd at its usual place.
    link = f"rm -f '{runtime}/containerd.sock'; mkdir -p /run/containerd; ln -sf '{runtime}/containerd.sock' /run/containerd/"
    subprocess.run(["sh", "-ec", link], check=True)
    testbed.start("containerd", "containerd", "--config", f"{runtime}/config.toml")
    wait("containerd", lambda: os.path.exists(f"{runtime}/containerd.sock"))
    testbed.start("kubelet", *command)
    measure("kubelet", testbed.pid("kubelet"), kubeconfig, options)


def main(options):
    # The sandbox turns on checks that users do not run.
    os.environ.pop("XEBEC_VERIFY", None)
    testbed = Testbed()
    try:
        run_agent(options, testbed)
        if options.kubelet:
            run_kubelet(options, testbed)
    except BaseException:
        testbed.print_logs()
        raise


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("xebec")
    parser.add_argument("kubelet", nargs="?")
    parser.add_argument("--pods", type=int, default=110)
    parser.add_argument("--rest", type=int, default=120, help="seconds over which the CPU at rest is measured, after half as many to settle")
    main(parser.parse_args())
