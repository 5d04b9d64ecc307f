//! Implements `--to-time`, the point-in-time restore that both restore commands offer.

use std::path::Path;

use anyhow::{Context, Result};
use file_util::atomic_file;
use masters::backups::continuous::{Archive, Moment, Target};

/// Fetches the state at the target time from the continuous backup, and runs `restore` on it. `download` is the path of a temporary file
/// for the fetched data, which is removed afterwards.
pub async fn restore_moment<T: Send + 'static>(
    archive: Option<Archive>,
    target: Target,
    download: &Path,
    restore: impl FnOnce(&Moment) -> Result<T> + Send + 'static,
) -> Result<T> {
    let archive = archive.context("--to-time needs --continuous-backup-dir, or the --etcd-s3 flags")?;
    super::latest::check_target(&archive, target).await?;
    atomic_file::private_folder(&std::path::absolute(download)?.with_file_name(""))?;
    let restored = async {
        let moment = Moment::fetch(&archive, target, download).await?;
        for warning in &moment.warnings {
            eprintln!("warning: an older snapshot is used: {}", health::describe(warning));
        }
        eprintln!("Restoring {moment} from {archive}.");
        tokio::task::spawn_blocking(move || restore(&moment)).await?
    };
    let restored = restored.await;
    atomic_file::remove(download)?;
    restored
}
