"""Service accounts and certificate requests."""

import base64
import ssl
import subprocess
from functools import cache

from ..case import Case
from ..objects import name, path
from ..scenario import scenario


@scenario("serviceaccount: TestServiceAccountAutoCreate, TestServiceAccountTokenAutoMount; ttlcontroller: TestTTLAnnotations", long=True)
def defaults_are_restored(c: Case) -> None:
    """The default account, the root CA and a node's annotation return, and a pod gets its token."""
    node = c.add_nodes(1)[0]
    c.wait(lambda: c.all("ConfigMap"))
    c.delete("ServiceAccount", "default")
    c.delete("ConfigMap", "kube-root-ca.crt")
    c.patch("Node", node, metadata={"annotations": {"node.alpha.kubernetes.io/ttl": "99"}})
    c.see("restored", lambda: [name(one) for one in c.all("ServiceAccount") + c.all("ConfigMap")])
    c.see("ttl", lambda: c.one("Node", node)["metadata"]["annotations"]["node.alpha.kubernetes.io/ttl"])
    c.note("volumes", c.pod("web", automountServiceAccountToken=True)["spec"]["volumes"])


@scenario("certificates: TestController_AutoApproval, TestCertificateSubjectRestrictionPlugin, TestCSRSignerNameFieldSelector", long=True)
def certificate_requests_are_approved(c: Case) -> None:
    """Only a node's client certificate is approved, and nobody may ask for the group of the masters."""
    kind = "CertificateSigningRequest"
    client = "kubernetes.io/kube-apiserver-client"
    node = "/O=system:nodes/CN=system:node:a"
    wanted = {
        "node": (f"{client}-kubelet", node),
        "user": (f"{client}-kubelet", "/CN=a"),
        "signer": (client, node),
        "master": (client, "/O=system:masters/CN=a"),
    }
    for title, (signer, subject) in wanted.items():
        c.world.plane.openssl("req", "-new", "-key", "server.key", "-subj", subject, "-out", "request.pem")
        spec = {"signerName": signer, "request": c.world.plane.encoded("request.pem"), "usages": ["digital signature", "client auth"]}
        c.note(title, c.attempt(c.create, kind, c.own(title), spec=spec))
    c.see("approved", lambda: [[name(one), one["status"].get("conditions")] for one in c.all(kind)])
    c.note("selected", [name(one) for one in c.api("GET", f"{path(kind)}?fieldSelector=spec.signerName={client}")["items"]])


@scenario("certificates: TestCSRDuration", long=True, flags={"cluster-signing-duration": "24h"})
def certificates_get_their_duration(c: Case) -> None:
    """A request can shorten the signer's duration, down to ten minutes, but not extend it."""
    kind = "CertificateSigningRequest"
    c.world.plane.openssl("req", "-new", "-key", "server.key", "-subj", "/O=system:nodes/CN=system:node:a", "-out", "request.pem")
    spec = {
        "signerName": "kubernetes.io/kube-apiserver-client-kubelet",
        "request": c.world.plane.encoded("request.pem"),
        "usages": ["digital signature", "client auth"],
    }
    for seconds in (None, 599, 600, 8 * 3600, 48 * 3600):
        c.note(str(seconds), c.attempt(c.create, kind, c.own(str(seconds).lower()), spec=spec | {"expirationSeconds": seconds}))
    c.see("lifetimes", lambda: {name(one): lifetime_seconds(one["status"]["certificate"]) for one in c.all(kind)})


@cache
def lifetime_seconds(certificate: str) -> int:
    dates = subprocess.check_output(["openssl", "x509", "-noout", "-dates"], input=base64.b64decode(certificate)).decode()
    start, end = (ssl.cert_time_to_seconds(line.partition("=")[2]) for line in dates.splitlines())
    return end - start
