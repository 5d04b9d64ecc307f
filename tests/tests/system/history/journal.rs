//! Tests what the journal of object changes records, how it protects Secrets, and its limits.

use std::process::Command;

use anyhow::{Result, ensure};
use serde_json::json;
use tests::{Cluster, Kubectl, Machine, Network, binary, contains, released, run};

use super::{changes, fails, get, try_xebec, until, xebec};

/// Writes a ConfigMap or Secret called `large`, with a value of `bytes` bytes.
fn write_large(kubectl: &Kubectl, namespace: &str, kind: &str, letter: &str, bytes: usize) -> Result<()> {
    let object =
        json!({"apiVersion": "v1", "kind": kind, "metadata": {"name": "large"}, "data": {"a": letter.repeat(bytes)}});
    kubectl
        .run_with(&format!("-n {namespace} apply --server-side --validate=false -f -"), &object.to_string())
        .map(drop)
}

#[test]
fn routine_writes_such_as_leases_and_status_updates_are_left_out_of_the_change_history() -> Result<()> {
    let cluster = Cluster::control_plane()?;
    let kubectl = &cluster.kubectl()?;
    let operator = "--as=system:serviceaccount:default:operator --as-group=system:masters";
    let crd = include_str!("shop.yaml").replace("subresources: {status: {}}", "");
    until("the application is applied", || kubectl.run_with("apply -f -", &crd))?;
    kubectl.run("-n shop create configmap lock")?;
    kubectl.run("-n shop annotate configmap lock renewTime=1")?;
    kubectl.run("-n shop wait deploy/web --for=jsonpath={.status.replicas}=2 --timeout=60s")?;
    let lease = "{apiVersion: coordination.k8s.io/v1, kind: Lease, metadata: {name: a}}";
    for (command, is_recorded) in [
        ("create -f -", false),
        ("delete events --all --wait=false", false),
        (r#"patch pod shell --subresource=status -p '{"status":{"message":"a"}}'"#, false),
        (r#"patch widget db --type=merge -p '{"status":{"done":true}}'"#, false),
        ("annotate configmap lock renewTime=2 --overwrite", false),
        ("label configmap lock a=b --dry-run=server", false),
        ("label configmap lock a=b", true),
        (r#"patch widget db --type=merge -p '{"spec":{"size":2}}'"#, true),
        ("scale deploy/web --replicas=5", true),
        ("delete pod shell", true),
    ] {
        let before = changes(kubectl, "-A")?.len();
        kubectl.run_with(&format!("-n shop {operator} {command}"), &format!("---\n{lease}"))?;
        ensure!(
            changes(kubectl, "-A")?.len() == before + usize::from(is_recorded),
            "{command}: {}",
            xebec(kubectl, "history -A")?
        );
    }
    let shown = xebec(kubectl, "history -n shop --since=1h --limit=1")?;
    contains(&shown, "pod/shell  kubernetes-admin as system:serviceaccount:default:operator  kubectl")?;
    ensure!(changes(kubectl, "-A --since=0s")?.is_empty() && changes(kubectl, "-A replicasets")?.is_empty());
    Ok(())
}

#[test]
fn secrets_in_the_change_history_are_encrypted_never_displayed_and_can_be_purged() -> Result<()> {
    let cluster = Cluster::control_plane()?;
    let kubectl = &cluster.kubectl()?;
    // It repeats nothing, so the datastore's compression would leave it whole.
    let marker = "Qz7Xk2Jw9Vb4Hy6Z";
    for value in [marker, "bmV3"] {
        let secret =
            json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "db"}, "data": {"password": value}});
        kubectl.run_with("apply -f -", &secret.to_string())?;
    }
    // The largest Secret still fits into a transaction with both of its states.
    for letter in ["A", "B"] {
        write_large(kubectl, "default", "Secret", letter, 1_398_000)?;
    }
    xebec(kubectl, "secrets-encrypt rotate-keys")?;
    for command in ["history secret/db", "history secret/db -o json", "undo secret/db --dry-run"] {
        let shown = xebec(kubectl, command)?;
        ensure!(shown.contains("hidden, changed") && !shown.contains(marker), "{shown}");
    }
    let reads = || {
        let log = std::fs::read_to_string(cluster.data_dir().join("server/audit.log"))?;
        let parts = ["\"get\"", "/secrets/db\"", "\"xebec/"];
        let is_read = |line: &&str| parts.iter().all(|part| line.contains(part));
        anyhow::Ok(log.lines().filter(is_read).count())
    };
    contains(&xebec(kubectl, "history secret/db --show-secrets")?, marker)?;
    until("only the diff that showed the values is audited", || {
        ensure!(reads()? == 1);
        Ok(())
    })?;
    let files = run(Command::new("grep").args(["-rl", marker]).arg(cluster.data_dir()), "")?.stdout;
    ensure!(files.is_empty(), "a Secret is readable in {files}");
    xebec(kubectl, "undo secret/large --yes")?;
    ensure!(get(kubectl, "secret/large")?["data"]["a"] == "A".repeat(1_398_000), "the large Secret was not reverted");

    fails(kubectl, "history secret/db --purge", "add --yes")?;
    contains(&xebec(kubectl, "history secret/db --purge --yes")?, "Purged 2 changes")?;
    ensure!(changes(kubectl, "secret/db")?.is_empty() && changes(kubectl, "secret/large")?.len() == 3);
    Ok(())
}

#[test]
fn change_history_is_trimmed_to_its_maximum_size_and_age_and_can_be_turned_off() -> Result<()> {
    let network = Network::new()?;
    let flags = ["--disable-agent", "--history-max-size=1Mi"].map(str::to_owned);
    let mut master = Machine::start(network.host(11)?, "server", "m", &flags)?;
    let kubectl = &master.kubectl()?;
    let count = |arguments, expected: std::ops::Range<usize>| {
        until("the journal is trimmed", || {
            let found = changes(kubectl, arguments)?.len();
            ensure!(expected.contains(&found), "{arguments}: {found} changes");
            Ok(())
        })
    };
    until("the master is ready", || kubectl.run("create configmap quiet"))?;
    for letter in ["a", "b"].repeat(5) {
        write_large(kubectl, "kube-public", "ConfigMap", letter, 100_000)?;
    }
    count("-n kube-public", 4..6)?;
    count("-n default", 1..2)?;
    for (flag, name, warning) in
        [("--history-retention=0", "off", "turned off"), ("--history-retention=2s", "expires", "")]
    {
        master.arguments.push(flag.to_owned());
        master.upgrade(binary()?)?;
        until("the master is ready", || kubectl.run(&format!("create configmap {name}")))?;
        count("-A", 0..1)?;
        contains(&try_xebec(kubectl, "history")?.stderr, warning)?;
    }
    Ok(())
}

#[test]
fn change_history_of_a_large_deletion_does_not_use_up_the_store_quota() -> Result<()> {
    let cluster = Cluster::control_plane_and(&["--quota-backend-bytes=20000000"])?;
    let kubectl = &cluster.kubectl()?;
    let secret = json!({"metadata": {"generateName": "large-"}, "data": {"a": "A".repeat(1_000_000)}}).to_string();
    let create = || kubectl.run_with("create --raw /api/v1/namespaces/default/secrets -f -", &secret).map(drop);
    (0..12).try_for_each(|_| create())?;
    until("the journal pauses", || fails(kubectl, "status", "changes are not recorded"))?;
    kubectl.run("delete --raw /api/v1/namespaces/default/secrets")?;
    create()
}

#[test]
fn masters_of_this_version_and_the_last_release_can_undo_each_others_deletions() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let Some(old) = released(&directory)? else {
        return Ok(());
    };
    let network = Network::new()?;
    let mut flags = vec!["--disable-agent".to_owned()];
    let mut first = Machine::start_program(old, network.host(11)?, "server", "first", &flags)?;
    let old_kubectl = &first.kubectl()?;
    let token = until("the master is ready", || xebec(old_kubectl, "token create --role=server"))?;
    flags.extend([format!("--join=https://{}:6443", first.host.address), format!("--token={}", token.trim())]);
    let mut second = Machine::start(network.host(12)?, "server", "second", &flags)?;
    let kubectl = &second.kubectl()?;
    until("the master is ready", || kubectl.run("create secret generic db"))?;
    let claim = json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": "data"},
        "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}});
    kubectl.run_with("create -f -", &claim.to_string())?;
    for (deleting, undoing) in [(kubectl, old_kubectl), (old_kubectl, kubectl)] {
        deleting.run("delete secret/db pvc/data")?;
        for object in ["secret/db", "pvc/data"] {
            contains(&xebec(undoing, &format!("undo {object} --yes"))?, "is undone.")?;
        }
    }
    kubectl.run("get secret/db pvc/data").map(drop)
}

#[test]
fn old_revisions_of_a_busy_object_do_not_erase_the_history_of_another_namespace() -> Result<()> {
    let cluster = Cluster::control_plane_and(&["--quota-backend-bytes=40000000", "--history-max-size=8Mi"])?;
    let kubectl = &cluster.kubectl()?;
    kubectl.run("create namespace shop")?;
    write_large(kubectl, "shop", "ConfigMap", "a", 900_000)?;
    kubectl.run("-n shop delete configmap large")?;
    for letter in ["a", "b"].repeat(25) {
        until("the busy object is written", || write_large(kubectl, "default", "ConfigMap", letter, 900_000))?;
    }
    until("the deletion is undone", || xebec(kubectl, "undo -n shop configmap/large --yes")).map(drop)
}

#[test]
fn undo_of_a_deletion_that_the_journal_holds_only_in_part_fails() -> Result<()> {
    let cluster = Cluster::control_plane_and(&["--history-max-size=1Mi"])?;
    let kubectl = &cluster.kubectl()?;
    kubectl.run("create namespace shop")?;
    let large = json!({"metadata": {"generateName": "large-"}, "data": {"a": "a".repeat(200_000)}}).to_string();
    for _ in 0..8 {
        kubectl.run_with("create --raw /api/v1/namespaces/shop/configmaps -f -", &large)?;
    }
    kubectl.run("delete namespace shop")?;
    until("the journal is trimmed", || contains(&xebec(kubectl, "undo namespace/shop --dry-run")?, "only a part"))?;
    fails(kubectl, "undo namespace/shop --yes", "undone only in part")?;
    contains(&kubectl.run("-n shop get configmaps")?, "large-")
}
