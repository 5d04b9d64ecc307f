//! Tests the addresses of a node and of its pods in a dual-stack cluster whose primary family is IPv6. Needs root.

use std::time::Duration;

use anyhow::{Result, ensure};
use tests::{Curl, Host, Machine, Network, contains, eventually, ready_nodes, run};

/// The timeout for one step on a busy machine.
const WAIT_TIMEOUT: Duration = Duration::from_secs(90);

const WEB: &str = r#"
apiVersion: v1
kind: Pod
metadata: {name: web}
spec:
  terminationGracePeriodSeconds: 1
  containers:
  - name: web
    image: xebec-example:1
    command: [sh, -c, 'mkdir -p /tmp/www; echo "$PODS on $HOSTS" > /tmp/www/index.html; exec httpd -f -p 8080 -h /tmp/www']
    env:
    - {name: PODS, valueFrom: {fieldRef: {fieldPath: status.podIPs}}}
    - {name: HOSTS, valueFrom: {fieldRef: {fieldPath: status.hostIPs}}}
    ports: [{containerPort: 8080, hostPort: 8081}]
    readinessProbe: {httpGet: {path: /, port: 8080}, periodSeconds: 1}
"#;

fn sh(host: &Host, script: &str) -> Result<String> {
    run(host.command("sh").args(["-c", script]), "")?.ok()
}

#[test]
fn a_node_and_its_pods_have_an_address_of_each_family() -> Result<()> {
    let network = Network::new()?;
    let host = network.host(10)?;
    let ipv4 = host.address;
    sh(&host, "ip address add fd00:31::10/64 dev eth0 nodad")?;
    // kubectl runs outside of the host.
    let outside = "ip address add fd00:31::1/64 dev $(ip -o route get \"$0\" | cut -d' ' -f3) nodad";
    run(std::process::Command::new("sh").args(["-c", outside, &ipv4.to_string()]), "")?.ok()?;
    let flags = [
        "--cluster-cidr=fd42::/56,10.42.0.0/16",
        "--service-cidr=fd43::/112,10.43.0.0/16",
        "--node-external-ip=198.51.100.7",
    ];
    let flags = flags.map(str::to_owned);
    let mut node = Machine::prepare(tests::binary()?, host, "server", "node", &flags)?;
    node.arguments.retain(|flag| !flag.starts_with("--node-ip="));
    node.arguments.push(format!("--node-ip=fd00:31::10,{ipv4}"));
    node.spawn()?;
    let kubectl = node.kubectl()?;
    ready_nodes(&kubectl, 1)?;
    let addresses = kubectl.run("get node node -o jsonpath={.status.addresses[*].address}")?;
    assert_eq!(addresses, format!("fd00:31::10 {ipv4} 198.51.100.7 node"));

    eventually("the pod is created", WAIT_TIMEOUT, || kubectl.run_with("apply -f -", WEB))?;
    kubectl.run("wait pod/web --for=condition=Ready --timeout=90s")?;
    let ips = kubectl.run("get pod web -o jsonpath={.status.podIPs[*].ip}")?;
    ensure!(ips.starts_with("fd42::") && ips.contains(" 10.42."), "{ips}");
    let files = kubectl.run("exec web -- cat /etc/hosts /etc/resolv.conf")?;
    contains(&files, "nameserver fd43::a\nnameserver 10.43.0.10")?;
    for ip in ips.split(' ') {
        contains(&files, &format!("{ip}\tweb"))?;
    }
    let page = format!("{} on fd00:31::10,{ipv4}", ips.replace(' ', ","));
    for address in ["[fd00:31::10]".to_owned(), ipv4.to_string()] {
        eventually("the host port leads to the pod", WAIT_TIMEOUT, || {
            contains(&Curl::on(&node.host, format!("http://{address}:8081/")).timeout_seconds(5).body()?, &page)
        })?;
        // The kubelet's certificate is for both.
        let ca = node.data_dir().join("server/tls/ca.crt");
        Curl::on(&node.host, format!("https://{address}:10250/healthz")).trusting(&ca).send()?;
    }
    contains(&kubectl.run("get --raw /api/v1/namespaces/default/pods/web:8080/proxy/")?, &page)?;
    halt_leaves_nothing(&mut node)
}

fn halt_leaves_nothing(node: &mut Machine) -> Result<()> {
    node.kill()?;
    let mut halt = node.host.command(tests::binary()?);
    run(halt.arg("halt").arg("--data-dir").arg(node.data_dir()), "")?.ok()?;
    let left = sh(&node.host, "ip address; ip -6 route; nft list tables; ip6tables-save")?;
    ensure!(!left.to_lowercase().contains("xebec") && !left.contains("fd43::"), "{left}");
    Ok(())
}
