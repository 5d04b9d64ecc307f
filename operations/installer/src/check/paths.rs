//! Checks that Xebec could use its data directory and write its files if it were started. The check creates nothing.

use std::io::{self, ErrorKind};
use std::path::Path;

use admin::errors::describe;
use machine::data_disk::DataDisk;
use nix::sys::statfs::{PROC_SUPER_MAGIC, SYSFS_MAGIC, statfs};
use nix::unistd::{AccessFlags, access};
use node::PreflightFailure;

use super::Options;
use crate::foreign::is_foreign;

const POD_LOGS: &str = "/var/log/pods";

pub fn check(options: &Options) -> Vec<PreflightFailure> {
    let (role, is_root) = (&options.role, machine::is_root());
    let failure = |setting: &str, path: &Path, can_write: fn(&Path) -> io::Result<()>| {
        let error = std::path::absolute(path).and_then(|path| can_write(&path)).err()?;
        Some(unwritable(setting, path, &error, is_root))
    };
    let own = role.data_dir.join(role.service.role);
    let unusable = failure("--data-dir", &own, folder).or_else(|| contents(options, is_root));
    let mut found = Vec::from_iter(unusable);
    let mut parts = [role.service.role].into_iter().chain(role.node.as_ref().map(|_| "agent"));
    if found.is_empty()
        && let Some(part) = parts.find(|part| is_foreign(&role.data_dir, part))
    {
        let what = format!(
            "{} has files that are not Xebec's, which a purge deletes once Xebec has used that folder",
            role.data_dir.join(part).display()
        );
        found.push(PreflightFailure::warning(what, "give Xebec a --data-dir of its own, or move those files"));
    }
    let audit_log = options.audit_log.as_deref();
    if let Some(path) = audit_log.filter(|path| !matches!(path.to_str(), Some("" | "-"))) {
        found.extend(failure("--audit-log-path", path, appended));
    }
    if let Some(path) = options.kubeconfig_copy.as_deref()
        && let Some(mut copy) = failure("--write-kubeconfig", path, replaced)
    {
        // The start leaves a file alone that already has the right content.
        copy.is_fatal &= !path.is_file();
        found.push(copy);
    }
    if role.node.is_some()
        && let Some(logs) = failure("the logs of pods", Path::new(POD_LOGS), folder)
    {
        found.push(PreflightFailure::warning(logs.what, "make it writable for the service"));
    }
    found
}

fn unwritable(setting: &str, path: &Path, error: &io::Error, is_root: bool) -> PreflightFailure {
    let what = format!("{setting}: cannot write {}: {error}", path.display());
    // The service runs as root.
    if !is_root && error.kind() == ErrorKind::PermissionDenied {
        PreflightFailure::warning(what, "run as root, or name a path that this user may write")
    } else {
        PreflightFailure::fatal(what, "make it writable, or name another path")
    }
}

/// Returns a preflight failure if the data directory links to a disk that is not mounted, holds data of k3s, or holds data of a Xebec
/// version that is too new for this one.
fn contents(Options { role, .. }: &Options, is_root: bool) -> Option<PreflightFailure> {
    let linked = DataDisk::new(role.service, None, &role.data_dir).check();
    let (what, fix) = match linked {
        Err(missing) => (missing.to_string(), missing.fix()),
        Ok(()) => {
            let error = masters::data_dir::check(&role.data_dir).err()?;
            (describe(&error), "give another --data-dir".to_owned())
        }
    };
    // Another user may only lack the permission to look.
    Some(PreflightFailure { is_fatal: is_root, what, fix, kind: None })
}

/// Tests that files can be created in a directory, which is itself created if it is missing.
fn folder(path: &Path) -> io::Result<()> {
    match (path.metadata(), path.parent()) {
        (Err(error), Some(parent)) if error.kind() == ErrorKind::NotFound => folder(parent),
        (Err(error), _) => Err(error),
        (Ok(found), _) if !found.is_dir() => Err(ErrorKind::NotADirectory.into()),
        (Ok(_), _) if is_of_the_kernel(path) => Err(ErrorKind::Unsupported.into()),
        (Ok(_), _) => access(path, AccessFlags::W_OK | AccessFlags::X_OK).map_err(io::Error::from),
    }
}

/// Returns whether `path` is on procfs or sysfs, where root passes the permission test but cannot create files.
fn is_of_the_kernel(path: &Path) -> bool {
    statfs(path).is_ok_and(|found| [PROC_SUPER_MAGIC, SYSFS_MAGIC].contains(&found.filesystem_type()))
}

/// Checks that the file at `path` could be created or replaced by renaming another file to it.
fn replaced(path: &Path) -> io::Result<()> {
    if path.is_dir() {
        return Err(ErrorKind::IsADirectory.into());
    }
    folder(path.parent().unwrap_or(path))
}

/// Tests that a file can be created or appended to.
fn appended(path: &Path) -> io::Result<()> {
    if path.exists() && !path.is_dir() {
        return access(path, AccessFlags::W_OK).map_err(io::Error::from);
    }
    replaced(path)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn preflight_check_accepts_a_missing_path_as_writable_if_it_could_be_created() {
        let kind = |outcome: io::Result<()>| outcome.err().map(|error| error.kind());
        let temporary = std::env::temp_dir();
        assert_eq!(kind(folder(&temporary.join("absent/absent"))), None);
        assert_eq!(kind(appended(Path::new("/dev/null"))), None);
        assert_eq!(kind(replaced(&temporary)), Some(ErrorKind::IsADirectory));
        assert_eq!(kind(folder(Path::new("/dev/null/a"))), Some(ErrorKind::NotADirectory));
        assert_eq!(kind(appended(Path::new("/proc/absent/a"))), Some(ErrorKind::Unsupported));
    }

    #[test]
    fn preflight_check_treats_permission_denied_on_a_path_as_fatal_only_when_run_as_root() {
        for (kind, is_root, is_fatal) in [
            (ErrorKind::PermissionDenied, false, false),
            (ErrorKind::PermissionDenied, true, true),
            (ErrorKind::ReadOnlyFilesystem, false, true),
        ] {
            let found = unwritable("--data-dir", Path::new("a"), &io::Error::from(kind), is_root);
            assert_eq!(found.is_fatal, is_fatal, "{kind}");
        }
    }
}
