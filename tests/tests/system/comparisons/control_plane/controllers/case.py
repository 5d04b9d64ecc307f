"""What a scenario is written with: requests, readers of the cache, simulated nodes, and makers of objects."""

import random
import re
import subprocess
from collections import Counter
from collections.abc import Callable

from comparison import Outcomes
from testbed import Json

from ..client import FailedError
from .mocks import Mocks, serve
from .objects import (
    HOST,
    UNNAMESPACED,
    VERSIONS,
    ZONE,
    among,
    condition,
    deleting,
    image,
    match,
    merged,
    name,
    path,
    plain,
    plural,
    stamp,
    state,
)
from .observer import Observer
from .scenario import Scenario
from .world import World


class Case(Observer):
    """One run of a scenario, in a namespace of its own. The names of its cluster-wide objects begin with that of the namespace."""

    def __init__(self, scenario: Scenario, world: World, expected: Outcomes | None, is_gate: bool) -> None:
        super().__init__(scenario, world, expected, is_gate)
        self.api, self.random, self.mocks = world.api, random.Random(scenario.name), Mocks()
        self.nodes: list[str] = []
        # The nodes whose kubelets do nothing, and the pods that they do not end; `*` stands for all pods.
        self.frozen: set[str] = set()
        self.linger: set[str] = set()
        self.synced: set[tuple[str, bool]] = set()
        self.history: list[str] = []
        self.cluster_wide: list[tuple[str, str]] = []
        self.addresses: dict[str, int] = {}

    def namespace(self, namespace: str, **labels: str) -> None:
        self.create("Namespace", namespace, metadata={"labels": labels})
        self.world.cases[namespace] = self
        self.attempt(self.create, "ServiceAccount", "default", namespace=namespace)

    def clean_up(self) -> None:
        self.frozen, self.linger = set(), set()
        for namespace in [namespace for namespace, case in tuple(self.world.cases.items()) if case is self]:
            for kind in ("HorizontalPodAutoscaler", "CronJob", "Deployment", "StatefulSet", "DaemonSet", "ReplicaSet", "Job", "Pod"):
                self.attempt(self.api, "DELETE", path(kind, namespace), {"gracePeriodSeconds": 0, "propagationPolicy": "Background"})
            del self.world.cases[namespace]
        for kind, object_name in self.cluster_wide:
            if kind != "Namespace":
                self.attempt(self.delete, kind, object_name)
        self.quiet()

    # Requests

    def own(self, short: str) -> str:
        return f"{self.ns}-{short}"

    def create(self, kind: str, object_name: str, namespace: str | None = None, **fields: Json) -> Json:
        body = merged({"apiVersion": VERSIONS[kind], "kind": kind, "metadata": {"name": object_name}}, fields)
        made = self.api("POST", path(kind, namespace or self.ns), body)
        if kind in UNNAMESPACED:
            self.cluster_wide.append((kind, object_name))
        return made

    def get(self, kind: str, object_name: str) -> Json:
        return self.api("GET", path(kind, self.ns, object_name))

    def patch(self, kind: str, object_name: str, part: str = "", how: str = "merge", namespace: str | None = None, **body: Json) -> Json:
        target = path(kind, namespace or self.ns, object_name) + (part and f"/{part}")
        return self.api("PATCH", target, body, f"application/{how}-patch+json")

    def spec(self, kind: str, object_name: str, **spec: Json) -> Json:
        return self.patch(kind, object_name, how="strategic-merge", spec=spec)

    def set_image(self, kind: str, object_name: str, tag: str, **spec: Json) -> Json:
        return self.spec(kind, object_name, template={"spec": {"containers": [{"name": "c", "image": tag}]}}, **spec)

    def delete(self, kind: str, object_name: str, namespace: str | None = None, **options: Json) -> Json:
        if kind == "Node" and object_name in self.nodes:
            self.nodes.remove(object_name)
        return self.api("DELETE", path(kind, namespace or self.ns, object_name), options)

    def evict(self, pod: str) -> Json:
        eviction = {"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": pod}}
        return self.attempt(self.api, "POST", path("Pod", self.ns, pod) + "/eviction", eviction)

    def attempt(self, call: Callable[..., object], *arguments: Json, **more: Json) -> Json:
        """Returns `done`, or the status with which a request failed."""
        try:
            call(*arguments, **more)
        except FailedError as error:
            return error.code
        return "done"

    def kubectl(self, *words: str) -> str:
        command = ["kubectl", f"--kubeconfig={self.api.kubeconfig}", f"--cache-dir={self.world.plane.file('cache')}", f"-n={self.ns}"]
        ended = subprocess.run([*command, *words], capture_output=True, text=True, check=False)
        return (ended.stdout + ended.stderr).strip()

    # The cache

    def cached(self, kind: str) -> dict[str, Json]:
        return self.world.watched(kind)["" if kind in UNNAMESPACED else self.ns]

    def all(self, kind: str, prefix: str = "") -> list[Json]:
        found = sorted(self.cached(kind).copy().items())
        return [o for key, o in found if key.startswith(prefix) and (kind not in UNNAMESPACED or self.ns in key)]

    def one(self, kind: str, object_name: str) -> Json:
        return self.cached(kind).get(object_name)

    def status(self, kind: str, object_name: str, *without: str) -> Json:
        status = (self.one(kind, object_name) or {"status": {"gone": True}}).get("status", {})
        return {key: value for key, value in status.items() if key not in without}

    def pods(self, prefix: str = "", only: str | None = None) -> list[Json]:
        return [pod for pod in self.all("Pod", prefix) if only in (None, state(pod), image(pod))]

    def tally(self, prefix: str = "") -> dict[str, int]:
        return dict(Counter(f"{image(pod)} {state(pod)}" for pod in self.pods(prefix)))

    def by_name(self) -> dict[str, str]:
        return {name(pod): f"{image(pod)} {state(pod)}" for pod in self.pods()}

    def by_node(self) -> list[str]:
        return sorted(f"{pod['spec'].get('nodeName', 'nowhere')} {image(pod)} {state(pod)}" for pod in self.pods())

    def placed(self, pod: str) -> Json:
        """The pod's node, or why it has none."""
        return self.one("Pod", pod)["spec"].get("nodeName") or condition(self.one("Pod", pod), "PodScheduled").get("message")

    def await_placement(self, pod: str) -> Json:
        """As `placed`, once the scheduler has tried the pod."""
        return self.wait(lambda: self.placed(pod))

    def sets(self) -> dict[str, int]:
        return {image(one): one["spec"]["replicas"] for one in self.all("ReplicaSet")}

    def order(self) -> list[str]:
        """The creations and deletions of pods since the last call."""
        steps, self.history = self.history, []
        return steps

    def events(self, *kinds: str, messages: bool = False) -> list[str]:
        of_cluster = [e for e in self.world.watched("Event")["default"].copy().values() if self.ns in e["involvedObject"].get("name", "")]
        found = [e for e in self.all("Event") + of_cluster if e["involvedObject"]["kind"] in kinds]
        found = [e for e in found if not re.search("has been modified|already exists|combined from", e.get("message", ""))]
        texts = (f"{e['involvedObject']['kind']} {e['type']} {e['reason']}" + (f": {e.get('message')}" if messages else "") for e in found)
        return sorted(set(map(plain, texts)))

    def bindings(self) -> dict[str, str]:
        def text(o: Json, partner: str) -> str:
            return f"{o['status'].get('phase')} {partner}{' deleting' * deleting(o)}"

        claims = {name(o): text(o, o["spec"].get("volumeName", "")) for o in self.all("PersistentVolumeClaim")}
        return claims | {name(o): text(o, o["spec"].get("claimRef", {}).get("name", "")) for o in self.all("PersistentVolume")}

    def settle(self) -> None:
        """Waits until the pods are in the recorded states."""
        self.see(f"pods after step {len([case for case in self.seen if not case.endswith('/events')])}", self.tally)

    # Nodes and their pods

    def node(self, short: str, cpu: str = "8", memory: str = "16Gi", labels: Json = None, **more: Json) -> str:
        """`more` has `zone`, `taints`, `status` and further resources."""
        zone, taints, status = more.pop("zone", None), more.pop("taints", []), more.pop("status", {})
        node, amounts = self.own(short), {"cpu": cpu, "memory": memory, "pods": "200", "ephemeral-storage": "100Gi", **more}
        labels = {"case": self.ns, HOST: node, "kubernetes.io/os": "linux", **({ZONE: zone} if zone else {}), **(labels or {})}
        status = {"capacity": amounts, "allocatable": amounts, "conditions": self.conditions(Ready="True"), **status}
        self.nodes.append(node)
        self.create("Node", node, metadata={"labels": labels}, spec={"taints": taints}, status=status)
        return node

    def add_nodes(self, count: int, **how: Json) -> list[str]:
        first = sum(kind == "Node" for kind, _ in self.cluster_wide) + 1
        made = [self.node(f"n{number}", **how) for number in range(first, first + count)]
        self.await_nodes()
        return made

    def await_nodes(self) -> None:
        if not self.wait(lambda: all("node.kubernetes.io/not-ready NoSchedule" not in self.taints(node) for node in self.nodes), 60):
            raise FailedError("the nodes stay tainted")
        self.quiet()

    def conditions(self, **values: str) -> list[Json]:
        times = {"lastHeartbeatTime": stamp(), "lastTransitionTime": stamp()}
        return [{"type": kind, "status": value, "reason": "Simulated", "message": "", **times} for kind, value in values.items()]

    def node_says(self, node: str, **values: str) -> None:
        self.patch("Node", node, "status", "strategic-merge", status={"conditions": self.conditions(**values)})

    def taints(self, node: str) -> list[str]:
        return sorted(f"{taint['key']} {taint['effect']}" for taint in self.one("Node", node)["spec"].get("taints", []))

    def taint(self, node: str, key: str, effect: str | None = "NoSchedule", **more: Json) -> None:
        """As kubectl does it. Without an effect, the taint is removed."""
        others = [taint for taint in self.get("Node", node)["spec"].get("taints", []) if taint["key"] != key]
        self.patch("Node", node, spec={"taints": others + ([{"key": key, "effect": effect, **more}] if effect else [])})

    def thaw(self) -> None:
        """Lets the pods end that linger."""
        self.linger.clear()
        for pod in self.pods():
            self.world.kubelets.submit(self.world.sync_pod, self.ns, name(pod))

    def report(self, pod: Json, phase: str, ready: bool, container: Json, since: int = 0, restarts: int = 0) -> None:
        uid = pod["metadata"]["uid"]
        number = self.addresses.setdefault(uid, next(self.world.addresses))
        address = f"10.64.{number >> 8}.{number & 255}"
        common = {"imageID": "", "ready": ready, "restartCount": restarts, "state": container, "resources": {}}
        status = {
            "phase": phase,
            "podIP": address,
            "podIPs": [{"ip": address}],
            "startTime": pod["status"].get("startTime") or stamp(-since),
            "conditions": [{"type": t, "status": str(ready), "lastTransitionTime": stamp(-since)} for t in ("Ready", "ContainersReady")],
            "containerStatuses": [{"name": one["name"], "image": one["image"], **common} for one in pod["spec"]["containers"]],
        }
        self.patch("Pod", name(pod), "status", "strategic-merge", pod["metadata"]["namespace"], metadata={"uid": uid}, status=status)

    def run(self, pod: Json, ready: bool = True, since: int | None = None, restarts: int = 0) -> None:
        age = int(pod["metadata"].get("annotations", {}).get("age", 0))
        self.report(pod, "Running", ready, {"running": {"startedAt": stamp()}}, age if since is None else since, restarts)

    def end(self, pod: Json, code: int = 0, since: int = 0) -> None:
        ended = {"exitCode": code, "startedAt": stamp(-since - 1), "finishedAt": stamp(-since)}
        self.report(pod, "Failed" if code else "Succeeded", False, {"terminated": ended}, since)

    # Objects

    def template(self, app: str, tag: str = "v1", **spec: Json) -> Json:
        """Beside fields of the pod's spec it takes `labels`, `annotations`, and the `resources` and other fields of its `container`."""
        metadata = {"labels": {"app": app, **spec.pop("labels", {})}, "annotations": spec.pop("annotations", {})}
        container = {"name": "c", "image": tag, "resources": spec.pop("resources", {}), **spec.pop("container", {})}
        defaults = {"nodeSelector": {"case": self.ns}, "automountServiceAccountToken": False, "containers": [container]}
        return {"metadata": metadata, "spec": defaults | spec}

    def pod(self, pod: str, app: str | None = None, namespace: str | None = None, metadata: Json = None, **how: Json) -> Json:
        return self.create("Pod", pod, namespace, **merged(self.template(app or pod, **how), {"metadata": metadata or {}}))

    def workload(self, kind: str, app: str, pod: Json = None, **spec: Json) -> Json:
        selector = {"app": app} if kind == "ReplicationController" else match(app=app)
        return self.create(kind, app, spec={"selector": selector, "template": self.template(app, **(pod or {})), **spec})

    def job_spec(self, app: str, pod: Json = None, **spec: Json) -> Json:
        return {"template": self.template(app, **{"restartPolicy": "Never", **(pod or {})}), **spec}

    def job(self, app: str, pod: Json = None, **spec: Json) -> Json:
        return self.create("Job", app, spec=self.job_spec(app, pod, **spec))

    def service(self, app: str, metadata: Json = None, **spec: Json) -> Json:
        spec = {"selector": {"app": app}, "ports": [{"name": "http", "port": 80}], **spec}
        return self.create("Service", app, metadata=metadata or {}, spec=spec)

    def budget(self, budget: str, app: str | None = None, **spec: Json) -> Json:
        return self.create("PodDisruptionBudget", budget, spec={"selector": match(app=app or budget), **spec})

    def priority(self, value: int, **more: Json) -> str:
        if self.attempt(self.create, "PriorityClass", self.own(f"p{value}"), value=value, **more) == "done":
            self.quiet()
        return self.own(f"p{value}")

    def storage_class(self, short: str, mode: str = "Immediate", provisioner: str = "kubernetes.io/no-provisioner") -> str:
        return name(self.create("StorageClass", self.own(short), provisioner=provisioner, volumeBindingMode=mode))

    def claim_spec(self, storage_class: str, size: str = "1Gi", **spec: Json) -> Json:
        return {"storageClassName": storage_class, "accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": size}}, **spec}

    def claim(self, claim: str, storage_class: str, size: str = "1Gi", **spec: Json) -> Json:
        return self.create("PersistentVolumeClaim", claim, spec=self.claim_spec(storage_class, size, **spec))

    def volume(self, short: str, storage_class: str, size: str = "1Gi", node: str = "", metadata: Json = None, **spec: Json) -> str:
        defaults = {
            "storageClassName": storage_class,
            "accessModes": ["ReadWriteOnce"],
            "capacity": {"storage": size},
            "csi": {"driver": self.own("driver"), "volumeHandle": short},
            **({"nodeAffinity": {"required": {"nodeSelectorTerms": [among(HOST, node)]}}} if node else {}),
        }
        return name(self.create("PersistentVolume", self.own(short), metadata=metadata or {}, spec=defaults | spec))

    def mounts(self, *claims: str) -> list[Json]:
        return [{"name": f"v{at}", "persistentVolumeClaim": {"claimName": claim}} for at, claim in enumerate(claims)]

    def crd(self, kind: str, version: Json = None) -> None:
        group, schema = f"{self.ns}.example.com", {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}}
        versions = [{"name": "v1", "served": True, "storage": True, "schema": schema, **(version or {})}]
        spec = {"group": group, "scope": "Namespaced", "names": {"kind": kind, "plural": plural(kind)}, "versions": versions}
        self.create("CustomResourceDefinition", f"{plural(kind)}.{group}", spec=spec)
        VERSIONS[kind] = f"{group}/v1"
        self.wait(lambda: self.attempt(self.api, "GET", path(kind, self.ns)) == "done")

    def deny(self, short: str, resource: str, operation: str) -> Callable[[], object]:
        """Admission rejects these writes in the namespace, until the returned function is called."""
        policy, core = self.own(short), {"apiGroups": [""], "apiVersions": ["*"]}
        rules = [core | {"operations": [operation], "resources": [resource]}, core | {"operations": ["CREATE"], "resources": ["secrets"]}]
        spec = {"validations": [{"expression": "false", "message": "not now"}], "matchConstraints": {"resourceRules": rules}}
        self.create("ValidatingAdmissionPolicy", policy, spec=spec)
        here = {"namespaceSelector": {"matchLabels": {"kubernetes.io/metadata.name": self.ns}}}
        self.create(
            "ValidatingAdmissionPolicyBinding", policy, spec={"policyName": policy, "validationActions": ["Deny"], "matchResources": here}
        )
        # A rejected Secret shows that the policy is in effect.
        self.wait(lambda: self.attempt(self.api, "POST", path("Secret", self.ns) + "?dryRun=All", {"metadata": {"name": "a"}}) != "done")
        return lambda: self.delete("ValidatingAdmissionPolicyBinding", policy)

    def autoscaler(self, target: str, metrics: Json, low: int = 1, high: int = 20, kind: str = "Deployment", **spec: Json) -> Json:
        serve(self.world)
        reference = {"apiVersion": VERSIONS[kind], "kind": kind, "name": target}
        autoscaler = spec.pop("called", target)
        spec |= {"scaleTargetRef": reference, "minReplicas": low, "maxReplicas": high, "metrics": metrics}
        return self.create("HorizontalPodAutoscaler", autoscaler, spec=spec)
