"""compare_tls.py XEBEC IMAGES: compares Xebec's verifiers and HTTPS clients with Go's, on the tables in `tls/`."""

import os
import subprocess
import tempfile
from pathlib import Path

from comparison import Difference, Outcomes, conclude, recorded, rows
from one_master import logs_on_error, start_master
from testbed import ADDRESS, Testbed
from tls import verifiers
from tls.chains import CHAINS, NAME, Chain, build
from tls.servers import SERVERS, Server

HERE = Path(__file__).parent
# Hooks share the probes' client, and each server costs a container.
OF_HOOKS = ["TLS 1.1", "suite CBC", "key RSA-1024", "certificate of version 1", "only HTTP/2", "folded header", "two lengths", "usual"]

DIFFERENCES = [
    Difference("RSA keys below 2048 bits", "(?!probe|hook).* RSA-1024", "rejected"),
    Difference("CBC cipher suites", ".*: suite CBC", "rejected"),
    Difference("The curve P-521", ".*: (curve P-521|key P-521 with TLS 1.2)", "rejected"),
    Difference("Critical policy constraints", ".*: intermediate critical policy constraints", "rejected"),
    Difference("A negative serial number", ".*: leaf negative serial number", "accepted"),
    Difference("The cluster's CA has expired or is not yet valid", "agent: root (expired|not valid yet)", "accepted"),
    Difference("Several spaces in the status line", ".*: two spaces in the status line", "rejected"),
    Difference("More than 1,000 headers", ".*: 1,200 headers", "rejected"),
    Difference("A header line without a colon", ".*: header without a colon", "accepted"),
    Difference("A hook's server that speaks only HTTP/2", "hook: only HTTP/2", "accepted"),
]


def word(is_accepted: bool) -> str:
    return "accepted" if is_accepted else "rejected"


def serve_all() -> verifiers.Servers:
    return {name: Server(behaviour) for name, behaviour in SERVERS.items()}


def record() -> tuple[str, Outcomes]:
    program = f"{tempfile.mkdtemp()}/verdicts"
    subprocess.check_call(["go", "build", "-o", program, HERE / "tls/verdicts.go"], env={**os.environ, "CGO_ENABLED": "0"})

    def calls(role: str, server: Server) -> str:
        status = subprocess.run([program, role, server.url, server.bundle, NAME], check=False).returncode
        return {0: "accepted", 1: "rejected"}[status]

    def serves(chain: Chain) -> str:
        with subprocess.Popen([program, "serve", build(Chain()).identity, build(chain).bundle], stdout=subprocess.PIPE) as server:
            try:
                assert server.stdout
                return word(verifiers.accepts_client(f"127.0.0.1:{int(server.stdout.readline())}", "/", chain))
            finally:
                server.kill()

    outcomes = {f"server chain: {name}": calls("webhook", server) for name, server in verifiers.serve_chains().items()}
    outcomes |= {f"client chain: {name}": serves(chain) for name, chain in CHAINS.items()}
    outcomes |= {f"{role}: {name}": calls(role, server) for role in ("probe", "hook", "webhook") for name, server in serve_all().items()}
    return subprocess.check_output(["go", "env", "GOVERSION"], text=True).strip(), outcomes


def observe(testbed: Testbed) -> list[tuple[str, str, verifiers.Verdicts]]:
    """The name of each verifier, the part of the recording that it is compared with, and its verdicts."""
    observed = [
        ("xebec store", "client chain", verifiers.store_clients(testbed)),
        ("OIDC", "server chain", verifiers.issuers(testbed)),
        ("agent", "server chain", verifiers.agents()),
    ]
    api, tls = start_master(testbed), testbed.kubeconfig().parent / "tls"
    return [
        *observed,
        ("API", "client chain", verifiers.clients(f"{ADDRESS}:6443", "/api", tls / "ca.crt")),
        ("kubelet API", "client chain", verifiers.clients(f"{ADDRESS}:10250", "/pods", tls / "ca.crt")),
        ("etcd API", "client chain", verifiers.clients(f"{ADDRESS}:2379", "/version", tls / "etcd/server-ca.crt")),
        ("caBundle", "server chain", verifiers.webhooks(api, verifiers.serve_chains())),
        ("webhook", "webhook", verifiers.webhooks(api, serve_all())),
        ("aggregation", "server chain", verifiers.aggregation(api)),
        ("probe", "probe", verifiers.probes(api, serve_all())),
        ("hook", "hook", verifiers.hooks(api, {name: Server(SERVERS[name]) for name in OF_HOOKS})),
    ]


def main() -> None:
    recording = recorded(HERE / "tls/go.txt", record)
    with logs_on_error() as testbed:
        observed = observe(testbed)
    upstream = {f"{verifier}: {name}": recording[f"{part}: {name}"] for verifier, part, verdicts in observed for name in verdicts}
    xebec = {f"{verifier}: {name}": word(accepted) for verifier, _, verdicts in observed for name, accepted in verdicts.items()}
    conclude(upstream, xebec, DIFFERENCES, rows("kubernetes-differences.md", "TLS and HTTP"))


if __name__ == "__main__":
    main()
