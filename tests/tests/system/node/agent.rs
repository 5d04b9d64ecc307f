//! Tests of how a node treats running pods and direct requests to its agent, with real containers and the real kubectl. Needs root.

use std::collections::BTreeSet;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use rcgen::{CertificateParams, KeyPair};
use tests::{Cluster, Curl, Kubectl, contains, eventually, free_port, run};

/// The timeout of each wait in these tests. It is long enough for a busy machine.
const WAIT_TIMEOUT: Duration = Duration::from_secs(90);
/// The name of a network namespace that does not belong to Xebec.
const OTHER: &str = "xebec-test-other";

fn sleeper(kubectl: &Kubectl, name: &str, resources: &str) -> Result<()> {
    let manifest = format!(
        "apiVersion: v1\nkind: Pod\nmetadata: {{name: {name}}}\nspec:\n  terminationGracePeriodSeconds: 1\n  containers:\n  \
         - {{name: app, image: 'xebec-example:1', command: [sleep, '4321'], {resources}}}\n"
    );
    kubectl.run_with("apply -f -", &manifest)?;
    kubectl.run(&format!("wait --for=condition=Ready pod/{name} --timeout=60s"))?;
    Ok(())
}

/// Runs a command line and returns its output. A failure of the program is an error.
fn command(line: &str) -> Result<String> {
    let mut words = line.split(' ');
    let mut command = Command::new(words.next().context("a program")?);
    run(command.args(words), "")?.ok()
}

fn namespaces() -> Result<BTreeSet<String>> {
    let entries = std::fs::read_dir("/run/netns")?;
    let name = |e: std::io::Result<std::fs::DirEntry>| Ok(e?.file_name().into_string().ok());
    let names: Result<Vec<Option<String>>> = entries.map(name).collect();
    Ok(names?.into_iter().flatten().collect())
}

fn gone(kubectl: &Kubectl, pod: &str) -> Result<()> {
    kubectl.run(&format!("delete pod {pod} --wait=false"))?;
    eventually("the pod is gone", WAIT_TIMEOUT, || {
        let pods = kubectl.run("get pods --no-headers --ignore-not-found")?;
        ensure!(!pods.contains(pod), "{pods}");
        Ok(())
    })
}

#[test]
fn pod_whose_teardown_fails_reports_it_and_is_eventually_removed() -> Result<()> {
    let cluster = Cluster::with_node()?;
    let kubectl = cluster.kubectl()?;
    let before = namespaces()?;
    sleeper(&kubectl, "busy", "")?;
    let new: Vec<String> = namespaces()?.difference(&before).cloned().collect();
    let [name] = new.as_slice() else {
        anyhow::bail!("one namespace is the pod's: {new:?}");
    };
    // Mounted twice, it cannot be removed at the first try.
    command(&format!("mount --bind /run/netns/{name} /run/netns/{name}"))?;
    gone(&kubectl, "busy")?;
    let events = kubectl.run("get events --field-selector reason=FailedKillPod")?;
    let words = "error killing pod: failed to \"KillPodSandbox\" for \"";
    contains(&events, words)?;
    contains(&events, "with KillPodSandboxError: \"rpc error: code = ")?;

    sleeper(&kubectl, "calm", "")?;
    command(&format!("ip netns add {OTHER}"))?;
    let ended = gone(&kubectl, "calm");
    command(&format!("ip netns delete {OTHER}"))?;
    ended?;
    let events = kubectl.run("get events --field-selector involvedObject.name=calm")?;
    ensure!(!events.contains("FailedKillPod"), "{events}");
    Ok(())
}

/// The manifest of test pods with unusual requirements on their node. All but one set `nodeName` themselves, which bypasses the scheduler.
const DEMANDING: &str = r#"
apiVersion: node.k8s.io/v1
kind: RuntimeClass
metadata: {name: none}
handler: nothing
---
apiVersion: v1
kind: Pod
metadata: {name: files}
spec:
  nodeName: node-1
  restartPolicy: Never
  resources: {requests: {memory: 32Mi}, limits: {memory: 64Mi}}
  securityContext: {sysctls: [{name: net.core.somaxconn, value: "4095"}]}
  containers:
    - name: user
      image: xebec-example:1
      securityContext: {runAsUser: 1001}
      command: [sh, -c, 'touch /disk/file && stat -c %a /disk; df -k /memory | tail -n 1 | awk "{print \$2}"; cat /proc/sys/net/core/somaxconn']
      volumeMounts: [{name: disk, mountPath: /disk, subPath: some/folder}, {name: memory, mountPath: /memory}]
    - name: root
      image: xebec-example:1
      command: [sh, -c, '(echo x >/config/new) 2>/dev/null || echo read-only']
      volumeMounts: [{name: config, mountPath: /config}]
  volumes: [{name: disk, emptyDir: {}}, {name: memory, emptyDir: {medium: Memory}}, {name: config, configMap: {name: kube-root-ca.crt}}]
---
apiVersion: v1
kind: Pod
metadata: {name: kernel}
spec:
  nodeName: node-1
  securityContext: {sysctls: [{name: kernel.msgmax, value: "1"}]}
  containers: [{name: c, image: 'xebec-example:1'}]
---
apiVersion: v1
kind: Pod
metadata: {name: large}
spec:
  nodeName: node-1
  containers: [{name: c, image: 'xebec-example:1', resources: {requests: {cpu: "500"}}}]
---
apiVersion: v1
kind: Pod
metadata: {name: elsewhere}
spec:
  nodeName: node-1
  nodeSelector: {disk: none-such}
  containers: [{name: c, image: 'xebec-example:1'}]
---
apiVersion: v1
kind: Pod
metadata: {name: users}
spec:
  hostUsers: false
  containers: [{name: c, image: 'xebec-example:1', command: [sh, -c, 'cat /proc/self/uid_map; sleep 600']}]
---
apiVersion: v1
kind: Pod
metadata: {name: class}
spec:
  nodeName: node-1
  runtimeClassName: none
  containers: [{name: c, image: 'xebec-example:1'}]
"#;

#[test]
fn node_rejects_pods_that_fail_its_admission_checks() -> Result<()> {
    let cluster = Cluster::with_node_and(&["--allowed-unsafe-sysctls=net.core.somaxconn"])?;
    let kubectl = cluster.kubectl()?;
    kubectl.run_with("apply -f -", DEMANDING)?;
    let ends = [
        ("files", "Succeeded/"),
        ("kernel", "Failed/SysctlForbidden"),
        ("large", "Failed/OutOfcpu"),
        ("elsewhere", "Failed/NodeAffinity"),
    ];
    for (pod, expect) in ends {
        eventually(pod, WAIT_TIMEOUT, || {
            let path = "{.status.phase}/{.status.reason}";
            let end = kubectl.run(&format!("get pod {pod} -o jsonpath={path}"))?;
            ensure!(end == expect, "{end}");
            Ok(())
        })?;
    }
    let user = kubectl.run("logs files -c user")?;
    ensure!(user == "777\n65536\n4095\n", "{user}");
    ensure!(kubectl.run("logs files -c root")? == "read-only\n");
    let events = |pod: &str| kubectl.run(&format!("get events --field-selector involvedObject.name={pod}"));
    eventually("a rejection of the runtime", WAIT_TIMEOUT, || {
        contains(&events("class")?, "no runtime for \"nothing\" is configured")
    })?;
    // Ids of its own, or none at all.
    eventually("users apart from the node's", WAIT_TIMEOUT, || {
        let words = "can't set `spec.hostUsers: false`, runtime does not support user namespaces";
        let map = kubectl.run("logs users").unwrap_or_default();
        let first = map.split_whitespace().nth(1);
        ensure!(first.is_some_and(|id| id != "0") || events("users")?.contains(words), "{map}");
        Ok(())
    })
}

/// Checks that the agent's two unauthenticated ports, the read-only port and the cAdvisor port, serve only their intended paths and reject
/// others such as `/configz`.
fn open_ports(ip: &str, read_only: u16, cadvisor: u16) -> Result<()> {
    for (port, path, expect) in [
        (read_only, "/pods", "200"),
        (read_only, "/stats/summary", "200"),
        (read_only, "/metrics/cadvisor", "200"),
        (read_only, "/containerLogs/default/app/app", "405"),
        (read_only, "/configz", "404"),
        (cadvisor, "/metrics", "200"),
        (cadvisor, "/pods", "404"),
    ] {
        let got = Curl::new(format!("http://{ip}:{port}{path}")).code()?.to_string();
        ensure!(got == expect, "{port}{path}: {got}");
    }
    Ok(())
}

/// Sends a request to the agent, and returns the HTTP status of its response.
fn status(address: &str, path: &str, arguments: &[&str]) -> Result<String> {
    Ok(Curl::new(format!("https://{address}{path}")).insecure().args(arguments).code()?.to_string())
}

/// Checks that the agent has the cluster authorize its requests. Accounts that may access one subresource of `nodes` send requests to the
/// node's own port.
#[test]
fn the_agent_delegates_authorization_to_the_cluster() -> Result<()> {
    let (read_only, cadvisor) = (free_port()?, free_port()?);
    let flags = [format!("--read-only-port={read_only}"), format!("--cadvisor-port={cadvisor}")];
    let cluster = Cluster::with_node_and(&[&flags[0], &flags[1]])?;
    let kubectl = cluster.kubectl()?;
    sleeper(&kubectl, "app", "")?;
    let field = |path: &str| kubectl.run(&format!("get node node-1 -o jsonpath={{{path}}}"));
    let ip = field(".status.addresses[0].address")?;
    let port = field(".status.daemonEndpoints.kubeletEndpoint.Port")?;
    open_ports(&ip, read_only, cadvisor)?;
    let address = format!("{ip}:{port}");
    let paths = [
        ("/healthz", "healthz proxy"),
        ("/pods", "pods proxy"),
        ("/stats/summary", "stats"),
        ("/metrics/resource", "metrics"),
        ("/configz", "configz proxy"),
        ("/containerLogs/default/app/app", "proxy"),
        ("/unknown", "proxy"),
    ];
    for subresource in ["proxy", "stats", "metrics", "healthz", "pods", "log", "configz"] {
        kubectl.run(&format!("create serviceaccount {subresource}"))?;
        kubectl.run(&format!("create clusterrole {subresource} --verb=get --resource=nodes/{subresource}"))?;
        kubectl.run(&format!(
            "create clusterrolebinding {subresource} --clusterrole={subresource} --serviceaccount=default:{subresource}"
        ))?;
        let token = kubectl.run(&format!("create token {subresource}"))?;
        let bearer = format!("Authorization: Bearer {}", token.trim());
        for (path, opened_by) in paths {
            let expect = if !opened_by.split(' ').any(|s| s == subresource) {
                "403"
            } else if path == "/unknown" {
                "404"
            } else {
                "200"
            };
            let got = status(&address, path, &["-H", &bearer])?;
            ensure!(got == expect, "{subresource} at {path}: {got}");
        }
    }
    let stranger = KeyPair::generate()?;
    let certificate = CertificateParams::new(vec!["node-1".into()])?.self_signed(&stranger)?;
    let file = cluster.data_dir().join("stranger.pem");
    std::fs::write(&file, certificate.pem() + &stranger.serialize_pem())?;
    let file = file.display().to_string();
    for arguments in [vec![], vec!["--cert", &file], vec!["-H", "Authorization: Bearer x"]] {
        let got = status(&address, "/healthz", &arguments)?;
        ensure!(got == "401", "{arguments:?}: {got}");
    }
    // One argument of a program cannot be as long.
    let long = ["X-One: ", "X-Two: "].map(|name| name.to_owned() + &"x".repeat(100 << 10));
    let got = status(&address, "/healthz", &["-H", &long[0], "-H", &long[1]])?;
    ensure!(got == "431", "{got}");
    Ok(())
}

const WITH_IMAGE: &str = r#"
apiVersion: v1
kind: Pod
metadata: {name: reader}
spec:
  terminationGracePeriodSeconds: 1
  containers:
    - name: c
      image: xebec-example:1
      command: [sleep, '4321']
      volumeMounts: [{name: files, mountPath: /files}, {name: files, mountPath: /part, subPath: etc}]
  volumes: [{name: files, image: {reference: 'xebec-example:2', pullPolicy: Never}}]
"#;

/// Checks that an image volume is read-only, and that programs in it can be executed. The volume survives the removal of its image and a
/// killed agent, and is removed with its pod.
#[test]
fn container_image_can_be_mounted_as_a_read_only_pod_volume() -> Result<()> {
    let mut cluster = Cluster::with_node()?;
    let kubectl = cluster.kubectl()?;
    let socket = cluster.data_dir().join("agent/containerd/containerd.sock");
    let ctr = |line: &str| {
        let socket = socket.display();
        command(&format!("ctr --address {socket} --namespace k8s.io {line}"))
    };
    kubectl.run_with("apply -f -", WITH_IMAGE)?;
    kubectl.run("wait --for=condition=Ready pod/reader --timeout=60s")?;
    let refused = kubectl.fail("exec reader -- touch /files/new", "")?;
    contains(&refused, "Read-only file system")?;
    kubectl.run("exec reader -- /files/bin/busybox true")?;
    for image in ctr("images ls --quiet")?.lines() {
        ctr(&format!("images rm --sync {image}"))?;
    }
    cluster.kill()?;
    cluster.spawn()?;
    cluster.wait_ready()?;
    let users = kubectl.run("exec reader -- cat /files/etc/passwd /part/passwd")?;
    ensure!(users.matches("root:x:0:0").count() == 2, "{users}");
    let restarts = "get pod reader -o jsonpath={.status.containerStatuses[0].restartCount}";
    ensure!(kubectl.run(restarts)? == "0");
    contains(&ctr("snapshots ls")?, "image-volumes/")?;
    gone(&kubectl, "reader")?;
    let left = ctr("snapshots ls")?;
    ensure!(!left.contains("image-volumes/"), "{left}");
    Ok(())
}
