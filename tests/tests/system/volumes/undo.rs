//! Tests that `xebec undo` restores a deleted namespace with the data of its volumes, and that it first reports where that data is. Needs
//! root.

use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use serde_json::json;
use tests::{Cluster, Kubectl, contains, eventually, from_conda, repository, run, xebec};

use super::databases::{MASTERS, POSTGRESQL, ask, bootstrap, leader};

const WAIT_TIMEOUT: Duration = Duration::from_secs(180);
const UNDO: [&str; 3] = ["undo", "namespace/shop", "--yes"];
const DELETE: &str = "delete namespace shop --timeout=180s";
const SERVER: &str = "-n shop db-0";
const ADDRESS: &str = "-n shop get service orders -o jsonpath={.spec.clusterIP}";
const PRICE: &str = "-n shop get price tea -o jsonpath={.spec.cents}";

fn prints(kubectl: &Kubectl, command: &str, expect: &str) -> Result<()> {
    eventually(command, WAIT_TIMEOUT, || {
        let printed = kubectl.run(command)?;
        ensure!(printed.trim() == expect, "{printed:?} is not {expect:?}");
        Ok(())
    })
}

#[test]
#[ignore = "slow"]
fn undo_restores_a_namespace_with_its_database_rows_after_the_leader_died() -> Result<()> {
    let Some(programs) = from_conda() else {
        tests::skip::because("PostgreSQL and helm are not installed");
        return Ok(());
    };
    let mut cluster = bootstrap()?;
    let first = leader(&cluster)?;
    // The database runs on a master that survives.
    let home = (first + 1) % 3;
    let kubectl = cluster.kubectls[home].clone();
    let others = format!("-l kubernetes.io/hostname!={}", MASTERS[home]);
    kubectl.run(&format!("cordon {others}"))?;
    let database =
        POSTGRESQL.replace("$POSTGRESQL", &programs.display().to_string()).replace("replicas: 3", "replicas: 1");
    let helm = |verb: &str, cents: u32, buffers: &str| {
        let mut helm = Command::new(programs.join("bin/helm"));
        helm.env("KUBECONFIG", kubectl.kubeconfig())
            .args([verb, "shop", "-n=shop", "--wait", "--values=-"])
            .arg(repository().join("tests/tests/system/volumes/undo/chart"));
        let values = json!({"database": database, "cents": cents, "buffers": buffers});
        run(&mut helm, &values.to_string())?.ok()
    };
    kubectl.run("create namespace shop")?;
    helm("install", 250, "16MB")?;
    kubectl.run(&format!("uncordon {others}"))?;
    let fill = "create table orders as select generate_series(1, 1000) id";
    ask(&kubectl, SERVER, fill)?;
    let address = kubectl.run(ADDRESS)?;

    kubectl.run(DELETE)?;
    prints(&kubectl, "get pv -o name", "")?;
    // On an overloaded machine, leadership may have moved to the database's node, which must then return.
    let killed = leader(&cluster)?;
    cluster.machines[killed].kill()?;
    if killed == home {
        cluster.machines[killed].spawn()?;
    }
    prints(&kubectl, "get namespace shop --ignore-not-found", "")?;
    let start = Instant::now();
    let plan = xebec(kubectl.kubeconfig(), &UNDO)?;
    println!("{plan}");
    contains(&plan, &format!("kept on node {} until", MASTERS[home]))?;
    let answers = |statement: &str, expect: &str| {
        eventually(statement, WAIT_TIMEOUT, || contains(&ask(&kubectl, SERVER, statement)?, expect))
    };
    answers("select sum(id) from orders", "500500")?;
    println!("the rows are back after {:.1?}", start.elapsed());
    prints(&kubectl, ADDRESS, &address)?;
    eventually("the Service leads to the database", WAIT_TIMEOUT, || {
        kubectl.run(&format!("exec {SERVER} -- pg_isready -U postgres -h {address}"))
    })?;
    prints(&kubectl, PRICE, "250")?;

    contains(&helm("upgrade", 300, "20MB")?, "REVISION: 2")?;
    prints(&kubectl, PRICE, "300")?;
    answers("show shared_buffers", "20MB")?;
    answers("select sum(id) from orders", "500500")?;

    // One undo reverts an uninstallation, and the deletion of its claims.
    let since = format!("--since={}", jiff::Timestamp::now());
    let mut uninstall = Command::new(programs.join("bin/helm"));
    uninstall.env("KUBECONFIG", kubectl.kubeconfig());
    run(uninstall.args(["uninstall", "shop", "-n=shop"]), "")?.ok()?;
    kubectl.run("-n shop delete pvc --all --timeout=180s")?;
    println!("{}", xebec(kubectl.kubeconfig(), &["undo", &since, "--yes"])?);
    contains(&helm("upgrade", 350, "20MB")?, "REVISION: 3")?;
    answers("select sum(id) from orders", "500500")
}

/// The PersistentVolumeClaims of the test. Each entry holds the claim's name, its StorageClass, what `xebec undo` must say about the
/// claim's data, and whether the undo restores the test file in the claim's volume.
const CLAIMS: [(&str, &str, &str, bool); 4] = [
    ("grown", "local-path", "is kept on node node-1", true),
    ("archive", "retain", "is retained in", true),
    ("cache", "scratch", "is gone", false),
    ("private", "local", "is gone", false),
];

const CLASSES: &str = "
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata: {name: retain}
provisioner: local.xebec.io
reclaimPolicy: Retain
---
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata: {name: scratch, annotations: {local.xebec.io/keep-deleted: '0'}}
provisioner: local.xebec.io
";

fn create_claims_and_their_user(kubectl: &Kubectl) -> Result<()> {
    let mut items = Vec::from(CLAIMS.map(|(name, class, ..)| {
        json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": name}, "spec": {
            "storageClassName": class, "accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "16Mi"}}}})
    }));
    let volumes = CLAIMS.map(|(name, ..)| json!({"name": name, "persistentVolumeClaim": {"claimName": name}}));
    let mounts = CLAIMS.map(|(name, ..)| json!({"name": name, "mountPath": format!("/{name}")}));
    let pod = json!({"terminationGracePeriodSeconds": 1, "volumes": volumes,
        "containers": [{"name": "c", "image": "xebec-example:1", "volumeMounts": mounts}]});
    items.push(json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "user"}, "spec": {
        "selector": {"matchLabels": {"app": "user"}}, "template": {"metadata": {"labels": {"app": "user"}}, "spec": pod}}}));
    let list = json!({"apiVersion": "v1", "kind": "List", "items": items});
    kubectl.run("create namespace shop")?;
    kubectl.run_with("-n shop create -f -", &list.to_string())?;
    Ok(())
}

#[test]
#[ignore = "slow"]
fn undo_plan_says_for_each_deleted_pvc_whether_its_data_will_be_restored() -> Result<()> {
    const EXEC: &str = "-n shop exec deployment/user --";
    const SIZE: &str = "get pv -o jsonpath={.items[?(@.spec.claimRef.name==\"grown\")].spec.capacity.storage}";
    let cluster = Cluster::with_node()?;
    let kubectl = cluster.kubectl()?;
    kubectl.run_with("create -f -", CLASSES)?;
    create_claims_and_their_user(&kubectl)?;
    for (name, ..) in CLAIMS {
        prints(&kubectl, &format!("{EXEC} touch /{name}/file"), "")?;
    }
    kubectl.run(r#"-n shop patch pvc grown -p {"spec":{"resources":{"requests":{"storage":"32Mi"}}}}"#)?;
    prints(&kubectl, SIZE, "32Mi")?;

    kubectl.run(DELETE)?;
    prints(&kubectl, "get pv -o jsonpath={..claimRef.name}", "archive")?;
    let purge = "create --raw /api/v1/nodes/node-1/proxy/volumes/purge -f -";
    let purged = kubectl.run_with(purge, r#"{"claim": "shop/private"}"#)?;
    contains(&purged, r#"["shop/private"]"#)?;
    eventually("the Node says so", WAIT_TIMEOUT, || {
        ensure!(!kubectl.run("get node node-1 -o yaml")?.contains("shop/private"));
        contains(&kubectl.run("get events")?, "KeptVolumeRemoved")
    })?;
    let plan = xebec(&cluster.kubeconfig(), &UNDO)?;
    for (name, _, verdict, comes_back) in CLAIMS {
        let line = plan.lines().find(|line| line.contains(name));
        contains(line.with_context(|| plan.clone())?, verdict)?;
        let files = if comes_back { "file" } else { "" };
        prints(&kubectl, &format!("{EXEC} ls /{name}"), files)?;
    }
    prints(&kubectl, SIZE, "32Mi")?;

    // A second time, and without waiting for the volumes' deletion.
    kubectl.run(DELETE)?;
    xebec(&cluster.kubeconfig(), &UNDO)?;
    prints(&kubectl, &format!("{EXEC} ls /grown"), "file")?;

    // The next owner of these names gets none of the data.
    kubectl.run(DELETE)?;
    create_claims_and_their_user(&kubectl)?;
    prints(&kubectl, &format!("{EXEC} find /grown /archive -type f"), "")
}

/// An undone restore leaves a volume in the same way as the deletion of a retained PersistentVolume does.
#[test]
#[ignore = "slow"]
fn undo_returns_a_volume_that_has_lost_its_persistent_volume_unless_another_has_taken_it() -> Result<()> {
    const EXEC: &str = "-n shop exec deployment/user --";
    let cluster = Cluster::with_node()?;
    let kubectl = cluster.kubectl()?;
    kubectl.run_with("create -f -", CLASSES)?;
    create_claims_and_their_user(&kubectl)?;
    prints(&kubectl, &format!("{EXEC} touch /archive/file"), "")?;
    let name = kubectl.run("-n shop get pvc archive -o jsonpath={.spec.volumeName}")?;
    let mut other: serde_json::Value = serde_json::from_str(&kubectl.run(&format!("get pv {name} -o json"))?)?;
    other["metadata"] = json!({"name": "other"});
    other["spec"]["claimRef"] = json!({"namespace": "default", "name": "other"});
    kubectl.run(DELETE)?;
    kubectl.run(&format!("delete pv {name}"))?;
    kubectl.run_with("create -f -", &other.to_string())?;

    contains(&xebec(&cluster.kubeconfig(), &UNDO)?, "is still on node node-1")?;
    eventually("the claim waits", WAIT_TIMEOUT, || {
        contains(&kubectl.run("-n shop get events")?, "belongs to the PersistentVolume other")
    })?;
    kubectl.run("delete pv other")?;
    prints(&kubectl, &format!("{EXEC} ls /archive"), "file")?;
    prints(&kubectl, &format!("get pv {name} -o jsonpath={{.spec.persistentVolumeReclaimPolicy}}"), "Retain")
}
