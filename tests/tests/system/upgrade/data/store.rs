//! Tests that the data directories and snapshots that earlier releases of `xebec store` wrote can still be opened. It covers each release
//! that changed their format.

use std::path::Path;
use std::process::Command;

use anyhow::{Result, ensure};
use serde_json::Value;
use tests::{Etcdctl, Process, binary, eventually, free_port, released, run};

use super::{WAIT_TIMEOUT, file, unpacked};

#[test]
fn store_data_and_snapshots_written_by_version_0_1_open_with_all_their_keys() -> Result<()> {
    let directory = data_of("3386ab4")?;
    has_all_keys(&directory.path().join("store"), "3386ab4", "")?;
    for name in ["store.snapshot", "store-etcdctl.snapshot"] {
        let snapshot = directory.path().join(name);
        std::fs::write(&snapshot, unpacked(&format!("3386ab4/{name}.xz"))?)?;
        let data = snapshot.with_extension("data");
        let mut restore = Command::new(binary()?);
        restore.args(["snapshot", "restore"]).arg(&snapshot);
        run(restore.arg("--data-dir").arg(&data), "")?.ok()?;
        has_all_keys(&data, "3386ab4", "")?;
    }
    Ok(())
}

#[test]
fn store_data_written_by_versions_0_3_to_0_7_opens_with_all_its_keys_and_etcd_users() -> Result<()> {
    for release in ["118910e", "6a710e88", "48be6ec9", "b104d60b", "84b4d69f"] {
        let directory = data_of(release)?;
        has_all_keys(&directory.path().join("store"), release, " --user=root:example")?;
    }
    Ok(())
}

/// Checks that blob files survive a rollback and the next upgrade. Each version in turn reads the large values that the earlier versions
/// wrote, and adds one.
#[test]
fn large_values_in_rocksdb_blob_files_survive_a_downgrade_and_the_next_upgrade() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let Some(older) = released(&directory)? else {
        return Ok(());
    };
    let data = directory.path().join("store");
    let value = |number: usize| number.to_string().repeat(100_000);
    for (turn, program) in [binary()?, older, binary()?].iter().enumerate() {
        let (store, etcdctl) = start(program, &data)?;
        eventually("the store serves", WAIT_TIMEOUT, || etcdctl.ok("get none"))?;
        for number in 0..turn {
            let found = etcdctl.ok(&format!("get k{number} --print-value-only"))?;
            ensure!(found.trim() == value(number), "k{number} in turn {turn}");
        }
        etcdctl.run(&format!("put k{turn}"), &value(turn))?.ok()?;
        store.stop()?;
        if turn == 0 {
            let mut files = std::fs::read_dir(data.join("state"))?.flatten();
            ensure!(files.any(|file| file.path().extension().is_some_and(|end| end == "blob")));
        }
    }
    Ok(())
}

fn data_of(release: &str) -> Result<tempfile::TempDir> {
    let directory = tempfile::tempdir()?;
    let mut unpack = Command::new("tar");
    unpack.arg("xJf").arg(file(&format!("{release}/store-data.tar.xz")));
    run(unpack.arg("-C").arg(directory.path()), "")?.ok()?;
    Ok(directory)
}

fn start(program: &Path, data: &Path) -> Result<(Process, Etcdctl)> {
    let url = format!("http://127.0.0.1:{}", free_port()?);
    let mut command = Command::new(program);
    command.args(["store", "--name=a", "--data-dir"]).arg(data);
    command.args([
        format!("--listen-client-urls={url}"),
        format!("--advertise-client-urls={url}"),
        format!("--listen-peer-urls=http://127.0.0.1:{}", free_port()?),
    ]);
    let store = Process::start(&mut command, &data.with_extension("log"))?;
    Ok((store, Etcdctl::at_each(&url)?.swap_remove(0)))
}

fn has_all_keys(data: &Path, release: &str, login: &str) -> Result<()> {
    let (_store, etcdctl) = start(&binary()?, data)?;
    let found = eventually("the store serves", WAIT_TIMEOUT, || {
        run(etcdctl.command(&format!("get --prefix -w json{login}")).arg(""), "")?.ok()
    })?;
    let found: Value = serde_json::from_str(&found)?;
    let before: Value = serde_json::from_slice(&unpacked(&format!("{release}/store-keys.json.xz"))?)?;
    ensure!(before["kvs"].is_array() && found["kvs"] == before["kvs"], "{}: {found}", data.display());
    if !login.is_empty() {
        etcdctl.ok("put /app/after 1 --user=app:example")?;
        ensure!(etcdctl.ok("put after 1 --user=app:example").is_err());
    }
    etcdctl.ok(&format!("put after 1{login}")).map(drop)
}
