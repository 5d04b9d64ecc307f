//! Three masters and a node, with workloads that make every component produce metrics.

use anyhow::{Context, Result};
use tests::{Curl, Machine, Network, ready_nodes, token, xebec};

use super::prometheus::Access;
use super::{data, shipped, until};

pub struct Monitored {
    /// The masters. The first one was the leader when all had joined.
    pub masters: Vec<Machine>,
    pub node: Machine,
    pub access: Access,
    _network: Network,
}

impl Monitored {
    pub fn start() -> Result<Self> {
        let network = Network::new()?;
        let (mut masters, mut join) = (Vec::<Machine>::new(), Vec::new());
        let flags = |first: &Machine, flag: &str, role: &str| {
            let secret = token(&first.kubeconfig(), &["create", role])?;
            anyhow::Ok(vec![
                format!("{flag}=https://{}:6443", first.host.address),
                format!("--token={}", secret.trim()),
            ])
        };
        for number in 0..3 {
            let host = network.host(10 + number)?;
            join.push(format!("--advertise-address={}", host.address));
            join.extend(["--disable-agent", "--etcd-snapshot-schedule-cron=@every 10s"].map(String::from));
            let mut master = Machine::start(host, "server", &format!("master-{number}"), &join)?;
            ready_nodes(&master.kubectl()?, 0)?;
            masters.push(master);
            join = flags(&masters[0], "--join", "--role=server")?;
        }
        let join = flags(&masters[0], "--server", "--role=agent")?;
        let node = Machine::start(network.host(20)?, "agent", "worker", &join)?;
        let kubectl = masters[0].kubectl()?;
        ready_nodes(&kubectl, 1)?;
        for file in [shipped("service.yaml"), data("objects.yaml")] {
            let objects = std::fs::read_to_string(file)?.replace("$NODE", &node.host.address.to_string());
            until("the objects exist", || kubectl.run_with("apply -f -", &objects))?;
        }
        until("a deprecated API is used", || kubectl.run("get endpoints"))?;
        let token = until("there is a token", || kubectl.run("create token prometheus"))?;
        let leader = until("a master leads", || {
            let members = xebec(&masters[0].kubeconfig(), &["member", "list"])?;
            let line = members.lines().find(|line| line.contains(" leader ")).unwrap_or_default();
            (0..3).find(|number| line.contains(&format!("master-{number}"))).context("nobody leads")
        })?;
        masters.rotate_left(leader);
        let kubeconfig = masters[2].kubeconfig();
        let access = Access { ca: kubeconfig.with_file_name("tls/ca.crt"), kubeconfig, token: token.trim().to_owned() };
        Ok(Self { masters, node, access, _network: network })
    }

    /// Sends a GET to a machine, and returns the status code and the body. An empty `token` sends no credentials.
    pub fn get(&self, machine: &Machine, port_and_path: &str, token: &str) -> Result<(u16, String)> {
        let curl = Curl::new(format!("https://{}:{port_and_path}", machine.host.address)).trusting(&self.access.ca);
        if token.is_empty() { curl.send() } else { curl.args(["--oauth2-bearer", token]).send() }
    }
}
