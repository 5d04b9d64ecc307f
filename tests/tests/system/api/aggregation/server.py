"""Serves Things, as an aggregated API server does: python3 server.py CERTIFICATE KEY CLIENT_CA. It keeps them in memory and
believes only who shows the front proxy's certificate."""
import http.server, json, ssl, sys, threading, uuid

GROUP = "things.io/v1"
RESOURCES = {"kind": "APIResourceList", "apiVersion": "v1", "groupVersion": GROUP, "resources": [
    {"name": "things", "singularName": "thing", "namespaced": True, "kind": "Thing",
     "verbs": ["create", "delete", "get", "list", "watch"]}]}
events, news = [], threading.Condition()


def held():
    """All things as they are now, by namespace and name."""
    things = {}
    for kind, thing in events:
        place = (thing["metadata"]["namespace"], thing["metadata"]["name"])
        things.pop(place, None)
        if kind != "DELETED":
            things[place] = thing
    return things


def record(kind, thing):
    with news:
        thing = json.loads(json.dumps(thing))
        thing["metadata"]["resourceVersion"] = str(len(events) + 1)
        events.append((kind, thing))
        news.notify_all()
    return thing


class Api(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def reply(self, value, code=200):
        text = json.dumps(value).encode()
        self.send_response(code)
        self.send_header("content-type", "application/json")
        self.send_header("content-length", str(len(text)))
        self.end_headers()
        self.wfile.write(text)

    def refuse(self, code, reason):
        self.reply({"kind": "Status", "apiVersion": "v1", "status": "Failure", "code": code, "reason": reason,
                    "message": "things: " + reason}, code)

    def watch(self, since):
        self.send_response(200)
        self.send_header("content-type", "application/json")
        self.send_header("transfer-encoding", "chunked")
        self.end_headers()
        while True:
            with news:
                news.wait_for(lambda: len(events) > since)
                fresh = events[since:]
            since += len(fresh)
            for kind, thing in fresh:
                line = json.dumps({"type": kind, "object": thing}).encode() + b"\n"
                self.wfile.write(b"%x\r\n%s\r\n" % (len(line), line))

    def shout(self):
        """Speaks a protocol of its own on an upgraded connection: answers a line in capitals."""
        self.send_response(101)
        self.send_header("connection", "Upgrade")
        self.send_header("upgrade", "shout")
        self.end_headers()
        self.wfile.write(self.rfile.readline().upper())
        self.close_connection = True

    def answer(self):
        body = self.rfile.read(int(self.headers.get("content-length", 0)))
        subject = dict(part[0] for part in (self.connection.getpeercert() or {}).get("subject", ()))
        if subject.get("commonName") != "front-proxy-client" or not self.headers.get("x-remote-user"):
            return self.refuse(401, "Unauthorized")
        path, _, query = self.path.partition("?")
        parts = path.strip("/").split("/")[3:]
        if not path.startswith("/apis/" + GROUP):
            return self.refuse(404, "NotFound")
        if not parts:
            return self.reply(RESOURCES)
        if self.headers.get("upgrade") == "shout":
            return self.shout()
        namespace = parts[1] if parts[0] == "namespaces" else None
        name = parts[3] if len(parts) > 3 else None
        if self.command == "POST":
            thing = json.loads(body)
            thing["metadata"].update(namespace=namespace, uid=str(uuid.uuid4()), creationTimestamp="2026-01-01T00:00:00Z")
            thing["madeBy"] = self.headers["x-remote-user"]
            return self.reply(record("ADDED", thing), 201)
        if name:
            thing = held().get((namespace, name))
            if not thing:
                return self.refuse(404, "NotFound")
            return self.reply(record("DELETED", thing) if self.command == "DELETE" else thing)
        asked = dict(pair.partition("=")[::2] for pair in query.split("&"))
        if asked.get("watch") in ("1", "true"):
            return self.watch(int(asked.get("resourceVersion") or 0))
        items = [thing for (of, _), thing in held().items() if namespace in (None, of)]
        self.reply({"kind": "ThingList", "apiVersion": GROUP, "metadata": {"resourceVersion": str(len(events))}, "items": items})

    do_GET = do_POST = do_DELETE = answer

    def log_message(self, *_):
        pass


certificate, key, client_ca = sys.argv[1:]
context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
context.load_cert_chain(certificate, key)
context.load_verify_locations(client_ca)
context.verify_mode = ssl.CERT_OPTIONAL
server = http.server.ThreadingHTTPServer(("0.0.0.0", 8443), Api)
server.socket = context.wrap_socket(server.socket, server_side=True, do_handshake_on_connect=False)
server.serve_forever()
