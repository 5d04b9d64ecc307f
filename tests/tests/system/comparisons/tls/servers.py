"""The table of HTTPS servers, and a server that plays one of them, as an application, a webhook or a master."""

import base64
import json
import re
import socket
import ssl
import threading
import warnings
from contextlib import suppress
from dataclasses import dataclass
from functools import cache

from testbed import ADDRESS

from tls.certificates import Profile
from tls.chains import CHAINS, Chain, build

TLS_1_1, TLS_1_2, TLS_1_3 = ssl.TLSVersion.TLSv1_1, ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3
RSA = Chain(leaf=Profile(key="RSA-2048"))
OK = "HTTP/1.1 200 OK\r\n"
REST = "Content-Type: application/json\r\nConnection: close\r\nContent-Length: {length}\r\n\r\n{body}"


@dataclass(frozen=True)
class Behaviour:
    chain: Chain = CHAINS["usual"]
    version: ssl.TLSVersion = TLS_1_3
    suites: str = "ALL"
    curve: str | None = None
    alpn: tuple[str, ...] = ()
    asks_for_certificate: bool = False
    # None for a server that speaks only HTTP/2.
    response: str | None = OK + REST


SERVERS = {
    "usual": Behaviour(),
    "TLS 1.1": Behaviour(version=TLS_1_1),
    "TLS 1.2": Behaviour(version=TLS_1_2),
    "suite ChaCha20": Behaviour(RSA, TLS_1_2, "ECDHE-RSA-CHACHA20-POLY1305"),
    "suite CBC": Behaviour(RSA, TLS_1_2, "ECDHE-RSA-AES256-SHA"),
    "suite with RSA key exchange": Behaviour(RSA, TLS_1_2, "AES128-GCM-SHA256"),
    "curve P-256": Behaviour(curve="prime256v1"),
    "curve P-384": Behaviour(curve="secp384r1"),
    "curve P-521": Behaviour(curve="secp521r1"),
    "key RSA-1024": Behaviour(CHAINS["leaf RSA-1024"]),
    "key P-521": Behaviour(CHAINS["leaf P-521"]),
    "key P-521 with TLS 1.2": Behaviour(CHAINS["leaf P-521"], TLS_1_2),
    "key Ed25519": Behaviour(CHAINS["leaf Ed25519"]),
    "certificate of version 1": Behaviour(CHAINS["leaf version 1"]),
    "asks for a certificate": Behaviour(asks_for_certificate=True),
    "ALPN http/1.1": Behaviour(alpn=("http/1.1",)),
    "only HTTP/2": Behaviour(alpn=("h2",), response=None),
    "HTTP/1.0 without a length": Behaviour(response="HTTP/1.0 200 OK\r\nContent-Type: application/json\r\n\r\n{body}"),
    "no reason": Behaviour(response="HTTP/1.1 200\r\n" + REST),
    "two spaces in the status line": Behaviour(response="HTTP/1.1  200 OK\r\n" + REST),
    "early hints": Behaviour(response="HTTP/1.1 103 Early Hints\r\n\r\n" + OK + REST),
    "bare line feeds": Behaviour(response=(OK + REST).replace("\r", "")),
    "folded header": Behaviour(response=OK + "A: b;\r\n  c\r\n" + REST),
    "space before a colon": Behaviour(response=OK + "A : b\r\n" + REST),
    "space in a header's name": Behaviour(response=OK + "A B: c\r\n" + REST),
    "header without a colon": Behaviour(response=OK + "A\r\n" + REST),
    "120 headers": Behaviour(response=OK + "A: b\r\n" * 120 + REST),
    "1,200 headers": Behaviour(response=OK + "A: b\r\n" * 1200 + REST),
    "two lengths": Behaviour(response=OK + "Content-Length: 1\r\n" + REST),
}


@cache
def context(behaviour: Behaviour) -> ssl.SSLContext:
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.set_ciphers(f"{behaviour.suites}:@SECLEVEL=0")
    with warnings.catch_warnings():
        warnings.simplefilter("ignore", DeprecationWarning)
        tls.minimum_version = tls.maximum_version = behaviour.version
    tls.load_cert_chain(build(behaviour.chain).identity)
    if behaviour.curve:
        tls.set_ecdh_curve(behaviour.curve)
    if behaviour.alpn:
        tls.set_alpn_protocols(behaviour.alpn)
    if behaviour.asks_for_certificate:
        tls.verify_mode = ssl.CERT_OPTIONAL
    return tls


def respond_in_http2(connection: ssl.SSLSocket) -> None:
    """Gives each request the status 200, and no body."""
    headers, settings, ack, end_of_both, status_200 = 1, 4, 1, 5, b"\x88"

    def send(kind: int, flags: int, stream: bytes = bytes(4), payload: bytes = b"") -> None:
        connection.sendall(len(payload).to_bytes(3, "big") + bytes([kind, flags]) + stream + payload)

    with connection.makefile("rb") as reader:
        if not reader.read(24).startswith(b"PRI "):
            return
        send(settings, 0)
        while len(frame := reader.read(9)) == 9:
            reader.read(int.from_bytes(frame[:3], "big"))
            if frame[3] == settings and not frame[4] & ack:
                send(settings, ack)
            elif frame[3] == headers:
                send(headers, end_of_both, frame[5:], status_200)


class Server:
    """It listens on a port of its own for as long as the process runs."""

    def __init__(self, behaviour: Behaviour) -> None:
        self.behaviour, self.tls = behaviour, context(behaviour)
        self.bundle = build(behaviour.chain).bundle
        self.ca_bundle = base64.b64encode(self.bundle.read_bytes()).decode()
        self.listener = socket.create_server((ADDRESS, 0))
        self.port: int = self.listener.getsockname()[1]
        self.url = f"https://{ADDRESS}:{self.port}"
        # The paths of all requests.
        self.paths: list[str] = []
        # Whether a client has ended a handshake with an alert. A client that merely times out sends none.
        self.was_rejected = False
        threading.Thread(target=self.accept, daemon=True).start()

    def accept(self) -> None:
        while True:
            threading.Thread(target=self.serve, args=[self.listener.accept()[0]], daemon=True).start()

    def serve(self, plain: socket.socket) -> None:
        plain.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, True)
        try:
            connection = self.tls.wrap_socket(plain, server_side=True)
        except OSError as error:
            self.was_rejected |= "ALERT" in str(error)
            return
        with suppress(OSError), connection:
            if self.behaviour.response is None:
                respond_in_http2(connection)
            else:
                self.respond(connection, self.behaviour.response)
            connection.unwrap()

    def respond(self, connection: ssl.SSLSocket, template: str) -> None:
        with connection.makefile("rb") as reader:
            head = b"".join(iter(lambda: reader.readline() or b"\r\n", b"\r\n")).decode()
            length = re.search(r"(?i)content-length: (\d+)", head)
            request = reader.read(int(length[1])) if length else b""
        if head:
            path = head.split()[1]
            self.paths.append(path)
            body = json.dumps(self.document(path, request))
            connection.sendall(template.format(length=len(body), body=body).encode())

    def document(self, path: str, request: bytes) -> object:
        if path.startswith("/admit"):
            response = {"uid": json.loads(request)["request"]["uid"], "allowed": True}
            return {"apiVersion": "admission.k8s.io/v1", "kind": "AdmissionReview", "response": response}
        if "/cluster-info" in path:
            kubeconfig = {"clusters": [{"name": "", "cluster": {"server": self.url, "certificate-authority-data": self.ca_bundle}}]}
            return {"apiVersion": "v1", "kind": "ConfigMap", "metadata": {}, "data": {"kubeconfig": json.dumps(kubeconfig)}}
        return {}
