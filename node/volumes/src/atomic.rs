//! Updates all files of a volume atomically. It fills a new directory, and then switches the symbolic link `..data` to it by a rename,
//! which is the layout that containers expect in Kubernetes. A reader sees the old files or the new ones, never a mixture.
//!
//! Upstream: `pkg/volume/util/atomic_writer.go`.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::os::unix::fs::{MetadataExt, PermissionsExt, symlink};
use std::path::Path;

use super::ownership;

/// The name of the symbolic link that points to the directory with a volume's current files. The link is replaced atomically by a rename.
const DATA: &str = "..data";
/// The temporary name of the symbolic link to a volume's new content. The link is then renamed to `..data`, which switches the content
/// atomically.
const DATA_NEW: &str = "..data_tmp";
/// The sticky bit, which marks a file as a mount point. The API allows no such mode for a volume's own files.
const MOUNT_POINT_BIT: u32 = 0o1000;

/// One file of a volume.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct File {
    pub data: Vec<u8>,
    /// The file's permission bits.
    pub mode: u32,
    /// The uid of the file's owner, if that is not root.
    pub uid: Option<i64>,
}

/// The files of a volume, keyed by their paths relative to the volume's root.
pub type Files = BTreeMap<String, File>;

/// Atomically updates the volume at `target` to contain exactly `files`. Does nothing if it already does.
pub fn write(target: &Path, files: &Files, group: Option<i64>) -> io::Result<()> {
    let cleaned = files.iter().map(|(name, file)| Ok((cleaned(name)?, file.clone())));
    let files = &cleaned.collect::<io::Result<Files>>()?;
    let data = target.join(DATA);
    if data.is_dir() && same(&data, files, group) && links_exist(target, files) {
        return Ok(());
    }
    let fresh = new_directory(target)?;
    let directory = target.join(&fresh);
    // On a full disk, each retry would otherwise keep whatever space has been freed.
    fill(&directory, files, group).inspect_err(|_| drop(std::fs::remove_dir_all(&directory)))?;
    let pending = target.join(DATA_NEW);
    let _ = std::fs::remove_file(&pending);
    symlink(&fresh, &pending)?;
    std::fs::rename(&pending, &data)?;
    link(target, files)?;
    remove_unused(target, files, &fresh)?;
    // For the directory of the volume and the links in it.
    ownership::apply_fs_group(target, group, true)
}

/// Creates an empty file in a volume, on which another volume's file is mounted. It does not count as content, because rewriting the volume
/// would remove that mount from the running container.
pub fn create_nested_mount_file(path: &Path) -> io::Result<()> {
    std::fs::File::create(path)?.set_permissions(std::fs::Permissions::from_mode(MOUNT_POINT_BIT | 0o644))
}

fn new_directory(target: &Path) -> io::Result<String> {
    let stamp = k8s_openapi::jiff::Timestamp::now().strftime("..%Y_%m_%d_%H_%M_%S.%N").to_string();
    let path = target.join(&stamp);
    std::fs::create_dir(&path)?;
    std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o755))?;
    Ok(stamp)
}

fn fill(directory: &Path, files: &Files, group: Option<i64>) -> io::Result<()> {
    for (name, file) in files {
        let path = directory.join(name);
        if let Some(parent) = path.parent() {
            std::fs::create_dir_all(parent)?;
        }
        std::fs::write(&path, &file.data)?;
        std::fs::set_permissions(&path, std::fs::Permissions::from_mode(file.mode))?;
        if let Some(uid) = file.uid.and_then(|u| u32::try_from(u).ok()) {
            std::os::unix::fs::chown(&path, Some(uid), None)?;
        }
    }
    ownership::apply_fs_group(directory, group, true)
}

/// Normalizes a file's path within a volume by removing `./` and doubled slashes. Fails if the path leaves the volume or begins with `..`,
/// a prefix that the atomic writer reserves for its own files.
fn cleaned(name: &str) -> io::Result<String> {
    let parts = name.split('/').filter(|part| !matches!(*part, "" | "."));
    let parts: Vec<&str> = parts.collect();
    let is_inside = !name.starts_with('/') && !parts.contains(&"..");
    if is_inside && parts.first().is_some_and(|first| !first.starts_with("..")) {
        return Ok(parts.join("/"));
    }
    Err(io::Error::new(io::ErrorKind::InvalidInput, format!("invalid path: {name}")))
}

/// Returns the first component of each path in `files`. These are the names that are visible in the volume's top directory.
fn visible(files: &Files) -> BTreeSet<&str> {
    files.keys().filter_map(|name| name.split('/').next()).collect()
}

fn links_exist(target: &Path, files: &Files) -> bool {
    visible(files).iter().all(|name| target.join(name).symlink_metadata().is_ok())
}

fn link(target: &Path, files: &Files) -> io::Result<()> {
    for name in visible(files) {
        let path = target.join(name);
        if path.symlink_metadata().is_err() {
            symlink(Path::new(DATA).join(name), path)?;
        }
    }
    Ok(())
}

/// Removes the symbolic links and content directories of earlier writes to the volume, including those of an interrupted write. The mount
/// points of other volumes are kept.
fn remove_unused(target: &Path, files: &Files, current: &str) -> io::Result<()> {
    let desired = visible(files);
    for entry in std::fs::read_dir(target)? {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy().into_owned();
        if name == DATA || name == current || desired.contains(name.as_str()) {
            continue;
        }
        if entry.file_type()?.is_symlink() {
            std::fs::remove_file(entry.path())?;
        } else if name.starts_with("..") {
            std::fs::remove_dir_all(entry.path())?;
        }
    }
    Ok(())
}

fn same(directory: &Path, files: &Files, group: Option<i64>) -> bool {
    let equal = |(name, file): (&String, &File)| {
        let path = directory.join(name);
        let added = if group.is_some() { 0o440 } else { 0 };
        let has_access = |found: std::fs::Metadata| {
            found.mode() & 0o777 == (file.mode | added) & 0o777
                && file.uid.is_none_or(|uid| uid == i64::from(found.uid()))
        };
        std::fs::metadata(&path).is_ok_and(has_access) && std::fs::read(&path).is_ok_and(|data| data == file.data)
    };
    count(directory) == files.len() && files.iter().all(equal)
}

fn count(directory: &Path) -> usize {
    let entries = std::fs::read_dir(directory).into_iter().flatten().flatten();
    let files_in = |entry: std::fs::DirEntry| match entry.metadata() {
        Ok(metadata) if metadata.is_dir() => count(&entry.path()),
        Ok(metadata) if metadata.permissions().mode() & MOUNT_POINT_BIT != 0 => 0,
        _ => 1,
    };
    entries.map(files_in).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn files(list: &[(&str, &str)]) -> Files {
        let file = |data: &str| File { data: data.into(), mode: 0o644, uid: None };
        list.iter().map(|(name, data)| (name.to_string(), file(data))).collect()
    }

    #[test]
    fn file_with_another_owner_is_written_again() {
        let (volume, mut files) = (tempfile::tempdir().unwrap(), files(&[("a", "1")]));
        write(volume.path(), &files, None).unwrap();
        let own = i64::from(volume.path().metadata().unwrap().uid());
        for (uid, is_same) in [(own, true), (own + 1, false)] {
            files.get_mut("a").unwrap().uid = Some(uid);
            assert_eq!(same(&volume.path().join(DATA), &files, None), is_same);
        }
    }

    #[test]
    fn failed_atomic_write_leaves_no_files() {
        let volume = tempfile::tempdir().unwrap();
        let file = File { data: Vec::new(), mode: 0o644, uid: None };
        let conflicting = Files::from(["a", "a/b"].map(|name| (name.to_owned(), file.clone())));
        assert!(write(volume.path(), &conflicting, None).is_err());
        assert_eq!(volume.path().read_dir().unwrap().count(), 0);
    }

    #[test]
    fn atomic_write_updates_the_content_and_leaves_no_old_files() {
        let dir = tempfile::tempdir().expect("a directory");
        let read = |name: &str| std::fs::read_to_string(dir.path().join(name)).ok();
        write(dir.path(), &files(&[("a", "1"), ("d/b", "2")]), None).expect("written");
        assert_eq!((read("a").as_deref(), read("d/b").as_deref()), (Some("1"), Some("2")));
        let first = std::fs::read_link(dir.path().join(DATA)).expect("a link");
        write(dir.path(), &files(&[("a", "1"), ("d/b", "2")]), None).expect("written");
        assert_eq!(std::fs::read_link(dir.path().join(DATA)).expect("a link"), first, "unchanged");
        write(dir.path(), &files(&[("a", "3")]), None).expect("written");
        assert_eq!((read("a").as_deref(), read("d/b")), (Some("3"), None));
        let names = std::fs::read_dir(dir.path()).expect("a directory").count();
        assert_eq!(names, 3, "a, ..data and its target");
    }

    #[test]
    fn a_nested_mount_point_causes_no_rewrite_but_a_removed_empty_file_does() {
        let dir = tempfile::tempdir().expect("a directory");
        let content = files(&[("d/a", "1"), ("d/empty", "")]);
        write(dir.path(), &content, None).expect("written");
        let point = dir.path().join("d/key");
        create_nested_mount_file(&point).expect("created");
        write(dir.path(), &content, None).expect("written");
        assert!(point.exists());
        write(dir.path(), &files(&[("d/a", "1")]), None).expect("written");
        assert!(!dir.path().join("d/empty").exists());
    }

    #[test]
    fn atomic_writer_rejects_file_paths_that_leave_the_volume() {
        let dir = tempfile::tempdir().expect("a directory");
        for bad in ["../x", "/etc/x", "..data", ""] {
            assert!(write(dir.path(), &files(&[(bad, "")]), None).is_err(), "{bad}");
        }
    }

    #[test]
    fn atomic_write_keeps_unrelated_directories_and_removes_the_leftovers_of_a_crashed_write() {
        let dir = tempfile::tempdir().expect("a directory");
        for name in ["keys", "..2024_01_01_00_00_00.0"] {
            std::fs::create_dir(dir.path().join(name)).expect("made");
        }
        symlink("..lost", dir.path().join(DATA)).expect("linked");
        write(dir.path(), &files(&[("a", "1")]), None).expect("written");
        assert!(dir.path().join("keys").is_dir() && dir.path().join("a").is_file());
        let names = std::fs::read_dir(dir.path()).expect("a directory").count();
        assert_eq!(names, 4, "keys, a, ..data and its target");
    }

    #[test]
    fn volume_file_paths_are_normalized_and_reserved_names_are_rejected() {
        for (path, expected) in [("./a", Some("a")), ("a//b/./c/", Some("a/b/c")), ("./..data", None), (".", None)] {
            assert_eq!(cleaned(path).ok().as_deref(), expected, "{path}");
        }
    }
}
