//! The machines of one column of the table: two nodes with their pods, and two other machines on their LAN.

use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::Value;
use tests::{Firewalld, Host, Kubectl, Machine, Network, Process, binary, eventually, ready_nodes, run, token};

/// The timeout for one step on a busy machine.
pub const TIMEOUT: Duration = Duration::from_secs(120);
pub const NODES: [&str; 2] = ["first", "second"];
/// A port that every machine serves, and that no firewall opens.
pub const UNOPENED_PORT: u16 = 9000;
/// A port that every node serves, and that a firewall may deny by its number.
pub const DENIED_PORT: u16 = 9001;
/// The size of every page: enough for many full packets.
const PAGE_BYTES: usize = 50_000;

/// The addresses of one IP family.
#[derive(PartialEq)]
pub struct Family {
    pub name: &'static str,
    /// What nftables calls the family, and how the name of its iptables begins.
    pub ip: &'static str,
    pub lan: &'static str,
    pub pods: &'static str,
    services: &'static str,
    /// An address of the LAN without its last number.
    prefix: &'static str,
}

pub const IPV4: Family = Family {
    name: "ipv4",
    ip: "ip",
    lan: "172.31.0.0/24",
    pods: "10.42.0.0/16",
    services: "10.43.0.0/16",
    prefix: "172.31.0.",
};
pub const IPV6: Family = Family {
    name: "ipv6",
    ip: "ip6",
    lan: "fd00:31::/64",
    pods: "fd42::/56",
    services: "fd43::/112",
    prefix: "fd00:31::",
};

impl Family {
    pub fn of(&self, host: &Host) -> String {
        format!("{}{}", self.prefix, host.address.octets()[3])
    }

    /// Returns the address of the test's own process, which is the outside client.
    pub fn outside(&self) -> String {
        format!("{}1", self.prefix)
    }

    /// Returns the address of this family among several, which spaces separate.
    pub fn among(&self, addresses: &str) -> Result<String> {
        let is_own = |address: &&str| address.parse::<IpAddr>().is_ok_and(|ip| ip.is_ipv6() == (*self == IPV6));
        let own = addresses.split_whitespace().find(is_own);
        Ok(own.with_context(|| format!("no {} address in {addresses:?}", self.name))?.to_owned())
    }
}

pub struct Site {
    pub families: &'static [Family],
    pub kubectl: Kubectl,
    pub nodes: [Machine; 2],
    /// A machine that the owner of the nodes denies.
    pub stranger: Host,
    pub firewalld: Firewalld,
    _servers: Vec<Process>,
    _pages: tempfile::TempDir,
    _network: Network,
}

pub fn sh(host: &Host, script: &str) -> Result<String> {
    run(host.command("sh").args(["-ec", script]), "")?.ok().with_context(|| script.to_owned())
}

/// Returns a pod that serves the page `/NAME`.
fn pod(name: &str, node: &str) -> String {
    format!(
        "
apiVersion: v1
kind: Pod
metadata: {{name: {name}, labels: {{app: {name}}}}}
spec:
  nodeName: {node}
  terminationGracePeriodSeconds: 1
  containers:
  - name: web
    image: xebec-example:1
    command: [sh, -c, 'head -c {PAGE_BYTES} /dev/zero >/tmp/{name}; exec httpd -f -p 8080 -h /tmp -r {name}']
---"
    )
}

fn load_balancer(name: &str, port: u16) -> String {
    format!(
        "
apiVersion: v1
kind: Service
metadata: {{name: {name}}}
spec: {{type: LoadBalancer, selector: {{app: {name}}}, ipFamilyPolicy: PreferDualStack, ports: [{{port: {port}, targetPort: 8080}}]}}
---"
    )
}

/// Returns the path of the network namespace of a pod that [`pod`] has described.
pub fn namespace_of(pod: &str) -> Result<PathBuf> {
    let end = format!("\0-r\0{pod}\0");
    let is_server = |process: &PathBuf| {
        std::fs::read(process.join("cmdline")).is_ok_and(|arguments| arguments.ends_with(end.as_bytes()))
    };
    let server = std::fs::read_dir("/proc")?.flatten().map(|entry| entry.path()).find(is_server);
    Ok(server.with_context(|| format!("the pod {pod} does not run"))?.join("ns/net"))
}

fn serve(mut busybox: Command, port: u16, pages: &Path) -> Result<Process> {
    busybox.args(["httpd", "-f", "-p", &port.to_string(), "-h"]).arg(pages);
    Process::start_quietly(&mut busybox, &pages.join("log"))
}

impl Site {
    pub fn start(backend: &str, families: &'static [Family]) -> Result<Site> {
        let (network, firewalld, pages) = (Network::new()?, Firewalld::install()?, tempfile::tempdir()?);
        let host = |last| {
            let host = network.host(last)?;
            if families.contains(&IPV6) {
                network.enable_ipv6(&host)?;
            }
            if !families.contains(&IPV4) {
                host.ip("-4 address flush eth0")?;
            }
            anyhow::Ok(host)
        };
        let start = |host, role, name, flags: &[String]| {
            let mut machine = Machine::prepare(binary()?, host, role, name, flags)?;
            machine.arguments.retain(|flag| !flag.starts_with("--node-ip="));
            machine.environment.push(("PATH".into(), firewalld.path()?));
            machine.spawn().map(|()| machine)
        };
        let ranges = |range: fn(&Family) -> &str| Vec::from_iter(families.iter().map(range)).join(",");
        let flags = [
            format!("--network-backend={backend}"),
            format!("--cluster-cidr={}", ranges(|family| family.pods)),
            format!("--service-cidr={}", ranges(|family| family.services)),
        ];
        let mut first = start(host(10)?, "server", NODES[0], &flags)?;
        let kubectl = first.kubectl()?;
        let token = eventually("a token is created", TIMEOUT, || token(&first.kubeconfig(), &["create"]))?;
        let api = std::net::SocketAddr::new(families[0].of(&first.host).parse()?, 6443);
        let flags = [format!("--server=https://{api}"), format!("--token={}", token.trim())];
        let nodes = [first, start(host(11)?, "agent", NODES[1], &flags)?];
        let stranger = host(30)?;

        std::fs::write(pages.path().join("machine"), vec![0; PAGE_BYTES])?;
        let mut servers = vec![serve(Command::new("busybox"), UNOPENED_PORT, pages.path())?];
        for host in nodes.iter().map(|node| &node.host).chain([&stranger]) {
            for port in [UNOPENED_PORT, DENIED_PORT] {
                servers.push(serve(host.command("busybox"), port, pages.path())?);
            }
        }
        let site =
            Site { families, kubectl, nodes, stranger, firewalld, _servers: servers, _pages: pages, _network: network };
        site.create_pods().map(|()| site)
    }

    /// Gives each node the pods `client-NODE` and `web-NODE`, and the latter a Service of its name.
    fn create_pods(&self) -> Result<()> {
        ready_nodes(&self.kubectl, NODES.len())?;
        for (node, port) in NODES.into_iter().zip(80..) {
            let (client, web) = (format!("client-{node}"), format!("web-{node}"));
            let objects = pod(&client, node) + &pod(&web, node) + &load_balancer(&web, port);
            eventually("the pods are accepted", TIMEOUT, || self.kubectl.run_with("apply -f -", &objects))?;
        }
        self.kubectl.run("wait pods --all --for=condition=Ready --timeout=120s").map(drop)
    }

    pub fn get(&self, object: &str, path: &str) -> Result<String> {
        self.kubectl.run(&format!("get {object} -o jsonpath={{{path}}}"))
    }

    /// Returns the problems that `xebec status` lists, one on each line.
    pub fn problems(&self) -> Result<String> {
        let mut command = Command::new(binary()?);
        let output = run(command.args(["status", "-o", "json", "--kubeconfig"]).arg(self.kubectl.kubeconfig()), "")?;
        let status: Value = serde_json::from_str(&output.stdout).with_context(|| output.stderr.clone())?;
        let problems = status["problems"].as_array().with_context(|| status.to_string())?;
        ensure!(output.success == problems.is_empty(), "the exit status does not agree with {status}");
        Ok(problems
            .iter()
            .map(|it| format!("{} {}: {} {}\n", it["source"], it["check"], it["cause"], it["fix"]))
            .collect())
    }
}
