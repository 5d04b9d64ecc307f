"""The objects of one round of the soak test."""

import secrets

Manifest = dict[str, object]


def manifest(api_version: str, kind: str, name: str, **fields: object) -> Manifest:
    return {"apiVersion": api_version, "kind": kind, "metadata": {"name": name}, **fields}


def template(app: str, command: str, restart_policy: str) -> Manifest:
    mounts = [{"name": "release", "mountPath": "/release"}]
    spec = {
        "containers": [{"name": "main", "image": "xebec-example:1", "command": [command], "volumeMounts": mounts}],
        "volumes": [{"name": "release", "secret": {"secretName": "release"}}],
        "restartPolicy": restart_policy,
        "terminationGracePeriodSeconds": 1,
    }
    return {"metadata": {"labels": {"app": app}}, "spec": spec}


def manifests(name: str) -> tuple[list[Manifest], list[Manifest]]:
    """The namespace and the CRD, and what is in the namespace."""
    group, web = f"{name}.example.com", {"app": "web"}
    size = {"type": "integer", "x-kubernetes-validations": [{"rule": f"string(self) != '{name}'"}]}
    fields = {f"field{number}": {"type": "string", "description": name * 20} for number in range(500)}
    schema = {"openAPIV3Schema": {"type": "object", "properties": {"size": size, **fields}}}
    crd = {
        "group": group,
        "scope": "Namespaced",
        "names": {"kind": "Widget", "plural": "widgets"},
        "versions": [{"name": "v1", "served": True, "storage": True, "schema": schema}],
    }
    definitions = [
        manifest("v1", "Namespace", name),
        manifest("apiextensions.k8s.io/v1", "CustomResourceDefinition", f"widgets.{group}", spec=crd),
    ]
    deployment = {"selector": {"matchLabels": web}, "template": template("web", "serve", "Always")}
    contents = [
        manifest("v1", "Secret", "release", stringData={"release": secrets.token_urlsafe(150_000)}),
        manifest("v1", "Service", "web", spec={"selector": web, "ports": [{"port": 8080}]}),
        manifest("networking.k8s.io/v1", "NetworkPolicy", "web", spec={"podSelector": {"matchLabels": web}}),
        manifest("apps/v1", "Deployment", "web", spec=deployment),
        manifest("batch/v1", "Job", "once", spec={"template": template("once", "date", "Never")}),
        *(manifest(f"{group}/v1", "Widget", f"w{number}", size=number) for number in range(20)),
    ]
    return definitions, contents
