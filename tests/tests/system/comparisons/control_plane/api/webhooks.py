"""A conversion webhook, and a mutating webhook that does what the current step of each sequence has chosen."""

import base64
import json

from testbed import ADDRESS, Json, wait

from ..plane import MOCK_PORT, ControlPlane, JsonHandler
from .kinds import GROUP, KINDS, converted, definitions

# The label of the namespaces that the mutating webhook is called for.
LABEL = {"webhook": "on"}
PATCHES: Json = {
    "label": [{"op": "add", "path": "/metadata/labels", "value": {"by": "webhook"}}],
    "finalizer": [{"op": "add", "path": "/metadata/finalizers", "value": ["example.com/webhook"]}],
    "no-finalizer": [{"op": "add", "path": "/metadata/finalizers", "value": []}, {"op": "remove", "path": "/metadata/finalizers"}],
    "unknown-field": [{"op": "add", "path": "/unknown", "value": 1}],
    "no-version": [{"op": "add", "path": "/metadata/resourceVersion", "value": ""}],
    "replicas": [{"op": "add", "path": "/spec/replicas", "value": 7}],
    "dry-run": [{"op": "add", "path": "/deleteOptions", "value": {"dryRun": ["All"]}}],
}


class Webhooks:
    def __init__(self, plane: ControlPlane) -> None:
        # By namespace: what to do, and a summary of the last call.
        self.actions: dict[str, str] = {}
        self.calls: dict[str, str] = {}
        webhooks = self

        class Handler(JsonHandler):
            def do_POST(self) -> None:
                review = self.read_json()
                request = review.pop("request")
                response = convert(request) if review["kind"] == "ConversionReview" else webhooks.admit(request)
                self.respond(200, review | {"response": {"uid": request["uid"], **response}})

        plane.serve(Handler)
        self.register(plane)

    def register(self, plane: ControlPlane) -> None:
        server = {"url": f"https://{ADDRESS}:{MOCK_PORT}/", "caBundle": plane.encoded("ca.crt")}
        for definition in definitions(server):
            plane.api("POST", "/apis/apiextensions.k8s.io/v1/customresourcedefinitions", definition)
        groups = sorted({kind.versions[0].rpartition("/")[0] for kind in KINDS})
        # A Widget of v2 is converted for it.
        rule = {"apiGroups": groups, "apiVersions": ["v1"], "operations": ["*"], "resources": ["*/*"], "scope": "Namespaced"}
        webhook: Json = {"name": f"steps.{GROUP}", "clientConfig": server, "rules": [rule], "namespaceSelector": {"matchLabels": LABEL}}
        webhook |= {"sideEffects": "None", "admissionReviewVersions": ["v1"], "timeoutSeconds": 30}
        configuration = {"metadata": {"name": "steps"}, "webhooks": [webhook]}
        plane.api("POST", "/apis/admissionregistration.k8s.io/v1/mutatingwebhookconfigurations", configuration)
        plane.api("POST", "/api/v1/namespaces", {"metadata": {"name": "probe", "labels": LABEL}})

        def are_in_effect() -> bool:
            codes = {plane.api.send("POST", kind.path(kind.versions[0], "probe") + "?dryRun=All", kind.new("a"))[0] for kind in KINDS[-2:]}
            return codes == {201} and "probe" in self.calls

        wait("the definitions and the webhook are in effect", are_in_effect)

    def admit(self, request: Json) -> Json:
        options = sorted(key for key in request.get("options") or {} if key not in ("apiVersion", "kind", "fieldManager"))
        objects = [f"{key}={request[key].get('apiVersion')}" for key in ("object", "oldObject") if request.get(key)]
        words = [request["operation"], request.get("subResource"), "dry" * request["dryRun"], *objects, *options]
        self.calls[request["namespace"]] = " ".join(filter(None, words))
        action, o = self.actions.get(request["namespace"]), request.get("object")
        if action == "deny":
            return {"allowed": False, "status": {"code": 403, "message": "not now"}}
        if action == "warn":
            return {"allowed": True, "warnings": ["take care"]}
        if action not in PATCHES or not o or action == "replicas" and "spec" not in o:
            return {"allowed": True}
        return {"allowed": True, "patchType": "JSONPatch", "patch": base64.b64encode(json.dumps(PATCHES[action]).encode()).decode()}


def convert(request: Json) -> Json:
    return {"result": {"status": "Success"}, "convertedObjects": [converted(o, request["desiredAPIVersion"]) for o in request["objects"]]}
