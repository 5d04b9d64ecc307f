"""The two tenants. Each is the admin of a namespace that is set up as the manual says."""

import http.client
import threading
import time

import manual
from examples import CONTAINER, LABELS, POD, SELECTOR, TEMPLATE, USERS
from kinds import Kind
from master import ERRORS, Client, FaultError, Master, wait
from testbed import Json, within

# A second quota beside the manual's, whose hundred pods would measure the machine.
QUOTA = {"pods": 3, "persistentvolumeclaims": 10, "count/resourceclaims.resource.k8s.io": 10, "count/jobs.batch": 10}
DEVICES = "/apis/resource.k8s.io/v1"
PODS = "/api/v1/namespaces/careless/pods"
# The CPU time that the master may use on anything while one step of the neighbour waits.
ROLLOUT_CPU_SECONDS = 30
REQUEST_CPU_SECONDS = 5


def tenant(master: Master, name: str) -> Client:
    admin, namespace = master.admin, f"/api/v1/namespaces/{name}"
    admin.create("/api/v1/namespaces", name, metadata={"labels": manual.NAMESPACE_LABELS})
    admin.create(f"{namespace}/resourcequotas", "team", spec={"hard": manual.QUOTA})
    admin.create(f"{namespace}/resourcequotas", "quota", spec={"hard": QUOTA})
    bindings = f"/apis/rbac.authorization.k8s.io/v1/namespaces/{name}/rolebindings"
    admin.create(bindings, "admin", roleRef={"kind": "ClusterRole", "name": manual.ROLE}, subjects=[{"kind": "User", "name": name}])
    client, pod = Client(master.kubeconfig, name), {"metadata": {"name": "a"}, "spec": POD}
    wait("the namespace takes pods", lambda: client.call("POST", f"{namespace}/pods?dryRun=All", pod)[0])
    return client


class Neighbour(threading.Thread):
    """Rolls a Deployment out again and again, and asks its Service after each rollout."""

    PATH = "/apis/apps/v1/namespaces/neighbour/deployments"

    def __init__(self, master: Master) -> None:
        super().__init__(daemon=True)
        self.master, self.client = master, tenant(master, "neighbour")
        self.faults: list[str] = []
        self.rollouts, self.slowest_seconds = 0, 0.0
        self.stopping = threading.Event()
        probed = {**CONTAINER, "readinessProbe": {"tcpSocket": {"port": 8080}, "periodSeconds": 1, "timeoutSeconds": 30}}
        template = {**TEMPLATE, "spec": {**POD, "containers": [probed]}}
        self.client.create(self.PATH, "web", spec={"selector": SELECTOR, "template": template})
        service = {"selector": LABELS, "ports": [{"port": 8080}]}
        self.address = self.client.create("/api/v1/namespaces/neighbour/services", "web", spec=service)["spec"]["clusterIP"]
        self.start()

    def run(self) -> None:
        while not self.stopping.wait(3):
            try:
                self.roll_out()
            except ERRORS as error:
                self.faults.append(f"the neighbour: {error}")

    def finish(self) -> None:
        self.stopping.set()
        self.join()

    def roll_out(self) -> None:
        began, cpu = time.monotonic(), self.master.cpu_seconds()
        template = {"metadata": {"labels": {"rollout": str(began)}}}
        self.client.must("PATCH", f"{self.PATH}/web", {"spec": {"template": template}})
        wait("the rollout", lambda: self.is_rolled_out() and self.is_served())
        self.rollouts += 1
        self.slowest_seconds = max(self.slowest_seconds, time.monotonic() - began)
        self.limit("a rollout", cpu, ROLLOUT_CPU_SECONDS)

    def limit(self, what: str, since: float, seconds: int) -> None:
        if (used := self.master.cpu_seconds() - since) > seconds:
            raise FaultError(f"{what} waited for {used:.0f} s of the master's CPU time")

    def is_rolled_out(self) -> bool:
        cpu = self.master.cpu_seconds()
        web = self.client.must("GET", f"{self.PATH}/web")
        self.limit("a request", cpu, REQUEST_CPU_SECONDS)
        seen = [web["status"].get(name) for name in ("observedGeneration", "replicas", "updatedReplicas", "availableReplicas")]
        return seen == [web["metadata"]["generation"], 1, 1, 1]

    def is_served(self) -> bool:
        link = http.client.HTTPConnection(self.address, 8080, timeout=2)
        try:
            link.request("GET", "/")
            return link.getresponse().status == 200
        except ERRORS:
            return False


class Careless:
    """Has a pod for selectors to find, a Deployment for autoscalers, and devices for claims."""

    def __init__(self, master: Master) -> None:
        self.master, self.client = master, tenant(master, "careless")
        master.admin.create(f"{DEVICES}/deviceclasses", "card", spec={})
        pool = {"name": "node", "generation": 1, "resourceSliceCount": 1}
        cards = {"driver": "example.org", "nodeName": "node", "pool": pool, "devices": [{"name": f"d{n}"} for n in range(128)]}
        master.admin.create(f"{DEVICES}/resourceslices", "cards", spec=cards)
        labels = {"standing": "true"}
        template = {"metadata": {"labels": LABELS | labels}, "spec": POD}
        spec = {"selector": {"matchLabels": labels}, "template": template}
        self.client.create("/apis/apps/v1/namespaces/careless/deployments", "scaled", spec=spec)
        wait("the standing pod", lambda: self.pods("fieldSelector=status.phase=Running"))

    def pods(self, query: str) -> list[str]:
        listed = self.client.must("GET", f"{PODS}?{query}")
        return [pod["metadata"]["name"] for pod in listed["items"]]

    def settle(self) -> None:
        """Gives the master time for an object. What it does later still fails a later case."""
        within(10, self.master.is_idle)

    def use(self, kind: Kind) -> None:
        """Has the new object used, listed, changed and deleted."""
        if kind.name in USERS:
            self.client.call("POST", PODS, {"metadata": {"name": "user"}, "spec": POD | USERS[kind.name]})
        if kind.name in USERS or kind.name == "Pod":
            within(2, lambda: self.pods("labelSelector=!standing&fieldSelector=status.phase!=Pending"))
        self.settle()
        for accept in ("application/json;as=Table;v=v1;g=meta.k8s.io", "application/vnd.kubernetes.protobuf"):
            self.client.open("GET", kind.path, accept=accept).read()
        change = {"metadata": {"labels": {"changed": "true"}}}
        has_rollouts = kind.name in ("Deployment", "StatefulSet", "DaemonSet")
        self.client.call("PATCH", f"{kind.path}/extreme", {"spec": {"template": change}} if has_rollouts else change)
        self.settle()
        self.client.call("DELETE", f"{kind.path}/extreme")

    def clean_up(self, kind: Kind) -> None:
        def is_gone(path: str) -> bool:
            self.client.call("PATCH", path, {"metadata": {"finalizers": None}})
            return not self.client.call("DELETE", f"{path}?gracePeriodSeconds=0&propagationPolicy=Background")[0]

        wait("the object is deleted", lambda: is_gone(f"{kind.path}/extreme"))
        wait("its pods are deleted", lambda: not [is_gone(f"{PODS}/{pod}") for pod in self.pods("labelSelector=!standing")])
        self.client.must("DELETE", "/api/v1/namespaces/careless/persistentvolumeclaims")
        self.settle()

    def repeat_secret(self, spec: Json) -> str:
        namespace = "/api/v1/namespaces/careless"
        self.client.create(f"{namespace}/secrets", "large", stringData={f"k{n}": "a" * 100_000 for n in range(10)})
        uid = self.client.create(PODS, "user", spec=POD | spec)["metadata"]["uid"]
        events = f"{namespace}/events?fieldSelector=involvedObject.uid={uid}"
        wait("an Event names the limit", lambda: " MiB" in str(self.client.must("GET", events)))
        self.client.must("DELETE", f"{PODS}/user")
        self.client.must("DELETE", f"{namespace}/secrets/large")
        wait("the pod is deleted", lambda: not self.pods("labelSelector=!standing"))
        return "an Event names the limit"

    def send_extreme_parameters(self) -> str:
        pod = f"{PODS}/{self.pods('fieldSelector=status.phase=Running')[0]}"
        reads = [f"{PODS}?limit=", f"{PODS}?watch=true&timeoutSeconds="]
        reads += [f"{pod}/log?{name}=" for name in ("tailLines", "limitBytes", "sinceSeconds")]
        for number in (2**63 - 1, -(2**63)):
            for path in reads:
                self.client.open("GET", f"{path}{number}").close()
            self.client.call("DELETE", f"{pod}?dryRun=All&gracePeriodSeconds={number}")
            token = {"spec": {"expirationSeconds": number}}
            self.client.call("POST", "/api/v1/namespaces/careless/serviceaccounts/default/token", token)
        return "sent"
