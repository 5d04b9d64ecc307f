"""Services in a cluster with both address families."""

from itertools import product

from testbed import Json

from ..case import Case
from ..scenario import scenario

DUAL_STACK = {"service-cidr": "10.43.0.0/16,fd00:43::/112", "cluster-cidr": "10.42.0.0/16,fd00:42::/56"}
POLICIES = (None, "SingleStack", "PreferDualStack", "RequireDualStack")
FAMILIES = (None, ["IPv4"], ["IPv6"], ["IPv4", "IPv6"], ["IPv6", "IPv4"])


def families(c: Case, service: str, outcome: Json) -> Json:
    if outcome != "done":
        return outcome
    spec = c.get("Service", service)["spec"]
    return [spec.get("ipFamilyPolicy"), spec.get("ipFamilies"), [":" in address for address in spec.get("clusterIPs", [])]]


@scenario("dualstack: the tests of creating Services", long=True, flags=DUAL_STACK)
def dual_stack_services_are_created(c: Case) -> None:
    """Each policy meets each list of families, with and without an address and a selector."""
    kinds: dict[str, Json] = {"plain": {}, "headless": {"clusterIP": "None"}, "bare": {"clusterIP": "None", "selector": None}}
    for (kind, spec), policy in product(kinds.items(), POLICIES):
        found = []
        for number, wanted in enumerate(FAMILIES):
            service = f"{kind}-{policy}-{number}".lower()
            found.append(families(c, service, c.attempt(c.service, service, ipFamilyPolicy=policy, ipFamilies=wanted, **spec)))
        c.note(f"{kind} {policy}", found)


@scenario("dualstack: the tests of upgrades, downgrades and ExternalName", long=True, flags=DUAL_STACK)
def dual_stack_service_changes_its_families(c: Case) -> None:
    """A Service gains and loses its second family, but keeps its first."""
    first = c.service("web")["spec"]["clusterIP"]
    changes: list[Json] = [
        {"ipFamilies": ["IPv4", "IPv6"]},
        {"ipFamilyPolicy": "RequireDualStack"},
        {"ipFamilies": ["IPv6", "IPv4"]},
        {"ipFamilyPolicy": None, "ipFamilies": None, "clusterIPs": None},
        {"clusterIPs": [first]},
        {"ipFamilies": ["IPv4"]},
        {"ipFamilyPolicy": "SingleStack"},
        {"ipFamilyPolicy": "PreferDualStack"},
        {"ipFamilyPolicy": "SingleStack", "clusterIPs": [first], "ipFamilies": ["IPv4"]},
        {"type": "ExternalName", "externalName": "example.com"},
        {"type": "ClusterIP", "externalName": None, "ipFamilyPolicy": "PreferDualStack", "ipFamilies": ["IPv6"]},
    ]
    for number, spec in enumerate(changes):
        c.note(f"change {number}", families(c, "web", c.attempt(c.patch, "Service", "web", spec=spec)))


@scenario("dualstack: TestDualStackEndpoints", long=True, flags=DUAL_STACK)
def dual_stack_endpoints(c: Case) -> None:
    """Endpoints have the Service's first family, and there is a slice for each family."""
    c.pod("web", tag="hold", nodeName=c.add_nodes(1)[0])
    addresses = {"podIP": "10.64.0.1", "podIPs": [{"ip": "10.64.0.1"}, {"ip": "fd00:64::1"}]}
    c.patch("Pod", "web", "status", status={"phase": "Running", "conditions": [{"type": "Ready", "status": "True"}], **addresses})
    c.service("web", ipFamilyPolicy="RequireDualStack", ipFamilies=["IPv6", "IPv4"])

    def look() -> Json:
        slices = sorted([one["addressType"], one["endpoints"][0]["addresses"]] for one in c.all("EndpointSlice"))
        return [c.one("Endpoints", "web")["subsets"][0]["addresses"][0]["ip"], slices]

    c.see("both", look)
    c.patch("Service", "web", spec={"ipFamilyPolicy": "SingleStack"})
    c.see("one", look)
