"""The scenarios that write and read built-in objects."""

import json
from itertools import islice
from urllib.parse import quote

from testbed import Json

from . import inputs
from .control_plane import ControlPlane
from .trial import Scenario, Trial, Unsupported, expect

TABLE = {"Accept": "application/json;as=Table;g=meta.k8s.io;v=v1"}
METADATA = {"Accept": "application/json;as=PartialObjectMetadataList;g=meta.k8s.io;v=v1"}
PAGE_SIZE = 100


def expect_version(plane: ControlPlane, objects: int, version: int) -> None:
    """Checks that the Deployments of `inputs.manifest` are at that version."""
    images = [item["spec"]["template"]["spec"]["containers"][0]["image"] for item in plane.items("deployments")]
    expect("the images", images, [inputs.container("app", version)["image"]] * len(range(0, objects, 3)))


def apply(trial: Trial[ControlPlane]) -> None:
    plane, old, new = trial.server, inputs.manifest(trial.size, 1), inputs.manifest(trial.size, 2)
    trial.once("`kubectl apply`, new", lambda: plane.kubectl("apply", "-f-", stdin=old))
    output = trial.read("`kubectl apply`, unchanged", lambda: plane.kubectl("apply", "-f-", stdin=old))
    expect("the applied objects", len(output.splitlines()), trial.size)
    output = trial.read("`kubectl diff`", lambda: plane.kubectl("diff", "-f-", stdin=new, status=1))
    expect("the new image is in the diff", b"app:1.2.0" in output, True)
    expect_version(plane, trial.size, 1)
    trial.once("`kubectl apply`, changed", lambda: plane.kubectl("apply", "-f-", stdin=new))
    expect_version(plane, trial.size, 2)


def server_side_apply(trial: Trial[ControlPlane]) -> None:
    plane, old, new = trial.server, inputs.manifest(trial.size, 1), inputs.manifest(trial.size, 2)
    words = ["apply", "--server-side", "-f-"]
    trial.once("`kubectl apply --server-side`, new", lambda: plane.kubectl(*words, stdin=old))
    output = trial.read("`kubectl apply --server-side`, dry run", lambda: plane.kubectl(*words, "--dry-run=server", stdin=new))
    expect("the applied objects", len(output.splitlines()), trial.size)
    expect_version(plane, trial.size, 1)
    trial.once("`kubectl apply --server-side`, changed", lambda: plane.kubectl(*words, stdin=new))
    expect_version(plane, trial.size, 2)


def helm(trial: Trial[ControlPlane]) -> None:
    plane, chart = trial.server, trial.server.folder / trial.name
    (chart / "templates").mkdir(parents=True)
    (chart / "Chart.yaml").write_text("apiVersion: v2\nname: shop\nversion: 1.0.0\n")
    (chart / "templates/all.yaml").write_bytes(inputs.manifest(trial.size, 1).replace(b"1.1.0", b"1.{{ .Values.minor }}.0"))
    trial.once("`helm install`", lambda: plane.helm("install", "shop", chart, "--set=minor=1"))
    expect_version(plane, trial.size, 1)
    trial.once("`helm upgrade`", lambda: plane.helm("upgrade", "shop", chart, "--set=minor=2"))
    expect_version(plane, trial.size, 2)
    trial.once("`helm uninstall`", lambda: plane.helm("uninstall", "shop"))
    expect("the remaining Deployments", plane.items("deployments"), [])


def patches(trial: Trial[ControlPlane]) -> None:
    plane, times = trial.server, trial.scaled(10)
    plane.create("deployments", inputs.workload("Deployment", "web", inputs.template("web", variables=trial.size), replicas=0, paused=True))

    def patch(kind: str, body: Json) -> bytes:
        return plane.api.call("PATCH", plane.path("deployments/web"), body, {"Content-Type": f"application/{kind}+json"})

    def json_patch(number: int) -> bytes:
        return patch("json-patch", [{"op": "replace", "path": "/spec/template/spec/containers/0/env/0/value", "value": f"JSON {number}"}])

    def strategic(number: int) -> bytes:
        containers = [{"name": "app", "env": [{"name": "SETTING_0", "value": f"strategic merge {number}"}]}]
        return patch("strategic-merge-patch", {"spec": {"template": {"spec": {"containers": containers}}}})

    for kind, operation in (("JSON", json_patch), ("strategic merge", strategic)):
        patched = json.loads(trial.each(f"{kind} patch of a Deployment", operation, times))
        variables = {item["name"]: item["value"] for item in patched["spec"]["template"]["spec"]["containers"][0]["env"]}
        expect("the variables", (len(variables), variables["SETTING_0"]), (trial.size, f"{kind} {times - 1}"))


def lists(trial: Trial[ControlPlane]) -> None:
    plane, api, pods = trial.server, trial.server.api, trial.server.path("pods")
    before = api.json("GET", pods)["metadata"]["resourceVersion"]
    plane.fill(pods, inputs.pod, trial.size)
    selected = len(range(0, trial.size, inputs.TEAMS))

    def count(step: str, query: str, headers: dict[str, str], field: str = "items") -> int:
        return len(json.loads(trial.read(step, lambda: api.call("GET", pods + query, None, headers)))[field])

    def read_pages() -> int:
        token, found = "", 0
        while True:
            page = api.json("GET", f"{pods}?limit={PAGE_SIZE}&continue={quote(token)}")
            token, found = page["metadata"].get("continue"), found + len(page["items"])
            if not token:
                return found

    events = trial.read("watch from an old resourceVersion", lambda: list(islice(api.watch(f"{pods}?resourceVersion={before}"), trial.size)))
    expect("the watched pods", len({json.loads(event)["object"]["metadata"]["name"] for event in events}), trial.size)
    expect("the lines", len(trial.read("`kubectl get pods`", lambda: plane.kubectl("get", "pods")).splitlines()), trial.size + 1)
    expect("the rows", count("list as a Table", "", TABLE, "rows"), trial.size)
    expect("the pods", count("list of metadata", "", METADATA), trial.size)
    expect("the pods", count("list by a label", "?labelSelector=team%3Dteam-0", {}), selected)
    expect("the pods", count("list by a field", "?fieldSelector=spec.restartPolicy%3DNever", {}), selected)
    expect("the pods", trial.read(f"list in pages of {PAGE_SIZE}", read_pages), trial.size)
    trial.once("deletecollection", lambda: api.send("DELETE", pods))
    expect("the remaining pods", plane.items("pods"), [])


def streaming_list(trial: Trial[ControlPlane]) -> None:
    plane = trial.server
    path = plane.path("secrets?sendInitialEvents=true&resourceVersionMatch=NotOlderThan&allowWatchBookmarks=true")

    def stream(objects: int) -> bytes:
        return list(islice(plane.api.watch(path), objects + 1))[-1]

    try:
        stream(0)
    except OSError as error:
        if "RequestWatchProgress" in str(error):
            raise Unsupported("streaming lists need etcd 3.5.13 or later") from error
        raise
    plane.fill(plane.path("secrets"), lambda n: {"metadata": {"name": f"tls-{n}"}, "stringData": {"key": inputs.noise(n, 3000)}}, trial.size)
    last = trial.read("streaming list", lambda: stream(trial.size))
    expect("the last event ends the list", b"k8s.io/initial-events-end" in last, True)


def events(trial: Trial[ControlPlane]) -> None:
    plane = trial.server
    plane.fill(plane.path("events"), lambda n: inputs.event(f"web-{n // 5}.{n}", plane.namespace, f"web-{n // 5}"), trial.size)
    output = trial.read("`kubectl get events`", lambda: plane.kubectl("get", "events"))
    expect("the lines", len(output.splitlines()), trial.size + 1)
    path = plane.path("events?fieldSelector=involvedObject.name%3Dweb-0")
    expect("the Events", len(json.loads(trial.read("list of one object's Events", lambda: plane.api.send("GET", path)))["items"]), 5)


SCENARIOS = [
    # kubectl itself needs up to half a second for each Deployment that it compares.
    Scenario(apply, 3, 15, "objects"),
    Scenario(server_side_apply, 3, 60, "objects"),
    Scenario(helm, 3, 60, "objects"),
    Scenario(patches, 10, 1000, "variables"),
    Scenario(lists, 20, 600, "pods"),
    Scenario(streaming_list, 20, 1000, "Secrets"),
    Scenario(events, 20, 2000, "Events"),
]
