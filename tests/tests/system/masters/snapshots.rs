//! Tests that scheduled snapshots are taken, pruned and reported, and that a cluster can be restored from one.

use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use tests::{Cluster, binary, contains, eventually, run, xebec};

const WAIT_TIMEOUT: Duration = Duration::from_secs(60);

/// Checks that a lost cluster is restored from a scheduled snapshot. The root key is rotated just before the snapshot, with no restart in
/// between.
#[test]
fn lost_cluster_is_restored_from_a_scheduled_snapshot() -> Result<()> {
    let kept = tempfile::tempdir()?;
    let folder = kept.path().join("snapshots");
    std::fs::write(&folder, "a file is in the way")?;
    let mut cluster = Cluster::control_plane_and(&[
        "--etcd-snapshot-schedule-cron=@every 1s",
        "--etcd-snapshot-retention=2",
        &format!("--etcd-snapshot-dir={}", folder.display()),
    ])?;
    let (kubectl, kubeconfig, server) = (cluster.kubectl()?, cluster.kubeconfig(), cluster.data_dir().join("server"));
    let status = || xebec(&kubeconfig, &["status"]);
    eventually("the failure is told", WAIT_TIMEOUT, || {
        let printed = status().err().context("it exits with 0")?.to_string();
        contains(&printed, "snapshot of node-1 failed: cannot create")
    })?;
    kubectl.run("create secret generic kept --from-literal=k=v")?;
    let keys = server.join("encryption.key");
    std::fs::write(&keys, format!("new:{}=\r\n{}", "A".repeat(43), std::fs::read_to_string(&keys)?))?;
    xebec(&kubeconfig, &["secrets-encrypt", "rotate-keys"])?;

    std::fs::remove_file(&folder)?;
    let files = || -> Result<Vec<PathBuf>> {
        let all = std::fs::read_dir(&folder)?.flatten().map(|entry| entry.path());
        Ok(all.filter(|file| file.extension().is_some_and(|end| end == "snapshot")).collect())
    };
    let first = eventually("one is taken", WAIT_TIMEOUT, || files()?.pop().context("none"))?;
    eventually("it gives way to newer ones", WAIT_TIMEOUT, || {
        ensure!(!first.exists() && files()?.len() == 2);
        Ok(())
    })?;
    let printed = status()?;
    ensure!(printed.contains("s ago") && !printed.contains("failed"), "{printed}");

    cluster.kill()?;
    let token = std::fs::read_to_string(server.join("token"))?;
    std::fs::remove_dir_all(&server)?;
    let mut restore = Command::new(binary()?);
    restore.args(["cluster", "restore", "--replace", "--token", token.trim()]).arg(&files()?[0]);
    run(restore.arg("--data-dir").arg(cluster.data_dir()), "")?.ok()?;
    cluster.spawn()?;
    cluster.wait_ready()?;
    contains(&kubectl.run("get secret kept -o jsonpath={.data.k}")?, "dg==")
}
