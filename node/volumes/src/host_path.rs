//! hostPath volumes: a file or directory of the node, checked against the type that the pod expects.
//!
//! Upstream: `pkg/volume/hostpath`.

use std::os::unix::fs::{FileTypeExt, PermissionsExt};
use std::path::{Path, PathBuf};

use k8s_openapi::api::core::v1::{HostPathVolumeSource, Pod, Volume};

use super::{Failure, OperationError, Ready, path_set_up};
use crate::request::Request;

/// Sets up a `hostPath` volume: checks that the path matches the volume's `type`, and creates it if that type asks for it.
pub(super) async fn set_up(request: Request<'_>) -> Result<Ready, Failure> {
    let source = request.volume.host_path.clone().unwrap_or_default();
    let path = checked(request.pod, request.volume, source).await?;
    Ok(Ready { path, keeps_labels: true, ..Ready::default() })
}

/// Returns the path of a pod's `hostPath` volume once it has been checked. As in the kubelet, a path without a type is not touched.
pub(super) async fn checked(
    pod: &Pod,
    volume: &Volume,
    source: HostPathVolumeSource,
) -> Result<PathBuf, OperationError> {
    if source.type_.as_deref().unwrap_or_default().is_empty() {
        return Ok(source.path.into());
    }
    path_set_up::run(pod, volume, move || check(&source)).await
}

/// Checks that a hostPath has the expected type, and returns the path. Creates it first if its type requests that.
fn check(source: &HostPathVolumeSource) -> Result<PathBuf, OperationError> {
    let path = Path::new(&source.path);
    let kind = source.type_.as_deref().unwrap_or_default();
    let failed = |expected| Err(OperationError::HostPathType { path: path.into(), expected });
    match kind {
        "DirectoryOrCreate" if !path.exists() => create_directory(path)?,
        "FileOrCreate" if !path.exists() => create_file(path)?,
        _ => {}
    }
    let found = std::fs::metadata(path).map(|m| m.file_type());
    let is = |test: fn(&std::fs::FileType) -> bool| found.as_ref().is_ok_and(test);
    match kind {
        "Directory" | "DirectoryOrCreate" if !is(|t| t.is_dir()) => failed("directory"),
        "File" | "FileOrCreate" if !is(|t| t.is_file()) => failed("file"),
        "Socket" if !is(|t| t.is_socket()) => failed("socket file"),
        "CharDevice" if !is(|t| t.is_char_device()) => failed("character device"),
        "BlockDevice" if !is(|t| t.is_block_device()) => failed("block device"),
        _ => Ok(path.to_path_buf()),
    }
}

fn create_directory(path: &Path) -> Result<(), OperationError> {
    std::fs::create_dir_all(path)
        .and_then(|()| std::fs::set_permissions(path, std::fs::Permissions::from_mode(0o755)))
        .map_err(Into::into)
}

fn create_file(path: &Path) -> Result<(), OperationError> {
    std::fs::File::create(path)
        .and_then(|file| file.set_permissions(std::fs::Permissions::from_mode(0o644)))
        .map_err(Into::into)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn host_path_is_checked_against_its_type() {
        let dir = tempfile::tempdir().expect("a directory");
        let check = |name: &str, kind: &str| {
            let path = dir.path().join(name).display().to_string();
            check(&HostPathVolumeSource { path, type_: Some(kind.into()) }).is_ok()
        };
        assert!(!check("d", "Directory"));
        assert!(check("d", "DirectoryOrCreate"));
        assert!(check("d", "Directory"));
        assert!(!check("d", "File"));
        assert!(check("f", "FileOrCreate"));
        assert!(!check("f", "Socket"));
        assert!(check("none", ""));
    }
}
