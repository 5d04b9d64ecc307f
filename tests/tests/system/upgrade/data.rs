//! Tests that data stored by released versions opens completely, and that operations that were stuck in those versions complete.
//!
//! Each release has a folder with the data directory of a master without a node, all objects that it held as `kubectl` showed them then,
//! snapshots, and the data directory of `xebec store` with its keys.

mod store;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::Value;
use tests::{Cluster, Kubectl, contains, eventually, repository, xebec};

/// The timeout for any step of these tests on two busy cores.
const WAIT_TIMEOUT: Duration = Duration::from_secs(60);
/// Kinds whose objects the server itself rewrites at each start.
const ITS_OWN: [&str; 5] = ["APIService", "ClusterRole", "ClusterRoleBinding", "Role", "RoleBinding"];

fn file(name: &str) -> PathBuf {
    repository().join("tests/tests/system/upgrade/data").join(name)
}

fn unpacked(name: &str) -> Result<Vec<u8>> {
    let output = Command::new("xz").arg("-dc").arg(file(name)).output()?;
    ensure!(output.status.success(), "{name} cannot be unpacked");
    Ok(output.stdout)
}

#[test]
fn master_data_written_by_version_0_1_opens_with_all_objects_and_keeps_working() -> Result<()> {
    let cluster = Cluster::from_archive(&file("3386ab4/server-data.tar.xz"))?;
    let kubectl = cluster.kubectl()?;
    everything_is_there(&kubectl, "3386ab4")?;
    a_crd_is_established(&kubectl)?;
    what_hung_goes_on(&kubectl)
}

#[test]
fn data_directory_and_snapshot_written_by_xebec_0_2_can_still_be_opened_and_used() -> Result<()> {
    opens_with_its_snapshot("e5104f9", |_| Ok(()))
}

#[test]
fn master_data_and_snapshot_written_by_version_0_3_are_fully_readable_and_keep_working() -> Result<()> {
    opens_with_its_snapshot("118910e", |_| Ok(()))
}

/// Checks that a master's data and snapshot from version 0.4 open completely, including their change journal. The data has a value in a
/// blob file, and its journal has the deletion of a Secret. That entry is still there, because a journal drops no entries in the first
/// hour.
#[test]
fn master_data_and_snapshot_written_by_version_0_4_are_readable_with_their_undo_journal() -> Result<()> {
    opens_with_its_snapshot("6a710e88", recorded_deletion_is_undone)
}

/// This data has format 3, and objects and fields that only Kubernetes 1.37 has.
#[test]
fn master_data_and_snapshot_written_by_version_0_5_keep_their_journal_and_kubernetes_version() -> Result<()> {
    opens_with_its_snapshot("48be6ec9", |kubectl| {
        contains(&kubectl.run("get --raw /version")?, "v1.37.")?;
        recorded_deletion_is_undone(kubectl)
    })
}

#[test]
fn master_data_and_snapshot_written_by_version_0_6_keep_their_journal_and_kubernetes_version() -> Result<()> {
    opens_with_its_snapshot("b104d60b", |kubectl| {
        contains(&kubectl.run("get --raw /version")?, "v1.37.")?;
        recorded_deletion_is_undone(kubectl)
    })
}

#[test]
fn master_data_and_snapshot_written_by_version_0_7_keep_their_journal_and_kubernetes_version() -> Result<()> {
    opens_with_its_snapshot("84b4d69f", |kubectl| {
        contains(&kubectl.run("get --raw /version")?, "v1.37.")?;
        recorded_deletion_is_undone(kubectl)
    })
}

fn recorded_deletion_is_undone(kubectl: &Kubectl) -> Result<()> {
    xebec(kubectl.kubeconfig(), &["undo", "-n=harbour", "secret/deleted", "--yes"])?;
    kubectl.run("get secret deleted -n harbour").map(drop)
}

fn opens_with_its_snapshot(release: &str, verify: impl Fn(&Kubectl) -> Result<()>) -> Result<()> {
    let opened = Cluster::from_archive(&file(&format!("{release}/server-data.tar.xz")))?;
    let token = std::fs::read_to_string(opened.data_dir().join("server/token"))?;
    let snapshot = tempfile::NamedTempFile::new()?;
    std::fs::write(&snapshot, unpacked(&format!("{release}/server.snapshot.xz"))?)?;
    let restored = Cluster::from_snapshot(snapshot.path(), token.trim())?;
    for cluster in [opened, restored] {
        let kubectl = cluster.kubectl()?;
        everything_is_there(&kubectl, release)?;
        let settings = kubectl.run("get configmap xebec-config -n kube-system -o yaml")?;
        ensure!(settings.contains("vxlan") == (release == "84b4d69f"), "VXLAN is the default of 0.7: {settings}");
        verify(&kubectl)?;
        kubectl.run("delete boats.harbour.example --all -n harbour --timeout=60s")?;
    }
    Ok(())
}

/// Checks that the objects that were created under the earlier Xebec release `release` still exist, with the same UIDs and with everything
/// that users wrote into them.
fn everything_is_there(kubectl: &Kubectl, release: &str) -> Result<()> {
    let objects = unpacked(&format!("{release}/objects.json.xz"))?;
    let before: Vec<Value> = serde_json::from_slice(&objects)?;
    ensure!(before.len() > 200, "{} objects", before.len());
    let mut by_kind: BTreeMap<String, Vec<&Value>> = BTreeMap::new();
    for object in &before {
        let (group, kind) = (object["apiVersion"].as_str(), object["kind"].as_str());
        let group = group.context("apiVersion")?.rsplit_once('/').map_or("", |(group, _)| group);
        let name = format!("{}.{group}", kind.context("kind")?);
        by_kind.entry(name.trim_end_matches('.').to_owned()).or_default().push(object);
    }
    for (kind, objects) in by_kind {
        let list: Value = serde_json::from_str(&kubectl.run(&format!("get {kind} -A -o json"))?)?;
        let items = list["items"].as_array().context("items")?;
        for old in objects {
            let uid = &old["metadata"]["uid"];
            let name = format!("{kind} {} {}", old["metadata"]["namespace"], old["metadata"]["name"]);
            let new = items.iter().find(|item| item["metadata"]["uid"] == *uid);
            let new = new.with_context(|| format!("{name} is gone"))?;
            if ITS_OWN.iter().any(|own| kind.starts_with(own)) {
                continue;
            }
            for field in ["spec", "data", "type", "value", "revision", "subsets"] {
                let mut was = old[field].clone();
                if let Some(spec) = was.as_object_mut().filter(|_| kind == "Node") {
                    // Whether the node lives is decided again.
                    spec.remove("taints");
                }
                if let Some(data) = was.as_object_mut().filter(|_| field == "data") {
                    // A restore makes a new cluster id, and an add-on records the names of the masters that have its file.
                    data.retain(|key, _| key != "store-cluster-id" && key != "state.json");
                }
                ensure!(
                    was.is_null() || kept(&was, &new[field]),
                    "{name}: {field} was {}, is {}",
                    old[field],
                    new[field]
                );
            }
        }
    }
    Ok(())
}

/// Returns whether `new` still contains everything in `old`. The server may have added to it.
fn kept(old: &Value, new: &Value) -> bool {
    match (old, new) {
        (Value::Object(old), Value::Object(new)) => {
            old.iter().all(|(name, old)| new.get(name).is_some_and(|new| kept(old, new)))
        }
        (Value::Array(old), Value::Array(new)) => {
            old.len() <= new.len() && old.iter().zip(new).all(|(old, new)| kept(old, new))
        }
        _ => old == new,
    }
}

/// Checks that a CRD becomes Established. The old version stored CRDs, but did nothing with them.
fn a_crd_is_established(kubectl: &Kubectl) -> Result<()> {
    kubectl.run("wait crd/widgets.example.com --for=condition=Established --timeout=60s")?;
    let widget =
        r#"{"apiVersion": "example.com/v1", "kind": "Widget", "metadata": {"name": "a"}, "spec": {"size": 3}}"#;
    kubectl.run_with("create -n default -f -", widget)?;
    let size = kubectl.run("get widget a -n default -o jsonpath={.spec.size}")?;
    ensure!(size == "3", "{size}");
    Ok(())
}

/// Checks that operations that never completed under the old version of Xebec complete after the upgrade: a service account's token Secret
/// gets its token, and a claim and a namespace can be deleted.
fn what_hung_goes_on(kubectl: &Kubectl) -> Result<()> {
    eventually("the token Secret is filled", WAIT_TIMEOUT, || {
        let token = kubectl.run("get secret lasting-token -n shop -o jsonpath={.data.token}")?;
        ensure!(!token.is_empty(), "no token yet");
        Ok(())
    })?;
    kubectl.run("delete pvc disk -n shop --timeout=60s")?;
    kubectl.run("create quota two -n shop --hard=pods=2")?;
    kubectl.run("scale deployment web -n shop --replicas=1")?;
    eventually("the Deployment is scaled", WAIT_TIMEOUT, || {
        let pods = kubectl.run("get pods -n shop -l app=web --no-headers")?;
        let running = pods.lines().filter(|line| !line.contains("Terminating"));
        ensure!(running.count() == 1, "{pods}");
        Ok(())
    })?;
    let printed = kubectl.run("delete namespace shop --timeout=60s")?;
    contains(&printed, "deleted")
}
