//! Tests that each built-in network component can be replaced on its own while all others keep working.

use serde_json::Value;

use super::*;

/// The egress policy of the pod `web`, which may send only to the cluster CIDR. That includes DNS.
const EGRESS: &str = "
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: inside}
spec: {policyTypes: [Egress], egress: [{to: [{ipBlock: {cidr: 10.42.0.0/16}}]}]}
";
const LOOK_UP: &str = "nslookup -type=a kubernetes.default.svc.cluster.local 10.43.0.10";

struct Cluster {
    node: Machine,
    kubectl: Kubectl,
    _network: Network,
}

impl Cluster {
    fn start(flags: &[&str]) -> Result<Cluster> {
        let network = Network::new()?;
        let flags: Vec<_> = flags.iter().map(|flag| flag.to_string()).collect();
        let mut node = Machine::start(network.host(10)?, "server", "node", &flags)?;
        let kubectl = node.kubectl()?;
        let balanced = WEB.replace("spec: {selector", "spec: {type: LoadBalancer, selector");
        eventually("the pod is accepted", WAIT_TIMEOUT, || {
            kubectl.run_with("apply -f -", &format!("{balanced}---{EGRESS}"))
        })?;
        Ok(Cluster { node, kubectl, _network: network })
    }

    fn serves(&self, address: &str) -> Result<()> {
        let page = || Curl::on(&self.node.host, format!("http://{address}/")).timeout_seconds(3).body();
        eventually(address, WAIT_TIMEOUT, || contains(&page()?, "hello"))
    }

    /// Checks the pod network, the service proxy, DNS, host ports, the load balancer and, if `has_policies` is set, NetworkPolicies.
    fn works(&self, has_policies: bool) -> Result<()> {
        let (host, kubectl) = (&self.node.host, &self.kubectl);
        self.serves(&format!("{}:8081", host.address))?;
        self.serves(&host.address.to_string())?;
        eventually("names and Services work", WAIT_TIMEOUT, || {
            contains(&sh(host, &format!("busybox {LOOK_UP}"))?, "10.43.0.1\n")?;
            contains(&kubectl.run("exec web -- timeout 5 wget -qO- http://web.default.svc.cluster.local/")?, "hello")
        })?;
        eventually("the policy decides", WAIT_TIMEOUT, || {
            let call = kubectl.run(&format!("exec web -- timeout 2 nc {} 6443 -e true", host.address));
            ensure!(call.is_err() == has_policies, "{call:?}");
            Ok(())
        })?;
        ready_nodes(kubectl, 1)
    }

    fn restart_with(&mut self, flag: &str) -> Result<()> {
        self.node.arguments.pop();
        self.node.arguments.push(flag.to_owned());
        self.node.upgrade(self.node.program.clone())?;
        ready_nodes(&self.kubectl, 1)
    }
}

fn upstream() -> Option<std::path::PathBuf> {
    let programs = cache().map(|cache| cache.join("upstream/bin"));
    let programs = programs.filter(|folder| folder.join("coredns").is_file());
    if programs.is_none() {
        tests::skip::because("kube-proxy and CoreDNS are not installed");
    }
    programs
}

#[test]
fn built_in_proxy_and_dns_can_be_replaced_by_kube_proxy_and_coredns() -> Result<()> {
    let Some(programs) = upstream() else {
        return Ok(());
    };
    let mut cluster = Cluster::start(&["--disable-kube-proxy"])?;
    for mode in ["iptables", "nftables"] {
        let proxy = kube_proxy(&cluster.node, &programs, mode)?;
        cluster.works(true).with_context(|| format!("{mode}: {}", proxy.tail()))?;
        proxy.kill()?;
        let host = &cluster.node.host;
        contains(&sh(host, "iptables-save -t mangle")?, "KUBE-IPTABLES-HINT")?;
        sh(host, "iptables -F; iptables -t nat -F; nft delete table ip kube-proxy || true")?;
    }
    cluster.restart_with("--disable=coredns")?;
    let coredns = COREDNS.replace("PROGRAM", &programs.join("coredns").display().to_string());
    eventually("the built-in Service is gone", WAIT_TIMEOUT, || {
        ensure!(!cluster.kubectl.run("get services -n kube-system")?.contains("kube-dns"));
        Ok(())
    })?;
    cluster.kubectl.run_with("apply -f -", &coredns)?;
    cluster.kubectl.run("wait -n kube-system pod/coredns --for=condition=Ready --timeout=90s")?;
    cluster.works(true)?;
    contains(&cluster.kubectl.run("logs -n kube-system coredns")?, "web.default.svc")
}

#[test]
fn pod_network_can_be_replaced_by_the_reference_cni_plugins() -> Result<()> {
    let cluster = Cluster::start(&["--network-backend=none"])?;
    std::fs::create_dir_all("/etc/cni/net.d")?;
    install_cni()?;
    cluster.works(true)
}

/// Checks that NetworkPolicies and then the load balancer can be turned off. Upstream Kubernetes has no program that could replace either
/// of them, so the test itself writes the Service's status, as a cloud controller would.
#[test]
fn cluster_works_with_network_policies_disabled_and_then_with_servicelb_disabled_too() -> Result<()> {
    let mut cluster = Cluster::start(&["--disable-network-policy"])?;
    cluster.works(false)?;
    cluster.restart_with("--disable=servicelb")?;
    eventually("the address is given back", WAIT_TIMEOUT, || {
        contains(&cluster.kubectl.run("get service web")?, "<pending>")
    })?;
    let status = json!({"status": {"loadBalancer": {"ingress": [{"ip": cluster.node.host.address}]}}});
    cluster.kubectl.run(&format!("patch service web --subresource=status -p {status}"))?;
    cluster.works(true)
}

#[test]
fn added_chained_cni_plugin_survives_a_config_rewrite_and_a_host_pod_can_use_port_53() -> Result<()> {
    let cluster = Cluster::start(&[])?;
    let (host, kubectl) = (&cluster.node.host, &cluster.kubectl);
    kubectl.run("label nodes --all xebec.io/load-balancer-all-addresses=true")?;
    cluster.serves("127.0.0.1")?;
    let file = cluster.node.data_dir().join("agent/etc/cni/net.d/10-xebec.conflist");
    let mut list: Value = serde_json::from_slice(&std::fs::read(&file)?)?;
    list["plugins"] = json!([list["plugins"][0], {"type": "tuning", "sysctl": {"net.core.somaxconn": "777"}}]);
    std::fs::write(file.with_extension("new"), list.to_string())?;
    std::fs::rename(file.with_extension("new"), &file)?;
    sh(host, "ip link set eth0 mtu 1400; ip addr add 192.0.2.7/24 dev eth0")?;
    eventually("the agent rewrites the file", WAIT_TIMEOUT, || {
        contains(&std::fs::read_to_string(&file)?, "\"mtu\": 1350")
    })?;
    cluster.serves("192.0.2.7")?;

    let pod = WEB.split("---").next().context("a pod")?.replace("web", "resolver");
    let pod = pod.replace("8080", "53").replace("8081", "53").replace("\nspec:", "\nspec:\n  hostNetwork: true");
    kubectl.run_with("apply -f -", &pod)?;
    cluster.serves(&format!("{}:53", host.address))?;
    kubectl.run("run later --image=xebec-example:1 --restart=Never --command -- cat /proc/sys/net/core/somaxconn")?;
    eventually("the plugin runs", WAIT_TIMEOUT, || contains(&kubectl.run("logs later")?, "777"))?;
    ingress_bandwidth_is_limited(&cluster)?;
    cluster.works(true)
}

/// Checks that the annotation `kubernetes.io/ingress-bandwidth` on a pod installs a token bucket filter (`tbf`) on the host side of the
/// pod's veth pair.
fn ingress_bandwidth_is_limited(cluster: &Cluster) -> Result<()> {
    let (host, kubectl) = (&cluster.node.host, &cluster.kubectl);
    let probe = "unshare --net tc qdisc add dev lo root tbf rate 1mbit burst 10k latency 1s";
    if let Err(error) = sh(host, probe) {
        tests::skip::because(format_args!("the kernel has no tbf: {error}"));
        return Ok(());
    }
    let annotation = "--annotations=kubernetes.io/ingress-bandwidth=10M";
    kubectl.run(&format!("run limited {annotation} --image=xebec-example:1 --command -- sleep 9999"))?;
    eventually("the pod's link has the rate", WAIT_TIMEOUT, || {
        let qdiscs = sh(host, "tc qdisc show")?;
        let mut lines = qdiscs.lines();
        let filter = lines.find(|line| line.starts_with("qdisc tbf ") && line.contains(" dev veth"));
        contains(filter.unwrap_or(&qdiscs), " rate 10Mbit ")
    })
}
