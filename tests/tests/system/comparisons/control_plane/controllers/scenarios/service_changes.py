"""Services whose labels, selectors and types change, and the objects that follow them."""

from testbed import Json

from ..case import Case
from ..objects import Look, name
from ..scenario import scenario

HEADLESS = "service.kubernetes.io/headless"


def labels(c: Case) -> Look:
    return lambda: sorted(
        ([kind, name(o), o["metadata"].get("labels")] for kind in ("Endpoints", "EndpointSlice") for o in c.all(kind)), key=c.text
    )


@scenario("endpointslice: TestEndpointsControllersLabelSemantics, TestEndpointsHeadlessLabel", long=True)
def labels_of_a_service_are_copied(c: Case) -> None:
    """Services carry labels that are reserved for the controllers."""
    reserved = {HEADLESS: "x", "kubernetes.io/service-name": "other", "endpointslice.kubernetes.io/managed-by": "me", "team": "a"}
    c.service("plain", {"labels": reserved})
    c.service("headless", {"labels": reserved}, clusterIP="None")
    c.see("reserved", labels(c))
    for service in ("plain", "headless"):
        c.patch("Service", service, metadata={"labels": dict.fromkeys(reserved) | {"tier": "b"}})
    c.see("changed", labels(c))


@scenario("endpointslice: TestEndpointSliceMirroringUpdates, TestEndpointSliceMirroringSelectorTransition", long=True)
def mirror_follows_metadata_and_selector(c: Case) -> None:
    """Endpoints get labels and annotations. Then their Service gains a selector, and loses it."""
    c.service("web", selector=None)
    c.create("Endpoints", "web", subsets=[{"addresses": [{"ip": "192.0.2.8"}], "ports": [{"port": 80}]}])
    c.see("mirrored", labels(c))
    annotations = {"note": "a", "endpoints.kubernetes.io/last-change-trigger-time": "2020-01-01T00:00:00Z"}
    c.patch("Endpoints", "web", metadata={"labels": {"team": "a"}, "annotations": annotations})
    c.see("annotated", lambda: [labels(c)(), [one["metadata"].get("annotations") for one in c.all("EndpointSlice")]])
    for label, selector in (("gained", {"app": "web"}), ("lost", None)):
        c.patch("Service", "web", spec={"selector": selector})
        c.see(label, labels(c))


@scenario("service: the tests of node ports, classes and traffic policies", long=True)
def service_changes_its_type(c: Case) -> None:
    """Fields appear and disappear with the type."""
    c.service("web", externalIPs=["192.0.2.9"])
    changes: list[Json] = [
        {"externalIPs": None},
        {"type": "LoadBalancer", "allocateLoadBalancerNodePorts": False, "loadBalancerClass": "example.com/a"},
        {"loadBalancerClass": "example.com/b"},
        {"allocateLoadBalancerNodePorts": True},
        {"allocateLoadBalancerNodePorts": False},
        {"ports": [{"name": "http", "port": 80}, {"name": "udp", "port": 80, "protocol": "UDP"}]},
        {"type": "ExternalName", "externalName": "example.com"},
        {"type": "ClusterIP", "externalName": None, "ipFamilyPolicy": "PreferDualStack"},
        {"ipFamilyPolicy": "RequireDualStack"},
    ]
    for step, change in enumerate(changes):
        outcome = c.attempt(c.patch, "Service", "web", spec=change)
        spec = c.get("Service", "web")["spec"]
        c.note(f"step {step}", [outcome, sorted(spec), ["nodePort" in port for port in spec["ports"]]])


@scenario("quota: TestQuotaLimitService", long=True)
def quota_of_node_ports(c: Case) -> None:
    """Services fill a quota, and one frees its port by a change of its type."""
    c.create("ResourceQuota", "q", spec={"hard": {"services": "4", "services.nodeports": "2", "services.loadbalancers": "2"}})
    c.wait(lambda: c.status("ResourceQuota", "q")["used"])
    portless = {"type": "LoadBalancer", "allocateLoadBalancerNodePorts": False}
    specs: list[Json] = [{"type": "NodePort"}, {"type": "LoadBalancer"}, {"type": "NodePort"}, portless, portless, {}, {}]
    c.note("created", [c.attempt(c.service, f"s{at}", **spec) for at, spec in enumerate(specs)])
    c.see("full", lambda: c.status("ResourceQuota", "q"))
    c.patch("Service", "s0", spec={"type": "ClusterIP"})
    c.see("freed", lambda: c.status("ResourceQuota", "q"))


@scenario("servicecidr: TestServiceAllocNewServiceCIDR, TestServiceCIDRDeletion; network: TestServicesFinalizersRepairLoop", alone=True)
def range_of_a_held_service_is_deleted(c: Case) -> None:
    """The range stays while a terminating Service has an address in it."""
    title = name(c.create("ServiceCIDR", c.own("more"), spec={"cidrs": ["10.99.0.0/28"]}))

    def look() -> Json:
        return [[one["metadata"].get("finalizers"), one["status"]] for one in c.all("ServiceCIDR")]

    c.see("ready", look)
    c.service("web", {"finalizers": ["example.com/hold"]}, clusterIP="10.99.0.5")
    c.delete("Service", "web")
    c.quiet(1)
    c.delete("ServiceCIDR", title)
    c.see("terminating", look)
    c.patch("Service", "web", metadata={"finalizers": None})
    c.wait(lambda: not look())
    c.see("gone", look)
