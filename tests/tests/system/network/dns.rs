//! Tests that the built-in cluster DNS applies the ConfigMap `coredns-custom` and the flag `--resolv-conf`, and that it leaves DNS queries
//! to the pods of a `kube-dns` Service that has a selector. Needs root.

use std::time::Duration;

use anyhow::{Result, ensure};
use serde_json::json;
use tests::{Machine, Network, Process, binary, contains, eventually, ready_nodes, run};

/// The timeout for each condition that these tests wait for. It is long enough for a busy machine.
const TIMEOUT: Duration = Duration::from_secs(90);

const CUSTOM: &str = r#"
apiVersion: v1
kind: ConfigMap
metadata: {name: coredns-custom, namespace: kube-system}
data:
  lab.server: |
    lab.example:53 {
      whoami
      file /etc/coredns/custom/lab.db
    }
  lab.db: |
    @       IN SOA ns hostmaster 1 7200 1800 86400 30
    *.apps  IN A   192.0.2.80
  names.override: rewrite name api.example kubernetes.default.svc.cluster.local
"#;

/// A test DNS server that resolves every name to 192.0.2.9.
const RESOLVER: &str = "
import socket
s = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
s.bind(('127.0.0.2', 53))
while True:
    query, client = s.recvfrom(512)
    question = query[12:query.index(0, 12) + 5]
    record = bytes.fromhex('c00c 0001 0001 00000001 0004 c0000209')
    s.sendto(query[:2] + bytes.fromhex('8180 0001 0001 0000 0000') + question + record, client)
";

/// A resolver on port 853 that resolves every name to 192.0.2.10. Its argument is the file of its certificate and key.
const TLS_RESOLVER: &str = "
import socketserver, ssl, sys
context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
context.load_cert_chain(sys.argv[1])
class Handler(socketserver.BaseRequestHandler):
    def handle(self):
        tls = context.wrap_socket(self.request, server_side=True)
        while query := tls.recv(512)[2:]:
            question = query[12:query.index(0, 12) + 5]
            record = bytes.fromhex('c00c 0001 0001 00000001 0004 c000020a')
            response = query[:2] + bytes.fromhex('8180 0001 0001 0000 0000') + question + record
            tls.sendall(len(response).to_bytes(2, 'big') + response)
socketserver.ThreadingTCPServer(('127.0.0.2', 853), Handler).serve_forever()
";

fn sh(machine: &Machine, script: &str) -> Result<String> {
    run(machine.host.command("sh").args(["-ec", script]), "")?.ok()
}

fn look_up(machine: &Machine, name: &str) -> Result<String> {
    sh(machine, &format!("busybox nslookup -type=a {name}. 10.43.0.10"))
}

fn resolves(machine: &Machine, name: &str, address: &str) -> Result<()> {
    eventually(name, TIMEOUT, || contains(&look_up(machine, name)?, &format!("Address: {address}\n")))
}

/// The id of the machine's DNS process.
fn dns_process(machine: &Machine) -> Result<String> {
    let agent = machine.data_dir().canonicalize()?.join("agent");
    let line = format!("^xebec-dns cluster-dns --agent-dir={} ", agent.display());
    Ok(run(std::process::Command::new("pgrep").args(["-f", &line]), "")?.stdout)
}

#[test]
fn custom_dns_names_resolve_even_without_a_master() -> Result<()> {
    let (network, files) = (Network::new()?, tempfile::tempdir()?);
    let (first, second) = (network.host(10)?, network.host(11)?);
    let resolv_conf = files.path().join("resolv.conf");
    std::fs::write(&resolv_conf, "nameserver 127.0.0.2\n")?;
    let log = files.path().join("resolver.log");
    let _resolver = Process::start(second.command("python3").args(["-c", RESOLVER]), &log)?;
    let server = format!("--server=https://{}:6443", first.address);
    let advertise = format!("--advertise-address={}", first.address);
    let mut master = Machine::start(first, "server", "master", &[advertise])?;
    let kubectl = master.kubectl()?;
    ready_nodes(&kubectl, 1)?;
    let token = tests::token(&master.kubeconfig(), &["create"])?;
    let flags = [server, format!("--token={}", token.trim()), format!("--resolv-conf={}", resolv_conf.display())];
    let mut worker = Machine::start(second, "agent", "worker", &flags)?;
    ready_nodes(&kubectl, 2)?;
    resolves(&worker, "far.example", "192.0.2.9")?;

    kubectl.run_with("apply -f -", CUSTOM)?;
    resolves(&master, "api.example", "10.43.0.1")?;
    resolves(&worker, "shop.apps.lab.example", "192.0.2.80")?;
    eventually("one Event, and metrics", TIMEOUT, || {
        let events = kubectl.run("-n kube-system events --for configmap/coredns-custom --no-headers")?;
        contains(&events, r#"lab.server, line 2: "whoami" is ignored"#)?;
        ensure!(events.lines().count() == 1, "{events}");
        let metrics = kubectl.run("get --raw /api/v1/nodes/worker/proxy/metrics")?;
        contains(&metrics, r#"coredns_dns_responses_total{server="dns://:53",zone="lab.example.",rcode="NOERROR"}"#)
    })?;

    // Nobody answers at the address now, which must not count against the node's own process.
    let process = dns_process(&worker)?;
    let select = |selector: &str| {
        let patch = format!(r#"{{"spec":{{"selector":{selector}}}}}"#);
        kubectl.run(&format!("-n kube-system patch service kube-dns -p {patch}"))
    };
    select(r#"{"app":"none"}"#)?;
    eventually("the address is the Service's", TIMEOUT, || {
        ensure!(look_up(&worker, "api.example").is_err());
        Ok(())
    })?;
    #[allow(clippy::disallowed_methods, reason = "time for the agent to do what it must not")]
    std::thread::sleep(Duration::from_secs(7));
    select("null")?;
    resolves(&worker, "api.example", "10.43.0.1")?;
    ensure!(dns_process(&worker)? == process);

    master.kill()?;
    worker.process.take().map_or(Ok(()), |agent| agent.stop())?;
    sh(&worker, &format!("kill -KILL {process}"))?;
    worker.spawn()?;
    resolves(&worker, "shop.apps.lab.example", "192.0.2.80")
}

#[test]
fn names_that_coredns_custom_protects_go_over_tls_or_fail() -> Result<()> {
    let (network, files) = (Network::new()?, tempfile::tempdir()?);
    let (host, path) = (network.host(10)?, |name: &str| files.path().join(name));
    let made = rcgen::generate_simple_self_signed(["dns.example".to_owned()])?;
    std::fs::write(path("tls.pem"), made.cert.pem() + &made.signing_key.serialize_pem())?;
    std::fs::write(path("resolv.conf"), "nameserver 127.0.0.2\n")?;
    let _plain = Process::start(host.command("python3").args(["-c", RESOLVER]), &path("plain.log"))?;
    let _tls =
        Process::start(host.command("python3").args(["-c", TLS_RESOLVER]).arg(path("tls.pem")), &path("tls.log"))?;
    let flags =
        [format!("--advertise-address={}", host.address), format!("--resolv-conf={}", path("resolv.conf").display())];
    let mut master = Machine::start(host, "server", "master", &flags)?;
    let kubectl = master.kubectl()?;
    ready_nodes(&kubectl, 1)?;
    resolves(&master, "far.example", "192.0.2.9")?;
    let configure = |overrides: &str| {
        let metadata = json!({"name": "coredns-custom", "namespace": "kube-system"});
        let data = json!({"a.override": overrides, "ca.pem": made.cert.pem()});
        let config_map = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata, "data": data});
        kubectl.run_with("apply -f -", &config_map.to_string())
    };
    let forward = |name: &str| format!("forward . tls://127.0.0.2 {{\ntls_servername {name}\ntls ca.pem\n}}");
    let status = || {
        let output = run(master.host.command(binary()?).env("KUBECONFIG", master.kubeconfig()).arg("status"), "")?;
        anyhow::Ok(output.stdout + &output.stderr)
    };

    configure(&forward("dns.example"))?;
    resolves(&master, "far.example", "192.0.2.10")?;
    configure(forward("dns.example").trim_end_matches('}'))?;
    eventually("a typing error fails the check", TIMEOUT, || contains(&status()?, "its last valid text is used"))?;
    resolves(&master, "uncached.example", "192.0.2.10")?;

    for closed in [forward("other.example"), "acl {\nblock net 10.42.9.0/24\n}".to_owned()] {
        configure(&forward("dns.example"))?;
        resolves(&master, "far.example", "192.0.2.10")?;
        configure(&closed)?;
        let script = "busybox nslookup -type=a far.example. 10.43.0.10 2>&1 || true";
        eventually(&closed, TIMEOUT, || contains(&sh(&master, script)?, "SERVFAIL"))?;
        resolves(&master, "kubernetes.default.svc.cluster.local", "10.43.0.1")?;
    }
    eventually("the check fails", TIMEOUT, || contains(&status()?, "a.override, line 1: acl is not supported"))?;
    ready_nodes(&kubectl, 1)?;
    configure("")?;
    eventually("the check passes", TIMEOUT, || {
        ensure!(!status()?.contains("coredns-custom"));
        Ok(())
    })
}
