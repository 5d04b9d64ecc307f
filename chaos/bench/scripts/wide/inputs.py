"""Generates the objects of the scenarios. The same arguments always give the same object."""

import base64
import json
import random

from testbed import Json

TEAMS = 10
# No scheduler has this name. The pods stay pending without Events, and a deletion removes them at once.
NO_SCHEDULER = "none"


def noise(seed: int, length: int) -> str:
    """Returns text that compresses as little as keys and certificates do."""
    return base64.b64encode(random.Random(seed).randbytes(length * 3 // 4 + 3)).decode()[:length]


def container(name: str, version: int = 1, variables: int = 6) -> Json:
    """The container meets the Pod Security Standard `restricted`."""
    return {
        "name": name,
        "image": f"registry.example.com/shop/{name}:1.{version}.0",
        "args": ["--listen=:8080", "--log-format=json"],
        "env": [{"name": f"SETTING_{number}", "value": noise(number, 24)} for number in range(variables)],
        "ports": [{"name": "http", "containerPort": 8080}] if name == "app" else [],
        "resources": {"requests": {"cpu": "100m", "memory": "128Mi"}, "limits": {"memory": "256Mi"}},
        "readinessProbe": {"httpGet": {"path": "/healthz", "port": 8080}},
        "securityContext": {"allowPrivilegeEscalation": False, "capabilities": {"drop": ["ALL"]}},
    }


def template(app: str, version: int = 1, containers: int = 1, variables: int = 6) -> Json:
    names = ["app", *(f"sidecar-{number}" for number in range(1, containers))]
    spec = {
        "schedulerName": NO_SCHEDULER,
        "securityContext": {"runAsNonRoot": True, "seccompProfile": {"type": "RuntimeDefault"}},
        "containers": [container(name, version, variables) for name in names],
    }
    return {"metadata": {"labels": {"app": app, "app.kubernetes.io/part-of": "shop"}}, "spec": spec}


def pod(number: int, containers: int = 1) -> Json:
    """One pod in TEAMS has the label `team=team-0`, and the same ones have the restart policy Never."""
    body = template("web", containers=containers)
    body["metadata"]["name"] = f"web-{number}"
    body["metadata"]["labels"]["team"] = f"team-{number % TEAMS}"
    body["spec"]["restartPolicy"] = "Always" if number % TEAMS else "Never"
    return body


def workload(kind: str, name: str, pods: Json, **spec: Json) -> Json:
    selector = {"matchLabels": {"app": pods["metadata"]["labels"]["app"]}}
    return {"apiVersion": "apps/v1", "kind": kind, "metadata": {"name": name}, "spec": {"selector": selector, "template": pods, **spec}}


def service(name: str, app: str) -> Json:
    spec = {"selector": {"app": app}, "ports": [{"name": "http", "port": 80, "targetPort": 8080}]}
    return {"apiVersion": "v1", "kind": "Service", "metadata": {"name": name}, "spec": spec}


def config_map(number: int, version: int = 1) -> Json:
    settings = "".join(f"option_{line} = {noise(number * 100 + line, 16)}\n" for line in range(30))
    data = {"version": f"1.{version}.0", "app.conf": settings}
    return {"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": f"app-{number}"}, "data": data}


def manifest(objects: int, version: int) -> bytes:
    """Returns a stream of YAML documents. Each application has a Deployment without replicas, a Service and a ConfigMap."""
    documents = []
    for number in range(objects):
        name = f"app-{number // 3}"
        deployment = workload("Deployment", name, template(name, version), replicas=0)
        documents.append([deployment, service(name, name), config_map(number // 3, version)][number % 3])
    return "".join(f"---\n{json.dumps(document, indent=1)}\n" for document in documents).encode()


def event(name: str, namespace: str, about: str) -> Json:
    return {
        "metadata": {"name": name},
        "involvedObject": {"apiVersion": "v1", "kind": "Pod", "namespace": namespace, "name": about},
        "type": "Warning",
        "reason": "BackOff",
        "message": f"Back-off restarting failed container app in pod {about}",
        "source": {"component": "kubelet", "host": "node-1"},
        "firstTimestamp": "2025-01-01T00:00:00Z",
        "lastTimestamp": "2025-01-01T00:05:00Z",
        "count": 7,
    }


def routes_schema(settings: int) -> Json:
    """Describes a list of routes with CEL rules, and that many further fields."""
    route = {
        "type": "object",
        "required": ["name", "path"],
        "properties": {
            "name": {"type": "string", "maxLength": 63, "pattern": "^[a-z0-9-]+$"},
            "path": {"type": "string", "maxLength": 128, "x-kubernetes-validations": [{"rule": "self.startsWith('/')"}]},
            "timeout": {"type": "string", "maxLength": 16, "default": "30s"},
            "minReplicas": {"type": "integer", "default": 1},
            "maxReplicas": {"type": "integer", "default": 10},
        },
        "x-kubernetes-validations": [
            {"rule": "self.minReplicas <= self.maxReplicas", "message": "too few replicas"},
            {"rule": "duration(self.timeout) <= duration('5m')"},
            {"rule": "self.path == oldSelf.path", "message": "the path is immutable"},
        ],
    }
    routes = {"type": "array", "maxItems": 1000, "items": route, "x-kubernetes-list-type": "map", "x-kubernetes-list-map-keys": ["name"]}
    fields = {
        f"setting{number}": {"type": "string", "description": f"Setting {number} overrides the default of the controller for these routes."}
        for number in range(settings)
    }
    return {"type": "object", "properties": {"spec": {"type": "object", "properties": {"routes": routes, **fields}}}}


def definition(group: str, settings: int, versions: tuple[str, ...] = ("v1",)) -> Json:
    """Defines the kind Router. The first version is stored."""
    schema = {"openAPIV3Schema": routes_schema(settings)}
    served = [{"name": name, "served": True, "storage": name == versions[0], "schema": schema} for name in versions]
    spec = {"group": group, "scope": "Namespaced", "names": {"kind": "Router", "plural": "routers"}, "versions": served}
    return {"metadata": {"name": f"routers.{group}"}, "spec": spec}


def router(api_version: str, number: int, routes: int, most_replicas: int = 5) -> Json:
    spec = {"routes": [{"name": f"route-{route}", "path": f"/shop/{route}", "maxReplicas": most_replicas} for route in range(routes)]}
    return {"apiVersion": api_version, "kind": "Router", "metadata": {"name": f"router-{number}"}, "spec": spec}
