"""The scenarios of admission, authentication and authorization."""

import json
from collections.abc import Iterator
from contextlib import contextmanager

from testbed import Json, wait

from . import inputs
from .control_plane import Client, ControlPlane
from .servers import TIMEOUT_SECONDS
from .trial import Scenario, Trial, Unsupported, expect

ADMISSION = "/apis/admissionregistration.k8s.io/v1"
PODS = 20


def create_pods(trial: Trial[ControlPlane], step: str, containers: int) -> Json:
    """Times the creation of pods, and returns the last one."""
    pods = [inputs.pod(number, containers) for number in range(trial.scaled(PODS))]
    return json.loads(trial.each(step, lambda number: trial.server.create("pods", pods[number]), len(pods)))


def wait_for_refusal(plane: ControlPlane, pod: Json, reason: str) -> None:
    pod["metadata"]["name"] = "refused"
    wait(f"a refusal with `{reason}`", lambda: reason in plane.api.refusal("POST", plane.path("pods?dryRun=All"), pod), 0.1, TIMEOUT_SECONDS)


@contextmanager
def bound_policy(plane: ControlPlane, kind: str, policy: Json, binding: Json) -> Iterator[None]:
    """Applies a policy to the new pods of the namespace. `kind` is `validating` or `mutating`."""
    policies, bindings = f"{ADMISSION}/{kind}admissionpolicies", f"{ADMISSION}/{kind}admissionpolicybindings"
    if f"{kind}admissionpolicies" not in {resource["name"] for resource in plane.api.json("GET", ADMISSION)["resources"]}:
        raise Unsupported(f"the server does not serve {policies}")
    rule = {"apiGroups": [""], "apiVersions": ["v1"], "operations": ["CREATE"], "resources": ["pods"]}
    match = {"resourceRules": [rule], "namespaceSelector": {"matchLabels": {"kubernetes.io/metadata.name": plane.namespace}}}
    metadata = {"name": plane.namespace}
    plane.api.send("POST", policies, {"metadata": metadata, "spec": {"matchConstraints": match, **policy}})
    plane.api.send("POST", bindings, {"metadata": metadata, "spec": {"policyName": plane.namespace, **binding}})
    yield
    for collection in (bindings, policies):
        plane.api.send("DELETE", f"{collection}/{plane.namespace}")


def validating_policy(trial: Trial[ControlPlane]) -> None:
    rules = [
        "c.image.matches('^registry[.]example[.]com/[a-z0-9/-]+:[0-9.]+$')",
        "quantity(c.resources.limits.memory).isLessThan(quantity('2Gi'))",
        "c.env.all(e, !e.name.lowerAscii().contains('password'))",
        "'ALL' in c.securityContext.capabilities.drop",
    ]
    validations = [{"expression": f"object.spec.containers.all(c, {rule})", "message": "against the rules"} for rule in rules]
    foreign = inputs.pod(0)
    foreign["spec"]["containers"][0]["image"] = "elsewhere.example.org/app:latest"
    with bound_policy(trial.server, "validating", {"validations": validations}, {"validationActions": ["Deny"]}):
        wait_for_refusal(trial.server, foreign, "against the rules")
        create_pods(trial, "pod under a ValidatingAdmissionPolicy", trial.size)


def mutating_policy(trial: Trial[ControlPlane]) -> None:
    containers = "object.spec.containers.map(c, Object.spec.containers{name: c.name, imagePullPolicy: 'Always'})"
    mutation = {"patchType": "ApplyConfiguration", "applyConfiguration": {"expression": f"Object{{spec: Object.spec{{containers: {containers}}}}}"}}

    def is_mutated(pod: Json) -> bool:
        return all(container["imagePullPolicy"] == "Always" for container in pod["spec"]["containers"])

    with bound_policy(trial.server, "mutating", {"mutations": [mutation], "reinvocationPolicy": "Never"}, {}):
        wait("the policy", lambda: is_mutated(json.loads(trial.server.create("pods?dryRun=All", inputs.pod(0)))), 0.1, TIMEOUT_SECONDS)
        expect("the pod is mutated", is_mutated(create_pods(trial, "pod under a MutatingAdmissionPolicy", trial.size)), True)


def pod_security(trial: Trial[ControlPlane]) -> None:
    plane, intruder = trial.server, inputs.pod(0)
    intruder["spec"]["hostPID"] = True
    plane.api.send("PATCH", f"/api/v1/namespaces/{plane.namespace}", {"metadata": {"labels": {"pod-security.kubernetes.io/enforce": "restricted"}}})
    wait_for_refusal(plane, intruder, "violates PodSecurity")
    create_pods(trial, "pod under the Pod Security Standard `restricted`", trial.size)


def quotas(trial: Trial[ControlPlane]) -> None:
    plane, hard = trial.server, {"pods": str(trial.scaled(PODS)), "requests.cpu": "100", "limits.memory": "1Ti"}
    plane.fill(plane.path("resourcequotas"), lambda number: {"metadata": {"name": f"quota-{number}"}, "spec": {"hard": hard}}, trial.size)
    plane.api.until(plane.path("resourcequotas"), lambda found: all(len(item.get("status", {}).get("used", {})) == len(hard) for item in found))
    plane.meter.settle()
    create_pods(trial, "pod under ResourceQuotas", 1)
    wait_for_refusal(plane, inputs.pod(0), "exceeded quota")


def authorization(trial: Trial[ControlPlane]) -> None:
    plane, last = trial.server, f"app-{trial.size - 1}"
    user, subjects = f"system:serviceaccount:{plane.namespace}:default", [{"kind": "ServiceAccount", "name": "default"}]

    def role(number: int) -> Json:
        rule = {"apiGroups": [""], "resources": ["configmaps"], "resourceNames": [f"app-{number}"], "verbs": ["get", "update"]}
        return {"metadata": {"name": f"app-{number}"}, "rules": [rule]}

    def binding(number: int) -> Json:
        return {"metadata": {"name": f"app-{number}"}, "roleRef": {"kind": "Role", "name": f"app-{number}"}, "subjects": subjects}

    plane.fill(plane.path("roles"), role, trial.size)
    plane.fill(plane.path("rolebindings"), binding, trial.size)
    plane.create("configmaps", inputs.config_map(trial.size - 1))
    answer = trial.read("`kubectl auth can-i`", lambda: plane.kubectl("auth", "can-i", "get", f"configmaps/{last}", f"--as={user}"))
    expect("the answer", answer, b"yes\n")
    rules = trial.read("`kubectl auth can-i --list`", lambda: plane.kubectl("auth", "can-i", "--list", f"--as={user}"))
    expect("the listed rules", rules.count(b"[app-"), trial.size)
    denied = {"spec": {"user": user, "resourceAttributes": {"namespace": plane.namespace, "verb": "delete", "resource": "secrets"}}}
    review = trial.read("SubjectAccessReview, denied", lambda: plane.api.send("POST", "/apis/authorization.k8s.io/v1/subjectaccessreviews", denied))
    expect("the deletion is allowed", json.loads(review)["status"]["allowed"], False)
    client = Client(plane.kubeconfig, trial.read("`kubectl create token`", lambda: plane.kubectl("create", "token", "default")).decode().strip())
    found = trial.read("get with a service account's token", lambda: client.send("GET", plane.path(f"configmaps/{last}")))
    expect("the ConfigMap", json.loads(found)["metadata"]["name"], last)
    expect("the token's user is refused a list", user in client.refusal("GET", plane.path("secrets")), True)


SCENARIOS = [
    Scenario(validating_policy, 1, 20, "containers"),
    Scenario(mutating_policy, 1, 20, "containers"),
    Scenario(pod_security, 1, 20, "containers"),
    Scenario(quotas, 1, 10, "quotas"),
    Scenario(authorization, 3, 300, "bindings"),
]
