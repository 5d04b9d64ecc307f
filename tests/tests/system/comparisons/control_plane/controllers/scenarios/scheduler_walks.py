"""Scenarios that are generated from their name: clusters with nodes and pods of every sort."""

import re

from testbed import Json

from ..case import Case
from ..objects import (
    HOST,
    ZONE,
    among,
    match,
    name,
    requests,
    spread,
)
from ..scenario import scenario

# The formula of this plugin changed after 1.34.
UNBALANCED = {"multiPoint": {"disabled": [{"name": "NodeResourcesBalancedAllocation"}]}}


def profile(title: str, *configs: Json, **plugins: Json) -> Json:
    return {
        "schedulerName": title,
        "plugins": {**UNBALANCED, **plugins},
        "pluginConfig": [{"name": plugin, "args": args} for plugin, args in configs],
    }


PROFILES = {
    "profiles": [
        profile("default-scheduler"),
        profile(
            "packing",
            (
                "NodeResourcesFit",
                {
                    "scoringStrategy": {
                        "type": "MostAllocated",
                        "resources": [{"name": "cpu", "weight": 3}, {"name": "memory"}, {"name": "example.com/gpu", "weight": 5}],
                    }
                },
            ),
            score={"enabled": [{"name": "NodeResourcesFit", "weight": 5}]},
        ),
        profile(
            "ratio",
            (
                "NodeResourcesFit",
                {
                    "scoringStrategy": {
                        "type": "RequestedToCapacityRatio",
                        "requestedToCapacityRatio": {
                            "shape": [{"utilization": 0, "score": 0}, {"utilization": 60, "score": 10}, {"utilization": 100, "score": 2}]
                        },
                    }
                },
            ),
            ("InterPodAffinity", {"hardPodAffinityWeight": 40}),
        ),
        profile(
            "zonal",
            (
                "PodTopologySpread",
                {
                    "defaultingType": "List",
                    "defaultConstraints": [
                        {"maxSkew": 1, "topologyKey": ZONE, "whenUnsatisfiable": "DoNotSchedule"},
                        {"maxSkew": 1, "topologyKey": HOST, "whenUnsatisfiable": "ScheduleAnyway"},
                    ],
                },
            ),
            (
                "NodeAffinity",
                {
                    "addedAffinity": {
                        "preferredDuringSchedulingIgnoredDuringExecution": [{"weight": 30, "preference": among("disk", "ssd")}]
                    }
                },
            ),
        ),
    ]
}
APPS = ["web", "db", "cache", "batch"]
SPREAD_OPTIONS: Json = [
    {},
    {},
    {"nodeTaintsPolicy": "Honor"},
    {"nodeAffinityPolicy": "Ignore"},
    {"matchLabelKeys": ["track"]},
    {"minDomains": 4},
]


def any_pod(c: Case, demanding: float) -> Json:
    r = c.random
    how: Json = {}
    affinity: Json = {}

    def chance(share: float) -> bool:
        return r.random() < share * demanding

    if r.random() < 0.85:
        how["resources"] = requests(r.choice([None, "100m", "500m", "1", "2"]), r.choice([None, "256Mi", "1Gi", "3Gi"]))
    if chance(0.1):
        how["resources"] = {**how.get("resources", {}), "limits": {"example.com/gpu": "1"}}
    if chance(0.15):
        how["container"] = {
            "ports": [{"containerPort": 80, "hostPort": 80, **r.choice([{}, {"protocol": "UDP"}, {"hostIP": "198.51.100.1"}])}]
        }
    if chance(0.4):
        how["tolerations"] = [
            r.choice(
                [
                    {"operator": "Exists"},
                    {"key": "special", "operator": "Exists"},
                    {"key": "special", "value": "x", "effect": "NoSchedule"},
                    {"key": "shy", "operator": "Exists", "effect": "PreferNoSchedule"},
                ]
            )
        ]

    def choice() -> Json:
        return r.choice(
            [
                among("disk", "ssd"),
                among("disk", "ssd", operator="NotIn"),
                among(ZONE, "a", "b"),
                among("size", "2", operator="Gt"),
                among("disk", operator="DoesNotExist"),
                {"matchFields": among("metadata.name", r.choice(c.nodes))["matchExpressions"]},
            ]
        )

    if chance(0.25):
        affinity["nodeAffinity"] = {
            "requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms": [choice() for _ in range(r.choice([1, 2]))]}
        }
    if chance(0.25):
        affinity.setdefault("nodeAffinity", {})["preferredDuringSchedulingIgnoredDuringExecution"] = [
            {"weight": r.randrange(1, 101), "preference": choice()} for _ in range(2)
        ]

    def term() -> Json:
        return {
            "topologyKey": r.choice([HOST, HOST, ZONE]),
            "labelSelector": r.choice([match(app=r.choice(APPS)), among("app", *r.sample(APPS, 2))]),
            **r.choice(
                [
                    {},
                    {},
                    {},
                    {"namespaceSelector": {}},
                    {"namespaceSelector": match(team="a")},
                    {"namespaces": [c.own("other")]},
                    {"matchLabelKeys": ["track"]},
                    {"mismatchLabelKeys": ["track"]},
                ]
            ),
        }

    for kind in ("podAffinity", "podAntiAffinity"):
        if chance(0.2):
            affinity[kind] = {"requiredDuringSchedulingIgnoredDuringExecution": [term() for _ in range(r.choice([1, 1, 2]))]}
        if r.random() < 0.25:
            affinity.setdefault(kind, {})["preferredDuringSchedulingIgnoredDuringExecution"] = [
                {"weight": r.randrange(1, 101), "podAffinityTerm": term()}
            ]
    app = r.choice(APPS)
    if chance(0.4):
        how["topologySpreadConstraints"] = [
            spread(
                key,
                r.choice([app, app, "web"]),
                r.choice([1, 1, 2]),
                when,
                **r.choice(SPREAD_OPTIONS if when == "DoNotSchedule" else SPREAD_OPTIONS[:-1]),
            )
            for key in r.sample([HOST, ZONE], r.choice([1, 2]))
            for when in [r.choice(["DoNotSchedule", "ScheduleAnyway"])]
        ]
    return {
        "app": app,
        "labels": {"track": r.choice("12")},
        "tag": r.choice(["v1:1", "big:1", "huge:1"]),
        "affinity": affinity,
        "nodeSelector": None,
        **how,
    }


def any_cluster(c: Case, count: int) -> None:
    r = c.random
    c.namespace(c.own("other"), team="a")
    c.service("web")
    c.service("db")
    for at in range(count):
        c.node(
            f"n{at}",
            r.choice(["3", "4", "6", "8"]),
            r.choice(["6Gi", "8Gi", "15Gi"]),
            {"size": str(r.randrange(5)), **r.choice([{}, {"disk": "ssd"}, {"disk": "hdd"}])},
            zone=r.choice(["a", "a", "b", "b", "c", "c", None]),
            taints=r.choice(
                [
                    [],
                    [],
                    [],
                    [{"key": "special", "value": r.choice("xy"), "effect": "NoSchedule"}],
                    [{"key": "shy", "effect": "PreferNoSchedule"}],
                ]
            ),
            **r.choice([{}, {"example.com/gpu": "2"}]),
            status={"images": [{"names": [n], "sizeBytes": s << 20} for n, s in (("big:1", 400), ("huge:1", 1500)) if r.random() < 0.4]},
        )
    c.await_nodes()


def reasons(message: str) -> Json:
    return sorted(re.split(r"\. |, ", re.sub(r"\d+ node\(s\) had untolerated taint[^,]*?(?=, |\. )", "taints", message).rstrip(".")))


def outcome(c: Case, pod: Json) -> Json:
    found = c.await_placement(pod)
    return found if found in c.nodes else sorted(set(reasons(found or "untried")))


@scenario(alone=True, config=PROFILES)
def walk_placement(c: Case, steps: int = 75) -> None:
    """Pods of every sort are tried one at a time, in four profiles, while the cluster changes.

    Each must get a node with upstream's best score, or its reasons.
    """
    r = c.random
    there: list[tuple[str, str]] = []
    any_cluster(c, 8)

    def add() -> None:
        there.append((f"there{len(c.seen)}-{len(there)}", r.choice([c.ns, c.ns, c.own("other")])))
        c.pod(there[-1][0], namespace=there[-1][1], nodeName=r.choice(c.nodes), **any_pod(c, 0.4))

    for _ in range(14):
        add()
    probes = [{**any_pod(c, 1), "schedulerName": r.choice(PROFILES["profiles"])["schedulerName"]} for _ in range(steps // 3)]
    c.quiet(1)
    for step in range(steps):
        what, node, (pod, namespace) = r.randrange(16), r.choice(c.nodes), r.choice(there)
        if what == 0:
            add()
        if what == 1:
            c.delete("Pod", pod, namespace, gracePeriodSeconds=0)
            there.remove((pod, namespace))
        if what == 2:
            c.patch("Pod", pod, namespace=namespace, metadata={"labels": {"app": r.choice(APPS)}})
        if what == 3:
            c.patch("Node", node, metadata={"labels": {ZONE: r.choice(["a", "b", "d", None]), "disk": r.choice(["ssd", None])}})
        if what == 4:
            c.taint(node, "special", r.choice(["NoSchedule", None]))
        if what == 5:
            c.patch("Node", node, "status", status={"allocatable": {"cpu": r.choice("248")}})
        if what == 6:
            c.patch("Namespace", c.own("other"), metadata={"labels": {"team": r.choice("ab")}})
        c.quiet(0.3)
        at = r.randrange(len(probes))
        probe = f"probe{step}"
        c.pod(probe, **probes[at])
        seen, best = outcome(c, probe), None
        if c.is_recording:
            scores = {
                n: int(s)
                for n, s in re.findall(
                    f'final score for pod".* pod="{c.ns}/{probe}" node="(\\S+)" score=(\\d+)',
                    c.world.plane.file("kube-scheduler.log").read_text(),
                )
            }
            best = sorted(n for n in scores if scores[n] == max(scores.values()))
        c.note(f"{step}: pod {at}", seen, best)
        c.delete("Pod", probe, gracePeriodSeconds=0)


@scenario(alone=True, config=PROFILES)
def walk_preemption(c: Case, steps: int = 10) -> None:
    """Pods of high priority come to a full cluster with budgets. The node and the victims are compared."""
    r = c.random
    any_cluster(c, 5)
    levels = {level: c.priority(level) for level in (1, 5, 10, 50, 100)}
    c.budget("db", minAvailable=r.choice([1, 3, 20]))
    c.budget("cache", minAvailable=r.choice([2, 20]))
    there = {
        f"there{at}": {
            **any_pod(c, 0.3),
            "resources": requests(r.choice(["500m", "1", "1", "2"]), "1Gi"),
            "nodeName": c.nodes[at % 5],
            "priorityClassName": levels[r.choice([1, 1, 5, 10, 50])],
            "annotations": {"age": str(90000 - 1000 * at)},
        }
        for at in range(24)
    }
    for step in range(steps):
        for pod, how in there.items():
            if not c.one("Pod", pod):
                c.pod(pod, **how)
        c.wait(lambda: len(c.pods(only="ready")) == 24)
        c.quiet(1.5)
        c.linger.add("*")
        probe = f"probe{step}"
        how = {
            **any_pod(c, 0.8),
            "resources": requests(r.choice(["2", "3", "3500m"]), r.choice(["1Gi", "4Gi"])),
            "priorityClassName": levels[r.choice([10, 50, 100])],
        }
        c.pod(probe, **how)
        c.await_placement(probe)
        c.quiet(0.8)
        nominated, victims = c.status("Pod", probe).get("nominatedNodeName"), [name(p) for p in c.pods(only="terminating")]
        c.note(
            str(step),
            {"nominated": nominated, "victims": victims} if nominated else "placed" if c.placed(probe) in c.nodes else outcome(c, probe),
        )
        for pod in [probe] + victims:
            c.delete("Pod", pod, gracePeriodSeconds=0)
        c.wait(lambda: not c.pods(only="terminating") and not c.pods("probe"))
