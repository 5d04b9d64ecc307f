"""Sends the steps of one sequence, and describes each response, the stored object, and at the end what a watch has seen."""

import json
import re
from collections.abc import Iterator

from comparison import Outcomes
from testbed import Json

from ..client import Client
from .kinds import Kind
from .steps import NAME, generate, request
from .webhooks import LABEL, Webhooks

STEPS = 30
# Separates the response from the state that later steps depend on.
STORED = " | stored: "
Fields = dict[str, Json]


def owned(fields: Json, prefix: str = "") -> Iterator[str]:
    """The paths in a manager's `fieldsV1`."""
    for key, inner in fields.items():
        path = f"{prefix}.{key.removeprefix('f:')}".replace('"', "")
        yield from owned(inner, path) if inner else [path]


def flattened(value: Json, path: str = "") -> Fields:
    if path == "metadata.managedFields":
        managers = {"/".join(entry.get(key, "") for key in ("manager", "operation", "apiVersion", "subresource")): entry for entry in value}
        return {f"owned by {manager}": " ".join(sorted(owned(entry.get("fieldsV1", {})))) for manager, entry in managers.items()}
    if isinstance(value, dict) and value:
        return {key: item for name, inner in value.items() for key, item in flattened(inner, f"{path}.{name}".lstrip(".")).items()}
    return {path: value}


def delta(before: Fields, after: Fields) -> str:
    def change(key: str) -> str:
        if key not in after:
            return f"-{key}"
        if key.startswith("owned by"):
            old, new = set(before.get(key, "").split()), set(after[key].split())
            return f"{key}: " + " ".join([f"+{path}" for path in sorted(new - old)] + [f"-{path}" for path in sorted(old - new)])
        return f"{key}={json.dumps(after[key], sort_keys=True, separators=(',', ':'))}"

    return "; ".join(change(key) for key in sorted(before.keys() | after.keys()) if before.get(key, ...) != after.get(key, ...)) or "same"


class Sequence:
    """Objects are described by how they differ from the last stored one, so that the recording is small."""

    def __init__(self, api: Client, webhooks: Webhooks, kind: Kind, seed: int) -> None:
        self.api, self.webhooks, self.kind, self.namespace = api, webhooks, kind, f"{kind.name.lower()}-{seed}"
        self.collection = kind.path(kind.versions[0], self.namespace)
        self.watched = kind.path(kind.versions[-1], self.namespace)
        self.copies: list[Json] = []

    def ordinal(self, key: str, value: str) -> str:
        """Numbers the uids or the resourceVersions that were stored."""
        stored = list(dict.fromkeys(o["metadata"][key] for o in self.copies))
        return f"#{stored.index(value) + 1}" if value in stored else "#other"

    def plain(self, text: str) -> str:
        text = re.sub(r"[0-9a-f]{8}-[0-9a-f-]{27}", lambda found: self.ordinal("uid", found[0]), text)
        version = r'(?i)(resourceVersion(?:": "| in [\w ]+ \(| in [\w ]+: ))(\d+)'
        text = re.sub(version, lambda found: found[1] + self.ordinal("resourceVersion", found[2]), text)
        # The prefix of the store is a setting.
        text = text.replace("Key: /registry/", "Key: /")
        return re.sub(r"10\.43\.\d+\.\d+", "IP", re.sub(r"\d{4}-\d\d-\d\dT[\d:.]+Z", "TIME", text)).replace(self.namespace, "NS")

    def fields(self, o: Json) -> Fields:
        return flattened(json.loads(self.plain(json.dumps(o))))

    def describe(self, body: Json, before: Fields) -> str:
        if body["kind"] == "Status" and body["status"] == "Failure":
            return self.plain(f"{body.get('reason', '')}: {body['message']}").replace("\n", " ")
        if body["kind"] == "Status":
            return self.plain(f"Status {json.dumps(body.get('details'), sort_keys=True)}")
        if body["kind"].endswith("List"):
            types = {key: value for key, value in before.items() if key in ("apiVersion", "kind")}
            return "list of [" + ", ".join(delta(before, types | self.fields(item)) for item in body["items"] or []) + "]"
        return delta({} if body["kind"] == "Scale" else before, self.fields(body))

    def run(self) -> Outcomes:
        self.api("POST", "/api/v1/namespaces", {"metadata": {"name": self.namespace, "labels": LABEL}})
        self.api("POST", f"/api/v1/namespaces/{self.namespace}/serviceaccounts", {"metadata": {"name": "default"}})
        start = self.api("GET", self.watched)["metadata"]["resourceVersion"]
        outcomes: Outcomes = {}
        before: Fields = {}
        for number, step in enumerate(generate(self.kind, self.namespace, STEPS)):
            sent = request(step, self.kind, self.namespace, self.copies)
            self.webhooks.actions[self.namespace], self.webhooks.calls[self.namespace] = step.action, "not called"
            code, body, warnings = self.api.send(sent.method, sent.path, sent.body, {"Content-Type": sent.media_type})
            found, stored, _ = self.api.send("GET", f"{self.collection}/{NAME}")
            if found == 200:
                self.copies.append(stored)
            response = self.describe(body, before)
            # How far a request gets before it fails depends on the server's cache.
            call = [f"webhook: {self.webhooks.calls[self.namespace]}"] if code < 300 else []
            state = self.describe(stored, before) if found == 200 else str(found)
            outcome = " | ".join([f"{code} {response}", *map(self.plain, warnings), *call])
            outcomes[f"{self.namespace}/{number} {step}"] = outcome + STORED + ("as responded" if state == response else state)
            before = self.fields(self.copies[-1])
        return outcomes | {f"{self.namespace}/watch": self.watch(start)}

    def watch(self, start: str) -> str:
        self.webhooks.actions[self.namespace] = ""
        self.api("POST", self.collection, self.kind.new("end"))
        seen = []
        with self.api.watch(f"{self.watched}?resourceVersion={start}") as events:
            for event in map(json.loads, events):
                if event["type"] == "ERROR":
                    return str(event["object"])
                metadata = event["object"]["metadata"]
                if metadata["name"] != NAME:
                    break
                version = self.ordinal("resourceVersion", metadata["resourceVersion"])
                seen.append(f"{event['type']} {version} finalizers={len(metadata.get('finalizers', []))}")
        return ", ".join(seen)
