//! `xebec cluster diff`: the objects in a master's old data that differ from the cluster's.

use std::io::Write;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use file_util::atomic_file;
use masters::diff::{Diff, Difference, Kind, prepare_export};
use serde_json::{Value, json};

use crate::commands::local_master::LocalMaster;
use crate::commands::snapshot::save_local;

pub async fn run(master: &LocalMaster, old_data: PathBuf, export: Option<PathBuf>) -> Result<()> {
    // On the same file system, the tables of the old data are linked and not copied.
    let scratch = super::existing(master)?.join(format!("diff-{}", std::process::id()));
    atomic_file::private_folder(&scratch)?;
    let diff = compare(master, old_data, scratch.clone()).await;
    std::fs::remove_dir_all(&scratch).with_context(|| format!("cannot remove {}", scratch.display()))?;
    let diff = diff?;
    if let Some(damage) = &diff.damage {
        eprintln!("warning: the old data may be incomplete: {damage}");
    }
    if diff.differences.is_empty() {
        println!("No object differs.");
    } else {
        // The reader may be `head`.
        let _ = write!(std::io::stdout(), "{}", table(&diff.differences));
    }
    export.map_or(Ok(()), |file| write_list(&diff.differences, &file))
}

async fn compare(master: &LocalMaster, old_data: PathBuf, scratch: PathBuf) -> Result<Diff> {
    let (server, snapshot) = (master.server(), scratch.join("cluster.snapshot"));
    save_local(&master.data_dir, &snapshot).await.context("cannot read the cluster's data from this master")?;
    tokio::task::spawn_blocking(move || Diff::of(&server, &old_data, &snapshot, &scratch)).await?
}

fn table(differences: &[Difference]) -> String {
    let mut text = format!("{:18}{:10}KEY\n", "STATE", "REVISION");
    for Difference { kind, entry } in differences {
        let state = match kind {
            Kind::OnlyInOldData => "only in old data",
            Kind::Changed => "changed",
            Kind::OnlyInCluster => "only in cluster",
        };
        text += &format!("{state:18}{:<9} {}\n", entry.mod_revision, entry.key.escape_ascii());
    }
    text
}

fn write_list(differences: &[Difference], file: &Path) -> Result<()> {
    let mut items = Vec::new();
    for Difference { entry, .. } in differences.iter().filter(|found| found.kind != Kind::OnlyInCluster) {
        match serde_json::from_slice::<Value>(&entry.value) {
            Ok(object) if object["metadata"].is_object() => items.push(object),
            _ => eprintln!("warning: {} is no API object, and is not exported", entry.key.escape_ascii()),
        }
    }
    prepare_export(&mut items);
    let count = items.len();
    let list = json!({"apiVersion": "v1", "kind": "List", "items": items});
    atomic_file::write_private(file, &serde_json::to_vec_pretty(&list)?)?;
    eprintln!(
        "Exported {count} objects to {}. Keep those that you need, and pass it to `kubectl apply -f`.",
        file.display()
    );
    Ok(())
}
