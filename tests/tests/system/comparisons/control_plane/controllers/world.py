"""What the scenarios of one control plane share: a cache of its objects, its clock, its simulated kubelets, and changes of leader."""

from __future__ import annotations

import http.client
import itertools
import json
import math
import threading
import time
from collections import defaultdict
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING

from testbed import Json, wait, within

from ..client import FailedError
from ..plane import ControlPlane
from .objects import VERSIONS, deleting, image, match, name, path, stamp

if TYPE_CHECKING:
    from .case import Case

ROUND_PAUSE_SECONDS = 0.15
# Objects by namespace and name.
Cache = dict[str, dict[str, Json]]


def background(work: Callable[..., None], *arguments: object) -> None:
    threading.Thread(target=work, args=arguments, daemon=True).start()


class World:
    """Its clock counts rounds, in which a change passes through the kubelets' queue, a controller and the cache.

    A round takes longer on a loaded machine, so a scenario that waits for some rounds gives the controllers as much work as ever.
    """

    def __init__(self, plane: ControlPlane) -> None:
        self.plane, self.api = plane, plane.api
        self.cache: dict[str, Cache] = {}
        self.cases: dict[str, Case] = {}
        self.lock, self.ticked, self.kubelets = threading.RLock(), threading.Condition(), ThreadPoolExecutor(4)
        self.rounds, self.has_ended = 0, False
        # The time and the round of each namespace's last change.
        self.changed: dict[str, tuple[float, int]] = {}
        self.addresses = itertools.count(257)
        # The scenarios that are still on their way to the change of leader.
        self.before_change: set[str] = set()
        self.leader_changed = threading.Event()
        for kind in ("Pod", "Event", "Node", "ReplicaSet", "Job"):
            self.watched(kind)
        if "default-unreachable-toleration-seconds" in plane.settings.flags:
            background(self.renew_leases)
        background(self.count_rounds)
        wait("the controllers run", lambda: self.rounds > 1)

    def now(self) -> tuple[float, int]:
        return time.monotonic(), self.rounds

    def count_rounds(self) -> None:
        template = {"metadata": {"labels": {"a": "b"}}, "spec": {"containers": [{"name": "c", "image": "v1"}]}}
        canary = {"metadata": {"name": "canary"}, "spec": {"replicas": 0, "selector": match(a="b"), "template": template}}
        self.api("POST", path("ReplicaSet", "default"), canary)
        while not self.has_ended:
            self.kubelets.submit(int).result()
            with suppress(FailedError):
                patch = {"spec": {"minReadySeconds": self.rounds + 1}}
                patched = self.api("PATCH", path("ReplicaSet", "default", "canary"), patch, "application/merge-patch+json")
                time.sleep(ROUND_PAUSE_SECONDS)
                within(math.inf, partial(self.is_round_over, patched["metadata"]["generation"]), pause=0.05)
                with self.ticked:
                    self.rounds += 1
                    self.ticked.notify_all()

    def is_round_over(self, generation: int) -> bool:
        status = self.cache["ReplicaSet"]["default"].get("canary", {}).get("status", {})
        return self.has_ended or int(status.get("observedGeneration", 0)) >= generation

    def next_round(self) -> None:
        with self.ticked:
            self.ticked.wait(1)

    def arrive(self, scenario: str) -> None:
        """The last scenario that arrives at the change of leader, or ends before it, makes the change for all."""
        with self.lock:
            is_last = self.before_change == {scenario}
            self.before_change.discard(scenario)
        if is_last:
            try:
                self.change_leader()
            finally:
                self.leader_changed.set()

    def change_leader(self) -> None:
        self.plane.change_leader()
        before = self.rounds
        wait("the new leader's controllers run", lambda: self.rounds > before + 1)

    def watched(self, kind: str) -> Cache:
        if kind not in self.cache:
            with self.lock:
                if kind not in self.cache:
                    background(self.watch, kind, self.list(kind))
        return self.cache[kind]

    def list(self, kind: str) -> str:
        found = self.api("GET", path(kind))
        cache: Cache = defaultdict(dict)
        for o in found["items"]:
            cache[o["metadata"].get("namespace", "")][name(o)] = {"kind": kind, "apiVersion": VERSIONS[kind], **o}
        self.cache[kind] = cache
        for o in found["items"] if kind == "Pod" else []:
            self.kubelets.submit(self.sync_pod, o["metadata"]["namespace"], name(o))
        return str(found["metadata"]["resourceVersion"])

    def watch(self, kind: str, version: str) -> None:
        while not self.has_ended:
            with suppress(OSError, ValueError, http.client.HTTPException, FailedError):
                for line in self.api.watch(f"{path(kind)}?resourceVersion={version}"):
                    event = json.loads(line)
                    if event["type"] == "ERROR":
                        version = self.list(kind)
                        break
                    self.apply(kind, event["type"], event["object"])
                    version = event["object"]["metadata"]["resourceVersion"]
            time.sleep(0.5)

    def apply(self, kind: str, what: str, o: Json) -> None:
        namespace = o["metadata"].get("namespace", "")
        there = self.cache[kind][namespace]
        old = there.get(name(o))
        if kind not in ("Event", "HorizontalPodAutoscaler"):
            # The name of a cluster-wide object begins with that of its scenario's namespace.
            self.changed[namespace or name(o).split("-")[0]] = self.now()
        if what == "DELETED":
            there.pop(name(o), None)
        else:
            there[name(o)] = o
        if kind == "Pod" and (case := self.cases.get(namespace)):
            if what == "ADDED":
                case.history.append(f"create {name(o)} {image(o)}")
            if (what == "DELETED" or deleting(o)) and old and not deleting(old):
                case.history.append(f"delete {name(o)} {image(o)}")
            if what != "DELETED" and o["spec"].get("nodeName"):
                self.kubelets.submit(self.sync_pod, namespace, name(o))

    def sync_pod(self, namespace: str, pod: str) -> None:
        """The image decides: `bad…` cannot be pulled, `unready…` is never ready, `hold…` is left to the scenario, and others get ready.

        A deleted pod ends at once, unless the scenario has its node in `frozen` or its name in `linger`.
        """
        case, o = self.cases.get(namespace), self.cache["Pod"][namespace].get(pod)
        if not case or not o or o["spec"].get("nodeName") not in set(case.nodes) - case.frozen:
            return
        uid = o["metadata"]["uid"]
        with self.lock:
            if (uid, deleting(o)) in case.synced or deleting(o) and case.linger & {pod, "*"}:
                return
            case.synced.add((uid, deleting(o)))
        with suppress(FailedError):
            if deleting(o):
                if o["status"]["phase"] not in ("Succeeded", "Failed"):
                    case.end(o, 143)
                self.api("DELETE", path("Pod", namespace, pod), {"gracePeriodSeconds": 0, "preconditions": {"uid": uid}})
            elif image(o).startswith("bad"):
                case.report(o, "Pending", False, {"waiting": {"reason": "ImagePullBackOff"}})
            elif not image(o).startswith("hold"):
                case.run(o, not image(o).startswith("unready"))

    def renew_leases(self) -> None:
        while not self.has_ended:
            for node in [node for case in tuple(self.cases.values()) for node in set(case.nodes) - case.frozen]:
                spec = {"holderIdentity": node, "leaseDurationSeconds": 40, "renewTime": stamp()[:-1] + ".000000Z"}
                with suppress(FailedError):
                    self.server_side_apply("Lease", "kube-node-lease", node, spec=spec)
            time.sleep(3)

    def server_side_apply(self, kind: str, namespace: str | None, object_name: str, **fields: Json) -> None:
        body = {"apiVersion": VERSIONS[kind], "kind": kind, "metadata": {"name": object_name}, **fields}
        self.api("PATCH", path(kind, namespace, object_name) + "?fieldManager=test&force=true", body, "application/apply-patch+yaml")
