//! Tests the pod network on each kind of host and network. Either a large upload from outside the cluster reaches a pod on another node, or
//! a check reports why it cannot. Needs root.

use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use tests::{Curl, Kubectl, Machine, Network, binary, contains, eventually, ready_nodes, run, token};

/// The timeout for each condition that these tests wait for. It is long enough for a busy machine.
const TIMEOUT: Duration = Duration::from_secs(120);

const SINK: &str = r#"
apiVersion: v1
kind: Pod
metadata: {name: sink, labels: {app: sink}}
spec:
  nodeName: far
  terminationGracePeriodSeconds: 1
  containers:
  - name: sink
    image: xebec-example:1
    command:
    - sh
    - -c
    - |
      mkdir -p /tmp/cgi-bin; cd /tmp
      printf '#!/bin/sh\nn=`head -c $CONTENT_LENGTH | wc -c`; echo; echo $n\n' >cgi-bin/size
      chmod +x cgi-bin/size; exec httpd -f -p 8080
---
apiVersion: v1
kind: Service
metadata: {name: sink}
spec: {type: LoadBalancer, selector: {app: sink}, ports: [{port: 80, targetPort: 8080}]}
---
# The entry node's source address differs with the path, and must be admitted on each.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: nodes}
spec: {ingress: [{from: [{ipBlock: {cidr: 172.31.0.0/16}}]}]}
"#;

const CLOUD: &str = "ip saddr 10.42.0.0/16 drop;";
const UNDO: &str = "nft add table inet host; nft delete table inet host; ip link del other || true
    for chain in INPUT FORWARD; do iptables -P $chain ACCEPT; iptables -F $chain; done";

/// The network setups on which pods must work. Each row has a name, the packet filter rules of the network switch between the two hosts,
/// and a script that runs on both hosts. In the setups that are listed before "a stateful firewall", pod traffic can be routed directly,
/// without a tunnel.
const WORKING: [(&str, &str, &str); 6] = [
("a plain LAN", "", ""),
("Docker's firewall", "", "iptables -P FORWARD DROP"),
("chains that accept pods and end in REJECT", "", "iptables -F INPUT; iptables -F FORWARD; iptables -A INPUT -i lo -j ACCEPT; iptables -A INPUT -s 172.31.0.0/16 -j ACCEPT
         iptables -A INPUT -m comment --comment 'the end' -j REJECT; iptables -N END; iptables -A END -j REJECT; iptables -A FORWARD -j END
         iptables -I INPUT -s 10.42.0.0/16 -j ACCEPT; iptables -I FORWARD -s 10.42.0.0/16 -j ACCEPT; iptables -I FORWARD -d 10.42.0.0/16 -j ACCEPT"),
("a stateful firewall", "", "nft 'table inet host { chain c { type filter hook prerouting priority -150; iif eth0 ip saddr 10.42.0.0/16 ct state new drop;
         iif eth0 ip daddr 10.42.0.0/16 ct state new drop; }; }'"),
("a cloud's subnet", CLOUD, ""),
("a cloud's subnet with a silent MTU of 1400", "ip saddr 10.42.0.0/16 drop; udp dport 8472 ip length 1401-1500 drop;", ""),
];

/// Network setups that break pod traffic. Each has three parts: the message that a health check must report, the packet filter rules for
/// the simulated network switch that connects the two hosts, and a script that runs on both hosts.
const NAMED: [(&str, &str, &str); 4] = [
    (
        "ip saddr 10.42.0.0/16 accept; ip daddr 10.42.0.0/16 accept",
        "",
        "nft 'table inet host { chain c { type filter hook forward priority 0; policy drop; }; }'",
    ),
    (
        "node far does not answer by a plain route or VXLAN",
        "",
        "iptables -A INPUT -i lo -j ACCEPT; iptables -A INPUT -p tcp -j ACCEPT; iptables -A INPUT -j REJECT",
    ),
    (
        "10.42.200.1/24 of the device other is inside",
        "",
        "ip link add other up type bridge; ip addr add 10.42.200.1/24 dev other",
    ),
    (
        "the UDP port of the device xebec-vxlan is in use",
        CLOUD,
        "until ip link add other up type vxlan external dstport 8472; do ip link del xebec-vxlan; done",
    ),
];

/// A test cluster of two nodes on one network. The test process acts as the switch between them, and as an outside client whose firewall
/// drops ICMP.
struct Site {
    nodes: [Machine; 2],
    kubectl: Kubectl,
    _network: Network,
}

fn sh(mut command: Command, script: &str) -> Result<String> {
    run(command.args(["-ec", script]), "")?.ok()
}

impl Site {
    fn start() -> Result<Site> {
        let network = Network::new()?;
        let mut entry = Machine::start(network.host(10)?, "server", "entry", &["--network-backend=auto".to_owned()])?;
        let kubectl = entry.kubectl()?;
        ready_nodes(&kubectl, 1)?;
        let flags = [
            format!("--server=https://{}:6443", entry.host.address),
            format!("--token={}", token(&entry.kubeconfig(), &["create"])?.trim()),
        ];
        let far = Machine::start(network.host(11)?, "agent", "far", &flags)?;
        ready_nodes(&kubectl, 2)?;
        eventually("the pod is accepted", TIMEOUT, || kubectl.run_with("apply -f -", SINK))?;
        sh(
            Command::new("sh"),
            "nft 'table ip client { chain c { type filter hook input priority 0; ip protocol icmp drop; }; }'",
        )?;
        Ok(Site { nodes: [entry, far], kubectl, _network: network })
    }

    fn arrange(&self, switch: &str, hosts: &str) -> Result<()> {
        let table = format!("table bridge switch {{ chain c {{ type filter hook forward priority 0; {switch} }}; }}");
        sh(Command::new("sh"), &format!("nft 'add table bridge switch; delete table bridge switch; {table}'"))?;
        self.nodes.iter().try_for_each(|node| sh(node.host.command("sh"), &format!("{UNDO}\n{hosts}")).map(drop))
    }

    fn works(&self) -> Result<()> {
        let url = format!("http://{}/cgi-bin/size", self.nodes[0].host.address);
        let upload = Curl::new(url).timeout_seconds(10).args(["--connect-timeout", "2"]).post("0".repeat(1_000_000));
        contains(&upload.body()?, "1000000")?;
        let name = "exec sink -- timeout 5 nslookup -type=a kubernetes.default.svc.cluster.local";
        contains(&self.kubectl.run(name)?, "10.43.0.1\n")
    }

    fn names(&self, cause: &str) -> Result<()> {
        let entry = &self.nodes[0];
        eventually(cause, TIMEOUT, || {
            let conditions = self.kubectl.run("get node entry -o jsonpath={.status.conditions[*].message}")?;
            contains(&conditions, cause)
        })
        .with_context(|| entry.process.as_ref().map(|process| process.tail()).unwrap_or_default())
    }

    fn preflight(&self) -> Result<String> {
        let entry = &self.nodes[0];
        Ok(run(entry.host.command(binary()?).arg("check").args(&entry.arguments), "")?.stdout)
    }
}

#[test]
#[ignore = "slow"]
fn large_upload_reaches_a_pod_on_another_node_on_every_kind_of_network() -> Result<()> {
    let site = Site::start()?;
    for (name, switch, hosts) in WORKING {
        site.arrange(switch, hosts)?;
        eventually(name, TIMEOUT, || site.works())?;
    }
    Ok(())
}

#[test]
#[ignore = "slow"]
fn health_check_reports_the_cause_when_the_pod_network_is_broken() -> Result<()> {
    let mut site = Site::start()?;
    contains(&site.preflight()?, "ok       network")?;
    for (cause, switch, hosts) in NAMED {
        site.arrange(switch, hosts)?;
        contains(&site.preflight()?, cause).or_else(|_| site.names(cause))?;
        ready_nodes(&site.kubectl, 2)?;
    }
    site.arrange("", "")?;
    eventually("it works again", TIMEOUT, || site.works())?;

    let addresses = [serde_json::json!({"type": "InternalIP", "address": site.nodes[0].host.address})];
    let twin = serde_json::json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": "twin"},
        "status": {"addresses": addresses, "conditions": [{"type": "Ready", "status": "True"}]}});
    site.kubectl.run_with("create -f -", &twin.to_string())?;
    site.names("the node twin has the same address")?;

    // Whether or not the kernel has WireGuard, no route leads pods' packets past it.
    let entry = &mut site.nodes[0];
    entry.arguments.retain(|flag| !flag.starts_with("--network-backend"));
    entry.arguments.push("--network-backend=wireguard".to_owned());
    entry.upgrade(binary()?)?;
    eventually("nothing leaves in clear text", TIMEOUT, || {
        let routes = sh(entry.host.command("sh"), "for n in 1 99; do ip route get 10.42.$n.2 || true; done")?;
        ensure!(!routes.contains("eth0") && !routes.contains("vxlan"), "{routes}");
        Ok(())
    })?;
    if sh(entry.host.command("sh"), "ip link add trial type wireguard").is_err() {
        contains(&site.preflight()?, "ERROR    network: the kernel has no module wireguard")?;
    }
    Ok(())
}
