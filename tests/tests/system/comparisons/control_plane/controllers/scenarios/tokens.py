"""Service-account tokens in Secrets."""

import base64
import ssl
import time
from http.client import HTTPSConnection

from testbed import ADDRESS, Json

from ..case import Case
from ..objects import name
from ..scenario import scenario


def request_with(token: str) -> Json:
    """The status and the warning of a request that has only this token."""
    tls = ssl.create_default_context()
    tls.check_hostname = False
    tls.verify_mode = ssl.CERT_NONE
    connection = HTTPSConnection(ADDRESS, 6443, context=tls)
    connection.request("GET", "/api", headers={"Authorization": f"Bearer {token}"})
    response = connection.getresponse()
    return [response.status, response.getheader("Warning")]


@scenario("serviceaccount: TestLegacyServiceAccountTokenCleanUp", alone=True)
def new_secrets_of_unused_tokens_stay(c: Case) -> None:
    """Tokens are labelled as unused or invalid for years. Their Secrets are new, so none may be deleted."""
    c.create("ServiceAccount", "robot", secrets=[{"name": n} for n in ("free", "mounted", "invalid")])
    used = {"kubernetes.io/legacy-token-last-used": "2020-01-01"}
    for n in ("free", "mounted", "manual", "invalid"):
        c.create(
            "Secret",
            n,
            type="kubernetes.io/service-account-token",
            metadata={
                "annotations": {"kubernetes.io/service-account.name": "robot"},
                "labels": {**used, **({"kubernetes.io/legacy-token-invalid-since": "2021-01-01"} if n == "invalid" else {})},
            },
        )
    c.pod("user", volumes=[{"name": "t", "secret": {"secretName": "mounted"}}])
    c.patch("ConfigMap", "kube-apiserver-legacy-service-account-token-tracking", namespace="kube-system", data={"since": "2019-01-01"})
    c.quiet(1.5)
    c.world.change_leader()
    time.sleep(8)
    c.see("after", lambda: {name(s): [sorted(s["metadata"]["labels"]), sorted(s["data"])] for s in c.all("Secret")})


@scenario("serviceaccount: TestLegacyServiceAccountTokenTracking", long=True)
def use_of_an_old_token_is_noted(c: Case) -> None:
    """Tokens in Secrets, generated and made by hand, are used once."""
    c.create("ServiceAccount", "robot", secrets=[{"name": "auto"}])
    seen = {}
    for n in ("auto", "manual"):
        c.create(
            "Secret",
            n,
            type="kubernetes.io/service-account-token",
            metadata={"annotations": {"kubernetes.io/service-account.name": "robot"}},
        )
        c.quiet(2)
        token = base64.b64decode(c.get("Secret", n)["data"]["token"]).decode()
        seen[n] = request_with(token)
    c.note("responses", seen)
    c.see("labels", lambda: {name(s): sorted(s["metadata"].get("labels", {})) for s in c.all("Secret")})
