"""The scenarios whose steps last until controllers have done their work."""

from testbed import Json

from . import inputs
from .control_plane import ControlPlane
from .trial import Scenario, Trial, expect


def deployment(trial: Trial[ControlPlane]) -> None:
    plane, size, deployments = trial.server, trial.size, trial.server.path("deployments")
    # No pod becomes ready, so the rollout must not wait for one.
    strategy = {"rollingUpdate": {"maxUnavailable": "100%", "maxSurge": 0}}
    plane.create("deployments", inputs.workload("Deployment", "web", inputs.template("web"), replicas=0, strategy=strategy))
    plane.api.until_status(deployments, "web", observedGeneration=1)

    def change(generation: int, *words: str) -> None:
        plane.kubectl(*words, "deployment/web")
        plane.api.until_status(deployments, "web", observedGeneration=generation, replicas=size, updatedReplicas=size)

    def delete() -> None:
        plane.api.send("DELETE", f"{deployments}/web", {"propagationPolicy": "Foreground"})
        plane.api.until(deployments, lambda found: not found)

    trial.once("`kubectl scale`, until the pods exist", lambda: change(2, "scale", f"--replicas={size}"))
    expect("the pods", len(plane.items("pods")), size)
    trial.once("`kubectl rollout restart`, until the pods are replaced", lambda: change(3, "rollout", "restart"))
    expect("the restarted pods", ["restartedAt" in str(pod["metadata"].get("annotations")) for pod in plane.items("pods")], [True] * size)
    trial.once("garbage collection of a Deployment", delete)
    expect("the remaining objects", plane.items("pods") + plane.items("replicasets"), [])


def workloads(trial: Trial[ControlPlane]) -> None:
    plane, size = trial.server, trial.size
    pods = inputs.template("batch")
    pods["spec"]["restartPolicy"] = "Never"
    job = {"metadata": {"name": "work"}, "spec": {"completionMode": "Indexed", "completions": size, "parallelism": size, "template": pods}}
    stateful_set = inputs.workload("StatefulSet", "work", inputs.template("db"), replicas=size, podManagementPolicy="Parallel", serviceName="db")

    def create(resource: str, body: Json, **status: int) -> None:
        plane.create(resource, body)
        plane.api.until_status(plane.path(resource), "work", **status)

    trial.once("indexed Job, until its pods exist", lambda: create("jobs", job, active=size))
    trial.once("StatefulSet, until its pods exist", lambda: create("statefulsets", stateful_set, replicas=size))
    expect("the pods", len(plane.items("pods")), 2 * size)


def add_ready_pods(plane: ControlPlane, count: int) -> None:
    """Their Node has the namespace's name. It sends no heartbeats, so it stays Ready for less than a minute."""

    def pod(number: int) -> Json:
        body = inputs.pod(number)
        body["spec"].update(nodeName=plane.namespace, terminationGracePeriodSeconds=0)
        return body

    def status(number: int) -> Json:
        address = f"10.42.{number // 250}.{number % 250 + 1}"
        return {"status": {"phase": "Running", "podIP": address, "podIPs": [{"ip": address}], "conditions": [{"type": "Ready", "status": "True"}]}}

    plane.api.send("POST", "/api/v1/nodes", {"metadata": {"name": plane.namespace}, "status": {"conditions": [{"type": "Ready", "status": "True"}]}})
    plane.fill(plane.path("pods"), pod, count)
    plane.send_all("PATCH", [(plane.path(f"pods/web-{number}/status"), status(number)) for number in range(count)])


def ready_pods(trial: Trial[ControlPlane]) -> None:
    plane, size, services, evictions = trial.server, trial.size, trial.scaled(5), 4
    add_ready_pods(plane, size)

    def evict(number: int) -> str:
        eviction = {"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": f"web-{number}"}}
        return plane.api.refusal("POST", plane.path(f"pods/web-{number}/eviction"), eviction)

    def expose(number: int) -> None:
        plane.create("services", inputs.service(f"web-{number}", "web"))
        slices = plane.path(f"endpointslices?labelSelector=kubernetes.io/service-name%3Dweb-{number}")
        plane.api.until(slices, lambda found: sum(len(item.get("endpoints") or []) for item in found) == size)

    budget = {"minAvailable": size - evictions, "selector": {"matchLabels": {"app": "web"}}}
    plane.create("poddisruptionbudgets", {"metadata": {"name": "web"}, "spec": budget})
    plane.api.until_status(plane.path("poddisruptionbudgets"), "web", disruptionsAllowed=evictions)
    trial.each("Service, until its EndpointSlices are complete", expose, services)
    plane.send_all("DELETE", [(plane.path(f"services/web-{number}"), None) for number in range(services)])
    trial.each("eviction under a PodDisruptionBudget", lambda number: expect("the refusal", evict(number), ""), evictions)
    expect("the budget refuses one more", "disruption budget" in evict(evictions), True)
    expect("the remaining pods", len(plane.items("pods")), size - evictions)
    plane.api.send("DELETE", plane.path("pods"))
    plane.api.send("DELETE", f"/api/v1/nodes/{plane.namespace}")


def namespace_deletion(trial: Trial[ControlPlane]) -> None:
    plane = trial.server
    plane.fill(plane.path("configmaps"), inputs.config_map, trial.size)

    def delete() -> None:
        plane.api.send("DELETE", f"/api/v1/namespaces/{plane.namespace}")
        plane.api.until("/api/v1/namespaces", lambda found: not found, plane.namespace)

    trial.once("deletion of a namespace", delete)
    expect("the remaining ConfigMaps", plane.items("configmaps"), [])


SCENARIOS = [
    Scenario(deployment, 3, 200, "pods"),
    Scenario(workloads, 3, 200, "pods"),
    Scenario(ready_pods, 5, 300, "pods"),
    Scenario(namespace_deletion, 10, 500, "ConfigMaps"),
]
