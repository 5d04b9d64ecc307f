//! Tests that `latest` chooses neither between clusters nor a master that was replaced.

use std::fs;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use tests::{Certificates, Cluster, Output, contains, eventually, free_port, xebec};

use super::s3::command;
use super::seaweedfs::{HTTP_PORT, SeaweedFs};

const WAIT_TIMEOUT: Duration = Duration::from_secs(90);

fn new_cluster(flags: &[&str]) -> Result<Cluster> {
    Cluster::control_plane_and(&[flags, &[&format!("--store-client-port={}", free_port()?)]].concat())
}

fn restore(what: &str, flags: &[&str], data_dir: &Path) -> Result<Output> {
    command(&format!("cluster restore --replace {what}"), flags, data_dir)
}

/// Returns the error of a restore that must fail.
fn refused(what: &str, flags: &[&str], data_dir: &Path) -> Result<String> {
    let output = restore(what, flags, data_dir)?;
    ensure!(!output.success, "{what} was restored: {}", output.stdout);
    Ok(output.stderr)
}

/// Takes a snapshot, uploads it if `flags` name a bucket, and returns its name.
fn save(flags: &[&str], cluster: &Cluster) -> Result<String> {
    let file = command("snapshot save", flags, cluster.data_dir())?.ok()?;
    Ok(file.trim().rsplit('/').next().context("no name")?.to_owned())
}

fn start(cluster: &mut Cluster) -> Result<()> {
    cluster.spawn()?;
    cluster.wait_ready().map(drop)
}

fn await_backup(cluster: &Cluster) -> Result<()> {
    eventually("the backup has caught up", WAIT_TIMEOUT, || {
        contains(&xebec(&cluster.kubeconfig(), &["status", "-o=json"])?, r#""lagSeconds": 0.0"#)
    })
}

fn copy(from: &Path, to: &Path) -> Result<()> {
    tests::run(std::process::Command::new("cp").arg("-a").arg(from).arg(to), "")?.ok().map(drop)
}

/// Runs `test` with the flags of an empty bucket.
fn with_bucket(test: impl FnOnce(&[&str]) -> Result<()>) -> Result<()> {
    let Some(weed) = SeaweedFs::program()? else {
        return Ok(());
    };
    let storage = tempfile::tempdir()?;
    Certificates::write(storage.path())?;
    let _seaweed = SeaweedFs::start(&weed, storage.path(), free_port()?)?;
    let s3 = format!(
        "--etcd-s3 --etcd-s3-endpoint=http://127.0.0.1:{HTTP_PORT} --etcd-s3-bucket=backups --etcd-s3-access-key=access \
         --etcd-s3-secret-key=secret"
    );
    test(&Vec::from_iter(s3.split(' ')))
}

#[test]
fn latest_lists_the_newest_backups_of_each_cluster_in_the_folder_and_restores_none() -> Result<()> {
    with_bucket(|s3| {
        let mut lost = new_cluster(&[s3, &["--continuous-backup"]].concat())?;
        let (kubectl, data) = (lost.kubectl()?, lost.data_dir().to_owned());
        // With this, kube-system is stored beyond the first part that is read of a snapshot.
        let large = serde_json::json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "large"}, "data": {"a": "x".repeat(500_000)}});
        kubectl.run_with("create -f -", &large.to_string())?;
        let [older, newer] = [save(s3, &lost)?, save(s3, &lost)?];
        kubectl.run("create configmap last")?;
        let uid = kubectl.run("get namespace kube-system -o jsonpath={.metadata.uid}")?;
        await_backup(&lost)?;
        lost.stop()?;
        let empty = save(s3, &new_cluster(&[])?)?;

        let mut listing = String::new();
        for what in ["latest", "--to-time latest"] {
            listing = refused(what, s3, &data)?;
            ["backups of 2 clusters", &uid, &newer, &empty]
                .into_iter()
                .try_for_each(|part| contains(&listing, part))?;
            ensure!(!listing.contains(&older) && !data.join("server/replaced").exists(), "{listing}");
        }
        let to_time = listing.lines().find_map(|line| Some(&line[line.find("--to-time")?..])).context("no time")?;
        restore(to_time, s3, &data)?.ok()?;
        start(&mut lost)?;
        kubectl.run("get configmap last").map(drop)
    })
}

#[test]
fn replaced_master_that_comes_back_takes_over_neither_latest_nor_the_continuous_backup() -> Result<()> {
    with_bucket(|s3| {
        let mut master = new_cluster(&[s3, &["--continuous-backup"]].concat())?;
        let (kubectl, data) = (master.kubectl()?, master.data_dir().to_owned());
        let [server, old, new] = ["server", "old", "new"].map(|name| data.join(name));
        save(s3, &master)?;
        await_backup(&master)?;
        master.stop()?;
        copy(&server, &old)?;
        restore("latest", s3, &data)?.ok()?;
        start(&mut master)?;
        kubectl.run("create configmap after-restore")?;
        let restored = save(s3, &master)?;
        await_backup(&master)?;
        master.stop()?;
        restore("latest", s3, &data)?.ok().and_then(|said| contains(&said, &restored))?;

        fs::rename(&server, &new)?;
        fs::rename(&old, &server)?;
        start(&mut master)?;
        eventually("the old master writes no backup", WAIT_TIMEOUT, || {
            contains(&format!("{:?}", xebec(&master.kubeconfig(), &["status"])), "a later restore or reset")
        })?;
        let stale = save(s3, &master)?;
        master.stop()?;
        let listing = refused("latest", s3, &data)?;
        contains(&listing, &stale).and(contains(&listing, &restored))?;
        restore("--to-time latest", s3, &data)?.ok()?;
        start(&mut master)?;
        kubectl.run("get configmap after-restore").map(drop)
    })
}
