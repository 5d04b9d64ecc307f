//! Removes, truncates and damages each of a master's files outside its store, one at a time. `chaos file-sweep` does the same for the
//! store's files.
//!
//! After each fault, the master must either refuse to start, or start and serve a Secret to a client with the credentials from before the
//! fault. If it refuses, it must start once the file is restored. A key file must be repaired.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use tests::{Kubectl, Machine, Network, contains, eventually};

use crate::masters::continuous_backup::{prepare, start, three_masters};
use crate::recovery::key_files::FILES;

const START_TIMEOUT: Duration = Duration::from_secs(60);

/// The paths and contents of all files below `folder`, except those of the store.
fn files(folder: &Path) -> Result<Vec<(PathBuf, Vec<u8>)>> {
    let mut found = Vec::new();
    for entry in fs::read_dir(folder)? {
        let path = entry?.path();
        if path.is_file() {
            found.push((path.clone(), fs::read(path)?));
        } else if path.is_dir() && !path.ends_with("store") && !path.ends_with("snapshots") {
            found.extend(files(&path)?);
        }
    }
    Ok(found)
}

/// Returns the faults to apply to a file, each with its name and the content that it leaves. `None` removes the file.
fn faults(content: &[u8]) -> [(&'static str, Option<Vec<u8>>); 3] {
    let (middle, mut damaged) = (content.len() / 2, content.to_vec());
    if let Some(byte) = damaged.get_mut(middle) {
        *byte ^= 1;
    }
    [("removed", None), ("truncated", Some(content[..middle].to_vec())), ("damaged", Some(damaged))]
}

/// Starts the master, and returns whether it serves the test's Secret. If it does, the master is killed. Returns `false` if the master
/// exits by itself instead.
fn serves(master: &mut Machine, kubectl: &Kubectl) -> Result<bool> {
    master.spawn()?;
    let served = eventually("the master serves or refuses", START_TIMEOUT, || {
        let process = master.process.as_mut().context("not running")?;
        if process.ended()?.is_some() {
            return Ok(false);
        }
        let secret = kubectl.run("get --raw /api/v1/namespaces/default/secrets/kept")?;
        contains(&secret, "dmFsdWU=").map(|()| true)
    })?;
    if served {
        master.kill()?
    } else {
        master.process = None;
    }
    Ok(served)
}

fn sweep(master: &mut Machine) -> Result<()> {
    let (original, folder) = (master.kubectl()?, tempfile::tempdir()?);
    let kubeconfig = folder.path().join("kubeconfig");
    fs::copy(original.kubeconfig(), &kubeconfig)?;
    let kubectl = Kubectl::new(original.program(), kubeconfig);
    eventually("the Secret is written", START_TIMEOUT, || {
        kubectl.run("create secret generic kept --from-literal=key=value")
    })?;
    master.process.take().context("not running")?.stop()?;
    let (saved, mut refused) = (files(&master.data_dir().join("server"))?, 0);
    for (file, content) in &saved {
        for (fault, left) in faults(content) {
            for (file, content) in &saved {
                fs::write(file, content)?;
            }
            left.map_or_else(|| fs::remove_file(file), |left| fs::write(file, left))?;
            let what = format!("{} was {fault}", file.display());
            let has_served = serves(master, &kubectl).context(what.clone())?;
            if FILES.iter().any(|name| file.ends_with(name)) {
                ensure!(has_served && fs::read(file)? == *content, "{what}, and has not come back");
            }
            refused += usize::from(!has_served);
            if !has_served {
                fs::write(file, content)?;
                ensure!(serves(master, &kubectl)?, "{what}, and put back in vain");
            }
        }
    }
    println!("{refused} of {} starts refused", 3 * saved.len());
    Ok(())
}

#[test]
fn sole_master_with_any_one_file_damaged_either_serves_its_data_or_refuses_to_start() -> Result<()> {
    let network = Network::new()?;
    let mut master = prepare(&network, 10, "master", &[])?;
    start(&mut master)?;
    sweep(&mut master)
}

#[test]
fn one_of_three_masters_with_a_missing_or_damaged_file_serves_its_data_or_refuses_to_start() -> Result<()> {
    let (network, backup) = (Network::new()?, tempfile::tempdir()?);
    let flag = format!("--continuous-backup-dir={}", backup.path().display());
    let (mut masters, _) = three_masters(&network, &[&flag])?;
    sweep(&mut masters[1])?;
    masters[0].kubectl()?.run("get secret kept").map(drop)
}
