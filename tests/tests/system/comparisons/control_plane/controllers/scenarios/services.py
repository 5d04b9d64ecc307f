"""EndpointSlices and Endpoints."""

import json

from testbed import Json

from ..case import Case
from ..objects import (
    Look,
    name,
    owners,
    plain,
)
from ..scenario import scenario


def slices(c: Case, service: str = "web") -> Look:

    def endpoint(e: Json) -> Json:
        return {**e, "addresses": e["addresses"] if "targetRef" not in e else None, "targetRef": e.get("targetRef", {}).get("name")}

    def one(s: Json) -> Json:
        return {
            "family": s["addressType"],
            "ports": s["ports"] and sorted(s["ports"], key=str),
            "endpoints": sorted(map(endpoint, s["endpoints"] or []), key=lambda e: str(e["targetRef"] or e["addresses"])),
            "labels": s["metadata"]["labels"],
            "owners": owners(s),
        }

    return lambda: sorted(
        (one(s) for s in c.all("EndpointSlice") if s["metadata"]["labels"].get("kubernetes.io/service-name") == service),
        key=lambda s: json.dumps(plain(s), sort_keys=True),
    )


def old_form(c: Case) -> Look:
    return lambda: sorted(
        (
            {
                "ports": sorted(s.get("ports", []), key=str),
                **{
                    k: sorted((a["targetRef"]["name"] + " " + a.get("hostname", "") for a in s.get(k, [])))
                    for k in ("addresses", "notReadyAddresses")
                },
            }
            for s in c.one("Endpoints", "web").get("subsets", [])
        ),
        key=str,
    )


def hints(c: Case) -> Look:
    return lambda: sorted(
        f"{e.get('zone')} serves {[z['name'] for z in e.get('hints', {}).get('forZones', [])]}"
        for s in c.all("EndpointSlice")
        for e in s["endpoints"] or []
    )


AUTO = {"annotations": {"service.kubernetes.io/topology-mode": "Auto"}}


@scenario("kubernetes/kubernetes#114215", alone=True)
def hints_follow_the_processors_of_zones(c: Case) -> None:
    """Two pods in each of three zones; then a large node joins one zone, and a node without a zone comes and goes."""
    for zone in "abc":
        node = c.add_nodes(1, zone=zone, cpu="4")[0]
        for at in "12":
            c.pod(zone + at, "web", nodeName=node)

    def see(label: str) -> None:
        c.settle()
        c.patch("Service", "web", metadata={"annotations": {"step": label}})
        c.see(label, hints(c))

    c.settle()
    c.service("web", AUTO)
    see("even")
    big = c.add_nodes(1, zone="a", cpu="2")[0]
    see("uneven")
    c.delete("Node", big)
    odd = c.add_nodes(1)[0]
    see("a node without a zone")
    c.delete("Node", odd)
    see("even again")
    c.see("events", lambda: c.events("Service"))


@scenario()
def slices_of_pods_in_every_state(c: Case) -> None:
    """Ready, unready, terminating and ended pods, named ports that differ, host names, and publishNotReadyAddresses."""
    c.add_nodes(1, zone="a")

    def port(number: int) -> Json:
        return {"ports": [{"name": "app", "containerPort": number}]}

    c.pod("ready", "web", container=port(81), hostname="first", subdomain="web")
    c.pod("unready", "web", tag="unready", container=port(81))
    c.pod("other-port", "web", container=port(82))
    c.pod("no-port", "web")
    c.pod("going", "web", container=port(81))
    c.pod("ended", "web", container=port(81))
    c.service(
        "web", {"labels": {"team": "a"}}, clusterIP="None", ports=[{"name": "http", "port": 80, "targetPort": "app", "appProtocol": "http"}]
    )
    c.settle()
    c.linger.add("*")
    c.delete("Pod", "going")
    c.end(c.one("Pod", "ended"))
    c.see("slices", slices(c))
    c.see("endpoints", old_form(c))
    c.patch("Service", "web", metadata={"labels": {"team": None, "tier": "b"}}, spec={"publishNotReadyAddresses": True})
    c.see("published", slices(c))
    c.see("published endpoints", old_form(c))


@scenario()
def slices_with_traffic_distribution(c: Case) -> None:
    """Each value of trafficDistribution, and none again."""
    for zone in "ab":
        c.pod(zone, "web", nodeName=c.add_nodes(1, zone=zone)[0])
    c.pod("unready", "web", tag="unready", nodeName=c.nodes[0])
    c.service("web")
    for value in ("PreferClose", "PreferSameNode", "PreferSameZone", None):
        c.spec("Service", "web", trafficDistribution=value)
        c.see(str(value), slices(c))


@scenario()
def slices_are_repaired(c: Case) -> None:
    """A slice is deleted, edited, stripped of its owner, and its Service is made again."""
    c.add_nodes(1)
    c.pod("a", "web")
    c.service("web")
    c.see("start", slices(c))

    def first() -> Json:
        return name(c.all("EndpointSlice")[0])

    c.delete("EndpointSlice", first())
    c.see("deleted", slices(c))
    c.patch("EndpointSlice", first(), endpoints=[])
    c.see("edited", slices(c))
    c.delete("Service", "web", propagationPolicy="Orphan")
    c.wait(lambda: c.attempt(c.get, "Service", "web") == 404)
    c.service("web")
    c.see("made again", slices(c))
    c.delete("Endpoints", "web")
    c.see("endpoints deleted", old_form(c))


@scenario()
def slices_mirror_endpoints(c: Case) -> None:
    """Endpoints by hand, in two families, and a Service that gains and loses its selector."""
    c.add_nodes(1)
    c.pod("a", "web")
    c.service("web", selector=None)
    ports = [{"name": "http", "port": 80}]
    c.create(
        "Endpoints",
        "web",
        metadata={"labels": {"by": "hand"}},
        subsets=[
            {
                "addresses": [{"ip": "198.51.100.1", "hostname": "one"}, {"ip": "2001:db8::1"}],
                "notReadyAddresses": [{"ip": "198.51.100.2"}],
                "ports": ports,
            },
            {"addresses": [{"ip": "198.51.100.1"}], "ports": ports},
        ],
    )
    c.see("mirrored", slices(c))
    c.patch("Endpoints", "web", metadata={"labels": {"endpointslice.kubernetes.io/skip-mirror": "true"}})
    c.see("skipped", slices(c))
    c.patch("Endpoints", "web", metadata={"labels": {"endpointslice.kubernetes.io/skip-mirror": None}})
    c.spec("Service", "web", selector={"app": "web"})
    c.see("with a selector", slices(c))
    c.patch("Service", "web", spec={"selector": None})
    c.see("without it again", slices(c))


@scenario(long=True)
def slices_of_many_pods(c: Case) -> None:
    """130 pods need two slices, and the last pod leaves an empty one."""

    def look() -> Json:
        return {"slices": len(c.all("EndpointSlice")), "endpoints": sum(len(s["endpoints"] or []) for s in c.all("EndpointSlice"))}

    c.add_nodes(1)
    c.workload("ReplicaSet", "web", replicas=130)
    c.wait(lambda: len(c.pods(only="ready")) == 130, 90)
    c.service("web")
    c.see("many", look)
    c.spec("Service", "web", selector={"app": "none"})
    c.see("none", look)
