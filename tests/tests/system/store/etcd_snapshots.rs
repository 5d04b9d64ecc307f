//! Tests that a store that is restored from a snapshot saved by etcd gives the same responses as that etcd.

use std::process::Command;

use anyhow::{Context, Result, ensure};
use serde_json::Value;
use tests::{Etcdctl, Program, StoreProcess, binary, contains, run};

fn xebec(line: &str) -> Result<String> {
    run(Command::new(binary()?).args(line.split(' ')), "")?.ok()
}

/// Reads the keys as of `revision` with etcdctl. Returns the response's key-value pairs and the revision in its header, or `None` if the
/// read fails.
fn read(etcdctl: &Etcdctl, revision: i64) -> Result<Option<[Value; 2]>> {
    let printed = etcdctl.run(&format!("get --from-key a --rev={revision} -w json"), "")?;
    let response = serde_json::from_str::<Value>(&printed.stdout).ok();
    Ok(response.map(|all| [all["kvs"].clone(), all["header"]["revision"].clone()]))
}

#[test]
fn history_and_leases_are_restored_from_an_etcd_snapshot() -> Result<()> {
    for program in [Program::Etcd34, Program::Etcd35] {
        let etcd = StoreProcess::start(program, &[])?;
        let theirs = Etcdctl::all(&etcd)?.remove(0);
        let granted = theirs.ok("lease grant 3600")?;
        let lease = granted.split(' ').nth(1).context("a lease")?;
        let file = etcd.directory().join("saved").display().to_string();
        let script = format!(
            "put a 1; put a 2; put b 1; del b; put c 1 --lease={lease}; put d 1 --lease={lease}; put c 2; put b {}; del a c; put a 3; \
             user add roleless:secret; compaction --physical 5; snapshot save {file}",
            "long".repeat(9000)
        );
        script.split(';').try_for_each(|line| theirs.ok(line).map(drop))?;
        let status = format!("snapshot status {file} -w json");
        contains(&theirs.ok(&status)?, xebec(&status)?.trim())?;

        xebec(&format!("snapshot restore {file} --data-dir {file}.data"))?;
        let store = StoreProcess::start(Program::Xebec, &[&format!("--data-dir={file}.data")])?;
        let ours = Etcdctl::all(&store)?.remove(0);
        ensure!(read(&ours, 0)?.is_some() && read(&ours, 4)?.is_none());
        contains(&ours.ok("user list")?, "roleless")?;
        for etcdctl in [&theirs, &ours] {
            etcdctl.ok(&format!("lease revoke {lease}"))?;
        }
        for revision in 5..=12 {
            ensure!(read(&ours, revision)? == read(&theirs, revision)?, "{program:?} at {revision}");
        }
    }
    Ok(())
}
