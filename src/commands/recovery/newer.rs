//! Warns before a snapshot is restored if the continuous backup has newer changes, which the restored cluster would not have.

use std::path::Path;
use std::time::Duration;

use admin::prompt::confirm_at_terminal;
use anyhow::{Context, Result};
use masters::backups::continuous::{Window, windows};
use tokio::time::timeout;

use crate::cli::s3::S3Args;
use crate::commands::local_master::LocalMaster;

/// The timeout for listing the continuous backup. Its storage may have been lost with the cluster, which must not block the restore of a
/// local file.
const TIMEOUT: Duration = Duration::from_secs(15);

/// Warns if the continuous backup is newer than the snapshot `source`, whose revision is `revision`. On a terminal, it also
/// asks for confirmation.
pub async fn check(master: &LocalMaster, s3: &S3Args, source: &Path, revision: i64) -> Result<()> {
    let found = match listed(master, s3, source).await {
        Ok(found) => found,
        Err(error) => {
            eprintln!("warning: cannot tell whether a continuous backup is newer: {error:#}");
            return Ok(());
        }
    };
    let Some(warning) = warning(&found, revision) else {
        return Ok(());
    };
    eprintln!("{warning}");
    confirm_at_terminal("Restore the older snapshot?")
}

/// Returns the time windows of the continuous backup that `source` is compared with. The backup's location comes from the flags or from the
/// configuration of the installed service.
async fn listed(master: &LocalMaster, s3: &S3Args, source: &Path) -> Result<Vec<Window>> {
    // A replaced datastore is restored in order to leave the state that the continuous backup ends with.
    if source.is_dir() || master.server().join(source).is_dir() {
        return Ok(Vec::new());
    }
    let Some(archive) = master.archive(None, s3)? else {
        return Ok(Vec::new());
    };
    let found = timeout(TIMEOUT, windows(&archive)).await;
    Ok(found.with_context(|| format!("{archive} does not respond"))??)
}

/// Returns a warning if the continuous backup is newer than the snapshot. It compares revisions, because a copied snapshot file has lost
/// its timestamp.
fn warning(windows: &[Window], revision: i64) -> Option<String> {
    let newest = windows.last().filter(|newest| newest.revision > revision)?;
    Some(format!(
        "warning: the continuous backup is newer than this snapshot: it reaches until {:.0}, with revision {} against {revision}.\n\
         With `--to-time latest` in place of the file, those changes are restored too.",
        newest.to, newest.revision
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::{Command, parse_flags};

    #[tokio::test]
    async fn replaced_datastore_is_not_compared_with_the_continuous_backup() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path();
        for folder in ["server/replaced/time", "continuous/snapshots"] {
            std::fs::create_dir_all(path.join(folder)).unwrap();
        }
        std::fs::write(path.join("continuous/snapshots/1_a_9_2027-01-31T093000.000Z_f_uid.snapshot"), "").unwrap();
        let line = vec!["xebec".into(), "server".into(), "--continuous-backup-dir".into(), path.into()];
        let Command::Server(args) = parse_flags(line, []).unwrap().command else { panic!("another command") };
        let s3 = args.snapshots.s3.clone();
        let master = LocalMaster { data_dir: path.to_owned(), installed: Some(args) };
        for (source, windows) in
            [("file".into(), 1), ("replaced/time".into(), 0), (path.join("server/replaced/time"), 0)]
        {
            assert_eq!(listed(&master, &s3, &source).await.unwrap().len(), windows, "{source:?}");
        }
    }

    #[test]
    fn restore_warns_only_if_the_continuous_backup_is_newer_than_the_snapshot() {
        let time = "2027-01-31T09:30:00Z".parse().unwrap();
        let windows = [50, 100].map(|revision| Window {
            timeline: 1,
            owner: String::new(),
            from: time,
            to: time,
            revision,
            ends_at_gap: false,
        });
        let text = warning(&windows, 99).unwrap();
        assert!(text.contains("until 2027-01-31T09:30:00Z"), "{text}");
        assert_eq!(warning(&windows, 100), None);
        assert_eq!(warning(&[], 1), None);
    }
}
