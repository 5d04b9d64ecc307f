//! Keeps the uninstall script of k3s from deleting the volumes that a moved cluster still uses (ADR 0118).
//!
//! The script deletes no directory while a unit named `k3s*.service` is left. The guard is such a unit. It is empty, so systemd treats
//! it as masked, and k3s' scripts do not try to stop it.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use file_util::atomic_file;

use crate::service::{Service, install_file};

pub const GUARD: &str = "/etc/systemd/system/k3s-xebec-guard.service";
const DATA_DIR: &str = "var/lib/rancher/k3s";

/// Writes the guard.
pub fn write() -> Result<()> {
    install_file(Path::new(GUARD), b"", 0o644).map(drop).with_context(|| format!("cannot write {GUARD}"))
}

/// Writes the guard if this process is the installed `service`, and the machine has files of k3s. `config` is the process's `--config`.
/// This covers the machines that were moved by hand, or by a version before 0.7. A failure is only logged.
pub fn write_at_start(service: Service, config: Option<&Path>) {
    if service.is_installed_with(config)
        && has_k3s(Path::new("/"))
        && let Err(error) = write()
    {
        tracing::warn!(
            error = format!("{error:#}"),
            "the uninstall script of k3s would delete the volumes of local-path"
        );
    }
}

/// Removes the guard at an uninstallation. Without `purge`, it stays while k3s' directory may hold volumes.
pub fn remove(purge: bool) -> Result<()> {
    if Path::new(GUARD).exists() && (purge || !may_have_volumes(Path::new("/"))) {
        atomic_file::remove(Path::new(GUARD))?;
    }
    Ok(())
}

/// Returns k3s' data directory, if it is there. A moved cluster has left its keys and the volumes of local-path in it.
pub fn data_dir() -> Option<PathBuf> {
    Some(Path::new("/").join(DATA_DIR)).filter(|folder| folder.exists())
}

/// Returns whether the machine has k3s' data directory or, since that can be elsewhere, one of its units.
fn has_k3s(root: &Path) -> bool {
    let units = root.join("etc/systemd/system").read_dir().into_iter().flatten().flatten();
    let mut names = units.map(|unit| unit.file_name().to_string_lossy().into_owned());
    root.join(DATA_DIR).exists() || names.any(|name| name.starts_with("k3s") && name.ends_with(".service"))
}

/// Returns false only if k3s has used its default data directory, and that has no volumes.
fn may_have_volumes(root: &Path) -> bool {
    let data_dir = root.join(DATA_DIR);
    let has_none = match data_dir.join("storage").read_dir() {
        Ok(mut volumes) => volumes.next().is_none(),
        Err(error) => error.kind() == ErrorKind::NotFound,
    };
    !(has_none && ["server", "agent"].iter().any(|part| data_dir.join(part).exists()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn machine(paths: &str) -> tempfile::TempDir {
        let root = tempfile::tempdir().unwrap();
        for path in paths.split(' ') {
            std::fs::create_dir_all(root.path().join(path.replace("K3S", DATA_DIR))).unwrap();
        }
        root
    }

    #[test]
    fn only_a_machine_with_files_of_k3s_gets_the_guard() {
        for (paths, expected) in [
            ("etc/systemd/system/kubelet.service etc/systemd/system/k3s.service.d", false),
            ("etc/systemd/system/k3s-agent.service", true),
            ("K3S", true),
        ] {
            assert_eq!(has_k3s(machine(paths).path()), expected, "{paths}");
        }
    }

    #[test]
    fn guard_outlives_the_service_unless_k3s_is_known_to_have_no_volumes() {
        for (paths, expected) in [
            ("K3S/agent K3S/storage/pvc-1", true),
            ("K3S/agent K3S/storage", false),
            ("K3S/server", false),
            ("K3S/data", true),
        ] {
            assert_eq!(may_have_volumes(machine(paths).path()), expected, "{paths}");
        }
    }
}
