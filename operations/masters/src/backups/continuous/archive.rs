//! Where a continuous backup is stored: below a folder of a bucket or of a file system. A file appears whole or not at all.

use std::fmt;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, ensure};
use bytes::Bytes;
use file_util::atomic_file;
use file_util::disk_space::DiskSpace;
use futures::TryStreamExt;
use raft_store::SnapshotStream;
use tokio::task::spawn_blocking;
use tokio_util::io::StreamReader;

use super::Error;
use super::names::{SNAPSHOTS, SegmentName, SnapshotName, Timeline, sortable};
use crate::backups::{Bucket, SPARE_BYTES, save, status};

const SUBFOLDER: &str = "continuous";
/// The timeout of all requests to a bucket except the transfer of a snapshot. It is short enough that a request can be retried before the
/// store compacts its history.
const TIMEOUT: Duration = Duration::from_secs(90);
/// The timeout of the first attempt to upload a segment, in addition to its transfer time on a slow link. After it, the segment is sent
/// again on a new connection.
const FIRST_ATTEMPT: Duration = Duration::from_secs(4);
const SLOW_BYTES_PER_SECOND: u64 = 50_000;
/// How long a temporary file in the backup archive may go unwritten before it counts as left behind by a crash.
const ABANDONED_AFTER: Duration = Duration::from_secs(3600);

#[derive(Clone)]
pub enum Archive {
    Bucket(Bucket),
    Folder(PathBuf),
}

impl fmt::Display for Archive {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Bucket(bucket) => write!(f, "{bucket}/{SUBFOLDER}"),
            Self::Folder(root) => write!(f, "{}", root.join(SUBFOLDER).display()),
        }
    }
}

impl Archive {
    /// Returns the archive's snapshots in the order of the store's history.
    pub(super) async fn snapshots(&self) -> Result<Vec<SnapshotName>, Error> {
        let names = self.list(SNAPSHOTS, "0").await?;
        let mut all: Vec<_> = names.iter().filter_map(|name| SnapshotName::parse(name)).collect();
        all.sort();
        Ok(all)
    }

    /// Returns the names of the backup segments of `timeline` that end at `revision` or later, sorted by their last revision.
    pub(super) async fn segments(&self, timeline: Timeline, revision: i64) -> Result<Vec<SegmentName>, Error> {
        let names = self.list(&timeline.to_string(), &sortable(revision)).await?;
        let all = names.iter().filter_map(|name| SegmentName::parse(timeline, name));
        let mut all: Vec<_> = all.filter(|name| name.upto >= revision).collect();
        all.sort();
        Ok(all)
    }

    /// Lists the file names in a folder of the archive. `offset` is only an optimization: names that sort before it or equal it may be left
    /// out, but need not be.
    async fn list(&self, folder: &str, offset: &str) -> Result<Vec<String>, Error> {
        match self {
            Self::Bucket(bucket) => self.in_time(bucket.names_after(&below(folder), offset)).await,
            Self::Folder(root) => on_disk(root, folder, names_in).await.map_err(storage),
        }
    }

    pub(super) async fn read(&self, path: &str) -> Result<Bytes, Error> {
        let read = |file: &Path| Ok(Bytes::from(std::fs::read(file)?));
        match self {
            Self::Bucket(bucket) => self.in_time(bucket.read(&below(path))).await,
            Self::Folder(root) => on_disk(root, path, read).await.map_err(storage),
        }
    }

    pub(super) async fn write(&self, path: &str, content: Bytes) -> Result<(), Error> {
        match self {
            Self::Bucket(bucket) => {
                let path = below(path);
                let attempt = || bucket.write(&path, &content[..]);
                let usual = FIRST_ATTEMPT + Duration::from_secs(content.len() as u64 / SLOW_BYTES_PER_SECOND);
                match tokio::time::timeout(usual, attempt()).await {
                    Ok(written) => written.map_err(storage),
                    Err(_) => self.in_time(attempt()).await,
                }
            }
            Self::Folder(root) => {
                let write = move |file: &Path| {
                    prepare(file, content.len() as u64)?;
                    Ok(atomic_file::write_private(file, content)?)
                };
                on_disk(root, path, write).await.map_err(storage)
            }
        }
    }

    pub(super) async fn delete(&self, path: &str) -> Result<(), Error> {
        let remove = |file: &Path| {
            atomic_file::remove(file)?;
            // This succeeds only after the last file of a timeline.
            let _ = std::fs::remove_dir(file.with_file_name(""));
            Ok(())
        };
        match self {
            Self::Bucket(bucket) => self.in_time(bucket.delete(&below(path))).await,
            Self::Folder(root) => on_disk(root, path, remove).await.map_err(storage),
        }
    }

    pub(super) async fn write_snapshot(&self, name: &SnapshotName, snapshot: SnapshotStream) -> Result<(), Error> {
        let (path, size) = (name.path(), snapshot.size);
        let written = match self {
            Self::Bucket(bucket) => {
                let content = StreamReader::new(snapshot.map_err(std::io::Error::other));
                bucket.write(&below(&path), content).await
            }
            Self::Folder(root) => {
                let prepare = move |file: &Path| {
                    remove_abandoned_drafts(&file.with_file_name(""))?;
                    prepare(file, size)
                };
                on_disk(root, &path, prepare).await.map_err(storage)?;
                save(&root.join(below(&path)), snapshot.err_into()).await.map(drop)
            }
        };
        written.map_err(storage)
    }

    /// Returns the path of a snapshot file whose checksums were verified. If the archive is a bucket, the snapshot is saved as `download`.
    pub(super) async fn fetch_snapshot(&self, name: &SnapshotName, download: &Path) -> Result<PathBuf, Error> {
        let path = name.path();
        let fetched = match self {
            Self::Bucket(bucket) => bucket.download(&below(&path), download).await.map(|()| download.to_owned()),
            Self::Folder(root) => on_disk(root, &path, |file| status(file).map(|_| file.to_owned())).await,
        };
        fetched.map_err(storage)
    }

    async fn in_time<T>(&self, work: impl Future<Output = anyhow::Result<T>>) -> Result<T, Error> {
        let outcome = tokio::time::timeout(TIMEOUT, work).await;
        outcome.map_err(|_| Error::Timeout(self.to_string()))?.map_err(storage)
    }
}

fn storage(error: anyhow::Error) -> Error {
    Error::Storage(error.into())
}

fn below(path: &str) -> String {
    format!("{SUBFOLDER}/{path}")
}

/// Runs `work` on a path of the archive in a blocking thread, since the folder may be on a network, and slow. There is no timeout, because
/// each further attempt would block another thread.
async fn on_disk<T: Send + 'static>(
    root: &Path,
    path: &str,
    work: impl FnOnce(&Path) -> anyhow::Result<T> + Send + 'static,
) -> anyhow::Result<T> {
    let path = root.join(below(path));
    let (folder, root) = (path.with_file_name(""), root.to_owned());
    let done = spawn_blocking(move || {
        // Creating it would hide that a share is not mounted.
        ensure!(root.is_dir(), "{} is no directory: create or mount it", root.display());
        work(&path)
    })
    .await?;
    done.with_context(|| format!("cannot use {}", folder.display()))
}

fn names_in(folder: &Path) -> anyhow::Result<Vec<String>> {
    match std::fs::read_dir(folder) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(Vec::new()),
        entries => entries?.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned())).collect(),
    }
}

/// Creates the file's parent folder, and checks that its disk has space for `bytes`.
fn prepare(file: &Path, bytes: u64) -> anyhow::Result<()> {
    let (folder, needed) = (file.with_file_name(""), bytes + SPARE_BYTES);
    atomic_file::private_folder(&folder)?;
    let free = DiskSpace::of(&folder)?.bytes.available;
    ensure!(free >= needed, "its disk needs {} MiB of free space", needed >> 20);
    Ok(())
}

fn remove_abandoned_drafts(folder: &Path) -> anyhow::Result<()> {
    for name in names_in(folder)?.iter().filter(|name| name.ends_with(atomic_file::DRAFT)) {
        let draft = folder.join(name);
        if draft.metadata()?.modified()?.elapsed().is_ok_and(|age| age > ABANDONED_AFTER) {
            atomic_file::remove(&draft)?;
        }
    }
    Ok(())
}
