//! The connections that each cell of the table tries.
//!
//! A connection's name reads like `pod -> NodePort there -> pod here`. `here` is the client's node and `there` the other one. For a client
//! that is on no node, `here` is the node that it calls. Each name stands for a connection in each IP family, with each node as `here`.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use tests::{Host, eventually, run};

use super::site::{DENIED_PORT, Family, NODES, Site, TIMEOUT, UNOPENED_PORT, namespace_of, sh};

/// Long enough for one repetition of a lost packet.
const CONNECT_SECONDS: &str = "2.5";

struct Connection {
    name: String,
    /// Which of the connections of that name this is.
    case: String,
    url: String,
}

/// The addresses of a node and of its pod `web-NODE`, in one IP family.
struct Addresses {
    node: String,
    bridge: String,
    page: String,
    pod: String,
    cluster_ip: String,
    port: u16,
    node_port: u16,
}

impl Addresses {
    fn read(site: &Site, family: &Family, index: usize) -> Result<Addresses> {
        let (host, page) = (&site.nodes[index].host, format!("web-{}", NODES[index]));
        let service = format!("service/{page}");
        let listed = site.get(&service, ".status.loadBalancer.ingress[*].ip")?;
        let is_listed = |host: &Host| listed.split(' ').any(|address| address == family.of(host));
        ensure!(site.nodes.iter().all(|node| is_listed(&node.host)), "the load balancer lists {listed:?}");
        Ok(Addresses {
            node: family.of(host),
            bridge: family.among(&host.ip("-brief address show xebec0 scope global")?.replace('/', " "))?,
            pod: family.among(&site.get(&format!("pod/{page}"), ".status.podIPs[*].ip")?)?,
            cluster_ip: family.among(&site.get(&service, ".spec.clusterIPs[*]")?)?,
            port: site.get(&service, ".spec.ports[0].port")?.parse()?,
            node_port: site.get(&service, ".spec.ports[0].nodePort")?.parse()?,
            page,
        })
    }
}

/// The connections of each client, by the path of its network namespace.
#[derive(Default)]
pub struct Traffic(BTreeMap<PathBuf, Vec<Connection>>);

/// For each name, the cases that fail and those that work.
pub type Outcomes = BTreeMap<String, [Vec<String>; 2]>;

impl Traffic {
    pub fn of(site: &Site) -> Result<Traffic> {
        let mut traffic = Traffic::default();
        for family in site.families {
            let read = |index| eventually("the addresses", TIMEOUT, || Addresses::read(site, family, index));
            let both = [read(0)?, read(1)?];
            for index in 0..2 {
                let (here, there) = (&both[index], &both[1 - index]);
                sh(&site.stranger, &format!("ip route add {} via {}", here.bridge, here.node))?;
                traffic.add_cases(site, family, index, [here, there])?;
            }
        }
        Ok(traffic)
    }

    fn add_cases(&mut self, site: &Site, family: &Family, index: usize, nodes: [&Addresses; 2]) -> Result<()> {
        let clients = BTreeMap::from([
            ("pod", namespace_of(&format!("client-{}", NODES[index]))?),
            ("node", site.nodes[index].host.namespace().context("a namespace")?),
            ("stranger", site.stranger.namespace().context("a namespace")?),
            ("outside", format!("/proc/{}/ns/net", std::process::id()).into()),
        ]);
        let mut add = |client: &str, way: &str, address: &str, port: u16, page: &str| {
            let url = format!("http://{}/{page}", SocketAddr::new(address.parse()?, port));
            let (name, case) = (format!("{client} -> {way}"), format!("{} at {}", family.name, NODES[index]));
            self.0.entry(clients[client].clone()).or_default().push(Connection { name, case, url });
            anyhow::Ok(())
        };
        let places = [("here", nodes[0]), ("there", nodes[1])];
        for (place, web) in places {
            for client in ["pod", "node"] {
                add(client, &format!("pod {place}"), &web.pod, 8080, &web.page)?;
                add(client, &format!("cluster IP -> pod {place}"), &web.cluster_ip, web.port, &web.page)?;
            }
            for (client, entries) in [("pod", 2), ("node", 2), ("outside", 1), ("stranger", 1)] {
                for (at, entry) in &places[..entries] {
                    for (kind, port) in [("NodePort", web.node_port), ("load balancer", web.port)] {
                        add(client, &format!("{kind} {at} -> pod {place}"), &entry.node, port, &web.page)?;
                    }
                }
            }
        }
        let here = nodes[0];
        add("pod", "outside", &family.outside(), UNOPENED_PORT, "machine")?;
        add("pod", "stranger", &family.of(&site.stranger), UNOPENED_PORT, "machine")?;
        add("pod", "unopened port", &here.node, UNOPENED_PORT, "machine")?;
        add("pod", "denied port", &here.node, DENIED_PORT, "machine")?;
        add("outside", "unopened port", &here.node, UNOPENED_PORT, "machine")?;
        add("stranger", "unopened port of the bridge", &here.bridge, UNOPENED_PORT, "machine")
    }

    /// Tries all connections at once.
    pub fn try_all(&self) -> Result<Outcomes> {
        let answers = std::thread::scope(|scope| {
            let clients = Vec::from_iter(self.0.iter().map(|(client, all)| scope.spawn(|| fetch(client, all))));
            clients.into_iter().map(|client| client.join().expect("no panic")).collect::<Result<Vec<_>>>()
        })?;
        let mut outcomes = Outcomes::new();
        for (connection, works) in self.0.values().flatten().zip(answers.concat()) {
            outcomes.entry(connection.name.clone()).or_default()[usize::from(works)].push(connection.case.clone());
        }
        Ok(outcomes)
    }
}

/// Returns for each connection whether the whole page has arrived from the right server.
fn fetch(namespace: &Path, connections: &[Connection]) -> Result<Vec<bool>> {
    let mut curl = Command::new("nsenter");
    curl.arg(format!("--net={}", namespace.display()));
    curl.args(["curl", "--disable", "--silent", "--globoff", "--noproxy", "*", "--parallel", "--parallel-immediate"]);
    curl.args(["--parallel-max", "100", "--connect-timeout", CONNECT_SECONDS, "--max-time", "10"]);
    curl.args(["--write-out", "%{urlnum} %{http_code} %{exitcode}\n"]);
    for connection in connections {
        curl.args(["--output", "/dev/null", &connection.url]);
    }
    let output = run(&mut curl, "")?;
    ensure!(output.stdout.lines().count() == connections.len(), "{}{}", output.stdout, output.stderr);
    let works = |number| output.stdout.lines().any(|line| line == format!("{number} 200 0"));
    Ok((0..connections.len()).map(works).collect())
}
