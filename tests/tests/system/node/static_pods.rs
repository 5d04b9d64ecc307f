//! Tests static pods and their mirror pods, both while a master is reachable and while none is. Needs root.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Result, ensure};
use tests::{Curl, Kubectl, Machine, Network, contains, eventually, ready_nodes, token};

/// The timeout for one step on a busy machine.
const TIMEOUT: Duration = Duration::from_secs(120);
const MIRROR: &str = "web-worker";

/// Returns the manifest of a static pod that records its start and its end in the host file `notes`.
fn manifest(notes: &Path, version: &str) -> String {
    let notes = notes.display();
    format!(
        r#"# As an editor on Windows saves it.
apiVersion: v1
kind: Pod
metadata: {{name: web}}
spec:
  nodeSelector: {{kubernetes.io/os: linux}}
  terminationGracePeriodSeconds: 100
  volumes: [{{name: notes, hostPath: {{path: {notes}}}}}]
  containers:
  - name: c
    image: xebec-example:1
    volumeMounts: [{{name: notes, mountPath: /notes}}]
    command:
    - sh
    - -c
    - |
      trap 'sleep 1; echo -{version} >> /notes/web; exit 0' TERM
      echo +{version} | tee -a /notes/web
      while true; do sleep 0.2; done
"#
    )
    .replace('\n', "\r\n")
}

struct Node {
    machine: Machine,
    notes: tempfile::TempDir,
}

impl Node {
    fn file(&self) -> PathBuf {
        self.machine.data_dir().join("agent/pod-manifests/web.yaml")
    }

    fn write(&self, version: &str) -> Result<()> {
        let text = manifest(self.notes.path(), version);
        Ok(std::fs::write(self.file(), format!("\u{feff}{text}"))?)
    }

    fn notes(&self) -> Result<String> {
        let notes = std::fs::read_to_string(self.notes.path().join("web"))?;
        Ok(notes.split_whitespace().collect::<Vec<_>>().join(" "))
    }

    fn notes_end_with(&self, expected: &str) -> Result<()> {
        eventually(expected, TIMEOUT, || {
            let notes = self.notes()?;
            ensure!(notes.ends_with(expected), "{notes}");
            Ok(())
        })
    }

    fn health_says(&self, expected: &str) -> Result<()> {
        eventually(expected, TIMEOUT, || {
            contains(&Curl::on(&self.machine.host, "http://127.0.0.1:10248/healthz").body()?, expected)
        })
    }
}

/// Waits until the mirror pod is Ready, has a UID other than `former`, and has a log that contains `version`. Returns its UID.
fn mirror(kubectl: &Kubectl, former: &str, version: &str) -> Result<String> {
    eventually("the mirror pod is Ready", TIMEOUT, || {
        let fields = "{.metadata.uid},{.status.phase},{.status.containerStatuses[0].ready}";
        let shown = kubectl.run(&format!("get pod {MIRROR} -o jsonpath={fields}"))?;
        let uid = shown.trim_end_matches(",Running,true");
        ensure!(uid != shown && uid != former, "{shown}");
        contains(&kubectl.run(&format!("logs {MIRROR}"))?, version)?;
        Ok(uid.to_owned())
    })
}

#[test]
fn static_pod_is_updated_and_removed_with_its_manifest_whether_or_not_a_master_runs() -> Result<()> {
    let network = Network::new()?;
    let host = network.host(10)?;
    let server = format!("--server=https://{}:6443", host.address);
    let advertise = format!("--advertise-address={}", host.address);
    let flags = ["--disable-agent".to_owned(), advertise];
    let mut master = Machine::start(host, "server", "master", &flags)?;
    let kubectl = master.kubectl()?;
    let secret = eventually("a token", TIMEOUT, || token(&master.kubeconfig(), &["create"]))?;
    let join = [server, format!("--token={}", secret.trim())];
    let mut node =
        Node { machine: Machine::start(network.host(11)?, "agent", "worker", &join)?, notes: tempfile::tempdir()? };
    ready_nodes(&kubectl, 1)?;
    eventually("the folder exists", TIMEOUT, || node.write("one"))?;
    let first = mirror(&kubectl, "", "+one")?;
    eventually("exec works", TIMEOUT, || contains(&kubectl.run(&format!("exec {MIRROR} -- hostname"))?, MIRROR))?;
    kubectl.run(&format!("delete pod {MIRROR} --wait=false"))?;
    let second = mirror(&kubectl, &first, "+one")?;

    let broken = manifest(node.notes.path(), "no") + "  serviceAccountName: default\n";
    std::fs::write(node.file(), broken)?;
    node.health_says("web.yaml: static pods may not reference serviceaccounts")?;
    ensure!(node.notes()? == "+one", "{:?}", node.notes());
    node.write("two")?;
    node.notes_end_with("+one -one +two")?;
    let third = mirror(&kubectl, &second, "+two")?;

    eventually("a pod of the API is created", TIMEOUT, || {
        let sleep = "--image=xebec-example:1 --restart=Never --command -- sleep 3600";
        kubectl.run(&format!("run other {sleep}"))
    })?;
    kubectl.run("wait --for=condition=Ready pod/other --timeout=120s")?;
    master.kill()?;
    node.machine.kill()?;
    node.write("three")?;
    node.machine.spawn()?;
    node.notes_end_with("+two -two +three")?;
    master.spawn()?;
    mirror(&kubectl, &third, "+three")?;
    eventually("the API's pod was left alone", TIMEOUT, || kubectl.run("exec other -- true"))?;

    master.kill()?;
    std::fs::write(node.notes.path().join("web"), "")?;
    node.machine.restart()?;
    node.notes_end_with("+three")?;
    std::fs::remove_file(node.file())?;
    node.notes_end_with("+three -three")?;
    master.spawn()?;
    eventually("the mirror pod is deleted", TIMEOUT, || {
        let found = kubectl.run(&format!("get pod {MIRROR} --ignore-not-found"))?;
        ensure!(found.is_empty(), "{found}");
        Ok(())
    })
}
