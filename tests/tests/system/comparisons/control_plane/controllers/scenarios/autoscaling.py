"""HorizontalPodAutoscalers. They are synced every 2 s, and scale down after 4 s."""

from testbed import Json

from ..case import Case
from ..objects import Look, condition, image, match, name, requests, rolling
from ..scenario import scenario

HPA, DEPLOYMENT = "HorizontalPodAutoscaler", "Deployment"


def cpu(percent: int) -> Json:
    return {"type": "Resource", "resource": {"name": "cpu", "target": {"type": "Utilization", "averageUtilization": percent}}}


def target(kind: str, value: Json) -> Json:
    return {"type": kind, kind[0].lower() + kind[1:]: value}


def external(kind: str, value: Json, **more: Json) -> Json:
    return {"type": "External", "external": {"metric": {"name": "queue", **more}, "target": target(kind, value)}}


def per_pod(value: Json, **more: Json) -> Json:
    return {"type": "Pods", "pods": {"metric": {"name": "load", **more}, "target": target("AverageValue", value)}}


def app(c: Case, replicas: int, pod: Json = None, **spec: Json) -> None:
    c.add_nodes(1)
    c.workload(
        DEPLOYMENT,
        "web",
        {"resources": requests("100m", "100Mi"), "annotations": {"age": "1000"}, **(pod or {})},
        replicas=replicas,
        **spec,
    )
    c.settle()


def shared(c: Case, millis: int) -> None:
    c.mocks.usage = lambda p: {"c": {"cpu": f"{millis // len(c.pods())}m"}}


def whole(c: Case) -> Look:

    def look() -> Json:
        status = c.status(HPA, "web", "observedGeneration")
        return {
            "replicas": c.one(DEPLOYMENT, "web")["spec"]["replicas"],
            **status,
            "conditions": [{k: v for k, v in x.items() if k != "observedGeneration"} for x in status["conditions"]],
        }

    return look


def see(c: Case, label: str, look: Json = None) -> None:
    c.see(label, look or whole(c), 8)


def sizes(c: Case) -> Json:
    return sorted(e for e in c.events(HPA, messages=True) if "Rescale" in e)


@scenario("kubernetes/kubernetes#83698", long=True)
def hpa_with_missing_pod_metrics_during_a_surge(c: Case) -> None:
    """A low per-pod metric, with a surge pod and a pod that is not measured, must not scale up."""
    app(c, 2, strategy=rolling(maxSurge=2, maxUnavailable=0))
    c.mocks.custom["load"] = lambda p: "50"
    c.autoscaler("web", [per_pod("53")], high=5)
    see(c, "start")
    c.mocks.custom["load"] = lambda p: "45" if image(p) == "v1" else None
    c.set_image(DEPLOYMENT, "web", "unready2")
    see(c, "surge")
    c.mocks.custom.clear()
    see(c, "no metrics", lambda: {"replicas": whole(c)()["replicas"], "active": condition(c.one(HPA, "web"), "ScalingActive")["reason"]})


@scenario("kubernetes/kubernetes#130130", long=True)
def hpa_external_value_without_ready_pods(c: Case) -> None:
    """An external metric is far above its target while no pod is ready."""
    app(c, 3, {"tag": "unready"})
    c.mocks.external["queue"] = ["500"]
    c.autoscaler("web", [external("Value", "100")], low=2)
    see(c, "by value")
    c.patch(HPA, "web", spec={"metrics": [external("AverageValue", "100")]})
    see(c, "by average")


@scenario("kubernetes/kubernetes#105187", long=True)
def hpa_one_of_two_metrics_is_broken(c: Case) -> None:
    """With a broken metric an autoscaler may go up, and not down."""

    def look() -> Json:
        return {**whole(c)(), "conditions": {x["type"]: x["reason"] for x in whole(c)()["conditions"]}}

    app(c, 4)
    shared(c, 40)
    c.autoscaler("web", [cpu(50), per_pod("10")])
    see(c, "low", look)
    shared(c, 300)
    see(c, "high", look)
    c.see("events", lambda: c.events(HPA))


@scenario("kubernetes/kubernetes#127193", long=True)
def hpa_container_metric_is_missing_in_one_pod(c: Case) -> None:
    """One pod's container is not measured."""
    app(c, 4)
    first = name(c.pods()[0])
    c.mocks.usage = lambda p: {"proxy": {"cpu": "90m"}, **({} if name(p) == first else {"c": {"cpu": "10m"}})}
    c.autoscaler(
        "web",
        [
            {
                "type": "ContainerResource",
                "containerResource": {"name": "cpu", "container": "c", "target": {"type": "Utilization", "averageUtilization": 50}},
            }
        ],
        low=3,
    )
    see(
        c,
        "scaled",
        lambda: {"replicas": whole(c)()["replicas"], "active": condition(c.one(HPA, "web"), "ScalingActive")["reason"], "sizes": sizes(c)},
    )


@scenario("kubernetes/kubernetes#51650", long=True)
def hpa_pods_turn_unready_under_load(c: Case) -> None:
    """Old pods that turn unready under load count; pods that have just started do not."""
    app(c, 2)
    old = {name(p) for p in c.pods()}
    c.mocks.usage = lambda p: {"c": {"cpu": "100m" if name(p) in old else "900m"}}
    for pod in c.pods():
        c.run(pod, False, since=0)
    c.frozen.update(c.nodes)
    c.autoscaler("web", [cpu(50)])
    see(c, "scaled")
    for pod in c.pods(only="pending"):
        c.run(pod, False, since=0)
    see(c, "new pods are busy with their start")


@scenario("kubernetes/kubernetes#85206", long=True)
def hpa_metric_of_a_namespace(c: Case) -> None:
    """An Object metric of the namespace, then of a Service with a selector."""

    def metric(described: Json, kind: str, value: Json, **more: Json) -> Json:
        return {
            "type": "Object",
            "object": {"describedObject": described, "metric": {"name": "load", **more}, "target": target(kind, value)},
        }

    app(c, 1)
    c.mocks.custom["load"] = "1200m"
    c.autoscaler("web", [metric({"kind": "Namespace", "name": "elsewhere"}, "Value", "800m")], high=6)
    see(c, "namespace")
    c.patch(
        HPA,
        "web",
        spec={
            "metrics": [metric({"apiVersion": "v1", "kind": "Service", "name": "web"}, "AverageValue", "400m", selector=match(verb="GET"))]
        },
    )
    see(c, "service")
    c.note("asked", sorted(c.mocks.asked))


@scenario(long=True)
def hpa_behaviour(c: Case) -> None:
    """Policies limit the steps up and down, and a tolerance of its own applies."""
    app(c, 2)
    c.mocks.external["queue"] = ["600", "400"]
    c.autoscaler(
        "web",
        [external("AverageValue", "100", selector=match(queue="mail"))],
        behavior={
            "scaleUp": {
                "selectPolicy": "Min",
                "policies": [{"type": "Pods", "value": 3, "periodSeconds": 600}, {"type": "Percent", "value": 200, "periodSeconds": 600}],
            },
            "scaleDown": {"selectPolicy": "Disabled"},
        },
    )
    see(c, "limited")
    c.mocks.external["queue"] = ["100"]
    see(c, "down is disabled")
    c.patch(
        HPA,
        "web",
        spec={
            "behavior": {
                "scaleDown": {
                    "selectPolicy": "Max",
                    "stabilizationWindowSeconds": 0,
                    "policies": [{"type": "Percent", "value": 30, "periodSeconds": 4}],
                }
            }
        },
    )
    c.wait(lambda: len(c.pods()) == 1)
    see(c, "down")
    c.patch(
        HPA, "web", spec={"behavior": {"scaleUp": {"tolerance": "0.01", "policies": [{"type": "Pods", "value": 9, "periodSeconds": 1}]}}}
    )
    c.mocks.external["queue"] = ["105"]
    see(c, "tolerance")
    c.note("sizes", sizes(c))


@scenario(long=True)
def hpa_that_cannot_work(c: Case) -> None:
    """No target, no request, zero replicas, and two autoscalers of one target."""
    c.mocks.usage = lambda p: {"c": {"cpu": "50m", "memory": "150Mi"}}
    c.autoscaler("web", [cpu(50)])
    see(c, "no target", lambda: condition(c.one(HPA, "web"), "AbleToScale")["message"])
    app(c, 2, {"resources": {}})
    see(c, "no request")
    c.spec(DEPLOYMENT, "web", replicas=0)
    see(c, "zero")
    c.patch(
        HPA,
        "web",
        spec={
            "maxReplicas": 3,
            "metrics": [{"type": "Resource", "resource": {"name": "memory", "target": target("AverageValue", "100Mi")}}],
        },
    )
    c.spec(DEPLOYMENT, "web", replicas=9)
    see(c, "memory")
    c.autoscaler("web", [cpu(50)], called="second")
    see(c, "two", lambda: condition(c.one(HPA, "second"), "ScalingActive")["reason"])


@scenario(long=True)
def hpa_of_a_custom_resource(c: Case) -> None:
    """The target is a custom resource with a scale subresource."""
    c.crd(
        "Fleet",
        {
            "subresources": {
                "scale": {"specReplicasPath": ".spec.size", "statusReplicasPath": ".status.size", "labelSelectorPath": ".status.selector"}
            }
        },
    )
    app(c, 2)
    c.create("Fleet", "ships", spec={"size": 2}, status={"size": 2, "selector": "app=web"})
    c.mocks.usage = lambda p: {"c": {"cpu": "150m"}}
    c.autoscaler("ships", [cpu(50)], kind="Fleet")
    c.wait(lambda: c.one("Fleet", "ships")["spec"]["size"] > 2, 60)
    see(c, "scaled", lambda: c.one("Fleet", "ships")["spec"])
