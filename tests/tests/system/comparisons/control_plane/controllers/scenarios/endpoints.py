"""When endpoints are written, and how many."""

import time
from concurrent.futures import ThreadPoolExecutor

from testbed import Json

from ..case import Case
from ..scenario import QUICK_FAILOVER, scenario


def addresses(c: Case, service: str) -> Json:
    found = c.one("Endpoints", service)
    return found and {
        "labels": found["metadata"].get("labels"),
        "over": found["metadata"].get("annotations", {}).get("endpoints.kubernetes.io/over-capacity"),
        "subsets": [{key: len(items) for key, items in subset.items()} for subset in found.get("subsets") or []],
    }


@scenario("endpoints: TestExternalNameToClusterIPTransition", long=True)
def external_name_and_back(c: Case) -> None:
    """A Service with a selector is an ExternalName, gets an address, and becomes an ExternalName again."""
    c.add_nodes(1)
    c.pod("web")
    c.service("web", type="ExternalName", externalName="example.com")

    def look() -> Json:
        return {"endpoints": addresses(c, "web"), "slices": [len(s["endpoints"] or []) for s in c.all("EndpointSlice")]}

    c.see("name", look)
    c.patch("Service", "web", spec={"type": "ClusterIP", "externalName": None})
    c.see("address", look)
    c.patch("Service", "web", spec={"type": "ExternalName", "externalName": "example.com"})
    c.see("name again", look)


@scenario("endpoints: TestEndpointTruncate", alone=True)
def more_than_a_thousand_endpoints(c: Case) -> None:
    """1,001 pods, of which half then turn unready, and one goes."""
    node = c.add_nodes(1)[0]
    c.frozen.add(node)
    with ThreadPoolExecutor(4) as pool:
        pods = list(pool.map(lambda at: c.pod(f"p{at}", "web", nodeName=node), range(1001)))
        list(pool.map(c.run, pods))
        c.service("web")

        def look() -> Json:
            return {**addresses(c, "web"), "in slices": sum(len(s["endpoints"]) for s in c.all("EndpointSlice"))}

        c.see("full", look)
        list(pool.map(lambda p: c.run(p, False), pods[:501]))
        c.see("half", look)
        c.delete("Pod", "p0", gracePeriodSeconds=0)
        c.see("one less", look)


@scenario("endpoints: TestEndpointUpdates", long=True)
def endpoints_are_not_written_in_vain(c: Case) -> None:
    """Annotations of a Service and of a pod change."""
    c.add_nodes(1)
    c.pod("web")
    c.service("web")

    def versions() -> Json:
        return [o["metadata"]["resourceVersion"] for o in c.all("Endpoints") + c.all("EndpointSlice")]

    versions()
    c.quiet(3)
    before = versions()
    c.patch("Service", "web", metadata={"annotations": {"a": "b"}})
    c.patch("Pod", "web", metadata={"annotations": {"a": "b"}, "labels": {"c": "d"}})
    c.quiet(3)
    c.note("unchanged", [len(before), versions() == before])


@scenario("kubernetes/kubernetes#82494", flags=QUICK_FAILOVER)
def endpoints_return_with_their_node(c: Case) -> None:
    """A node is silent for a while and comes back; its agent reports the pod again."""
    node = c.add_nodes(2)[0]
    c.pod("web", nodeName=node, tolerations=[{"operator": "Exists"}])
    c.service("web")
    time.sleep(6)

    def look() -> Json:
        return {
            "slices": [e["conditions"] for s in c.all("EndpointSlice") for e in s["endpoints"]],
            "endpoints": [sorted(s) for s in c.one("Endpoints", "web")["subsets"]],
            "taints": c.taints(node),
        }

    c.frozen.add(node)
    c.wait(lambda: len(c.taints(node)) == 2, 60)
    c.see("silent", look)
    c.frozen.clear()
    c.node_says(node, Ready="True")
    c.run(c.one("Pod", "web"))
    c.wait(lambda: not c.taints(node))
    c.see("back", look, 7)
