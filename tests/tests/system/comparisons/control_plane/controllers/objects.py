"""Pure functions on objects: their paths, readers of their fields, makers of their parts, and their comparable form."""

import re
import time
from collections.abc import Callable

from testbed import Json

# What a scenario observes.
Look = Callable[[], Json]

ZONE, HOST = "topology.kubernetes.io/zone", "kubernetes.io/hostname"
NAMESPACED = {
    "v1": "Pod Event Service Endpoints ConfigMap Secret ServiceAccount PersistentVolumeClaim ReplicationController ResourceQuota",
    "apps/v1": "Deployment ReplicaSet StatefulSet DaemonSet ControllerRevision",
    "batch/v1": "Job CronJob",
    "autoscaling/v2": "HorizontalPodAutoscaler",
    "policy/v1": "PodDisruptionBudget",
    "discovery.k8s.io/v1": "EndpointSlice",
    "coordination.k8s.io/v1": "Lease",
    "storage.k8s.io/v1": "CSIStorageCapacity",
    "resource.k8s.io/v1": "ResourceClaim ResourceClaimTemplate",
}
CLUSTER_WIDE = {
    "v1": "Node Namespace PersistentVolume",
    "scheduling.k8s.io/v1": "PriorityClass",
    "storage.k8s.io/v1": "StorageClass CSIDriver CSINode VolumeAttachment",
    "apiregistration.k8s.io/v1": "APIService",
    "apiextensions.k8s.io/v1": "CustomResourceDefinition",
    "node.k8s.io/v1": "RuntimeClass",
    "resource.k8s.io/v1": "DeviceClass ResourceSlice",
    "networking.k8s.io/v1": "ServiceCIDR",
    "certificates.k8s.io/v1": "CertificateSigningRequest",
    "admissionregistration.k8s.io/v1": "ValidatingAdmissionPolicy ValidatingAdmissionPolicyBinding",
}
# The API version of each kind. Scenarios add their custom kinds, which are namespaced.
VERSIONS = {kind: version for table in (NAMESPACED, CLUSTER_WIDE) for version, kinds in table.items() for kind in kinds.split()}
UNNAMESPACED = {kind for kinds in CLUSTER_WIDE.values() for kind in kinds.split()}

OMITTED_FIELD = re.compile("last(Transition|Update|Probe|Heartbeat|PhaseTransition)Time|uid|resourceVersion|timeAdded")
GENERATED_TEXTS = [
    (re.compile(r"[0-9a-f]{8}-[0-9a-f-]{27}"), "UID"),
    (re.compile(r"-\d{8}\b"), "-MINUTE"),
    (re.compile(r"-[bcdf4-9]{6,10}\b"), "-HASH"),
    (re.compile(r"-[bcdfghj-np-tv-xz24-9]{5}\b"), "-*"),
]


def plural(kind: str) -> str:
    return re.sub("ys$", "ies", re.sub("sss$", "sses", kind.lower() + "s")).replace("endpointss", "endpoints")


def path(kind: str, namespace: str | None = None, object_name: str | None = None) -> str:
    version = VERSIONS[kind]
    scope = f"/namespaces/{namespace}" if namespace and kind not in UNNAMESPACED else ""
    return f"/{'api' if version == 'v1' else 'apis'}/{version}{scope}/{plural(kind)}" + (f"/{object_name}" if object_name else "")


def plain(value: Json) -> Json:
    """Without what differs from run to run: times, uids, hashes and random suffixes."""
    if isinstance(value, dict):
        kept = {
            key: "set" if key.endswith(("Time", "Timestamp")) and item else plain(item)
            for key, item in value.items()
            if not OMITTED_FIELD.fullmatch(key) and item not in (None, [], {})
        }
        if isinstance(conditions := kept.get("conditions"), list):
            conditions.sort(key=lambda one: one["type"])
        return kept
    if isinstance(value, (list, tuple)):
        return [plain(item) for item in value]
    if isinstance(value, str) and "-" in value:
        for pattern, text in GENERATED_TEXTS:
            value = pattern.sub(text, value)
    return value


def stamp(offset: float = 0) -> str:
    return time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(time.time() + offset))


def name(o: Json) -> str:
    return str(o["metadata"]["name"])


def image(o: Json) -> str:
    return str(o["spec"].get("template", o)["spec"]["containers"][0]["image"])


def condition(o: Json, kind: str) -> Json:
    return next((one for one in (o or {}).get("status", {}).get("conditions") or [] if one["type"] == kind), {})


def deleting(o: Json) -> bool:
    return "deletionTimestamp" in o["metadata"]


def owners(o: Json) -> list[str]:
    return sorted(f"{one['kind']}/{one['name']}" for one in o["metadata"].get("ownerReferences", []))


def state(pod: Json) -> str:
    if deleting(pod):
        return "terminating"
    if condition(pod, "Ready").get("status") == "True":
        return "ready"
    return "unready" if pod["status"]["phase"] == "Running" else str(pod["status"]["phase"]).lower()


def merged(base: Json, patch: Json) -> Json:
    return base | {key: merged(base[key], v) if isinstance(v, dict) and isinstance(base.get(key), dict) else v for key, v in patch.items()}


def owner(o: Json, **more: Json) -> Json:
    return {"apiVersion": o["apiVersion"], "kind": o["kind"], "name": name(o), "uid": o["metadata"]["uid"], **more}


def requests(cpu: str | None = None, memory: str | None = None) -> Json:
    return {"requests": {resource: amount for resource, amount in (("cpu", cpu), ("memory", memory)) if amount}}


def match(**labels: str) -> Json:
    return {"matchLabels": labels}


def among(key: str, *values: str, operator: str = "In") -> Json:
    return {"matchExpressions": [{"key": key, "operator": operator, **({"values": list(values)} if values else {})}]}


def spread(key: str, app: str, skew: int = 1, when: str = "DoNotSchedule", **more: Json) -> Json:
    return {"maxSkew": skew, "topologyKey": key, "whenUnsatisfiable": when, "labelSelector": match(app=app), **more}


def near(kind: str, app: str, **more: Json) -> Json:
    return {kind: {"requiredDuringSchedulingIgnoredDuringExecution": [{"topologyKey": HOST, "labelSelector": match(app=app), **more}]}}


def rolling(**how: Json) -> Json:
    return {"type": "RollingUpdate", "rollingUpdate": how}
