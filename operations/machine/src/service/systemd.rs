//! Manages a Xebec service on a machine whose init system is systemd.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::Result;
use file_util::atomic_file;

use super::{InitSystem, LOCAL, OPT, PACKAGED, Service, State, install_file};
use crate::data_disk::VOLUMES;
use crate::output;

pub struct Systemd(pub Service);

/// Whether the machine was booted with systemd.
pub fn runs() -> bool {
    Path::new("/run/systemd/system").is_dir()
}

/// Makes systemd reload its units.
fn reload() -> Result<()> {
    if runs() {
        output("systemctl", &["daemon-reload"])?;
    }
    Ok(())
}

impl Systemd {
    fn unit_file(&self) -> PathBuf {
        format!("/etc/systemd/system/{}.service", self.0.name()).into()
    }

    /// Returns the path of the systemd drop-in file that makes the service start only after its data directory is mounted.
    fn mounts_drop_in(&self) -> PathBuf {
        self.unit_file().with_extension("service.d").join("data-dir.conf")
    }

    /// Runs `systemctl ARGUMENTS NAME` for this service, and returns its output.
    fn control(&self, arguments: &[&str]) -> Result<String> {
        output("systemctl", &[arguments, &[&self.0.name()]].concat())
    }

    /// Reads several properties of the service's systemd unit with one call of `systemctl`, and returns them in the order of `names`.
    fn properties<const N: usize>(&self, names: [&str; N]) -> Result<[String; N]> {
        let shown = self.control(&["show", "--property", &names.join(",")])?;
        Ok(names.map(|name| {
            let mut lines = shown.lines().filter_map(|line| line.split_once('='));
            let found = lines.find(|(key, _)| *key == name);
            found.map_or("", |(_, value)| value).to_owned()
        }))
    }
}

impl InitSystem for Systemd {
    fn is_booted(&self) -> bool {
        runs()
    }

    fn install(&self, program: &str, data_dir: &Path, local_storage: Option<&Path>) -> Result<bool> {
        install_file(&self.mounts_drop_in(), mounts(data_dir, local_storage)?.as_bytes(), 0o644)?;
        let file = self.unit_file();
        if program != PACKAGED {
            return install_file(&file, self.0.unit.replace(LOCAL, program).as_bytes(), 0o644);
        }
        // A unit from before the package would hide the package's.
        let is_stale = fs::read_to_string(&file).is_ok_and(|unit| unit.contains(LOCAL) || unit.contains(OPT));
        if is_stale {
            self.control(&["disable"])?;
            atomic_file::remove(&file)?;
        }
        Ok(is_stale)
    }

    fn mounts_file(&self) -> Option<PathBuf> {
        Some(self.mounts_drop_in())
    }

    fn enable(&self) -> Result<()> {
        reload()?;
        self.control(&["enable"]).map(drop)
    }

    fn uninstall(&self) -> Result<()> {
        if self.unit_file().exists() || self.0.has_packaged_unit() {
            self.control(&["disable"])?;
            if runs() {
                self.stop()?;
                // Only a unit that has failed is still known.
                let _ = self.control(&["reset-failed"]);
            }
        }
        atomic_file::remove(&self.unit_file())?;
        atomic_file::remove(&self.mounts_drop_in())?;
        // The folder stays if it holds the operator's own drop-ins.
        let _ = self.mounts_drop_in().parent().map(fs::remove_dir);
        reload()
    }

    fn restart(&self) -> Result<()> {
        self.control(&["restart", "--no-block"]).map(drop)
    }

    fn stop(&self) -> Result<()> {
        self.control(&["stop"]).map(drop)
    }

    fn state(&self) -> Result<(String, State)> {
        let [invocation, state] = self.properties(["InvocationID", "SubState"])?;
        let state = match state.as_str() {
            "running" => State::Ready,
            "dead" => State::Stopped,
            "auto-restart" | "failed" => State::Exited,
            _ => State::Starting,
        };
        Ok((invocation, state))
    }

    fn pid(&self) -> Option<u32> {
        let [pid] = self.properties(["MainPID"]).ok()?;
        pid.parse().ok().filter(|pid| *pid != 0)
    }

    fn log_command(&self, lines: usize) -> String {
        // By its name: the unit's log is full of systemd's messages about containers that keep running.
        format!("journalctl --identifier=xebec --lines={lines} --output=cat --no-pager")
    }

    fn log_hint(&self) -> String {
        format!("journalctl -u {}", self.0.name())
    }

    fn command(&self, action: &str) -> String {
        format!("systemctl {action} {}", self.0.name())
    }
}

/// Returns a systemd drop-in that makes the service wait until the file systems with its data are mounted. The paths are also listed with
/// symbolic links resolved, because `RequiresMountsFor` does not follow links.
fn mounts(data_dir: &Path, local_storage: Option<&Path>) -> Result<String> {
    let data_dir = std::path::absolute(data_dir)?;
    let parts = ["server/store", VOLUMES].map(|part| data_dir.join(part));
    let resolved = parts.iter().chain([&data_dir]).filter_map(|path| path.canonicalize().ok());
    let mut paths: BTreeSet<_> = resolved.collect();
    // What is below the data directory is named whether it exists yet or not.
    paths.extend(parts);
    paths.insert(data_dir);
    paths.extend(local_storage.map(Path::to_owned));
    let mut text = "# Written by `xebec install`.\n[Unit]\n".to_owned();
    // systemd takes only normalized paths.
    for path in paths.iter().filter(|path| !path.iter().any(|part| part == "..")) {
        let path = path.display().to_string();
        let quoted = path.replace('\\', r"\\").replace('"', "\\\"").replace('%', "%%");
        text += &format!("RequiresMountsFor=\"{quoted}\"\n");
    }
    Ok(text)
}

#[cfg(test)]
mod tests {
    #[test]
    fn systemd_service_waits_for_the_mounts_of_its_data_directories_and_of_their_symlink_targets() {
        let root = tempfile::tempdir().unwrap();
        let (data, disk) = (root.path().join("100% data"), root.path().join("disk"));
        std::fs::create_dir_all(data.join("agent")).unwrap();
        std::fs::create_dir(&disk).unwrap();
        std::os::unix::fs::symlink(&disk, data.join("agent/storage")).unwrap();
        let text = super::mounts(&data, Some(&root.path().join("volumes"))).unwrap();
        for path in ["100%% data", "100%% data/server/store", "disk", "volumes"] {
            let line = format!("RequiresMountsFor=\"{}/{path}\"\n", root.path().display());
            assert!(text.contains(&line), "{text}");
        }
    }
}
