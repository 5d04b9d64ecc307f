"""The kinds that sequences write. Each has one number in its spec, and one in its status, for the steps to change."""

from collections.abc import Callable
from dataclasses import dataclass

from testbed import Json

from ..controllers.objects import merged, plural

GROUP = "example.com"
RBAC = "rbac.authorization.k8s.io"
SELECTOR = {"matchLabels": {"app": "a"}}
CONTAINERS = [{"name": "c", "image": "v1"}]
TEMPLATE = {"metadata": {"labels": {"app": "a"}}, "spec": {"containers": CONTAINERS}}


@dataclass(frozen=True)
class Kind:
    name: str
    versions: list[str]
    # The fields that hold the number, and the other required ones.
    spec: Callable[[int], Json]
    required: Json = None
    status: Callable[[int], Json] | None = None
    subresources: tuple[str, ...] = ()

    def path(self, version: str, namespace: str) -> str:
        return f"/{'api' if version == 'v1' else 'apis'}/{version}/namespaces/{namespace}/{plural(self.name)}"

    def new(self, name: str) -> Json:
        return merged(
            {"apiVersion": self.versions[0], "kind": self.name, "metadata": {"name": name}, **(self.required or {})}, self.spec(1)
        )


def replicas(number: int) -> Json:
    return {"replicas": number}


KINDS = [
    Kind("ConfigMap", ["v1"], lambda n: {"data": {"n": str(n)}}),
    Kind("Secret", ["v1"], lambda n: {"stringData": {"n": str(n)}}),
    Kind("Lease", ["coordination.k8s.io/v1"], lambda n: {"spec": {"leaseTransitions": n}}),
    Kind(
        "RoleBinding",
        [f"{RBAC}/v1"],
        lambda n: {"subjects": [{"kind": "User", "name": f"user-{n}"}]},
        {"roleRef": {"apiGroup": RBAC, "kind": "ClusterRole", "name": "view"}},
    ),
    Kind(
        "Service",
        ["v1"],
        lambda n: {"spec": {"ports": [{"name": f"p{n}", "port": n}]}},
        status=lambda n: {
            "conditions": [{"type": "A", "status": "True", "reason": f"R{n}", "message": "", "lastTransitionTime": "2020-01-01T00:00:00Z"}]
        },
        subresources=("status",),
    ),
    Kind(
        "PersistentVolumeClaim",
        ["v1"],
        lambda n: {"metadata": {"annotations": {"n": str(n)}}},
        {"spec": {"storageClassName": "", "accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}},
        lambda n: {"capacity": {"storage": f"{n}Gi"}},
        ("status",),
    ),
    Kind(
        "Pod",
        ["v1"],
        lambda n: {"spec": {"containers": [{"name": "c", "image": f"v{n}"}]}},
        {"spec": {"schedulerName": "none", "automountServiceAccountToken": False, "tolerations": [{"operator": "Exists"}]}},
        lambda n: {"phase": ["Running", "Running", "Succeeded"][n - 1], "message": str(n)},
        ("status", "eviction", "binding", "binding"),
    ),
    Kind(
        "Deployment",
        ["apps/v1"],
        lambda n: {"spec": replicas(n)},
        {"spec": {"selector": SELECTOR, "template": TEMPLATE}},
        replicas,
        ("status", "scale"),
    ),
    Kind(
        "ReplicationController",
        ["v1"],
        lambda n: {"spec": replicas(n)},
        {"spec": {"template": TEMPLATE}},
        replicas,
        ("status", "scale"),
    ),
    Kind(
        "PodDisruptionBudget",
        ["policy/v1"],
        lambda n: {"spec": {"minAvailable": n}},
        {"spec": {"selector": SELECTOR}},
        lambda n: {"expectedPods": n},
        ("status",),
    ),
    Kind("Note", [f"{GROUP}/v1"], lambda n: {"spec": replicas(n)}, status=replicas),
    Kind("Widget", [f"{GROUP}/v1", f"{GROUP}/v2"], lambda n: {"spec": replicas(n)}, status=replicas, subresources=("status", "scale")),
]
# What each version of a Widget calls its number.
WIDGET_FIELDS = {f"{GROUP}/v1": "replicas", f"{GROUP}/v2": "size"}


def converted(o: Json, version: str) -> Json:
    """An object, or a patch, in another version."""
    if version not in WIDGET_FIELDS:
        return o
    result = o | ({"apiVersion": version} if "apiVersion" in o else {})
    if "spec" in o:
        result["spec"] = {WIDGET_FIELDS[version] if key in WIDGET_FIELDS.values() else key: value for key, value in o["spec"].items()}
    return result


def definitions(webhook: Json) -> list[Json]:
    """A Note has one version and no subresource. A webhook converts Widgets."""

    def version(name: str, field: str, has_subresources: bool) -> Json:
        spec = {"type": "object", "properties": {field: {"type": "integer"}, "mode": {"type": "string", "default": "auto"}}}
        status = {"type": "object", "properties": {"replicas": {"type": "integer"}}}
        schema = {"openAPIV3Schema": {"type": "object", "properties": {"spec": spec, "status": status}}}
        subresources = {"status": {}, "scale": {"specReplicasPath": f".spec.{field}", "statusReplicasPath": ".status.replicas"}}
        return {
            "name": name,
            "served": True,
            "storage": name == "v1",
            "schema": schema,
            "subresources": subresources if has_subresources else None,
        }

    def definition(kind: str, **spec: Json) -> Json:
        spec |= {"group": GROUP, "scope": "Namespaced", "names": {"kind": kind, "plural": plural(kind)}}
        return {"metadata": {"name": f"{plural(kind)}.{GROUP}"}, "spec": spec}

    conversion = {"strategy": "Webhook", "webhook": {"conversionReviewVersions": ["v1"], "clientConfig": webhook}}
    return [
        definition("Note", versions=[version("v1", "replicas", False)]),
        definition("Widget", versions=[version("v1", "replicas", True), version("v2", "size", True)], conversion=conversion),
    ]
