"""The kinds that a tenant may write, and the search for the most extreme objects that the API accepts of each."""

import json
import re
from collections.abc import Callable, Iterator
from dataclasses import dataclass, replace
from functools import partial

from examples import LABELS
from master import Client, FaultError
from openapi import FieldPath, Shape, numbered
from testbed import Json

# Just below what the store takes.
OBJECT_BYTES = 1_500_000
# With these an object is deleted, or its pods never start, before its other fields are read. They are tried alone.
BLOCKING = {"ownerReferences", "schedulingGates", "initContainers", "nodeSelector", "resourceClaims", "overhead", "resources"}
# With these filled, an object selects no pod.
SELECTORS = {"selector", "matchLabels"}

Fields = list[tuple[FieldPath, Shape]]


@dataclass
class Kind:
    name: str
    path: str
    shape: Shape
    # A pod with all fields at once fits no node. With a name, the node gets it all the same.
    node_name: str = ""

    def smallest(self) -> Json:
        whole = {**numbered(self.shape.example(), range(1))[0], "metadata": {"name": "extreme", "labels": LABELS}}
        return self.shape.put(whole, ("spec", "nodeName"), self.node_name) if self.node_name else whole

    def accepts(self, tenant: Client, candidate: Json) -> bool:
        return tenant.call("POST", f"{self.path}?dryRun=All", candidate)[0]

    def create_extreme(self, fields: Fields, end: int, tenant: Client) -> str | None:
        """Sets as many of the fields as the API accepts to their highest (0) or lowest (1) value."""
        whole, count = self.smallest(), 0
        for path, shape in fields:
            candidates = (self.shape.put(whole, path, value) for value in shape.extremes[end])
            if found := next((one for one in candidates if self.accepts(tenant, one)), None):
                whole, count = found, count + 1
        if not count:
            return None
        tenant.must("POST", self.path, whole)
        return f"{count} of {len(fields)} numbers"

    def create_largest(self, fields: Fields, tenant: Client) -> str | None:
        """Fills the lists and maps with equal shares of an object's bytes, and shrinks those that the API objects to."""
        small, growing = self.smallest(), {}
        for path, shape in fields:
            if self.accepts(tenant, candidate := self.shape.put(small, path, shape.items(2))):
                small, growing[path] = candidate, shape
        counts = {path: OBJECT_BYTES // len(growing) * 999 // len(json.dumps(one.items(999))) for path, one in growing.items()}
        while growing:
            whole = self.smallest()
            for path, shape in growing.items():
                whole = self.shape.put(whole, path, shape.items(counts[path]))
            is_ok, response = tenant.call("POST", self.path, whole)
            if is_ok:
                return f"{len(growing)} of {len(fields)} lists, {sum(counts.values())} items"
            if max(counts.values()) <= 2:
                raise FaultError(f"only the dry run was accepted: {response['message'][:300]}")
            counts = shrunk(counts, response)
        return None

    def cases(self, is_whole: bool) -> Iterator[tuple[str, Callable[[Client], str | None]]]:
        """Each creates the object `extreme` and describes it, or returns None if the API accepts no such object."""
        fields = list(self.shape.fields())
        together = [field for field in fields if not SELECTORS & set(field[0][-1:])]
        groups = {"*": [field for field in together if self.name == "Role" or not BLOCKING & set(field[0])]}
        if self.node_name:
            groups = {"* bound": groups["*"]}
        elif is_whole:
            # All kinds share the code for metadata.
            alone = [field for field in fields if self.name in ("Pod", "Deployment") or "metadata" not in field[0]]
            groups |= {".".join(field[0]): [field] for field in alone}
        for name, group in groups.items():
            if lists := [field for field in group if field[1].is_collection]:
                yield f"{self.name} {name} largest", partial(self.create_largest, lists)
            numbers = [field for field in group if field[1].extremes[0]]
            if any(name != "*" or path[0] != "metadata" for path, _ in numbers):
                for end, word in enumerate(["highest", "lowest"]):
                    yield f"{self.name} {name} {word}", partial(self.create_extreme, numbers, end)


def shrunk(counts: dict[FieldPath, int], status: Json) -> dict[FieldPath, int]:
    """Lowers the counts of the fields that a rejection names, to the limit if it names one. Otherwise it lowers all."""
    lower = {}
    for cause in status.get("details", {}).get("causes", []):
        field = tuple(re.sub(r"\[\d+\]", ".0", cause.get("field", "")).split("."))
        limit = re.search(r"(?:at most|more than) (\d+)", cause["message"])
        for path in [field] if field in counts else [path for path in counts if path[: len(field)] == field]:
            if counts[path] > 2:
                most = int(limit[1]) - 1 if limit else counts[path]
                lower[path] = max(2, most if most < counts[path] else counts[path] // 2)
    return counts | (lower or {path: max(2, count * 2 // 3) for path, count in counts.items()})


def writable_kinds(tenant: Client, namespace: str) -> Iterator[Kind]:
    groups = tenant.must("GET", "/apis")["groups"]
    for group, version in [("", "v1")] + [(one["name"], one["preferredVersion"]["version"]) for one in groups]:
        prefix = f"/apis/{group}/{version}" if group else "/api/v1"
        definitions = None
        for resource in tenant.must("GET", prefix)["resources"]:
            if not (resource["namespaced"] and "watch" in resource["verbs"]):
                continue
            attributes = {"namespace": namespace, "verb": "create", "group": group, "resource": resource["name"]}
            review = {"spec": {"resourceAttributes": attributes}}
            allowed = tenant.must("POST", "/apis/authorization.k8s.io/v1/selfsubjectaccessreviews", review)["status"]["allowed"]
            if not allowed:
                continue
            definitions = definitions or tenant.must("GET", f"/openapi/v3{prefix}")["components"]["schemas"]
            name = next(name for name in definitions if name.endswith(f".{version}.{resource['kind']}"))
            path = f"{prefix}/namespaces/{namespace}/{resource['name']}"
            kind = Kind(resource["kind"], path, Shape(definitions, definitions[name], name=name))
            # A new kind fails here until `examples.TYPES` has a valid object of it.
            tenant.must("POST", f"{path}?dryRun=All", kind.smallest())
            yield kind
            if kind.name == "Pod":
                yield replace(kind, node_name="node")
