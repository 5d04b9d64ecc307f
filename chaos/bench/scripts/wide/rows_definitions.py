"""The scenarios of CRDs, and of the documents that describe the API."""

import json
import shutil

from testbed import Json, wait

from . import inputs
from .control_plane import ControlPlane
from .servers import TIMEOUT_SECONDS
from .trial import Scenario, Trial, expect

DEFINITIONS = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions"
OPENAPI_V2 = {"Accept": "application/com.github.proto-openapi.spec.v2@v1.0+protobuf"}


def routers(plane: ControlPlane, group: str, version: str = "v1") -> str:
    return f"/apis/{group}/{version}/namespaces/{plane.namespace}/routers"


def define(plane: ControlPlane, definition: Json) -> None:
    """Returns when the new kind can be listed."""

    def is_established(found: list[Json]) -> bool:
        conditions = found[0].get("status", {}).get("conditions") or []
        return any((condition["type"], condition["status"]) == ("Established", "True") for condition in conditions)

    plane.api.send("POST", DEFINITIONS, definition)
    plane.api.until(DEFINITIONS, is_established, definition["metadata"]["name"])
    wait("the new kind", lambda: not plane.api.refusal("GET", routers(plane, definition["spec"]["group"])), 0.01, TIMEOUT_SECONDS)


def custom_resources(trial: Trial[ControlPlane]) -> None:
    plane, group, times = trial.server, f"{trial.name}.example.com", trial.scaled(10)
    define(plane, inputs.definition(group, 10))
    path, bodies = routers(plane, group), [inputs.router(f"{group}/v1", number, trial.size) for number in range(times)]
    expect("a rule refuses", "too few replicas" in plane.api.refusal("POST", path, inputs.router(f"{group}/v1", 0, 1, 0)), True)
    created = trial.each("custom resource with CEL rules, create", lambda number: plane.api.send("POST", path, bodies[number]), times)
    expect("the defaults", [route["timeout"] for route in json.loads(created)["spec"]["routes"]], ["30s"] * trial.size)
    change = {"spec": inputs.router(f"{group}/v1", 0, trial.size, 6)["spec"]}
    patched = trial.each("custom resource with CEL rules, patch", lambda number: plane.api.send("PATCH", f"{path}/router-{number}", change), times)
    expect("the new value", json.loads(patched)["spec"]["routes"][-1]["maxReplicas"], 6)


def versions(trial: Trial[ControlPlane]) -> None:
    plane, group = trial.server, f"{trial.name}.example.com"
    define(plane, inputs.definition(group, 10, ("v1", "v2")))
    plane.fill(routers(plane, group), lambda number: inputs.router(f"{group}/v1", number, 5), trial.size)

    def time_list(step: str, version: str) -> None:
        # The first list fills the caches.
        plane.api.send("GET", routers(plane, group, version))
        listed = json.loads(trial.read(step, lambda: plane.api.send("GET", routers(plane, group, version))))
        expect("the versions", [item["apiVersion"] for item in listed["items"]], [f"{group}/{version}"] * trial.size)

    time_list("list of custom resources in another version", "v2")
    changed = plane.api.json("PATCH", f"{DEFINITIONS}/routers.{group}", inputs.definition(group, 10, ("v2", "v1")))
    expect("the stored versions", sorted(changed["status"]["storedVersions"]), ["v1", "v2"])
    plane.meter.settle()
    wait("the new storage version", lambda: not plane.api.refusal("GET", routers(plane, group, "v2")), 0.1, TIMEOUT_SECONDS)
    time_list("list of custom resources after the storage version changed", "v2")


def definitions(trial: Trial[ControlPlane]) -> None:
    plane, groups = trial.server, [f"{trial.name}-{number}.example.com" for number in range(3)]
    bodies = [inputs.definition(group, trial.size) for group in groups]
    trial.each("CRD, until it is served", lambda number: define(plane, bodies[number]), len(bodies))
    wait("the OpenAPI document", lambda: groups[-1].encode() in plane.api.send("GET", "/openapi/v3"), 0.1, TIMEOUT_SECONDS)

    def explain() -> bytes:
        shutil.rmtree(plane.folder / "cache", ignore_errors=True)
        return plane.kubectl("explain", "routers.spec", f"--api-version={groups[-1]}/v1")

    expect("the explained fields", trial.read("`kubectl explain`, without a cache", explain).count(b"Setting "), trial.size)


def discovery(trial: Trial[ControlPlane]) -> None:
    """The size counts the CRDs that this trial adds to those of earlier ones."""
    plane, groups = trial.server, [f"{trial.name}-{number}.example.com" for number in range(trial.size)]
    for group in groups:
        define(plane, inputs.definition(group, 50))
    last = groups[-1].encode()
    wait("the OpenAPI document", lambda: last in plane.api.call("GET", "/openapi/v2", None, OPENAPI_V2), 0.3, TIMEOUT_SECONDS)
    expect("the kind is listed", last in trial.read("`kubectl api-resources`", lambda: plane.kubectl("api-resources")), True)
    document = trial.read("OpenAPI v2 as protobuf, again", lambda: plane.api.call("GET", "/openapi/v2", None, OPENAPI_V2))
    expect("the kind is described", last in document, True)

    def read_v3() -> list[bytes]:
        return [plane.api.call("GET", item["serverRelativeURL"], None, {}) for item in plane.api.json("GET", "/openapi/v3")["paths"].values()]

    read_v3()
    expect("the kind is described", any(last in part for part in trial.read("all of OpenAPI v3, again", read_v3)), True)
    page = trial.read("`/metrics`", lambda: plane.api.send("GET", "/metrics"))
    expect("the requests are counted", b"apiserver_request_total{" in page, True)


SCENARIOS = [
    Scenario(custom_resources, 2, 300, "routes"),
    Scenario(versions, 20, 1000, "objects"),
    Scenario(definitions, 10, 1000, "fields"),
    Scenario(discovery, 1, 20, "more CRDs"),
]
