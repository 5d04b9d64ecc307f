//! Reads and writes PEM files. Writes are atomic, and keys are readable only by their owner.

use std::ffi::OsString;
use std::fs;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::os::unix::fs::{DirBuilderExt, PermissionsExt, chown};
use std::path::{Path, PathBuf};

use file_util::atomic_file;
use file_util::atomic_file::Draft;
use file_util::text_file;

use super::PkiError;

pub const PRIVATE: u32 = 0o600;
pub const PUBLIC: u32 = 0o644;

fn error<'a>(action: &'static str, path: &'a Path) -> impl FnOnce(std::io::Error) -> PkiError + 'a {
    move |source| PkiError::File { action, path: path.to_owned(), source }
}

pub fn create_dir(path: &Path) -> Result<(), PkiError> {
    fs::DirBuilder::new().recursive(true).mode(0o700).create(path).map_err(error("create", path))
}

pub fn read(path: &Path) -> Result<String, PkiError> {
    text_file::read(path).map_err(error("read", path))
}

pub fn read_if_there(path: &Path) -> Result<Option<String>, PkiError> {
    match text_file::read(path) {
        Ok(text) => Ok(Some(text)),
        Err(source) if source.kind() == std::io::ErrorKind::NotFound => Ok(None),
        Err(source) => Err(error("read", path)(source)),
    }
}

/// Writes a file atomically: a crash leaves either the old or the new content.
pub fn write(path: &Path, data: &[u8], mode: u32) -> Result<(), PkiError> {
    write_all(&[(path, data, mode)])
}

/// The path at which a kubeconfig is written, and who may read it besides its owner.
#[derive(Clone, Debug)]
pub struct KubeconfigFile {
    pub path: PathBuf,
    pub mode: Option<u32>,
    pub group: Option<u32>,
    /// A server URL that overrides the default URL of the API in this kubeconfig.
    pub server: Option<String>,
}

impl KubeconfigFile {
    pub(super) fn write(&self, text: &str) -> Result<(), PkiError> {
        let path = &self.path;
        if read_if_there(path)?.as_deref() != Some(text) {
            path.parent().map_or(Ok(()), fs::create_dir_all).map_err(error("create", path))?;
            write(path, text.as_bytes(), PRIVATE)?;
        }
        if self.group.is_some() {
            chown(path, None, self.group).map_err(error("set the group of", path))?;
        }
        let set_mode = |mode| fs::set_permissions(path, fs::Permissions::from_mode(mode));
        self.mode.map_or(Ok(()), set_mode).map_err(error("set the mode of", path))
    }
}

/// Records which `copy` of the admin kubeconfig the master with this `directory` shares. The copy that it shared before, if that is
/// another, becomes private.
pub fn record_shared_kubeconfig(directory: &Path, copy: Option<&KubeconfigFile>) -> Result<(), PkiError> {
    let record = directory.join("shared-kubeconfig");
    let shared = copy.filter(|copy| copy.mode.is_some()).map(|copy| std::path::absolute(&copy.path));
    let shared = shared.transpose().map_err(error("write", &record))?;
    let former = match fs::read(&record) {
        Err(source) if source.kind() == std::io::ErrorKind::NotFound => None,
        read => Some(PathBuf::from(OsString::from_vec(read.map_err(error("read", &record))?))),
    };
    if former == shared {
        return Ok(());
    }
    former.map_or(Ok(()), |former| make_private(&former))?;
    match shared {
        Some(shared) => write(&record, shared.as_os_str().as_bytes(), PRIVATE),
        None => fs::remove_file(&record).map_err(error("remove", &record)),
    }
}

/// Lets only its owner read a copy of the admin kubeconfig, if that exists.
pub fn make_private(copy: &Path) -> Result<(), PkiError> {
    // Whoever can write to its folder may have put a link to another file there.
    if copy.symlink_metadata().is_ok_and(|file| file.is_file() && file.permissions().mode() & 0o077 != 0) {
        fs::set_permissions(copy, fs::Permissions::from_mode(PRIVATE)).map_err(error("set the mode of", copy))?;
    }
    Ok(())
}

/// Writes several files, replacing none until all are written, so that a full disk does not leave a certificate without its key.
pub(super) fn write_all(files: &[(&Path, &[u8], u32)]) -> Result<(), PkiError> {
    let replace = || {
        let mut drafts = Vec::new();
        for (path, data, mode) in files {
            let mut draft = Draft::create(path, *mode)?;
            draft.append(data)?;
            drafts.push(draft);
        }
        drafts.into_iter().try_for_each(Draft::finish)
    };
    replace().map_err(|failed: atomic_file::Error| error("write", &failed.path)(failed.source))
}

/// Removes all certificate files in `dir` except those of CAs.
pub fn remove_leaves(dir: &Path) -> Result<(), PkiError> {
    for entry in fs::read_dir(dir).map_err(error("read", dir))? {
        let path = entry.map_err(error("read", dir))?.path();
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        let is_ca = name.starts_with("ca") || name.contains("-ca");
        if name.ends_with(".crt") && !is_ca {
            fs::remove_file(&path).map_err(error("remove", &path))?;
        }
    }
    Ok(())
}

/// Creates the private key `NAME.key`, with `NAME.pub` beside it, unless it exists.
pub fn key_or_create(dir: &Path, name: &str) -> Result<(), PkiError> {
    let path = dir.join(format!("{name}.key"));
    if read_if_there(&path)?.is_some() {
        return Ok(());
    }
    let [key, public] = super::shared_keys::new_token_key()?;
    write(&dir.join(format!("{name}.pub")), public.as_bytes(), PUBLIC)?;
    write(&path, key.as_bytes(), PRIVATE)
}
