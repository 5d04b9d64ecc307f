//! Tells what the restore of a snapshot from a bucket would miss.

use std::io::IsTerminal;

use anyhow::Result;
use masters::backups::continuous::{Archive, windows};
use masters::backups::{Bucket, Saved};

use crate::commands::history::confirm;

/// Warns if the bucket's continuous backup is newer than the snapshot, and asks if there is a terminal.
pub async fn check(bucket: &Bucket, snapshot: &Saved) -> Result<()> {
    let archive = Archive::Bucket(bucket.clone());
    let newest = match windows(&archive).await {
        Ok(windows) => windows.last().map(|window| window.to),
        Err(error) => {
            eprintln!(
                "warning: cannot tell whether {archive} is newer: {}",
                health::describe(&error)
            );
            return Ok(());
        }
    };
    // The storage dates a snapshot in whole seconds, and after its upload.
    let Some(newest) = newest.filter(|newest| *newest > snapshot.time) else {
        return Ok(());
    };
    eprintln!(
        "warning: the continuous backup in {archive} reaches until {newest:.0}, which is {} s later than this snapshot.\n\
         `xebec cluster restore --to-time latest` restores those changes too.",
        newest.duration_since(snapshot.time).as_secs() + 1
    );
    if std::io::stdin().is_terminal() {
        confirm("Restore the older snapshot?")?;
    }
    Ok(())
}
