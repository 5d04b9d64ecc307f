//! `xebec snapshot list`: the snapshots on this machine and in the bucket, and the periods of the continuous backup.

use std::io::{ErrorKind, Write};
use std::path::Path;

use anyhow::{Context, Result};
use comfy_table::Table;
use comfy_table::presets::NOTHING;
use masters::backups::Saved;
use masters::backups::continuous::{Archive, windows};

use super::human;
use crate::cli::snapshot::ListArgs;
use crate::commands::local_master::LocalMaster;

pub async fn run(args: ListArgs) -> Result<()> {
    let master = LocalMaster::find(args.data_dir.as_deref())?;
    let mut table = Table::new();
    table.load_preset(NOTHING).set_header(["NAME", "LOCATION", "SIZE", "SAVED"]);
    let mut add = |location: String, all: Vec<Saved>| {
        for Saved { time, name, size, .. } in all {
            table.add_row([name, location.clone(), human(size), format!("{time:.0}")]);
        }
    };
    let folder = args.etcd_snapshot_dir.unwrap_or_else(|| master.snapshot_dir());
    add(folder.display().to_string(), local(&folder)?);
    // The local ones are shown also when the bucket is out of reach.
    let remote = match master.bucket(&args.s3)? {
        Some(bucket) => bucket.list().await.map(|all| add(bucket.to_string(), all)),
        None => Ok(()),
    };
    let _ = writeln!(std::io::stdout().lock(), "{}", table.trim_fmt());
    remote?;
    match master.archive(args.continuous_backup_dir, &args.s3)? {
        Some(archive) => show_windows(&archive).await,
        None => Ok(()),
    }
}

async fn show_windows(archive: &Archive) -> Result<()> {
    let mut table = Table::new();
    table.load_preset(NOTHING).set_header(["TIMELINE", "FROM", "TO", ""]);
    for window in windows(archive).await? {
        let note = if window.ends_at_gap { "the next segment is missing" } else { "" };
        table.add_row([
            window.timeline.to_string(),
            format!("{:.3}", window.from),
            format!("{:.3}", window.to),
            note.to_owned(),
        ]);
    }
    if !table.is_empty() {
        let _ = writeln!(std::io::stdout().lock(), "\nContinuous backup in {archive}:\n{}", table.trim_fmt());
    }
    Ok(())
}

fn local(folder: &Path) -> Result<Vec<Saved>> {
    let entries = match std::fs::read_dir(folder) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries.with_context(|| format!("cannot read {}", folder.display()))?,
    };
    let saved = entries.flatten().filter_map(|entry| {
        let file = entry.metadata().ok()?;
        Some(Saved::new(entry.file_name().into_string().ok()?, file.len(), file.modified().ok()?.try_into().ok()?))
    });
    let mut saved: Vec<_> = saved.filter(Saved::is_snapshot).collect();
    saved.sort();
    Ok(saved)
}
