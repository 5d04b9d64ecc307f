"""The nodes that pass the scheduler's filters, and the one that its scores prefer."""

from testbed import Json

from ..case import Case
from ..objects import HOST, ZONE, among, condition, match, name, near, requests, spread
from ..scenario import scenario


def try_pods(c: Case, pods: dict[str, Json]) -> None:
    """Observes the node of each pod, which is deleted before the next one comes."""
    c.quiet(1)
    for pod, how in pods.items():
        c.pod(pod, **{"tag": "hold", **how})
        c.await_placement(pod)
        c.note(pod, c.one("Pod", pod)["spec"].get("nodeName"))
        c.delete("Pod", pod, gracePeriodSeconds=0)
        c.quiet()


def on(*terms: Json) -> Json:
    return {"affinity": {"nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms": terms}}}}


def prefer(kind: str, **term: Json) -> Json:
    return {"affinity": {kind: {"preferredDuringSchedulingIgnoredDuringExecution": [{"weight": 50, **term}]}}}


@scenario("scheduler/filters: TestInterPodAffinity, TestInterPodAffinityWithNamespaceSelector", long=True)
def filter_by_neighbours(c: Case) -> None:
    """The one node has a neighbour here, and one in another namespace."""
    node = c.add_nodes(1)[0]
    c.namespace(c.own("other"), team=c.ns)
    c.pod("db", nodeName=node, labels={"tenant": "a"}, affinity=near("podAntiAffinity", "unwanted"))
    c.pod("far", namespace=c.own("other"), nodeName=node)
    affinities = {
        "here": near("podAffinity", "db"),
        "abroad": near("podAffinity", "far"),
        "listed": near("podAffinity", "far", namespaces=[c.own("other")]),
        "selected": near("podAffinity", "far", namespaceSelector=match(team=c.ns)),
        "unselected": near("podAffinity", "db", namespaceSelector=match(team=c.ns)),
        "everywhere": near("podAntiAffinity", "far", namespaceSelector={}),
        "negated": near("podAffinity", "", labelSelector=among("app", "x", operator="NotIn")),
        "selectorless": near("podAffinity", "", labelSelector=None),
        "itself": near("podAffinity", "itself"),
        "unwanted": near("podAffinity", "db"),
        "both": near("podAffinity", "db") | near("podAntiAffinity", "db"),
        "mismatch": near("podAntiAffinity", "db", mismatchLabelKeys=["tenant"]),
    }
    try_pods(c, {pod: {"affinity": affinity, "labels": {"tenant": "a"}} for pod, affinity in affinities.items()})


@scenario("scheduler: TestNodeAffinityFilter, TestNodePortsFilter, TestHostPorts, TestTaintTolerationFilter", long=True)
def filter_by_labels_ports_and_taints(c: Case) -> None:
    """The one node has a label and a port in use, and later two taints."""
    node = c.add_nodes(1, labels={"size": "5"})[0]

    def port(**more: str) -> Json:
        return {"ports": [{"containerPort": 1, "hostPort": 99, **more}]}

    c.pod("server", nodeName=node, container=port(hostIP="127.0.0.1"))
    pods = {operator.lower(): on(among("size", "4", operator=operator)) for operator in ("In", "NotIn", "Gt", "Lt")}
    pods["empty-term"] = on({})
    pods["field"] = on(among("size", operator="Exists") | {"matchFields": [{"key": "metadata.name", "operator": "In", "values": [node]}]})
    pods["any-address"] = {"container": port()}
    pods["other-address"] = {"container": port(hostIP="127.0.0.2")}
    pods["udp"] = {"container": port(protocol="UDP")}
    pods["init"] = {"initContainers": [{"name": "i", "image": "v1", **port()}]}
    pods["sidecar"] = {"initContainers": [{"name": "i", "image": "v1", "restartPolicy": "Always", **port()}]}
    try_pods(c, pods)
    c.taint(node, "a", value="1")
    c.taint(node, "b")
    tolerations = {"some": [{"key": "b"}], "both": [{"key": "a", "value": "1"}, {"key": "b"}], "all": [{"operator": "Exists"}]}
    try_pods(c, {pod: {"tolerations": some} for pod, some in tolerations.items()})


@scenario("scheduler/filters: TestPodTopologySpreadFilter", long=True)
def filter_by_skew(c: Case) -> None:
    """Only the first zone can take the pod. The second is tainted, and the third is not selected."""
    node = c.add_nodes(1, zone="a")[0]
    c.add_nodes(1, zone="b", taints=[{"key": "busy", "effect": "NoSchedule"}])
    c.add_nodes(1, zone="c", labels={"case": "none"})
    c.pod("first", "web", nodeName=node, labels={"version": "1"})
    constraints = {
        "default": spread(ZONE, "web"),
        "wider": spread(ZONE, "web", 2),
        "taints": spread(ZONE, "web", nodeTaintsPolicy="Honor"),
        "affinity": spread(ZONE, "web", nodeTaintsPolicy="Honor", nodeAffinityPolicy="Ignore"),
        "domains": spread(ZONE, "web", nodeTaintsPolicy="Honor", minDomains=2),
        "version": spread(ZONE, "web", matchLabelKeys=["version"]),
        "empty": spread(ZONE, "web", labelSelector={}),
        "only-keys": spread(ZONE, "web", labelSelector={}, matchLabelKeys=["app"]),
    }
    try_pods(c, {pod: {"app": "web", "labels": {"version": "2"}, "topologySpreadConstraints": [one]} for pod, one in constraints.items()})


@scenario("scheduler/scoring: the tests of resources, affinities, taints, images and spreading", alone=True)
def scores_outweigh_free_room(c: Case) -> None:
    """A sidecar makes the second node a little fuller, and each preference draws a pod to it."""
    one = c.add_nodes(1)[0]
    two = c.add_nodes(1, status={"images": [{"names": ["hold-large:1"], "sizeBytes": 2 << 30}]})[0]
    c.pod("web", nodeName=one)
    c.pod("db", nodeName=two, initContainers=[{"name": "i", "image": "v1", "restartPolicy": "Always", "resources": requests("1", "2Gi")}])
    pods = {
        "plain": {},
        "node": prefer("nodeAffinity", preference=among(HOST, two)),
        "friend": prefer("podAffinity", podAffinityTerm={"topologyKey": HOST, "labelSelector": match(app="db")}),
        "enemy": prefer("podAntiAffinity", podAffinityTerm={"topologyKey": HOST, "labelSelector": match(app="web")}),
        "image": {"tag": "hold-large:1"},
        "spread": {"topologySpreadConstraints": [spread(HOST, "web", when="ScheduleAnyway")]},
    }
    try_pods(c, pods)
    c.taint(one, "busy", "PreferNoSchedule")
    try_pods(c, {"intolerant": {}, "tolerant": {"tolerations": [{"key": "busy"}]}})


@scenario("scheduler: TestSchedulingGates, TestMultipleSchedulers", long=True)
def pods_that_the_scheduler_leaves_alone(c: Case) -> None:
    """One names another scheduler, and one loses its gates in turn."""
    c.add_nodes(1)
    gates = [{"name": "a"}, {"name": "b"}]
    c.pod("foreign", schedulerName="other")
    c.pod("gated", schedulingGates=gates)
    for left in (1, 0):
        c.patch("Pod", "gated", spec={"schedulingGates": gates[:left]})
        c.see(f"{left} gates", lambda: {name(p): [p["spec"].get("nodeName"), condition(p, "PodScheduled")] for p in c.pods()})
