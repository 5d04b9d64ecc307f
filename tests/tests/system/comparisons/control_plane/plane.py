"""A control plane without nodes on the testbed: Xebec's masters, or upstream's programs."""

import base64
import json
import os
import ssl
import subprocess
from abc import ABC, abstractmethod
from dataclasses import dataclass, field
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from threading import Thread

from testbed import ADDRESS, Json, Testbed, wait

from .client import Client

TOOLS = Path(os.environ.get("XDG_CACHE_HOME", Path.home() / ".cache")) / "xebec"
UPSTREAM = TOOLS / "kubernetes/bin"
# These are on by default in 1.36, and off in 1.34.
GATES = "DeploymentReplicaSetTerminatingReplicas=true,HPAConfigurableTolerance=true"
MOCK_PORT = 8443


@dataclass(frozen=True)
class Settings:
    # Flags of kube-controller-manager or kube-apiserver, which `xebec server` has under the same names, and its `service-cidr`.
    flags: dict[str, str] = field(default_factory=dict)
    scheduler: Json = None
    time_zone: str = "UTC"
    masters: int = 1
    has_controllers: bool = True


class ControlPlane(ABC):
    api: Client

    def __init__(self, settings: Settings) -> None:
        self.settings, self.testbed = settings, Testbed()
        self.in_zone = ["env", f"TZ={settings.time_zone}"]
        self.mock: ThreadingHTTPServer | None = None
        self.certify("ca", "/CN=ca")
        self.certify("server", "/CN=server", f"subjectAltName=IP:{ADDRESS}", "basicConstraints=CA:FALSE")
        if settings.scheduler:
            configuration = {
                "apiVersion": "kubescheduler.config.k8s.io/v1",
                "kind": "KubeSchedulerConfiguration",
                "clientConnection": {"kubeconfig": str(self.file("kubeconfig")), "qps": 500, "burst": 500},
                "leaderElection": {"leaderElect": False},
            }
            self.file("scheduler.yaml").write_text(json.dumps(configuration | settings.scheduler))

    def file(self, name: str) -> Path:
        return self.testbed.directory / name

    def encoded(self, name: str) -> str:
        return base64.b64encode(self.file(name).read_bytes()).decode()

    def openssl(self, *arguments: str) -> None:
        subprocess.run(["openssl", *arguments], cwd=self.testbed.directory, check=True, capture_output=True)

    def certify(self, name: str, subject: str, *extensions: str) -> None:
        key = ["-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-keyout", f"{name}.key"]
        signer = [] if name == "ca" else ["-CA", "ca.crt", "-CAkey", "ca.key"]
        added = [word for extension in extensions for word in ("-addext", extension)]
        self.openssl("req", "-x509", *key, "-out", f"{name}.crt", "-subj", subject, *signer, *added)

    def serve(self, handler: type[BaseHTTPRequestHandler]) -> None:
        """Starts a server for the control plane to call, with a certificate of `ca.crt`."""
        tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        tls.load_cert_chain(self.file("server.crt"), self.file("server.key"))
        self.mock = QuietServer(("", MOCK_PORT), handler)
        self.mock.socket = tls.wrap_socket(self.mock.socket, server_side=True, do_handshake_on_connect=False)
        Thread(target=self.mock.serve_forever, daemon=True).start()

    def wait_until_ready(self) -> None:
        wait("the API is ready", lambda: self.api("GET", "/api/v1/namespaces/default"))

    def stop(self) -> None:
        if self.mock:
            self.mock.shutdown()
            self.mock.server_close()
        self.testbed.run("down")

    @abstractmethod
    def change_leader(self) -> None:
        """Kills the process that runs the controllers and the scheduler. A single master starts again."""


class QuietServer(ThreadingHTTPServer):
    request_queue_size = 64

    def handle_error(self, request: object, client_address: object) -> None:
        """Clients may close their connections at any time."""


class JsonHandler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def read_json(self) -> Json:
        return json.loads(self.rfile.read(int(self.headers.get("Content-Length", 0))) or "null")

    def respond(self, code: int, body: Json) -> None:
        text = json.dumps(body).encode()
        self.wfile.write(f"HTTP/1.1 {code} -\r\nContent-Type: application/json\r\nContent-Length: {len(text)}\r\n\r\n".encode() + text)


class Xebec(ControlPlane):
    def __init__(self, settings: Settings, program: Path) -> None:
        super().__init__(settings)
        flags = ["disable=local-storage", "disable=servicelb", "cluster-cidr=10.64.0.0/12"]
        # The recordings are of this version.
        flags.append("kubernetes-version=1.36")
        flags += [f"{name}={value}" for name, value in settings.flags.items()]
        if settings.scheduler:
            flags.append(f"scheduler-config={self.file('scheduler.yaml')}")
        if not settings.has_controllers:
            flags.append("controllers=node-ipam-controller")
        where = f"--address={ADDRESS}" if settings.masters == 1 else f"--masters={settings.masters}"
        self.testbed.up(program, where, *(f"--server-flag=--{flag}" for flag in flags), wrapper=self.in_zone)
        self.api = Client(self.testbed.kubeconfig())
        self.wait_until_ready()

    def leader(self) -> str:
        lease = self.api("GET", "/apis/coordination.k8s.io/v1/namespaces/kube-system/leases/kube-controller-manager")
        return str(lease["spec"]["holderIdentity"])

    def change_leader(self) -> None:
        if self.settings.masters == 1:
            self.testbed.stop("master-1", kill=True)
            self.testbed.run("start", "master-1", wrapper=self.in_zone)
            self.wait_until_ready()
            return
        holder = self.leader()
        masters = [f"master-{number + 1}" for number in range(self.settings.masters)]
        leader = next(master for master in masters if master in holder)
        self.api.kubeconfig = self.testbed.kubeconfig(next(master for master in masters if master != leader))
        self.testbed.stop(leader, kill=True)
        wait("another master leads", lambda: self.leader() != holder)


class Upstream(ControlPlane):
    def __init__(self, settings: Settings) -> None:
        super().__init__(settings)
        self.openssl("genrsa", "-out", "service-account.key", "2048")
        self.certify("admin", "/CN=admin/O=system:masters", "basicConstraints=CA:FALSE")
        cluster = {"server": f"https://{ADDRESS}:6443", "certificate-authority-data": self.encoded("ca.crt")}
        user = {"client-certificate-data": self.encoded("admin.crt"), "client-key-data": self.encoded("admin.key")}
        kubeconfig = {
            "current-context": "c",
            "contexts": [{"name": "c", "context": {"cluster": "c", "user": "u"}}],
            "clusters": [{"name": "c", "cluster": cluster}],
            "users": [{"name": "u", "user": user}],
        }
        self.file("kubeconfig").write_text(json.dumps(kubeconfig))
        self.api = Client(self.file("kubeconfig"))
        self.testbed.start("etcd", TOOLS / "etcd-3.4/etcd", f"--data-dir={self.file('etcd')}")
        self.start_api_server()
        wait("the API is ready", lambda: self.api("GET", "/readyz"))
        self.wait_until_ready()
        if settings.has_controllers:
            self.start_controllers()

    @staticmethod
    def version() -> str:
        return subprocess.check_output([UPSTREAM / "kube-apiserver", "--version"], text=True).strip()

    def flags(self, of_api_server: bool) -> list[str]:
        flags = {name: value for name, value in self.settings.flags.items() if name != "service-cidr"}
        return [f"--{name}={value}" for name, value in flags.items() if name.startswith("default-") == of_api_server]

    def start(self, program: str, *flags: str) -> None:
        self.testbed.start(program, *self.in_zone, UPSTREAM / program, *flags)

    def start_api_server(self) -> None:
        self.start(
            "kube-apiserver",
            # WatchList needs a newer etcd.
            f"--feature-gates=WatchList=false,{GATES}",
            "--etcd-servers=http://127.0.0.1:2379",
            f"--advertise-address={ADDRESS}",
            "--endpoint-reconciler-type=none",
            f"--tls-cert-file={self.file('server.crt')}",
            f"--tls-private-key-file={self.file('server.key')}",
            f"--client-ca-file={self.file('ca.crt')}",
            "--authorization-mode=Node,RBAC",
            f"--service-cluster-ip-range={self.settings.flags.get('service-cidr', '10.43.0.0/16')}",
            "--service-account-issuer=https://kubernetes.default.svc",
            f"--service-account-key-file={self.file('service-account.key')}",
            f"--service-account-signing-key-file={self.file('service-account.key')}",
            *self.flags(of_api_server=True),
        )

    def start_controllers(self) -> None:
        client = [f"--kubeconfig={self.file('kubeconfig')}", "--secure-port=0", "--leader-elect=false", f"--feature-gates={GATES}"]
        client += ["--kube-api-qps=500", "--kube-api-burst=500"]
        keys = [f"--root-ca-file={self.file('ca.crt')}", f"--service-account-private-key-file={self.file('service-account.key')}"]
        if "cluster-signing-duration" in self.settings.flags:
            keys += [f"--cluster-signing-cert-file={self.file('ca.crt')}", f"--cluster-signing-key-file={self.file('ca.key')}"]
        self.start("kube-controller-manager", *client, *keys, *self.flags(of_api_server=False))
        configuration = [f"--config={self.file('scheduler.yaml')}"] if self.settings.scheduler else []
        # At this level it logs the score of each node.
        self.start("kube-scheduler", *client, "--vmodule=schedule_one=10", *configuration)

    def change_leader(self) -> None:
        for program in ("kube-controller-manager", "kube-scheduler"):
            self.testbed.stop(program, kill=True)
        self.start_controllers()
