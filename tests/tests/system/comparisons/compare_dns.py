"""compare_dns.py XEBEC IMAGES: sends the same queries to the cluster DNS and to CoreDNS, which is configured as k3s configures it."""

import re
import subprocess
import tempfile
from pathlib import Path

from comparison import Difference, Outcomes, conclude, recorded, rows
from dns.cases import CUSTOM, IGNORED, QUERIES, SERVICES
from dns.messages import ask, start_resolver
from one_master import TIMEOUT_SECONDS, logs_on_error, start_master
from testbed import ADDRESS, Api, Testbed, wait, within

HERE = Path(__file__).parent
CLUSTER_DNS, COREDNS = ("10.43.0.10", 53), ("127.0.0.1", 1053)
CONFIG_MAPS = "/api/v1/namespaces/kube-system/configmaps"
# k3s' directives that affect responses.
COREFILE = """
.:53 {
    kubernetes cluster.local in-addr.arpa ip6.arpa {
        pods insecure
        fallthrough in-addr.arpa ip6.arpa
    }
    hosts /etc/coredns/custom/NodeHosts {
        ttl 60
        fallthrough
    }
    forward . /etc/resolv.conf
    cache 30
    loadbalance
    import /etc/coredns/custom/*.override
}
import /etc/coredns/custom/*.server
"""

NO_DATA = "NOERROR; authority: cluster.local. SOA ns.dns.cluster.local. 5"
NO_NAME = NO_DATA.replace("NOERROR", "NXDOMAIN")
OUTSIDE = "NOERROR; answer: {}.default.svc CNAME {}.test.; authority: . SOA ns.test. 300"
DIFFERENCES = [
    Difference("Namespaces", "A kube-public.svc", NO_NAME),
    Difference("Namespaces", "A 10-42-9-1.missing.pod.*", "NOERROR; answer: 10-42-9-1.missing.pod.cluster.local. A 10.42.9.1"),
    Difference("NXDOMAIN", "TXT missing.default.svc", NO_NAME),
    Difference("NXDOMAIN", "SRV _tcp.web.default.svc", NO_DATA),
    Difference("ExternalName Services", "(AAAA|SRV) outside.default.svc", OUTSIDE.format("outside", "far")),
    Difference("ExternalName Services", "A dangling.default.svc", OUTSIDE.format("dangling", "missing")),
    Difference("The type ANY", "ANY web.default.svc", "NOERROR; answer: web.default.svc A 10.43.0.80"),
    Difference("The NS record of the cluster's domain", "NS cluster.local", "NOERROR; answer: cluster.local. NS ns.dns.cluster.local."),
    Difference("UDP responses above 1232 bytes", r"A (hundred.default.svc|many80.test) \+edns", "NOERROR; truncated; EDNS; answer: some"),
    Difference("The flag RA (recursion available)", r"A unnamed.default.svc \+flags", "aa rd ra"),
    Difference("MX records of a `file`", "MX lab.example", "NOERROR; answer: lab.example. MX 10 mail.lab.example."),
    Difference("A server block without `cache`", r"A nas.home.example \+ttl", "NOERROR; answer: nas.home.example. 30 A 192.0.2.7"),
    Difference("A further zone of the directive `kubernetes`", "A missing.*.east.internal", NO_NAME.replace("cluster.local.", "east.internal.", 1)),
    Difference(
        "A further zone of the directive `kubernetes`",
        "SRV .*.east.internal",
        "NOERROR; answer: _http._tcp.web.default.svc.east.internal. SRV 0 100 80 web.default.svc; additional: web.default.svc A 10.43.0.80",
    ),
]


def create_objects(api: Api) -> None:
    for name, (spec, endpoints) in SERVICES.items():
        api.send("POST", "/api/v1/namespaces/default/services", {"metadata": {"name": name}, "spec": spec})
        if endpoints:
            family = "IPv6" if ":" in endpoints[0]["addresses"][0] else "IPv4"
            metadata = {"name": name, "labels": {"kubernetes.io/service-name": name}}
            endpoint_slice = {"metadata": metadata, "addressType": family, "ports": spec.get("ports", []), "endpoints": endpoints}
            api.send("POST", "/apis/discovery.k8s.io/v1/namespaces/default/endpointslices", endpoint_slice)
    api.send("POST", CONFIG_MAPS, {"metadata": {"name": "coredns-custom"}, "data": CUSTOM})


def ask_all(server: tuple[str, int]) -> Outcomes:
    """Begins when the server knows the last object of each kind. A failure is tried again, since the resolver may have been slow."""
    last = ["A hundred.default.svc", "CNAME dangling.default.svc", "A db.default.svc.east.internal", "A master-1"]

    def outcome(query: str) -> str:
        attempts = (ask(server, re.sub(r"\.svc( |$)", r".svc.cluster.local\1", query)) for _ in range(3))
        return next((found for found in attempts if found != "SERVFAIL"), "SERVFAIL")

    within(60, lambda: all("answer" in outcome(f"{query} +tcp") for query in last), ignoring=[OSError])
    return {query: outcome(query) for query in QUERIES}


def events_about(api: Api, data: dict[str, str]) -> str:
    """The messages of all Events about this version of the ConfigMap."""
    # Its Event is the last one.
    last = "z-unused"
    config_map = {"metadata": {"name": "coredns-custom"}, "data": {**data, last: ""}}
    version = api.json("PUT", f"{CONFIG_MAPS}/coredns-custom", config_map)["metadata"]["resourceVersion"]

    def messages() -> list[str]:
        events = api.json("GET", "/api/v1/namespaces/kube-system/events?fieldSelector=involvedObject.name=coredns-custom")["items"]
        return [event["message"] for event in events if event["metadata"]["name"].startswith(f"coredns-custom.{version}.")]

    wait("the Events", lambda: any(message.startswith(last) for message in messages()), seconds=TIMEOUT_SECONDS)
    return "\n".join(message for message in messages() if not message.startswith(last))


def events(api: Api) -> tuple[Outcomes, Outcomes]:
    """The expected and the observed Events. What works as in CoreDNS gives none, and each ignored argument gives one."""
    observed = {"Events about the supported directives": events_about(api, CUSTOM) or "none"}
    expected = dict.fromkeys(observed, "none")
    messages = events_about(api, {"ignored.server": "\n".join(["one.example {", *IGNORED, "}"])})
    for text in IGNORED.values():
        expected[f"Event about {text}"] = "found"
        observed[f"Event about {text}"] = "found" if f'"{text}"' in messages else "missing"
    return expected, observed


def record(testbed: Testbed) -> tuple[str, Outcomes]:
    folder = Path(tempfile.mkdtemp())
    for name, text in {**CUSTOM, "Corefile": COREFILE, "NodeHosts": f"{ADDRESS} master-1\n"}.items():
        local = text.replace("/etc/coredns/custom", str(folder)).replace(":53 {", f":{COREDNS[1]} {{")
        # Outside of a pod it needs a kubeconfig.
        (folder / name).write_text(local.replace("pods insecure", f"pods insecure\nkubeconfig {testbed.kubeconfig()}"))
    testbed.start("coredns", "coredns", "-conf", folder / "Corefile")
    return subprocess.check_output(["coredns", "-version"], text=True).split()[0], ask_all(COREDNS)


def main() -> None:
    start_resolver()
    with logs_on_error() as testbed:
        api = start_master(testbed)
        create_objects(api)
        upstream = recorded(HERE / "dns/coredns.txt", lambda: record(testbed))
        xebec = ask_all(CLUSTER_DNS)
        expected, observed = events(api)
    conclude(upstream | expected, xebec | observed, DIFFERENCES, rows("dns.md", "Differences from CoreDNS"))


if __name__ == "__main__":
    main()
