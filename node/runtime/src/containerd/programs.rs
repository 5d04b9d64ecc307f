//! Chooses between the containerd of Xebec's node archive and that of the host. The newer one is used, since the host's package manager
//! brings fixes that an unpacked archive never gets.

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use node_io::program_path;
use parking_lot::Mutex;

use super::ContainerdError;
use super::config::{SHIM, installed};
use super::fingerprint::identity;

/// The programs that belong to one release of containerd.
const PROGRAMS: [&str; 3] = ["containerd", SHIM, "ctr"];

pub(super) type Version = [u32; 3];

/// Returns the path of one of containerd's programs.
pub(super) fn locate(program: &'static str) -> Result<PathBuf, ContainerdError> {
    match newer_on_host(&program_path()) {
        Some(folder) => Ok(folder.join(program)),
        None => installed(program, "containerd"),
    }
}

/// Returns the `PATH` for `containerd`, on which it finds its own shim first.
pub(super) fn search_path(containerd: &Path) -> OsString {
    let usual = program_path();
    match newer_on_host(&usual) {
        Some(folder) if containerd.starts_with(&folder) => {
            OsString::from_iter([folder.as_os_str(), ":".as_ref(), &usual])
        }
        _ => usual,
    }
}

/// Returns the folder of the host's containerd, if the node archive has an older one. The archive's folder comes first in `search_path`.
fn newer_on_host(search_path: &OsString) -> Option<PathBuf> {
    let is_complete = |folder: &PathBuf| PROGRAMS.iter().all(|program| folder.join(program).is_file());
    let mut folders = std::env::split_paths(search_path);
    let archive = folders.next().filter(is_complete)?;
    let host = folders.find(|folder| *folder != archive && is_complete(folder))?;
    (version(&host)? > version(&archive)?).then_some(host)
}

/// Returns the version of the containerd in `folder`. It is asked only once for each binary.
pub(super) fn version(folder: &Path) -> Option<Version> {
    static KNOWN: Mutex<Vec<(String, Version)>> = Mutex::new(Vec::new());
    let program = folder.join("containerd");
    let binary = identity(&program);
    if let Some((_, version)) = KNOWN.lock().iter().find(|(known, _)| *known == binary) {
        return Some(*version);
    }
    let output = Command::new(program).arg("--version").stdin(Stdio::null()).output().ok()?;
    let version = parse_version(&String::from_utf8_lossy(&output.stdout))?;
    KNOWN.lock().push((binary, version));
    Some(version)
}

/// Parses the output of `containerd --version`: the name, the package, the version and the revision.
fn parse_version(output: &str) -> Option<Version> {
    let word = output.split_whitespace().nth(2)?.trim_start_matches('v');
    let mut numbers = word.split(|c: char| !c.is_ascii_digit()).map(|number| number.parse().ok());
    Some([numbers.next()??, numbers.next()??, numbers.next()??])
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn containerd_of_the_host_is_preferred_only_if_it_is_complete_and_newer_than_that_of_the_archive() {
        let directory = tempfile::tempdir().unwrap();
        let install = |name: &str, version: &str, programs: &[&str]| {
            let folder = directory.path().join(name);
            std::fs::create_dir(&folder).unwrap();
            for program in programs {
                let script = format!("#!/bin/sh\necho containerd github.com/containerd/containerd {version} 0123\n");
                std::fs::write(folder.join(program), script).unwrap();
                std::fs::set_permissions(folder.join(program), PermissionsExt::from_mode(0o755)).unwrap();
            }
            folder
        };
        let archive = install("archive", "1.7.24~ds1", &PROGRAMS);
        for (name, version, programs, is_preferred) in [
            ("major", "v2.3.2", &PROGRAMS[..], true),
            ("patch", "1.7.100", &PROGRAMS[..], true),
            ("same", "v1.7.24", &PROGRAMS[..], false),
            ("older", "1.6.20~ds1", &PROGRAMS[..], false),
            ("unknown", "devel", &PROGRAMS[..], false),
            ("incomplete", "v2.3.2", &PROGRAMS[..1], false),
        ] {
            let host = install(name, version, programs);
            let chosen = newer_on_host(&std::env::join_paths([&archive, &host]).unwrap());
            assert_eq!(chosen, is_preferred.then_some(host), "{name}");
        }
    }
}
