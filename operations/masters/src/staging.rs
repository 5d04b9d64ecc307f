//! Replaces several entries of `DATA_DIR/server` atomically, and keeps the old ones in `server/replaced/TIME`.
//!
//! The new entries are created in `server/staging/new`. Writing the plan file commits the change: before that nothing has changed, and
//! after it every start and command first finishes the renames. This module must not know what the entries are.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use file_util::atomic_file;
use file_util::atomic_file::{private_folder, write_private};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};

const STAGING: &str = "staging";
const NEW: &str = "staging/new";
pub(crate) const PLAN: &str = "staging/plan.json";
const REPLACED: &str = "replaced";

#[derive(Serialize, Deserialize)]
struct Plan {
    /// The directory that receives the old files and directories when the staged ones replace or remove them. The path is relative to
    /// `DATA_DIR/server`.
    aside: PathBuf,
    /// The names of the files and directories in `DATA_DIR/server` that are replaced by new ones.
    replace: Vec<String>,
    /// The names of the files and directories in `DATA_DIR/server` that are removed without being replaced by new ones.
    remove: Vec<String>,
}

/// A staging directory in which the replacements for entries of `DATA_DIR/server` are created. The directory is deleted if this value is
/// dropped before the commit.
pub struct Staging {
    server: PathBuf,
    _lock: File,
}

impl Staging {
    pub fn begin(server: &Path) -> Result<Self> {
        private_folder(server)?;
        let lock = File::open(server)?;
        ensure!(lock.try_lock().is_ok(), "another restore or rejoin is in progress in {}", server.display());
        finish(server)?;
        let staging = server.join(STAGING);
        if staging.exists() {
            fs::remove_dir_all(&staging)?;
        }
        private_folder(&server.join(NEW))?;
        Ok(Self { server: server.to_owned(), _lock: lock })
    }

    /// Returns the staging directory. The caller creates the new files and directories for `DATA_DIR/server` in it, and must make them
    /// durable.
    pub fn path(&self) -> PathBuf {
        self.server.join(NEW)
    }

    /// Moves the staged files and directories into `DATA_DIR/server`, and moves those named in `remove` out of it. Returns the directory
    /// that keeps the replaced and removed ones, or `None` if there were none.
    pub fn commit(self, remove: &[&str]) -> Result<Option<PathBuf>> {
        let aside = self.server.join(self.write_plan(remove)?.aside);
        finish(&self.server)?;
        Ok(aside.exists().then_some(aside))
    }

    fn write_plan(&self, remove: &[&str]) -> Result<Plan> {
        let mut replace = Vec::new();
        for entry in fs::read_dir(self.path())? {
            replace.push(entry?.file_name().to_string_lossy().into_owned());
        }
        let remove = remove.iter().map(|name| (*name).to_owned());
        let plan = Plan {
            aside: unused_aside(&self.server),
            remove: remove.filter(|name| !replace.contains(name)).collect(),
            replace,
        };
        for name in plan.replace.iter().chain(&plan.remove) {
            check_movable(&self.server, name)?;
        }
        sync_folders(&self.server.join(STAGING))?;
        sync(&self.server)?;
        write_private(&self.server.join(PLAN), serde_json::to_vec(&plan)?)?;
        Ok(plan)
    }
}

impl Drop for Staging {
    fn drop(&mut self) {
        if !self.server.join(PLAN).exists() {
            // The next one clears what stays.
            let _ = fs::remove_dir_all(self.server.join(STAGING));
        }
    }
}

/// Fails if the entry `name` in `server` is a directory on another disk, and so cannot be moved aside. A mount point cannot be renamed, and
/// renaming a symlink would put the replacement directory on the wrong disk.
pub fn check_movable(server: &Path, name: &str) -> Result<()> {
    let path = server.join(name);
    let Ok(entry) = fs::metadata(&path) else {
        return Ok(());
    };
    ensure!(
        !entry.is_dir() || entry.dev() == fs::metadata(server)?.dev(),
        "{} is on another disk than {}, so it cannot be moved aside: unmount or unlink it first",
        path.display(),
        server.display()
    );
    Ok(())
}

/// Moves the staged files into place as the committed plan file lists them, and resumes if an earlier attempt was interrupted. It does
/// nothing if there is no plan file.
pub fn finish(server: &Path) -> Result<()> {
    let path = server.join(PLAN);
    let plan: Plan = match fs::read(&path) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
        read => serde_json::from_slice(&read?).with_context(|| format!("{} is damaged", path.display()))?,
    };
    for (from, to) in renames(server, &plan) {
        rename(&from, &to).with_context(|| format!("cannot move {} to {}", from.display(), to.display()))?;
    }
    atomic_file::remove(&path)?;
    sync(&server.join(STAGING))?;
    Ok(fs::remove_dir_all(server.join(STAGING))?)
}

/// Returns the plan's renames that are still to be done, in order, each as a source and a target. A new entry that is no longer in the
/// staging directory has already been moved into `server`, and so needs no rename.
fn renames(server: &Path, plan: &Plan) -> Vec<(PathBuf, PathBuf)> {
    let (new, aside) = (server.join(NEW), server.join(&plan.aside));
    let due = plan.replace.iter().filter(|name| new.join(name).exists());
    let old = due.clone().chain(&plan.remove);
    let old = old.filter(|name| server.join(name).symlink_metadata().is_ok());
    let out = old.map(|name| (server.join(name), aside.join(name)));
    out.chain(due.map(|name| (new.join(name), server.join(name)))).collect()
}

fn rename(from: &Path, to: &Path) -> io::Result<()> {
    let folder = to.with_file_name("");
    private_folder(&folder)?;
    fs::rename(from, to)?;
    // The directory, `replaced` and `server` may all be new or changed.
    folder.ancestors().take(3).try_for_each(sync)?;
    sync(&from.with_file_name(""))
}

/// Makes a backup copy of the directory `name` in `server`, before an operation changes that directory in place. Returns the path of the
/// directory that contains the copy.
pub fn copy_aside(server: &Path, name: &str) -> Result<PathBuf> {
    let staging = Staging::begin(server)?;
    let aside = server.join(unused_aside(server));
    copy(&server.join(name), &staging.path().join(name))
        .and_then(|()| rename(&staging.path(), &aside))
        .with_context(|| format!("cannot keep a copy of {}", server.join(name).display()))?;
    Ok(aside)
}

/// Recursively copies a store's data directory from `from` to `to`, and syncs the copy to disk.
pub fn copy(from: &Path, to: &Path) -> io::Result<()> {
    private_folder(to)?;
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        let (from, to) = (entry.path(), to.join(entry.file_name()));
        // RocksDB never changes such a file.
        let is_table = from.extension().is_some_and(|end| end == "sst" || end == "blob");
        // These only reserve space.
        let is_filler = from.ends_with("ballast") || from.extension().is_some_and(|end| end == "spare");
        if from.is_dir() {
            copy(&from, &to)?;
        } else if !(is_filler || is_table && fs::hard_link(&from, &to).is_ok()) {
            fs::copy(&from, &to)?;
            sync(&to)?;
        }
    }
    sync(to)
}

fn unused_aside(server: &Path) -> PathBuf {
    let time = Timestamp::now().strftime("%Y-%m-%dT%H%M%SZ").to_string();
    let (mut aside, mut number) = (Path::new(REPLACED).join(&time), 1);
    while server.join(&aside).exists() {
        number += 1;
        aside.set_file_name(format!("{time}-{number}"));
    }
    aside
}

fn sync(path: &Path) -> io::Result<()> {
    File::open(if path == Path::new("") { Path::new(".") } else { path })?.sync_all()
}

fn sync_folders(folder: &Path) -> io::Result<()> {
    for entry in fs::read_dir(folder)? {
        let path = entry?.path();
        if path.is_dir() {
            sync_folders(&path)?;
        }
    }
    sync(folder)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn interrupted_replacement_of_server_files_leaves_either_all_old_or_all_new_files() {
        let names = ["store/data", "tls/ca.crt", "left-out.json", "token"];
        let read = |folder: &Path| names.map(|name| fs::read_to_string(folder.join(name)).unwrap_or_default());
        // None: before the commit. Otherwise after so many of the four renames.
        for cut in [None, Some(0), Some(1), Some(2), Some(3), Some(4)] {
            let directory = tempfile::tempdir().unwrap();
            let server = directory.path();
            for name in ["store/data", "left-out.json", "token"] {
                write_private(&server.join(name), "old").unwrap();
            }
            let staging = Staging::begin(server).unwrap();
            assert!(Staging::begin(server).is_err(), "one at a time");
            for name in &names[..2] {
                write_private(&staging.path().join(name), "new").unwrap();
            }
            let Some(cut) = cut else {
                finish(server).unwrap();
                assert_eq!(read(server), ["old", "", "old", "old"]);
                continue;
            };
            let plan = staging.write_plan(&["left-out.json", "store"]).unwrap();
            for (from, to) in &renames(server, &plan)[..cut] {
                rename(from, to).unwrap();
            }
            drop(staging);
            finish(server).unwrap();
            assert_eq!(read(server), ["new", "new", "", "old"], "{cut}");
            assert_eq!(read(&server.join(plan.aside)), ["old", "", "old", ""]);
            assert!(!server.join(STAGING).exists());
        }
    }
}
