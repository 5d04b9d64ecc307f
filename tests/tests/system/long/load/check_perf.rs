//! Tests that `xebec store` passes `etcdctl check perf`.

use anyhow::{Result, ensure};
use tests::{Etcdctl, Program, StoreCluster, StoreProcess};

use crate::store::etcdctl_load::failed_lines;

const ALL: [usize; 3] = [0, 1, 2];

/// Runs `etcdctl check perf` with its small load, 150 puts per second for a minute, and returns the output lines that report a failure.
fn failures(ctl: &Etcdctl) -> Result<Vec<String>> {
    let arguments = "--command-timeout=20s check perf --load=s --auto-compact --auto-defrag";
    let output = ctl.run(arguments, "")?;
    let printed = output.stdout + &output.stderr;
    println!("{printed}");
    let failed = failed_lines(&printed)?;
    let expected = failed.is_empty();
    ensure!(output.success == expected, "it ended otherwise: {printed}");
    Ok(failed)
}

/// Checks that every line of `etcdctl check perf` says PASS. The results for the slowest request and for the standard deviation also depend
/// on the machine's disk. A failure of one of these is accepted only if etcd 3.5 also fails on the same machine right afterwards.
fn passes(ctl: &Etcdctl, etcd: impl FnOnce() -> Result<Vec<String>>) -> Result<()> {
    let failed = failures(ctl)?;
    let is_of_disk = |line: &String| !line.contains("Throughput");
    ensure!(failed.iter().all(is_of_disk), "{failed:?}");
    if !failed.is_empty() {
        let of_etcd = etcd()?;
        ensure!(!of_etcd.is_empty(), "etcd passes, this fails: {failed:?}");
    }
    Ok(())
}

#[test]
fn etcdctl_check_perf_passes_on_one_member() -> Result<()> {
    let store = StoreProcess::start(Program::Xebec, &[])?;
    passes(&Etcdctl::all(&store)?[1], || {
        let etcd = StoreProcess::start(Program::Etcd35, &[])?;
        failures(&Etcdctl::all(&etcd)?[1])
    })
}

#[test]
fn etcdctl_check_perf_passes_on_three_members() -> Result<()> {
    let cluster = StoreCluster::bootstrap(&[])?;
    passes(&cluster.ctls(&ALL)?[1], || {
        let etcd = StoreCluster::bootstrap_with(Program::Etcd35, &[])?;
        failures(&etcd.ctls(&ALL)?[1])
    })?;
    cluster.check_hashes(&ALL)
}
