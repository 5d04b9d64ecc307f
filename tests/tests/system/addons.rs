//! Tests that the folder of add-on manifests is applied and pruned, also if files are broken or masters differ.

mod helm;
mod ingress;

use std::fs::{self, File};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use tests::{Cluster, Kubectl, Machine, Network, WEB, contains, eventually, ready_nodes, token, xebec};

const WAIT_TIMEOUT: Duration = Duration::from_secs(180);

/// A manifest with a custom resource, its namespace and its CRD, deliberately in the wrong order.
const BOATS: &str = "
{apiVersion: sea.example/v1, kind: Boat, metadata: {name: one, namespace: sea}, masts: 3}
---
{apiVersion: v1, kind: Namespace, metadata: {name: sea}}
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: boats.sea.example}
spec:
  group: sea.example
  scope: Namespaced
  names: {plural: boats, kind: Boat}
  versions:
  - {name: v1, served: true, storage: true, schema: {openAPIV3Schema: {type: object, properties: {masts: {type: integer}}}}}
";
const CHART: &str = "{apiVersion: helm.cattle.io/v1, kind: HelmChart, metadata: {name: chart}}";
const MASTS: &str = "get boats -A -o jsonpath={.items[*].masts}";
const VALUES: &str = "get configmaps -l test -o jsonpath={.items[*].data.key}";

fn config_map(name: &str, value: &str) -> String {
    format!(
        "---\napiVersion: v1\nkind: ConfigMap\nmetadata: {{name: {name}, labels: {{test: a}}}}\ndata:\n  key: {value}\n"
    )
}

fn folder(data_dir: &Path) -> Result<PathBuf> {
    let folder = data_dir.join("server/manifests");
    fs::create_dir_all(&folder)?;
    Ok(folder)
}

fn prints(kubectl: &Kubectl, command: &str, expect: &str) -> Result<()> {
    eventually(command, WAIT_TIMEOUT, || {
        let found = kubectl.run(command)?;
        ensure!(found == expect, "{found:?}, expected {expect:?}");
        Ok(())
    })
}

fn has_event(kubectl: &Kubectl, text: &str) -> Result<()> {
    eventually("an Event", WAIT_TIMEOUT, || contains(&kubectl.run("get events -n kube-system")?, text))
}

fn has_problem(kubectl: &Kubectl, text: &str) -> Result<()> {
    eventually("a problem", WAIT_TIMEOUT, || {
        let printed = xebec(kubectl.kubeconfig(), &["status"]).err().context("none")?;
        contains(&printed.to_string(), text)
    })?;
    has_event(kubectl, text)
}

#[test]
fn addon_manifests_are_applied_and_pruned() -> Result<()> {
    let mut cluster = Cluster::control_plane_and(&["--disable-helm-controller", "--disable=debug"])?;
    let (kubectl, folder) = (cluster.kubectl()?, folder(cluster.data_dir())?);
    let all = ["a", "b", "c"].map(|name| config_map(name, &format!("{name}ä")));
    let notepad = format!("\u{feff}{}", all.concat().replace('\n', "\r\n"));
    fs::write(folder.join("My maps.YML"), Vec::from_iter(notepad.encode_utf16().flat_map(u16::to_le_bytes)))?;
    fs::write(folder.join("boats.yaml"), BOATS)?;
    fs::write(folder.join("chart.yaml"), CHART)?;
    for ignored in ["off.yaml.skip", "off.yaml", "debug.yaml", ".hidden.yaml", "backup.yaml~"] {
        fs::write(folder.join(ignored), config_map("ignored", "ignored"))?;
    }
    prints(&kubectl, MASTS, "3")?;
    prints(&kubectl, VALUES, "aä bä cä")?;
    has_problem(&kubectl, "chart.yaml: HelmChart chart: this kind needs the program helm")?;
    let uid = || kubectl.run("get configmap c -o jsonpath={.metadata.uid}");
    let first = uid()?;

    let mut download = File::create(folder.join("My maps.YML"))?;
    download.write_all(all[0].as_bytes())?;
    has_problem(&kubectl, "still has it open for writing")?;
    download.write_all(b"  other: a: b")?;
    drop(download);
    has_problem(&kubectl, "line 7")?;
    kubectl.run(r#"patch boat -n sea one --type=merge -p {"masts":1}"#)?;
    prints(&kubectl, VALUES, "aä bä cä")?;

    fs::write(folder.join("moved.yaml"), &all[2])?;
    fs::write(folder.join("My maps.YML"), &all[0])?;
    prints(&kubectl, VALUES, "aä cä")?;
    fs::remove_file(folder.join("boats.yaml"))?;
    has_event(&kubectl, "kept Boat sea/one")?;
    prints(&kubectl, MASTS, "1")?;
    let deletion = "delete -n sea Boat.sea.example/one";
    eventually("the custom resource is listed", WAIT_TIMEOUT, || {
        contains(&xebec(kubectl.kubeconfig(), &["status"]).unwrap_or_else(|error| error.to_string()), deletion)
    })?;
    kubectl.run(deletion)?;
    has_event(&kubectl, "kept CustomResourceDefinition")?;
    has_event(&kubectl, "kept Namespace sea")?;
    ensure!(uid()? == first, "an object that moved to another file was replaced");

    // As on a new machine after a restore.
    cluster.kill()?;
    fs::remove_dir_all(&folder)?;
    cluster.spawn()?;
    has_problem(&kubectl, "moved.yaml: no master has it")?;
    ensure!(uid()? == first);

    // The file comes back, and leaves the folder while no master looks.
    fs::write(folder.join("moved.yaml"), config_map("c", "stale"))?;
    has_problem(&kubectl, "from the stored copy")?;
    fs::write(folder.join("moved.yaml"), config_map("c", "back"))?;
    prints(&kubectl, VALUES, "aä back")?;
    cluster.kill()?;
    fs::remove_file(folder.join("moved.yaml"))?;
    cluster.spawn()?;
    delete_held_objects(&kubectl, 3)?;
    eventually("only the record of the file that was never deleted is left", WAIT_TIMEOUT, || {
        let records = kubectl.run("get secrets -n kube-system -o name")?;
        ensure!(records.lines().count() == 1 && records.contains("my-maps"), "{records}");
        Ok(())
    })
}

#[test]
fn file_that_returns_at_once_recreates_its_deleted_objects_and_leaves_the_others_alone() -> Result<()> {
    let cluster = Cluster::control_plane_and(&["--disable-helm-controller"])?;
    let (kubectl, file) = (cluster.kubectl()?, folder(cluster.data_dir())?.join("maps.yaml"));
    let text = config_map("a", "first") + &config_map("b", "first");
    fs::write(&file, &text)?;
    prints(&kubectl, VALUES, "first first")?;
    fs::remove_file(&file)?;
    has_event(&kubectl, "kept ConfigMap default/a")?;
    kubectl.run("delete configmap a")?;
    kubectl.run(r#"patch configmap b -p {"data":{"key":"edited"}}"#)?;
    fs::write(&file, &text)?;
    prints(&kubectl, VALUES, "first edited")
}

/// Deletes the objects that were removed from an add-on's manifest but are exempt from automatic pruning. It runs the `kubectl` commands
/// that `xebec status` shows for them, of which there must be `expected`.
fn delete_held_objects(kubectl: &Kubectl, expected: usize) -> Result<()> {
    let commands = eventually("the objects are listed", WAIT_TIMEOUT, || {
        let printed = xebec(kubectl.kubeconfig(), &["status"]).unwrap_or_else(|error| error.to_string());
        let commands = printed.lines().filter_map(|line| line.trim().strip_prefix("kubectl "));
        let commands = Vec::from_iter(commands.map(str::to_owned));
        ensure!(commands.len() == expected, "{printed}");
        Ok(commands)
    })?;
    commands.iter().try_for_each(|command| kubectl.run(command).map(drop))
}

#[test]
fn ingress_controller_flag_does_not_overwrite_another_traefik_installation() -> Result<()> {
    let mut cluster = Cluster::control_plane()?;
    let kubectl = cluster.kubectl()?;
    let class = "apiVersion: networking.k8s.io/v1\nkind: IngressClass\nmetadata: {name: traefik}\nspec: {controller: traefik.io/ingress-controller}";
    let version = kubectl.run_with("create -f - -o jsonpath={.metadata.resourceVersion}", class)?;
    cluster.stop()?;
    cluster.arguments.push("--ingress-controller=traefik".into());
    cluster.spawn()?;
    has_problem(&kubectl, "IngressClass traefik: it belongs to another installation")?;
    let classes = "get resourcequotas -n traefik -o jsonpath={..scopeSelector..values[0]}";
    prints(&kubectl, classes, &kubectl.run("get deployments -n traefik -o jsonpath={..priorityClassName}")?)?;
    cluster.stop()?;
    cluster.arguments.pop();
    cluster.spawn()?;
    has_event(&kubectl, "kept Namespace traefik")?;
    prints(&kubectl, "get deployments -n traefik -o name", "")?;
    prints(&kubectl, "get ingressclass traefik -o jsonpath={.metadata.resourceVersion}", &version)
}

/// Checks that applying an add-on's manifest a second time changes nothing, because bundled add-ons are reapplied to repair them. A
/// field that the server has defaulted inside an atomic struct, here `fieldRef`, must not count as a change.
#[test]
fn reapplying_an_addon_changes_nothing() -> Result<()> {
    let cluster = Cluster::control_plane_and(&["--controllers=serviceaccount-controller"])?;
    let kubectl = cluster.kubectl()?;
    let apply = || kubectl.run_with("apply --server-side -f - -o jsonpath={..resourceVersion}", WEB);
    let first = apply()?;
    // The times in managedFields are whole seconds.
    std::thread::park_timeout(Duration::from_secs(1));
    ensure!(!first.is_empty() && apply()? == first);
    Ok(())
}

#[test]
fn masters_with_different_addon_folders_do_not_overwrite_each_other() -> Result<()> {
    let network = Network::new()?;
    let start = |last: u8, join: &[String]| {
        let host = network.host(last)?;
        let own = [format!("--advertise-address={}", host.address), "--disable-agent".to_owned()];
        let mut master = Machine::start(host, "server", &format!("m{last}"), &[&own, join].concat())?;
        ready_nodes(&master.kubectl()?, 0)?;
        anyhow::Ok((folder(master.data_dir())?.join("a.yaml"), master))
    };
    let (first_file, mut first) = start(10, &[])?;
    let kubectl = first.kubectl()?;
    fs::write(&first_file, config_map("a", "first"))?;
    prints(&kubectl, VALUES, "first")?;
    let version = || {
        eventually("a read", WAIT_TIMEOUT, || kubectl.run("get configmap a -o jsonpath={.metadata.resourceVersion}"))
    };
    let before = version()?;

    let secret = token(&first.kubeconfig(), &["create", "--role=server"])?;
    let join = [format!("--join=https://{}:6443", first.host.address), format!("--token={}", secret.trim())];
    let (second_file, _second) = start(20, &join)?;
    fs::write(&second_file, config_map("a", "stale"))?;
    has_problem(&kubectl, "a.yaml: differs on m20 from the copy on m10")?;
    ensure!(version()? == before);

    fs::write(&second_file, config_map("a", "edited"))?;
    prints(&kubectl, VALUES, "edited")?;
    fs::remove_file(second_file)?;
    has_problem(&kubectl, "a.yaml: differs on m10 from the stored copy")?;
    fs::remove_file(first_file)?;
    has_event(&kubectl, "kept ConfigMap default/a: its file was deleted")?;
    prints(&kubectl, VALUES, "edited")
}
