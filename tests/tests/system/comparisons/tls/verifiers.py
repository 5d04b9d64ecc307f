"""Gets the verdicts of each of Xebec's verifiers and clients. No verdict depends on how long something takes."""

import hashlib
import http.client
import json
import re
import ssl
import subprocess
import tempfile
from collections.abc import Callable, Mapping
from functools import cache
from pathlib import Path

from one_master import TIMEOUT_SECONDS, XEBEC
from testbed import ADDRESS, Api, Json, Testbed, wait

from tls.certificates import Identity, public_key, write
from tls.chains import CHAINS, Chain, build
from tls.servers import Behaviour, Server

# Whether each case is accepted.
Verdicts = dict[str, bool]
Servers = Mapping[str, Server]
PODS = "/api/v1/namespaces/default/pods"


def serve_chains() -> Servers:
    return {name: Server(Behaviour(chain)) for name, chain in CHAINS.items()}


def settle(what: str, servers: Servers, verdict: Callable[[Server], bool | None], pause: float = 0.3) -> Verdicts:
    """Asks for each server's verdict until there is one."""
    found: Verdicts = {}

    def is_complete() -> bool:
        for name in servers.keys() - found.keys():
            if (accepted := verdict(servers[name])) is not None:
                found[name] = accepted
        return len(found) == len(servers)

    try:
        wait(what, is_complete, pause, TIMEOUT_SECONDS)
    except TimeoutError as error:
        raise TimeoutError(f"{what} gave no verdict on {sorted(servers.keys() - found.keys())}") from error
    return {name: found[name] for name in servers}


def unless_rejected(server: Server, is_accepted: bool) -> bool | None:
    return is_accepted or (False if server.was_rejected else None)


@cache
def client_context(chain: Chain, root: Identity | None) -> ssl.SSLContext:
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    tls.check_hostname, tls.verify_mode = False, ssl.CERT_NONE
    tls.set_ciphers("ALL:@SECLEVEL=0")
    tls.load_cert_chain(build(chain, root).identity)
    return tls


def accepts_client(server: str, path: str, chain: Chain, root: Identity | None = None) -> bool:
    connection = http.client.HTTPSConnection(server, context=client_context(chain, root), timeout=TIMEOUT_SECONDS)
    try:
        connection.request("GET", path)
        status = connection.getresponse().status
    except (ssl.SSLError, ConnectionResetError, BrokenPipeError):
        return False
    finally:
        connection.close()
    if status not in (200, 401):
        raise OSError(f"{server}{path} responded with {status}")
    return status == 200


def clients(server: str, path: str, ca: Path) -> Verdicts:
    """For a listener that trusts one of the cluster's CAs, whose certificate is `ca`."""
    root = Identity.of_files(ca, ca.with_suffix(".key"))
    return {name: accepts_client(server, path, chain, root) for name, chain in CHAINS.items() if not chain.needs_own_root()}


def store_clients(testbed: Testbed) -> Verdicts:
    server, identity = "127.0.0.1:2379", build(Chain()).identity
    bundle = write(b"".join({build(chain).bundle.read_bytes() for chain in CHAINS.values()}))
    flags = [f"--cert-file={identity}", f"--key-file={identity}", f"--trusted-ca-file={bundle}", "--client-cert-auth"]
    flags += [f"--{kind}-client-urls=https://{server}" for kind in ("listen", "advertise")]
    testbed.start("store", XEBEC, "store", f"--data-dir={tempfile.mkdtemp()}", *flags)

    def serves() -> bool:
        try:
            return accepts_client(server, "/version", Chain())
        except OSError:
            return False

    wait("the store", serves, seconds=TIMEOUT_SECONDS)
    verdicts = {name: accepts_client(server, "/version", chain) for name, chain in CHAINS.items()}
    testbed.stop("store", kill=True)
    return verdicts


def create_service(api: Api, servers: Servers) -> None:
    """Gives the Service `app` each server's port."""
    ports = [{"name": f"p{server.port}", "port": server.port} for server in servers.values()]
    api.send("POST", "/api/v1/namespaces/default/services", {"metadata": {"name": "app"}, "spec": {"ports": ports}})
    metadata = {"name": "app", "labels": {"kubernetes.io/service-name": "app"}}
    endpoints = {"metadata": metadata, "addressType": "IPv4", "ports": ports, "endpoints": [{"addresses": [ADDRESS]}]}
    api.send("POST", "/apis/discovery.k8s.io/v1/namespaces/default/endpointslices", endpoints)


def webhooks(api: Api, servers: Servers) -> Verdicts:
    def webhook(server: Server) -> Json:
        return {
            "name": f"p{server.port}.example.org",
            "clientConfig": {"url": f"{server.url}/admit", "caBundle": server.ca_bundle},
            "rules": [{"apiGroups": [""], "apiVersions": ["v1"], "resources": ["configmaps"], "operations": ["CREATE"]}],
            "objectSelector": {"matchLabels": {"port": str(server.port)}},
            "admissionReviewVersions": ["v1"],
            "sideEffects": "None",
            "timeoutSeconds": 30,
        }

    def verdict(server: Server) -> bool | None:
        config_map = {"metadata": {"name": "admitted", "labels": {"port": str(server.port)}}}
        with api.request("POST", "/api/v1/namespaces/default/configmaps?dryRun=All", config_map) as response:
            return False if b"failed calling webhook" in response.read() else (response.status == 201 and bool(server.paths)) or None

    configuration = {"metadata": {"generateName": "tls-"}, "webhooks": list(map(webhook, servers.values()))}
    api.send("POST", "/apis/admissionregistration.k8s.io/v1/validatingwebhookconfigurations", configuration)
    return settle("webhooks", servers, verdict)


def aggregation(api: Api) -> Verdicts:
    servers, collection = serve_chains(), "/apis/apiregistration.k8s.io/v1/apiservices"
    create_service(api, servers)
    for server in servers.values():
        group, service = f"p{server.port}.example.org", {"namespace": "default", "name": "app", "port": server.port}
        spec = {"group": group, "version": "v1", "service": service, "caBundle": server.ca_bundle}
        metadata = {"name": f"v1.{group}", "labels": {"test": "tls"}}
        api.send("POST", collection, {"metadata": metadata, "spec": {**spec, "groupPriorityMinimum": 1, "versionPriority": 1}})

    def verdict(server: Server) -> bool | None:
        with api.request("GET", f"/apis/p{server.port}.example.org/v1/things") as response:
            return unless_rejected(server, response.status == 200)

    verdicts = settle("aggregation", servers, verdict)
    api.send("DELETE", f"{collection}?labelSelector=test")
    return verdicts


def issuers(testbed: Testbed) -> Verdicts:
    """A master takes at most 64 OIDC issuers."""
    everything = list(serve_chains().items())
    verdicts: Verdicts = {}
    for start in range(0, len(everything), 64):
        servers = dict(everything[start : start + 64])
        jwt = [
            {
                "issuer": {"url": server.url, "audiences": ["xebec"], "certificateAuthority": server.bundle.read_text()},
                "claimMappings": {"username": {"claim": "sub", "prefix": ""}},
            }
            for server in servers.values()
        ]
        file = write(json.dumps({"apiVersion": "apiserver.config.k8s.io/v1", "kind": "AuthenticationConfiguration", "jwt": jwt}).encode())
        flags = ["--disable-agent", "--store-peer-port=0", "--store-client-port=0", f"--advertise-address={ADDRESS}"]
        testbed.start("oidc", XEBEC, "server", f"--data-dir={tempfile.mkdtemp()}", f"--authentication-config={file}", *flags)
        verdicts |= settle("OIDC", servers, lambda server: unless_rejected(server, bool(server.paths)))
        testbed.stop("oidc", kill=True)
    return verdicts


def agents() -> Verdicts:
    """An agent reads the CA from `cluster-info` without verification, and sends its next request only to a verified master."""

    def verdict(server: Server) -> bool | None:
        return unless_rejected(server, any("/cluster-info" not in path for path in server.paths))

    verdicts: Verdicts = {}
    for name, server in serve_chains().items():
        pin = hashlib.sha256(public_key(build(CHAINS[name]).trusted_key)).hexdigest()
        flags = [f"--server={server.url}", f"--token=K10{pin}::abcdef.0123456789abcdef", f"--data-dir={tempfile.mkdtemp()}"]
        with subprocess.Popen([XEBEC, "agent", "--node-name=agent", "--log-level=error", *flags]) as agent:
            try:
                verdicts |= settle("the agent", {name: server}, verdict, pause=0.02)
            finally:
                agent.kill()
    return verdicts


def create_pod(api: Api, name: str, servers: Servers, fields: Callable[[Json], Json]) -> None:
    """A container for each server. `fields` gives it a probe or a hook with an `httpGet`."""
    containers = [
        {"name": f"p{server.port}", "image": "xebec-example:1", "command": ["sh", "-c", "trap exit TERM; sleep 3600 & wait"]}
        | fields({"httpGet": {"scheme": "HTTPS", "host": ADDRESS, "port": server.port}})
        for server in servers.values()
    ]
    spec = {"restartPolicy": "Never", "terminationGracePeriodSeconds": 0, "automountServiceAccountToken": False, "containers": containers}
    api.send("POST", PODS, {"metadata": {"name": name}, "spec": spec})


def probes(api: Api, servers: Servers) -> Verdicts:
    create_pod(api, "probes", servers, lambda action: {"readinessProbe": {**action, "periodSeconds": 2, "timeoutSeconds": 120}})
    results: dict[str, str] = {}

    def is_complete() -> bool:
        with api.request("GET", "/api/v1/nodes/master-1/proxy/metrics/probes") as response:
            metrics = response.read().decode()
        results.update(re.findall(r'prober_probe_total\{container="p(\d+)".*pod="probes".*result="(\w+)"\} [1-9]', metrics))
        return len(results) == len(servers)

    wait("a result of each probe", is_complete, pause=0.5, seconds=TIMEOUT_SECONDS)
    api.send("DELETE", f"{PODS}/probes")
    return {name: results[str(server.port)] == "successful" for name, server in servers.items()}


def hooks(api: Api, servers: Servers) -> Verdicts:
    create_pod(api, "hooks", servers, lambda action: {"lifecycle": {"postStart": action}})
    results: dict[str, bool] = {}

    def is_complete() -> bool:
        for status in api.json("GET", f"{PODS}/hooks")["status"].get("containerStatuses", []):
            if status["ready"] or "terminated" in status["state"]:
                results[status["name"]] = status["ready"]
        return len(results) == len(servers)

    wait("the end of each hook", is_complete, pause=0.5, seconds=TIMEOUT_SECONDS)
    return {name: results[f"p{server.port}"] for name, server in servers.items()}
