//! Clusters with IPv6 alone and with both families, and changes of a running cluster's settings. Needs root.

use std::time::Duration;

use anyhow::{Result, ensure};
use tests::{Host, Kubectl, Machine, Network, contains, eventually, ready_nodes, run, token, xebec};

/// The timeout for each condition that these tests wait for. It is long enough for a busy machine.
const WAIT_TIMEOUT: Duration = Duration::from_secs(120);

/// Starts a master or a node without `--node-ip`, so that it must detect its own addresses.
fn start(host: Host, role: &str, name: &str, flags: &[String]) -> Result<Machine> {
    let mut machine = Machine::prepare(tests::binary()?, host, role, name, flags)?;
    machine.arguments.retain(|flag| !flag.starts_with("--node-ip="));
    machine.spawn()?;
    Ok(machine)
}

/// Creates a join token on `master`, and returns the flags with which another machine joins in `role` through the master's `address`.
fn join_flags(master: &Machine, role: &str, address: &str) -> Result<Vec<String>> {
    let token =
        eventually("a token is created", WAIT_TIMEOUT, || token(&master.kubeconfig(), &["create", "--role", role]))?;
    let flag = if role == "server" { "join" } else { "server" };
    let server = format!("--{flag}=https://{address}:6443");
    Ok(vec![server, format!("--token={}", token.trim())])
}

/// Restarts a master with changed flags: removes the flags that start with `former`, and adds `flags`.
fn restart_with(master: &mut Machine, former: &str, flags: &[&str]) -> Result<()> {
    master.arguments.retain(|flag| !flag.starts_with(former));
    master.arguments.extend(flags.iter().map(|f| f.to_string()));
    master.upgrade(tests::binary()?)
}

/// Creates a pod that serves its own name, and a Service of that name with every IP family that the cluster has.
fn serve(kubectl: &Kubectl, name: &str, node: &str) -> Result<()> {
    let objects = format!(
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
    command: [sh, -c, 'mkdir /tmp/www; echo I am {name} | tee /tmp/www/index.html; exec httpd -f -p 8080 -h /tmp/www']
---
apiVersion: v1
kind: Service
metadata: {{name: {name}}}
spec: {{selector: {{app: {name}}}, ipFamilyPolicy: PreferDualStack, ports: [{{port: 80, targetPort: 8080}}]}}
"
    );
    eventually("the pod is created", WAIT_TIMEOUT, || kubectl.run_with("apply -f -", &objects))?;
    shows(kubectl, &format!("get pod {name}"), "Running")
}

fn shows(kubectl: &Kubectl, command: &str, expected: &str) -> Result<()> {
    eventually(command, WAIT_TIMEOUT, || contains(&kubectl.run(command)?, expected))
}

fn reaches(kubectl: &Kubectl, from: &str, host: &str, pod: &str) -> Result<()> {
    let command = format!("exec {from} -- timeout 3 wget -qO- http://{host}/");
    shows(kubectl, &command, &format!("I am {pod}"))
}

#[test]
fn a_cluster_runs_on_machines_without_ipv4() -> Result<()> {
    let network = Network::new()?;
    let (first, second) = (network.host(10)?, network.host(20)?);
    let address = network.enable_ipv6(&first)?;
    let other = network.enable_ipv6(&second)?;
    for host in [&first, &second] {
        run(host.command("ip").args(["-4", "address", "flush", "eth0"]), "")?.ok()?;
    }
    let mut master = start(first, "server", "master", &["--cluster-cidr=fd42::/56".into()])?;
    let kubectl = master.kubectl()?;
    let flags = join_flags(&master, "agent", &format!("[{address}]"))?;
    let _node = start(second, "agent", "node", &flags)?;
    ready_nodes(&kubectl, 2)?;
    let internal = "get nodes -o jsonpath={.items[*].status.addresses[0].address}";
    assert_eq!(kubectl.run(internal)?, format!("{address} {other}"));

    serve(&kubectl, "here", "master")?;
    serve(&kubectl, "there", "node")?;
    shows(&kubectl, "get service there", " fd00:43::")?;
    reaches(&kubectl, "here", "there", "there")?;
    reaches(&kubectl, "there", "here", "here")?;
    shows(&kubectl, "logs there", "I am there")?;
    let api = "exec there -- timeout 3 wget -O- http://kubernetes.default:443/";
    eventually("a pod reaches the API", WAIT_TIMEOUT, || {
        // It speaks TLS, and says so or hangs up.
        let said = kubectl.fail(api, "")?;
        ensure!(said.contains("[fd00:43::1]:443") && said.contains("response"), "{said}");
        Ok(())
    })
}

#[test]
fn an_ipv4_cluster_can_be_converted_to_dual_stack() -> Result<()> {
    let network = Network::new()?;
    let mut master = start(network.host(10)?, "server", "master", &[])?;
    let kubectl = master.kubectl()?;
    let flags = join_flags(&master, "agent", &master.host.address.to_string())?;
    let node = start(network.host(20)?, "agent", "node", &flags)?;
    ready_nodes(&kubectl, 2)?;
    serve(&kubectl, "old", "node")?;
    let identity = "get node/node pod/old -o jsonpath={..metadata.uid},{..podCIDR},{..containerID}";
    let before = kubectl.run(identity)?;

    network.enable_ipv6(&master.host)?;
    let both = ["--cluster-cidr=10.42.0.0/16,fd42::/56", "--service-cidr=10.43.0.0/16,fd43::/112"];
    restart_with(&mut master, "--cluster-cidr", &both)?;
    shows(&kubectl, "get node node -o jsonpath={.spec.podCIDRs}", "fd42:")?;
    // After the agent has heard of the family.
    let address = network.enable_ipv6(&node.host)?.to_string();
    shows(&kubectl, "get node node -o jsonpath={.status.addresses}", &address)?;
    shows(&kubectl, "get servicecidr kubernetes", "10.43.0.0/16,fd43::/112")?;
    let dns = "-n kube-system get service kube-dns -o jsonpath={.spec.clusterIPs[*]}";
    shows(&kubectl, dns, "10.43.0.10 fd43::a")?;

    serve(&kubectl, "here", "master")?;
    serve(&kubectl, "there", "node")?;
    let ips = kubectl.run("get service there -o jsonpath={.spec.clusterIPs[*]}")?;
    let (ipv4, ipv6) = ips.split_once(' ').expect("two addresses");
    reaches(&kubectl, "here", ipv4, "there")?;
    reaches(&kubectl, "here", &format!("[{ipv6}]"), "there")?;
    reaches(&kubectl, "here", "old", "old")?;
    assert_eq!(kubectl.run(identity)?, before);

    kubectl.run(r#"patch service there -p {"spec":{"ipFamilyPolicy":"SingleStack"}}"#)?;
    contains(&kubectl.fail(&format!("get ipaddress {ipv6}"), "")?, "not found")?;
    kubectl.run(&format!("get ipaddress {ipv4}")).map(drop)
}

#[test]
fn masters_with_different_flags_use_the_most_recently_changed_setting() -> Result<()> {
    const RANGE: &str = "--service-node-port-range";
    let network = Network::new()?;
    let flags =
        ["--disable-agent".to_owned(), format!("{RANGE}=20000-20009"), "--cluster-cidr=10.50.0.0/24".to_owned()];
    let mut first = start(network.host(10)?, "server", "first", &flags)?;
    let kubectl = first.kubectl()?;
    let join = join_flags(&first, "server", &first.host.address.to_string())?;
    let mut second = start(network.host(11)?, "server", "second", &[&flags[..], &join].concat())?;
    second.kubectl()?;
    let has_range = |range: &str| {
        let outside = "create service nodeport outside --tcp=80 --node-port=9";
        eventually("the first master has the range", WAIT_TIMEOUT, || contains(&kubectl.fail(outside, "")?, range))?;
        shows(&kubectl, "-n kube-system get configmap xebec-config -o yaml", range)
    };
    has_range("20000-20009")?;
    kubectl.run("-n kube-system get service kube-dns")?;

    restart_with(&mut second, RANGE, &[&format!("{RANGE}=21000-21009"), "--disable=coredns"])?;
    has_range("21000-21009")?;
    contains(&kubectl.fail("-n kube-system get service kube-dns", "")?, "not found")?;
    resize_pod_ranges(&kubectl)?;
    first.upgrade(tests::binary()?)?;
    has_range("21000-21009")?;
    let settings = eventually("the settings", WAIT_TIMEOUT, || xebec(kubectl.kubeconfig(), &["cluster", "settings"]))?;
    contains(&settings, "--cluster-cidr=10.50.0.0/24 of first has no effect")?;
    kubectl.run("create service nodeport inside --tcp=80")?;
    shows(&kubectl, "get service inside", "80:2100")
}

/// Uses up the cluster CIDR 10.50.0.0/24, and makes room for one node by a wider range, and for another by a longer mask.
fn resize_pod_ranges(kubectl: &Kubectl) -> Result<()> {
    let create = |kind: &str, name: &str, rest: &str| {
        kubectl.run_with("create -f -", &format!("kind: {kind}\nmetadata: {{name: {name}}}\n{rest}\n"))
    };
    let set = |setting: &str, expected: &str| {
        eventually(setting, WAIT_TIMEOUT, || {
            contains(
                &format!("{:?}", xebec(kubectl.kubeconfig(), &["cluster", "settings", "--set", setting])),
                expected,
            )
        })
    };
    let machine =
        "apiVersion: v1\nspec: {podCIDR: 10.50.0.0/25}\nstatus: {addresses: [{type: ExternalIP, address: 10.50.4.1}]}";
    create("Node", "a", machine)?;
    create("Node", "b", "apiVersion: v1")?;
    create("ServiceCIDR", "more", "apiVersion: networking.k8s.io/v1\nspec: {cidrs: [10.50.2.0/24]}")?;
    set("cluster-cidr=10.50.0.0/21", "10.50.4.1 of the node a")?;
    set("cluster-cidr=10.50.0.0/22", "10.50.2.0/24 of the ServiceCIDR more")?;
    set("cluster-cidr=10.50.0.0/23", "command of")?;
    shows(kubectl, "get node b -o jsonpath={.spec.podCIDR}", "10.50.1.0/24")?;
    create("Node", "c", "apiVersion: v1")?;
    set("node-cidr-mask-size-ipv4=25", "command of")?;
    shows(kubectl, "get node c -o jsonpath={.spec.podCIDR}", "10.50.0.128/25")
}
