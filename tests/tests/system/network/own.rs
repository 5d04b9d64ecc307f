//! Tests that a node with Xebec's built-in networking turned off runs pods with the reference CNI plugins, upstream's kube-proxy and
//! CoreDNS. Needs root.

mod alone;
mod policies;

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::json;
use tests::{Curl, Host, Kubectl, Machine, Network, Process, cache, contains, eventually, ready_nodes, run};

/// The timeout for each condition that these tests wait for. It is long enough for a busy machine.
const WAIT_TIMEOUT: Duration = Duration::from_secs(90);
const ALL_OFF: [&str; 4] =
    ["--network-backend=none", "--disable-kube-proxy", "--disable-network-policy", "--disable=servicelb,coredns"];

const WEB: &str = r#"
apiVersion: v1
kind: Pod
metadata: {name: web, labels: {app: web}}
spec:
  terminationGracePeriodSeconds: 1
  containers:
  - name: web
    image: xebec-example:1
    command: [sh, -c, 'mkdir -p /tmp/www; echo hello > /tmp/www/index.html; exec httpd -f -p 8080 -h /tmp/www']
    ports: [{containerPort: 8080, hostPort: 8081}]
    readinessProbe: {httpGet: {path: /, port: 8080}, periodSeconds: 1}
---
apiVersion: v1
kind: Service
metadata: {name: web}
spec: {selector: {app: web}, ports: [{port: 80, targetPort: 8080}]}
"#;

/// The manifest of CoreDNS, which runs the host's statically linked program.
const COREDNS: &str = r#"
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: coredns}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: view}
subjects: [{kind: ServiceAccount, name: coredns, namespace: kube-system}]
---
apiVersion: v1
kind: ServiceAccount
metadata: {name: coredns, namespace: kube-system}
---
apiVersion: v1
kind: Service
metadata: {name: kube-dns, namespace: kube-system}
spec: {selector: {k8s-app: kube-dns}, clusterIP: 10.43.0.10, ports: [{port: 53, protocol: UDP}]}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: coredns, namespace: kube-system}
data:
  Corefile: ".:53 {\n kubernetes cluster.local\n log\n}\n"
---
apiVersion: v1
kind: Pod
metadata: {name: coredns, namespace: kube-system, labels: {k8s-app: kube-dns}}
spec:
  serviceAccountName: coredns
  dnsPolicy: Default
  terminationGracePeriodSeconds: 1
  containers:
  - name: coredns
    image: xebec-example:1
    command: [/coredns, -conf, /config/Corefile]
    readinessProbe: {tcpSocket: {port: 53}, periodSeconds: 1}
    volumeMounts:
    - {name: program, mountPath: /coredns, readOnly: true}
    - {name: config, mountPath: /config}
  volumes:
  - {name: program, hostPath: {path: PROGRAM}}
  - {name: config, configMap: {name: coredns}}
"#;

fn sh(host: &Host, script: &str) -> Result<String> {
    run(host.command("sh").args(["-c", script]), "")?.ok()
}

/// Installs the CNI plugins and their configuration, as the DaemonSet of a network provider does. The test's sandbox has its own `/opt/cni`
/// and `/etc/cni`, so the host is not affected.
fn install_cni() -> Result<()> {
    let mut installed = ["/usr/lib/cni", "/usr/libexec/cni"].into_iter();
    let plugins = installed.find(|dir| Path::new(dir).is_dir());
    std::os::unix::fs::symlink(plugins.context("no CNI plugins")?, "/opt/cni/bin")?;
    let ipam = json!({"type": "host-local", "subnet": "10.42.200.0/24"});
    let list = json!({"cniVersion": "0.4.0", "name": "own", "plugins": [
        {"type": "bridge", "bridge": "cni0", "isDefaultGateway": true, "hairpinMode": true, "ipam": ipam},
        {"type": "portmap", "capabilities": {"portMappings": true}},
    ]});
    // containerd 1.6 does not notice a file that is moved in from another directory.
    Ok(std::fs::write("/etc/cni/net.d/10-own.conflist", list.to_string())?)
}

#[test]
fn pods_services_and_dns_work_with_third_party_cni_kube_proxy_and_coredns() -> Result<()> {
    let network = Network::new()?;
    let host = network.host(10)?;
    let advertise = format!("--advertise-address={}", host.address);
    let mut node = Machine::start(host, "server", "node", &[advertise])?;
    let kubectl = node.kubectl()?;
    ready_nodes(&kubectl, 1)?;
    contains(&sh(&node.host, "ip address")?, "xebec0")?;

    node.kill()?;
    node.arguments.extend(ALL_OFF.map(str::to_owned));
    node.spawn()?;
    eventually("the node says what it lacks", WAIT_TIMEOUT, || {
        let ready = r#"{.status.conditions[?(@.type=="Ready")].message}"#;
        let message = kubectl.run(&format!("get node node -o 'jsonpath={ready}'"))?;
        contains(&message, "install a CNI provider, with its configuration in /etc/cni/net.d")
    })?;
    eventually("nothing of ours is left in the kernel", WAIT_TIMEOUT, || {
        let left = sh(&node.host, "ip address; nft list tables; iptables-save")?;
        ensure!(!left.to_lowercase().contains("xebec") && !left.contains("10.43.0.10"), "{left}");
        Ok(())
    })?;

    install_cni()?;
    ready_nodes(&kubectl, 1)?;
    kubectl.run_with("apply -f -", WEB)?;
    kubectl.run("wait pod/web --for=condition=Ready --timeout=90s")?;
    contains(&kubectl.run("get pod web -o jsonpath={.status.podIP}")?, "10.42.200.")?;
    let host_port = format!("http://{}:8081/", node.host.address);
    contains(&Curl::on(&node.host, host_port).timeout_seconds(10).body()?, "hello")?;

    let programs = cache().map(|cache| cache.join("upstream/bin"));
    let Some(programs) = programs.filter(|folder| folder.join("coredns").is_file()) else {
        tests::skip::because("kube-proxy and CoreDNS are not installed");
        return Ok(());
    };
    services_and_names(&node, &kubectl, &programs)
}

fn services_and_names(node: &Machine, kubectl: &Kubectl, programs: &Path) -> Result<()> {
    let proxy = kube_proxy(node, programs, "iptables")?;
    let program = programs.join("coredns").display().to_string();
    kubectl.run_with("apply -f -", &COREDNS.replace("PROGRAM", &program))?;
    eventually("a pod reaches a Service by its name", WAIT_TIMEOUT, || {
        let page = kubectl.run("exec web -- timeout 5 wget -q -O - http://web.default.svc.cluster.local/");
        let log = || kubectl.run("logs -n kube-system coredns").unwrap_or_else(|error| error.to_string());
        contains(&page.with_context(|| format!("{}\n{}", proxy.tail(), log()))?, "hello")
    })?;
    contains(&kubectl.run("logs -n kube-system coredns")?, "web.default.svc.cluster.local")
}

fn kube_proxy(node: &Machine, programs: &Path, mode: &str) -> Result<Process> {
    let mut command = node.host.command(programs.join("kube-proxy"));
    command.arg(format!("--kubeconfig={}", node.kubeconfig().display()));
    // Without br_netfilter, replies on one bridge are translated back only if the request was masqueraded.
    command.args(["--hostname-override=node", "--conntrack-max-per-core=0", "--masquerade-all"]);
    command.arg(format!("--proxy-mode={mode}"));
    Process::start(&mut command, &node.data_dir().join("kube-proxy.log"))
}
