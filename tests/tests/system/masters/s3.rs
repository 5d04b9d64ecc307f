//! Snapshots in S3-compatible storage, with SeaweedFS in the sandbox.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use tests::{Certificates, Cluster, Output, Process, binary, contains, eventually, free_port, run, xebec};

use super::seaweedfs::SeaweedFs;

const WAIT_TIMEOUT: Duration = Duration::from_secs(180);

pub fn command(words: &str, flags: &[&str], data_dir: &Path) -> Result<Output> {
    let mut command = Command::new(binary()?);
    command.args(words.split(' ')).args(flags);
    run(command.arg("--data-dir").arg(data_dir), "")
}

/// Restores the newest snapshot from S3 as a copy of the cluster, whose master has another node name. Runs that master until it has saved
/// snapshots of its own.
fn run_copy(s3: &[&str], flags: &[&str], token: &str, data: &Path) -> Result<()> {
    command(&format!("cluster restore latest --test-copy --token {token}"), s3, data)?.ok()?;
    let own = format!(
        "server --disable-agent --node-name=drill --advertise-address=127.0.0.1 --store-peer-port=0 --store-client-port=0 --https-port={}",
        free_port()?
    );
    let mut server = Command::new(binary()?);
    server.args(own.split(' ')).args(flags).arg("--data-dir").arg(data);
    let copy = Process::start(&mut server, &data.join("log"))?;
    eventually("the copy keeps its snapshots", WAIT_TIMEOUT, || {
        let listed = command("snapshot list", &[], data)?.ok()?;
        ensure!(listed.lines().filter(|row| row.contains("drill")).count() > 1, "{listed}");
        let status = xebec(&data.join("server/admin.kubeconfig"), &["status"]);
        contains(&format!("{status:?}"), "uploads no snapshot")
    })?;
    copy.kill()?;
    Ok(())
}

#[test]
fn lost_master_is_restored_from_the_s3_bucket_with_the_server_token() -> Result<()> {
    let Some(weed) = SeaweedFs::program()? else {
        return Ok(());
    };
    let (storage, port) = (tempfile::tempdir()?, free_port()?);
    let s3 = format!(
        "--etcd-s3 --etcd-s3-endpoint=127.0.0.1:{port} --etcd-s3-endpoint-ca={} --etcd-s3-bucket=backups --etcd-s3-folder=a/b \
         --etcd-s3-access-key=access --etcd-s3-secret-key=secret",
        Certificates::write(storage.path())?.path("ca.crt")
    );
    let s3: Vec<_> = s3.split(' ').collect();
    let schedule = ["--etcd-snapshot-schedule-cron=@every 2s", "--etcd-snapshot-retention=0", "--etcd-s3-retention=2"];
    let flags = [&s3[..], &schedule].concat();
    let mut cluster = Cluster::control_plane_and(&flags)?;
    let (kubectl, data) = (cluster.kubectl()?, cluster.data_dir().to_owned());
    kubectl.run("create secret generic kept --from-literal=k=v")?;
    let status = || xebec(kubectl.kubeconfig(), &["status"]);
    eventually("the failure is told", WAIT_TIMEOUT, || {
        contains(&status().err().context("it exits with 0")?.to_string(), "cannot list s3://backups/a/b")
    })?;

    let seaweed = SeaweedFs::start(&weed, storage.path(), port)?;
    let names = || -> Result<Vec<String>> {
        let listed = command("snapshot list", &s3, &data)?.ok()?;
        let rows = listed.lines().filter(|row| row.contains("s3://"));
        Ok(rows.filter_map(|row| Some(row.split_whitespace().next()?.to_owned())).collect())
    };
    let first = eventually("one is uploaded", WAIT_TIMEOUT, || names()?.pop().context("none"))?;
    eventually("it gives way to newer ones", WAIT_TIMEOUT, || {
        let names = names()?;
        ensure!(names.len() == 2 && !names.contains(&first), "{names:?}");
        status()
    })?;

    cluster.kill()?;
    let token = std::fs::read_to_string(data.join("server/token"))?;
    std::fs::remove_dir_all(data.join("server"))?;
    let before = names()?;
    run_copy(&s3, &flags, token.trim(), &storage.path().join("copy"))?;
    ensure!(names()? == before, "the copy has changed the bucket");
    contains(&command("cluster restore absent --replace", &s3, &data)?.stderr, "has no snapshot")?;
    contains(&command("cluster restore latest --replace", &s3, &data)?.stderr, "--token")?;
    let restore = format!("cluster restore latest --replace --token {}", token.trim());
    command(&restore, &s3, &data)?.ok()?;
    drop(seaweed);
    cluster.spawn()?;
    cluster.wait_ready()?;
    contains(&kubectl.run("get secret kept -o jsonpath={.data.k}")?, "dg==")
}
