//! Scans this master's folder of manifests. A file is read once it has stopped changing. All functions here do blocking I/O.

use std::collections::BTreeMap;
use std::fs;
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use file_util::atomic_file;
use file_util::text_file;

use crate::manifest::{MAX_BYTES, Manifest, ManifestError};

const EXTENSIONS: [&str; 3] = ["yaml", "yml", "json"];
/// The maximum depth of subfolders, since symbolic links may form a loop.
const MAX_DEPTH: usize = 8;

/// The state of one manifest file, as a scan of the add-on folder found it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum File {
    Read(Manifest),
    Broken(String),
    /// The file could not be read. Unlike with `Broken`, the cause may disappear without a change to the file.
    Unreadable(String),
    /// The file is skipped because `NAME.skip` exists, as in k3s.
    Skipped,
    /// The file is skipped because `--disable` names it.
    Disabled,
    /// The file has changed since the previous scan.
    Changing,
}

impl From<Result<Manifest, ManifestError>> for File {
    fn from(read: Result<Manifest, ManifestError>) -> Self {
        match read {
            Ok(manifest) => Self::Read(manifest),
            Err(error @ (ManifestError::Io(_) | ManifestError::BeingWritten)) => Self::Unreadable(error.to_string()),
            Err(error) => Self::Broken(error.to_string()),
        }
    }
}

/// A file's inode, its size, and the seconds and nanoseconds of its change time. It is `None` for a dangling link.
type Stamp = Option<(u64, u64, i64, i64)>;

#[derive(Clone, PartialEq, Eq)]
pub struct Entry {
    pub file: File,
    pub stamp: Stamp,
    /// The device, inode and birth time of the file's directory. They change when the directory is mounted over or replaced.
    pub directory: Option<(u64, u64, Option<SystemTime>)>,
}

/// The files that a scan found, by their paths in the folder.
pub type Entries = BTreeMap<String, Entry>;

#[derive(Clone)]
pub struct Folder {
    path: PathBuf,
    /// A random id of this master's manifests folder. When a file differs from the version that was recorded for this master, an unchanged
    /// id means that the file was edited. A new id means that a new machine, with its own folder, has replaced the master.
    pub id: String,
    pub files: Entries,
}

impl Folder {
    /// Opens the manifests folder, and creates it if it is missing.
    pub fn open(path: &Path) -> io::Result<Self> {
        let id_file = path.with_extension("id");
        if !path.try_exists()? || !id_file.try_exists()? {
            atomic_file::write(&id_file, api_machinery::new_uid(), 0o600).map_err(|e| e.source)?;
            atomic_file::private_folder(path).map_err(|e| e.source)?;
        }
        Ok(Self { path: path.to_owned(), id: fs::read_to_string(id_file)?, files: BTreeMap::new() })
    }

    /// Scans the folder again, and returns its current state. It does not read the files that `disabled` names.
    pub fn scan(mut self, disabled: &[String]) -> io::Result<Self> {
        let mut before = std::mem::take(&mut self.files);
        for path in list(&self.path, MAX_DEPTH)? {
            let name = path.strip_prefix(&self.path).unwrap_or(&path).display().to_string();
            let stamp = stamp_of(&path);
            let file = match before.remove(&name).filter(|known| known.stamp == stamp).map(|known| known.file) {
                _ if self.path.join(format!("{name}.skip")).exists() => File::Skipped,
                _ if disabled.iter().any(|item| is_named(&name, item)) => File::Disabled,
                None => File::Changing,
                Some(file @ (File::Read(_) | File::Broken(_))) => file,
                Some(_) => match read(&path) {
                    read if stamp_of(&path) == stamp => read.into(),
                    _ => File::Changing,
                },
            };
            let directory = path.parent().and_then(|directory| fs::metadata(directory).ok());
            let directory = directory.map(|found| (found.dev(), found.ino(), found.created().ok()));
            self.files.insert(name, Entry { file, stamp, directory });
        }
        Ok(self)
    }
}

/// Lists the manifest files in the folder and its subfolders, without hidden entries such as editors' lock files and `.git`. A marker file
/// `NAME.skip`, which disables the manifest `NAME`, is listed as `NAME`, whether or not that manifest exists.
fn list(folder: &Path, depth: usize) -> io::Result<Vec<PathBuf>> {
    let mut files = Vec::new();
    for entry in fs::read_dir(folder)? {
        let entry = entry?;
        if entry.file_name().as_encoded_bytes().starts_with(b".") {
            continue;
        }
        let path = entry.path();
        if path.is_dir() {
            let too_deep = || io::Error::other(format!("{} is nested too deeply", path.display()));
            files.extend(list(&path, depth.checked_sub(1).ok_or_else(too_deep)?)?);
        } else if path.extension().is_some_and(|extension| extension == "skip") {
            files.extend(Some(path.with_extension("")).filter(|skipped| is_manifest(skipped)));
        } else if is_manifest(&path)
            // It may have led to a folder of manifests, which were not deleted.
            || path.is_symlink() && !path.exists()
        {
            files.push(path);
        }
    }
    Ok(files)
}

/// Returns whether an item of `--disable` names the file. As in k3s, that is its name without the extension, or a folder that it is in.
pub fn is_named(file: &str, item: &str) -> bool {
    Path::new(file).file_stem().is_some_and(|stem| stem == item)
        || file.strip_prefix(item).is_some_and(|rest| rest.starts_with('/'))
}

fn is_manifest(path: &Path) -> bool {
    let extension = path.extension().unwrap_or_default();
    EXTENSIONS.iter().any(|known| extension.eq_ignore_ascii_case(known))
}

fn stamp_of(path: &Path) -> Stamp {
    let file = fs::metadata(path).ok()?;
    Some((file.ino(), file.len(), file.ctime(), file.ctime_nsec()))
}

fn read(path: &Path) -> Result<Manifest, ManifestError> {
    let file = fs::metadata(path)?;
    if !file.is_file() {
        return Err(io::Error::new(ErrorKind::InvalidInput, "it is not a regular file").into());
    }
    if file.len() > MAX_BYTES {
        return Err(ManifestError::TooLarge);
    }
    let manifest = Manifest::parse(&text_file::read(path)?)?;
    if has_writer(&path.canonicalize()?) { Err(ManifestError::BeingWritten) } else { Ok(manifest) }
}

/// Returns whether a process has the file open for writing. This matters because the first half of a stalled download is often valid YAML.
fn has_writer(path: &Path) -> bool {
    let entries = |folder: PathBuf| fs::read_dir(folder).into_iter().flatten().flatten();
    let mut open = entries("/proc".into()).flat_map(|process| entries(process.path().join("fd")));
    open.any(|link| {
        fs::read_link(link.path()).is_ok_and(|target| target == path)
            && link.metadata().is_ok_and(|link| !link.permissions().readonly())
    })
}
