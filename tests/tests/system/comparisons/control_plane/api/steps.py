"""Generates the steps of a sequence from a seed, and turns each into a request. What the server responds changes no step."""

import copy
import random
from dataclasses import dataclass, replace

from testbed import Json

from ..controllers.objects import merged
from .kinds import GROUP, Kind, converted

NAME = "a"
MEDIA_TYPES = {
    "merge": "application/merge-patch+json",
    "strategic": "application/strategic-merge-patch+json",
    "json": "application/json-patch+json",
    "apply": "application/apply-patch+yaml",
}
VERBS = ["create"] * 2 + ["put"] * 5 + ["apply"] * 5 + ["merge"] * 2 + ["strategic", "json"] + ["delete"] * 3 + ["delete-all"]
CHANGES = ["spec"] * 3 + ["status", "label", "label", "finalizer", "no-finalizer", "no-finalizer", "nothing"]
ACTIONS = ["label", "finalizer", "no-finalizer", "unknown-field", "no-version", "replicas", "deny", "warn"]
DELETE_OPTIONS: Json = {
    "": {},
    "now": {"gracePeriodSeconds": 0},
    "soon": {"gracePeriodSeconds": 5},
    "Background": {"propagationPolicy": "Background"},
    "Foreground": {"propagationPolicy": "Foreground"},
    "Orphan": {"propagationPolicy": "Orphan"},
}


@dataclass(frozen=True)
class Request:
    method: str
    path: str
    body: Json
    media_type: str = "application/json"


@dataclass(frozen=True)
class Step:
    verb: str
    version: str
    subresource: str = ""
    change: str = "nothing"
    number: int = 1
    # Which the request names: none, the `current` one, or a `stale` one.
    uid: str = ""
    resource_version: str = ""
    is_dry: bool = False
    manager: str = "a"
    is_forced: bool = False
    delete_option: str = ""
    # What the mutating webhook does.
    action: str = ""

    def __str__(self) -> str:
        deletes = self.verb.startswith("delete") or self.subresource == "eviction"
        words = [self.verb, "v2" * self.version.endswith("v2"), self.subresource]
        words += [self.delete_option] if deletes else [f"{self.change}={self.number}", f"by {self.manager}"]
        words += [self.uid and f"uid={self.uid}", self.resource_version and f"rv={self.resource_version}"]
        words += ["dry" * self.is_dry, "force" * self.is_forced, self.action and f"webhook={self.action}"]
        return " ".join(filter(None, words))


def generate(kind: Kind, seed: str, count: int) -> list[Step]:
    r, steps = random.Random(seed), [Step("create", kind.versions[0])]
    while len(steps) < count:
        verb, subresource = r.choice(VERBS), r.choice(["", "", "", *kind.subresources])
        if subresource in ("eviction", "binding"):
            verb = "create"
        elif verb in ("create", "delete", "delete-all"):
            subresource = ""
        version, change = r.choice(kind.versions), r.choice(CHANGES + ["status"] * 6 * (subresource == "status"))
        action = r.choice(["dry-run", ""] if subresource == "eviction" else ACTIONS + [""] * 24)
        step = Step(
            verb,
            version,
            subresource,
            "spec" if change == "status" and not kind.status else change,
            number=r.randrange(1, 4),
            uid=r.choice(["", "", "", "current", "current", "stale"]),
            resource_version=r.choice(["", "", "", "current", "current", "stale"] + ["current"] * 3 * (verb == "put")),
            is_dry=r.random() < 0.15,
            manager=r.choice("ab"),
            is_forced=verb == "apply" and r.random() < 0.5,
            delete_option=r.choice(["", "", *DELETE_OPTIONS]),
            action=action,
        )
        steps.append(comparable(step, kind, len(steps)))
        # Otherwise most steps would find no object.
        if (verb.startswith("delete") or change == "no-finalizer") and r.random() < 0.4:
            steps.append(Step("create", version))
    return steps


def comparable(step: Step, kind: Kind, position: int) -> Step:
    """Avoids the steps after which the stored objects would differ, because of accidents in upstream's implementation.

    docs/kubernetes-differences.md lists them.
    """
    is_custom = step.version.startswith(GROUP)
    if step.subresource == "scale":
        # A write without a change splits a manager's entry in two. An apply fails for a custom resource.
        verb = "merge" if step.verb == "apply" and len(kind.versions) > 1 else step.verb
        action = step.action if step.action in ("deny", "warn", "label") else ""
        step = replace(step, verb=verb, is_forced=step.is_forced and verb == "apply", change="spec", number=10 + position, action=action)
    if len(kind.versions) > 1 and (step.subresource == "status") != (step.change == "status"):
        # Across versions, a change that the path discards would still change the managers.
        step = replace(step, change="status" if step.subresource == "status" else "spec")
    if (kind.name, step.verb, step.subresource) == ("Service", "put", "status"):
        # It would create a missing Service.
        step = replace(step, verb="merge")
    if is_custom and step.subresource and step.verb != "put" and step.uid == "stale":
        # The uid would be ignored, and the wrong object patched.
        step = replace(step, uid="")
    if is_custom and step.action == "unknown-field":
        # The field would raise the generation before it is pruned.
        step = replace(step, action="")
    return step


def preconditions(step: Step, copies: list[Json]) -> Json:
    """`copies` are all states of the object so far, the last of which may have been deleted since."""
    found = {}
    for key, which, never in (("uid", step.uid, "00000000-0000-0000-0000-000000000000"), ("resourceVersion", step.resource_version, "1")):
        current = copies[-1]["metadata"][key]
        if which:
            earlier = (o["metadata"][key] for o in reversed(copies) if o["metadata"][key] != current)
            found[key] = current if which == "current" else next(earlier, never)
    return found


def changed_fields(step: Step, kind: Kind) -> Json:
    if step.subresource == "scale" and step.change in ("spec", "status"):
        return {step.change: {"replicas": step.number}}
    changes = {
        "spec": converted(kind.spec(step.number), step.version),
        "status": {"status": kind.status(step.number)} if kind.status else {},
        "label": {"metadata": {"labels": {f"l{step.number}": step.manager}}},
        "finalizer": {"metadata": {"finalizers": [f"{GROUP}/f{step.number}"]}},
        "no-finalizer": {"metadata": {"finalizers": None}},
        "nothing": {},
    }
    return changes[step.change]


def whole_object(step: Step, kind: Kind, copies: list[Json]) -> Json:
    if step.subresource == "scale":
        return {"apiVersion": "autoscaling/v1", "kind": "Scale", "metadata": {"name": NAME}, "spec": {"replicas": 1}}
    if step.verb != "put":
        return converted(kind.new(NAME), step.version)
    read = copy.deepcopy(copies[-1])
    del read["metadata"]["uid"], read["metadata"]["resourceVersion"]
    return converted(read, step.version)


def json_patch(fields: Json, conditions: Json) -> Json:
    """It replaces whole maps of the metadata, and single fields of the other parts."""
    tests = [{"op": "test", "path": f"/metadata/{key}", "value": value} for key, value in conditions.items()]
    values = {f"/{part}/{key}": value for part, inner in fields.items() if isinstance(inner, dict) for key, value in inner.items()}
    return tests + [{"op": "add", "path": path, "value": [] if value is None else value} for path, value in values.items()]


def request(step: Step, kind: Kind, namespace: str, copies: list[Json]) -> Request:
    collection = kind.path(step.version, namespace)
    target = f"{collection}/{NAME}" + (step.subresource and f"/{step.subresource}")
    conditions = preconditions(step, copies) if copies else {}
    query = f"?fieldManager={step.manager}" + "&dryRun=All" * step.is_dry + "&force=true" * step.is_forced
    options = DELETE_OPTIONS[step.delete_option] | ({"preconditions": conditions} if conditions else {})
    if step.verb.startswith("delete"):
        return Request("DELETE", target if step.verb == "delete" else collection, options | ({"dryRun": ["All"]} if step.is_dry else {}))
    if step.subresource == "eviction":
        eviction = {"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": NAME}, "deleteOptions": options}
        return Request("POST", target + query, eviction)
    fields = changed_fields(step, kind)
    named = merged(fields, {"metadata": conditions})
    if step.subresource == "binding":
        binding = {"apiVersion": "v1", "kind": "Binding", "metadata": {"name": NAME, **conditions}, "target": {"name": f"n{step.number}"}}
        return Request("POST", target + query, binding)
    if step.verb in ("merge", "strategic", "json"):
        return Request("PATCH", target + query, json_patch(fields, conditions) if step.verb == "json" else named, MEDIA_TYPES[step.verb])
    body = merged(whole_object(step, kind, copies), named)
    body["metadata"] = {key: value for key, value in body["metadata"].items() if value is not None}
    if step.verb == "apply":
        return Request("PATCH", target + query, body, MEDIA_TYPES["apply"])
    return Request("POST", collection + query, body) if step.verb == "create" else Request("PUT", target + query, body)
