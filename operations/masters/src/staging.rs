//! Replaces several entries of `DATA_DIR/server` atomically, and keeps the old ones in `server/replaced/TIME`.
//!
//! The new entries are created in `server/staging/new`. Writing the plan file commits the change: before that nothing has changed, and
//! after it every start and command first finishes the renames. This module must not know what the entries are.
//!
//! A directory on a disk of its own cannot be renamed. Its content is replaced instead, in the same way, through its `lost+found`.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, ErrorKind};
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
const LOST_AND_FOUND: &str = "lost+found";

#[derive(Serialize, Deserialize)]
struct Plan {
    /// The directory that receives the old files and directories when the staged ones replace or remove them. The path is relative to
    /// `DATA_DIR/server`.
    aside: PathBuf,
    #[serde(flatten)]
    entries: Entries,
    /// The changes within directories that have a disk of their own, by their names in `DATA_DIR/server`.
    #[serde(default)]
    within: BTreeMap<String, Entries>,
}

/// The entries of one directory that change.
#[derive(Serialize, Deserialize)]
struct Entries {
    /// The names of those that are replaced by new ones.
    replace: Vec<String>,
    /// The names of those that are removed without being replaced.
    remove: Vec<String>,
}

impl Entries {
    /// Replaces the entries that `new` has, and removes the others of `remove`.
    fn of(new: &Path, mut remove: Vec<String>) -> io::Result<Self> {
        let replace = names_in(new)?;
        remove.retain(|name| !replace.contains(name));
        Ok(Self { replace, remove })
    }

    /// Returns the renames that are still to be done, in order, each as a source and a target. An entry that is no longer in `new` has
    /// already been moved into `folder`.
    fn renames(&self, folder: &Path, new: &Path, aside: &Path) -> io::Result<Vec<(PathBuf, PathBuf)>> {
        let due = present(new, self.replace.iter())?;
        let old = present(folder, due.iter().copied().chain(&self.remove))?;
        let out = old.into_iter().map(|name| (folder.join(name), aside.join(name)));
        Ok(out.chain(due.into_iter().map(|name| (new.join(name), folder.join(name)))).collect())
    }
}

/// Returns those of `names` that `folder` has.
fn present<'a>(folder: &Path, names: impl Iterator<Item = &'a String>) -> io::Result<Vec<&'a String>> {
    let found = names.filter_map(|name| match folder.join(name).symlink_metadata() {
        Err(error) if error.kind() == ErrorKind::NotFound => None,
        found => Some(found.map(|_| name)),
    });
    found.collect()
}

fn names_in(folder: &Path) -> io::Result<Vec<String>> {
    let mut names = Vec::new();
    for entry in fs::read_dir(folder)? {
        names.push(entry?.file_name().to_string_lossy().into_owned());
    }
    names.retain(|name| name != LOST_AND_FOUND);
    Ok(names)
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
        if let Some(aside) = complete(server)? {
            eprintln!(
                "An interrupted restore or rejoin was completed first. The data from before that is in {}.",
                aside.display()
            );
        }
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
    /// that keeps the replaced and removed ones, or `None` if there were none. That of a separate disk is preferred.
    pub fn commit(self, remove: &[&str]) -> Result<Option<PathBuf>> {
        self.write_plan(remove)?;
        complete(&self.server)
    }

    /// Moves the new content of the directory `name` to that directory's disk, and returns the changes that replace the old content.
    fn stage_within(&self, name: &str) -> io::Result<Entries> {
        let staged = self.path().join(name);
        let new = lost_and_found(&self.server, name).join(STAGING);
        if new.exists() {
            fs::remove_dir_all(&new)?;
        }
        private_folder(&staged)?;
        // A part of the copy must not keep the disk full.
        copy(&staged, &new).inspect_err(|_| drop(fs::remove_dir_all(&new)))?;
        fs::remove_dir_all(&staged)?;
        new.ancestors().take(3).try_for_each(sync)?;
        Entries::of(&new, names_in(&self.server.join(name))?)
    }

    fn write_plan(&self, remove: &[&str]) -> Result<Plan> {
        let mut entries = Entries::of(&self.path(), remove.iter().map(|name| (*name).to_owned()).collect())?;
        let mut within = BTreeMap::new();
        for names in [&mut entries.replace, &mut entries.remove] {
            for name in names.extract_if(.., |name| has_own_disk(&self.server, name)) {
                let changes = self.stage_within(&name);
                let changes =
                    changes.with_context(|| format!("cannot write to {}", self.server.join(&name).display()))?;
                within.insert(name, changes);
            }
        }
        let places: Vec<_> = within.keys().map(|name| lost_and_found(&self.server, name)).collect();
        let plan = Plan { aside: unused_aside(&self.server, &places), entries, within };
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

/// Returns whether the entry `name` in `server` is a directory on another mount. A mount point cannot be renamed, and renaming a symlink
/// would put the new directory on the wrong disk.
fn has_own_disk(server: &Path, name: &str) -> bool {
    // Linux compares the mounts before it looks for the file. Device numbers would miss a bind mount.
    const ABSENT: &str = ".absent";
    let renamed = fs::rename(server.join(name).join(ABSENT), server.join(ABSENT));
    renamed.is_err_and(|error| error.kind() == ErrorKind::CrossesDevices)
}

fn lost_and_found(server: &Path, name: &str) -> PathBuf {
    server.join(name).join(LOST_AND_FOUND)
}

/// Moves the staged files into place as the committed plan file lists them, and resumes if an earlier attempt was interrupted. It does
/// nothing if there is no plan file.
pub fn finish(server: &Path) -> Result<()> {
    complete(server).map(drop)
}

/// Carries out the plan, if there is one. Returns the directory that keeps what it has replaced.
fn complete(server: &Path) -> Result<Option<PathBuf>> {
    let path = server.join(PLAN);
    let plan: Plan = match fs::read(&path) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        read => serde_json::from_slice(&read?).with_context(|| format!("{} is damaged", path.display()))?,
    };
    let staged_within: Vec<_> = plan.within.keys().map(|name| lost_and_found(server, name).join(STAGING)).collect();
    for new in &staged_within {
        ensure!(new.exists(), "a restore or rejoin is unfinished, and {} is missing: mount its disk", new.display());
    }
    for (from, to) in renames(server, &plan).with_context(|| format!("cannot carry out {}", path.display()))? {
        rename(&from, &to).with_context(|| format!("cannot move {} to {}", from.display(), to.display()))?;
    }
    atomic_file::remove(&path)?;
    sync(&server.join(STAGING))?;
    staged_within.iter().try_for_each(fs::remove_dir_all)?;
    fs::remove_dir_all(server.join(STAGING))?;
    let places = plan.within.keys().map(|name| lost_and_found(server, name)).chain([server.to_owned()]);
    Ok(places.map(|place| place.join(&plan.aside)).find(|aside| aside.exists()))
}

/// Returns the plan's renames that are still to be done, in order.
fn renames(server: &Path, plan: &Plan) -> io::Result<Vec<(PathBuf, PathBuf)>> {
    let mut renames = plan.entries.renames(server, &server.join(NEW), &server.join(&plan.aside))?;
    for (name, entries) in &plan.within {
        let place = lost_and_found(server, name);
        renames.extend(entries.renames(
            &server.join(name),
            &place.join(STAGING),
            &place.join(&plan.aside).join(name),
        )?);
    }
    Ok(renames)
}

fn rename(from: &Path, to: &Path) -> io::Result<()> {
    let folder = to.with_file_name("");
    private_folder(&folder)?;
    fs::rename(from, to)?;
    // The directory and those above it, up to the one that holds `replaced`, may all be new or changed.
    let depth = folder.ancestors().position(|above| above.ends_with(REPLACED)).map_or(3, |at| at + 2);
    folder.ancestors().take(depth).try_for_each(sync)?;
    sync(&from.with_file_name(""))
}

/// Makes a backup copy of the directory `name` in `server`, before an operation changes that directory in place. Returns the path of the
/// directory that contains the copy.
pub fn copy_aside(server: &Path, name: &str) -> Result<PathBuf> {
    let staging = Staging::begin(server)?;
    let aside = server.join(unused_aside(server, &[]));
    copy(&server.join(name), &staging.path().join(name))
        .and_then(|()| rename(&staging.path(), &aside))
        .with_context(|| format!("cannot keep a copy of {}", server.join(name).display()))?;
    Ok(aside)
}

/// Copies those of the files `names` that exist in `server` into a new directory below `replaced`, and returns that if there were any.
pub fn keep_copies(server: &Path, names: &[&str]) -> Result<Option<PathBuf>> {
    let aside = server.join(unused_aside(server, &[]));
    for name in names.iter().filter(|name| server.join(name).is_file()) {
        write_private(&aside.join(name), fs::read(server.join(name))?)?;
    }
    Ok(aside.exists().then_some(aside))
}

/// Recursively copies a store's data directory from `from` to `to`, without the old data in its `lost+found`, and syncs the copy to disk.
pub fn copy(from: &Path, to: &Path) -> io::Result<()> {
    private_folder(to)?;
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        if entry.file_name() == LOST_AND_FOUND {
            continue;
        }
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

/// Returns a relative path for old data that exists neither in `server` nor in the other `places`.
fn unused_aside(server: &Path, places: &[PathBuf]) -> PathBuf {
    let time = Timestamp::now().strftime("%Y-%m-%dT%H%M%SZ").to_string();
    let (mut aside, mut number) = (Path::new(REPLACED).join(&time), 1);
    while server.join(&aside).exists() || places.iter().any(|place| place.join(&aside).exists()) {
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
            for (from, to) in &renames(server, &plan).unwrap()[..cut] {
                rename(from, to).unwrap();
            }
            drop(staging);
            finish(server).unwrap();
            assert_eq!(read(server), ["new", "new", "", "old"], "{cut}");
            assert_eq!(read(&server.join(plan.aside)), ["old", "", "old", ""]);
            assert!(!server.join(STAGING).exists());
        }
    }

    #[test]
    fn copy_of_a_store_leaves_out_the_stores_that_it_has_replaced() {
        let server = tempfile::tempdir().unwrap();
        for name in ["store/data", "store/lost+found/replaced/time/store/data"] {
            write_private(&server.path().join(name), "old").unwrap();
        }
        let aside = copy_aside(server.path(), "store").unwrap();
        assert!(aside.join("store/data").exists());
        assert!(!aside.join("store/lost+found").exists());
    }

    #[test]
    fn directory_on_its_own_disk_is_replaced_or_emptied_there_even_after_an_interruption() {
        for cut in 0..=3 {
            let directory = tempfile::tempdir().unwrap();
            let disk = tempfile::tempdir_in("/dev/shm").unwrap();
            let server = directory.path();
            let mount = || std::os::unix::fs::symlink(disk.path(), server.join("store")).unwrap();
            mount();
            for name in ["data", "other"] {
                write_private(&disk.path().join(name), "old").unwrap();
            }
            let staging = Staging::begin(server).unwrap();
            write_private(&staging.path().join("store/data"), "new").unwrap();
            let plan = staging.write_plan(&[]).unwrap();
            for (from, to) in &renames(server, &plan).unwrap()[..cut] {
                rename(from, to).unwrap();
            }
            drop(staging);
            fs::remove_file(server.join("store")).unwrap();
            assert!(finish(server).unwrap_err().to_string().ends_with("mount its disk"));
            mount();
            finish(server).unwrap();
            assert_eq!(names_in(disk.path()).unwrap(), ["data"]);

            let second = Staging::begin(server).unwrap().commit(&["store"]).unwrap().unwrap();
            assert!(names_in(disk.path()).unwrap().is_empty());
            assert_eq!(fs::read_to_string(second.join("store/data")).unwrap(), "new");
            let first = disk.path().join(LOST_AND_FOUND).join(plan.aside);
            assert_eq!(fs::read_to_string(first.join("store/data")).unwrap(), "old");
        }
    }

    #[test]
    fn entry_that_cannot_be_looked_at_does_not_count_as_moved() {
        let dir = tempfile::tempdir().unwrap();
        let new = dir.path().join("loop");
        std::os::unix::fs::symlink("loop", &new).unwrap();
        let entries = Entries { replace: vec!["store".into()], remove: Vec::new() };
        assert!(entries.renames(dir.path(), &new, dir.path()).is_err());
    }
}
