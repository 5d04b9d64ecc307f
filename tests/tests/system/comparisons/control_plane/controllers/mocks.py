"""The three metrics APIs and a scheduler's extender. They respond with what the scenario of the namespace has set."""

from __future__ import annotations

import json
import subprocess
from collections.abc import Callable
from dataclasses import dataclass, field
from urllib.parse import parse_qsl, unquote, urlparse

from testbed import ADDRESS, Json, within

from ..client import FailedError
from ..plane import MOCK_PORT, JsonHandler
from .objects import name, stamp
from .world import World

EXTENDER_URL = f"https://{ADDRESS}:{MOCK_PORT}/extender"
CLUSTER_IP = "10.43.0.99"
# The version and the resource of each group.
GROUPS = {
    "metrics.k8s.io": ("v1beta1", "pods"),
    "custom.metrics.k8s.io": ("v1beta2", "pods/load"),
    "external.metrics.k8s.io": ("v1beta1", "queue"),
}
NOT_FOUND = {"kind": "Status", "apiVersion": "v1", "status": "Failure", "reason": "NotFound", "code": 404, "message": "not measured"}


@dataclass
class Mocks:
    # A pod's usage by container and resource, or None.
    usage: Callable[[Json], Json] = lambda _: None
    # By the metric's name: a value, or a function of the pod.
    custom: dict[str, Json] = field(default_factory=dict)
    external: dict[str, list[str]] = field(default_factory=dict)
    # The extender's response to a verb and a request.
    extender: Callable[[str, Json], Json] = lambda _verb, _request: None
    asked: set[str] = field(default_factory=set)

    def measure(self, group: str, namespace: str, pods: list[Json], parts: list[str], query: dict[str, str]) -> Json:
        self.asked.add(f"{group} {'/'.join(parts)} {json.dumps(query, sort_keys=True)}")
        wanted = dict(term.split("=") for term in query.get("labelSelector", "").split(",") if term.count("=") == 1)
        pods, metric = [pod for pod in pods if wanted.items() <= pod["metadata"]["labels"].items()], parts[-1]
        items: list[Json]
        if group == "metrics.k8s.io":
            kind = "PodMetricsList"
            items = [
                {
                    "metadata": {"name": name(pod), "namespace": namespace},
                    "window": "15s",
                    "containers": [{"name": container, "usage": amounts} for container, amounts in usage.items()],
                }
                for pod in pods
                if (usage := self.usage(pod))
            ]
        elif group.startswith("external") and metric in self.external:
            kind = "ExternalMetricValueList"
            items = [{"metricName": metric, "metricLabels": {}, "value": value} for value in self.external[metric]]
        elif group.startswith("custom") and (custom := self.custom.get(metric)):
            kind, values = "MetricValueList", {name(pod): custom(pod) for pod in pods} if callable(custom) else {"it": custom}
            items = [
                {"describedObject": {"kind": "Pod", "name": pod, "namespace": namespace}, "metric": {"name": metric}, "value": value}
                for pod, value in values.items()
                if value
            ]
        else:
            return None
        items = [item | {"timestamp": stamp()} for item in items]
        return {"kind": kind, "apiVersion": f"{group}/{GROUPS[group][0]}", "metadata": {}, "items": items}


def response(world: World, url: str, body: Json) -> Json:
    parts = unquote(urlparse(url).path).split("/")[1:]
    if parts[0] == "extender":
        namespace = body.get("PodNamespace") or (body.get("Pod") or body["pod"])["metadata"]["namespace"]
        return world.cases[namespace].mocks.extender(parts[1], body)
    if len(parts) == 3 and parts[1] in GROUPS:
        resource = {"name": GROUPS[parts[1]][1], "singularName": "", "namespaced": True, "kind": "MetricValueList", "verbs": ["get"]}
        return {"kind": "APIResourceList", "apiVersion": "v1", "groupVersion": "/".join(parts[1:]), "resources": [resource]}
    if len(parts) > 5 and (case := world.cases.get(parts[4])):
        return case.mocks.measure(parts[1], parts[4], case.pods(), parts[5:], dict(parse_qsl(urlparse(url).query)))
    return None


def serve(world: World) -> None:
    """Starts the server and registers its APIs, unless another scenario has done that."""

    class Handler(JsonHandler):
        def do_GET(self) -> None:
            found = response(world, self.path, self.read_json())
            self.respond(200 if found else 404, found or NOT_FOUND)

        do_POST = do_GET

    with world.lock:
        if not world.plane.mock:
            # Upstream dials the Service's address, and there is no proxy.
            subprocess.check_call(["ip", "address", "replace", f"{CLUSTER_IP}/32", "dev", "lo"])
            world.plane.serve(Handler)
            ports = [{"name": "https", "port": MOCK_PORT}]
            world.server_side_apply("Service", "default", "mock", spec={"clusterIP": CLUSTER_IP, "ports": ports})
            world.server_side_apply("Endpoints", "default", "mock", subsets=[{"addresses": [{"ip": ADDRESS}], "ports": ports}])
            for group, (version, _) in GROUPS.items():
                spec = {"group": group, "version": version, "groupPriorityMinimum": 100, "versionPriority": 100}
                spec |= {"insecureSkipTLSVerify": True, "service": {"namespace": "default", "name": "mock", "port": MOCK_PORT}}
                world.server_side_apply("APIService", None, f"{version}.{group}", spec=spec)
    paths = [f"/apis/{group}/{version}" for group, (version, _) in GROUPS.items()]
    if not within(120, lambda: all(world.api("GET", path) for path in paths), ignoring=[FailedError]):
        raise FailedError("the metrics APIs are not served")
