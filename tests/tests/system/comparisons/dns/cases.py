"""The Services, the ConfigMap `coredns-custom` and the queries of the comparison with CoreDNS."""

from testbed import ADDRESS, Json

HTTP = {"name": "http", "port": 80}
PORTS = [HTTP, {"name": "quic", "port": 443, "protocol": "UDP"}]


def endpoint(address: str, hostname: str | None = None, ready: bool = True) -> Json:
    return {"addresses": [address], "hostname": hostname, "conditions": {"ready": ready}}


def alias(target: str) -> tuple[Json, list[Json]]:
    return {"type": "ExternalName", "externalName": target}, []


HEADLESS = {"clusterIP": "None", "ports": [HTTP]}
# Each Service's spec and endpoints, in the namespace `default`.
SERVICES: dict[str, tuple[Json, list[Json]]] = {
    "web": ({"clusterIP": "10.43.0.80", "ports": PORTS}, [endpoint("10.42.9.1"), endpoint("10.42.9.2", "web-1")]),
    "unnamed": ({"clusterIP": "10.43.0.81", "ports": [{"port": 80}]}, []),
    "db": (HEADLESS, [endpoint("10.42.9.10", "db-0"), endpoint("10.42.9.11"), endpoint("10.42.9.12", "db-2", ready=False)]),
    "six": (HEADLESS, [endpoint("fd00:42::1", "six-0"), endpoint("fd00:42::2")]),
    "portless": ({"clusterIP": "None"}, [endpoint("10.42.9.20", "one")]),
    "unready": (HEADLESS, [endpoint("10.42.9.30", ready=False)]),
    "forty": (HEADLESS, [endpoint(f"10.42.10.{number}") for number in range(1, 41)]),
    "hundred": (HEADLESS, [endpoint(f"10.42.11.{number}") for number in range(1, 101)]),
    "outside": alias("far.test"),
    "inside": alias("web.default.svc.cluster.local"),
    "dangling": alias("missing.test"),
}

CUSTOM = {
    "zones.server": f"""
stub.test:53 {{
    errors
    cache 30
    forward . {ADDRESS}
}}
lab.example:53 {{
    file /etc/coredns/custom/lab.db
}}
home.example:53 {{
    hosts {{
        192.0.2.7 nas.home.example
        2001:db8::7 nas.home.example
    }}
}}
east.internal:53 {{
    kubernetes east.internal {{
        pods insecure
    }}
}}
""",
    "lab.db": """
@        3600 IN SOA   ns hostmaster 1 7200 1800 86400 30
@        3600 IN MX    10 mail
mail     3600 IN A     192.0.2.25
www      3600 IN CNAME mail
*.apps   3600 IN A     192.0.2.80
a.b      3600 IN TXT   "text"
sub      3600 IN NS    ns.elsewhere.test.
""",
    "names.override": r"""
rewrite name git.example web.default.svc.cluster.local
rewrite name mirror.example far.test
rewrite name host.example master-1
rewrite stop {
    name regex (.*)\.apps\.example {1}.default.svc.cluster.local
    answer name (.*)\.default\.svc\.cluster\.local {1}.apps.example
}
template IN A ip.example {
    match ^ip-(?P<last>[0-9]+)\.ip\.example\.$
    answer "{{ .Name }} 20 IN A 192.0.2.{{ .Group.last }}"
    fallthrough
}
template ANY ANY blocked.test {
    rcode NXDOMAIN
}
""",
}

# Lines with an argument that takes no effect, each with the text that its Event must quote.
IGNORED = {
    "cache 300": "cache 300",
    "cache 30 one.example": "cache 30 one.example",
    "loadbalance weighted weights": "loadbalance weighted weights",
    "prometheus :9253": "prometheus :9253",
    "kubernetes {\n pods verified\n }": "pods verified",
    f"forward . {ADDRESS} {{\n max_fails 5\n }}": "max_fails 5",
    f"template IN A {{\n upstream {ADDRESS}\n }}": f"upstream {ADDRESS}",
}

# A name that ends in `.svc` is in the cluster's domain. `messages.encode_query` describes the options.
QUERIES = f"""
A web.default.svc +ttl
A WEB.Default.svc
AAAA web.default.svc +ttl
TXT web.default.svc
HTTPS web.default.svc
CNAME web.default.svc
ANY web.default.svc
SRV web.default.svc
SRV _http._tcp.web.default.svc +ttl
SRV _quic._udp.web.default.svc
SRV _http._udp.web.default.svc
SRV _other._tcp.web.default.svc
A _http._tcp.web.default.svc
SRV _tcp.web.default.svc
A web-1.web.default.svc
A 10-42-9-1.web.default.svc
SRV unnamed.default.svc
A missing.default.svc +ttl
TXT missing.default.svc
A web.missing.svc
A web.default.svc.default.svc
A web.default.cluster.local
A db.default.svc
AAAA db.default.svc
SRV db.default.svc
SRV _http._tcp.db.default.svc
A db-0.db.default.svc
AAAA db-0.db.default.svc
SRV db-0.db.default.svc
A db-2.db.default.svc
A 10-42-9-10.db.default.svc
A 10-42-9-11.db.default.svc
AAAA six.default.svc
AAAA six-0.six.default.svc
AAAA fd00-42--2.six.default.svc
A portless.default.svc
SRV portless.default.svc
A one.portless.default.svc
A unready.default.svc
A outside.default.svc
AAAA outside.default.svc
CNAME outside.default.svc
SRV outside.default.svc
A inside.default.svc
A dangling.default.svc
A 10-42-9-1.default.pod.cluster.local
AAAA fd00-42--1.default.pod.cluster.local
A 10-42-9-1.missing.pod.cluster.local
A nonsense.default.pod.cluster.local
A default.svc
A kube-public.svc
A missing.svc
A svc.cluster.local
A cluster.local
SOA cluster.local
NS cluster.local
TXT dns-version.cluster.local
PTR 10.43.0.80 +ttl
PTR 10.42.9.1
PTR 10.42.9.2
PTR 10.42.9.10
PTR 10.42.9.11
PTR 10.42.9.12
PTR fd00:42::1
PTR 192.0.2.200
A master-1 +ttl
AAAA master-1
PTR {ADDRESS}
A one.test +ttl
AAAA one.test
A missing.test
A refused.test
A many3.test
A forty.default.svc
A forty.default.svc +edns
A hundred.default.svc +edns
A hundred.default.svc +tcp
A many80.test +edns
A many80.test +tcp
A web.default.svc +dnssec
A web.default.svc +subnet0
A web.default.svc +edns1
A web.default.svc +cut
A web.default.svc +status
A unnamed.default.svc +flags
A two.test +flags
A host.stub.test
A mail.lab.example +ttl
AAAA mail.lab.example
MX lab.example
A www.lab.example
A shop.apps.lab.example
TXT a.b.lab.example
A b.lab.example
A missing.lab.example
A host.sub.lab.example
A nas.home.example +ttl
AAAA nas.home.example
A missing.home.example
A web.default.svc.east.internal
SRV _http._tcp.web.default.svc.east.internal
A missing.default.svc.east.internal
A git.example
A mirror.example
A host.example
A web.apps.example
A ip-9.ip.example +ttl
A other.ip.example
A ads.blocked.test
""".strip().splitlines()
