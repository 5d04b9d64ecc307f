//! The services of a master, a node and a witness: their files, and the init system that runs them.

mod environment;
mod openrc;
mod systemd;

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Result;
use aws_lc_rs::digest::{SHA256, digest};
use file_util::atomic_file;
use flag_sources::config_file::Configuration;
use flag_sources::{Flag, Flags, ValueType};
use health::Health;
use masters::data_dir::DATA_DIR;
use rustix::fs::{StatVfsMountFlags, statvfs};

use crate::output;
pub use openrc::is_shutting_down as openrc_is_shutting_down;
pub use systemd::runs as systemd_runs;

pub const CONFIG_DIR: &str = "/etc/xebec";
/// The default of `--offline-key-file`.
pub const OFFLINE_KEY: &str = "/etc/xebec/offline.key";
/// The path at which a package installs the binary.
pub const PACKAGED: &str = "/usr/bin/xebec";
/// The path at which the binary is installed without a package.
pub const LOCAL: &str = "/usr/local/bin/xebec";
/// The path at which the binary is installed if `/usr` is read-only.
pub const OPT: &str = "/opt/bin/xebec";
/// How often the service of an unfinished installation looks whether it works. Most checks pass until their part has tried to work.
const FINISH_PERIOD: Duration = Duration::from_secs(60);

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum State {
    Stopped,
    Starting,
    Ready,
    /// The service's process has exited without being stopped.
    Exited,
}

/// The operations on one service that commands need from an init system.
pub trait InitSystem: Send + Sync {
    /// Returns whether the machine was booted with this init system.
    fn is_booted(&self) -> bool;
    /// Writes the service's definition, and returns whether it has changed. The definition must make the service wait until the disks of
    /// `data_dir` and `local_storage` are mounted.
    fn install(&self, program: &str, data_dir: &Path, local_storage: Option<&Path>) -> Result<bool>;
    /// Returns the file that makes the service wait for its disks, if the definition has one.
    fn mounts_file(&self) -> Option<PathBuf>;
    fn enable(&self) -> Result<()>;
    /// Stops and disables the service, and removes its definition.
    fn uninstall(&self) -> Result<()>;
    /// Restarts the service, without waiting until it is ready.
    fn restart(&self) -> Result<()>;
    fn stop(&self) -> Result<()>;
    /// Returns an id that changes at each start of the service, and the service's state.
    fn state(&self) -> Result<(String, State)>;
    fn pid(&self) -> Option<u32>;
    /// Returns the command line that prints the last `lines` lines of the service's log.
    fn log_command(&self, lines: usize) -> String;
    /// Returns a hint that tells an operator where to find the service's log.
    fn log_hint(&self) -> String;
    /// Returns the command line that an operator types for an action such as `stop`.
    fn command(&self, action: &str) -> String;
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Service {
    /// The subcommand that the service runs.
    pub role: &'static str,
    /// The text of the service's systemd unit file, written for a binary that is installed at [`LOCAL`].
    pub unit: &'static str,
}

impl Service {
    pub const SERVER: Self =
        Self { role: "server", unit: include_str!("../../../packaging/systemd/xebec-server.service") };
    pub const AGENT: Self =
        Self { role: "agent", unit: include_str!("../../../packaging/systemd/xebec-agent.service") };
    pub const WITNESS: Self =
        Self { role: "witness", unit: include_str!("../../../packaging/systemd/xebec-witness.service") };
    pub const ALL: [Self; 3] = [Self::SERVER, Self::AGENT, Self::WITNESS];

    /// Returns the services that this machine is configured for.
    pub fn configured() -> impl Iterator<Item = Self> {
        Self::ALL.into_iter().filter(|service| service.config_file().exists())
    }

    pub fn name(self) -> String {
        format!("xebec-{}", self.role)
    }

    pub fn config_file(self) -> PathBuf {
        format!("{CONFIG_DIR}/{}.yaml", self.role).into()
    }

    /// Returns whether a process whose `--config` is `config` is the installed service.
    pub fn is_installed_with(self, config: Option<&Path>) -> bool {
        config.is_some_and(|config| config == self.config_file())
    }

    /// Returns the path of the copy of the configuration from before `xebec install` last changed it.
    pub fn previous_config_file(self) -> PathBuf {
        self.config_file().with_extension("yaml.previous")
    }

    /// Returns the path of the file in which Xebec 0.7 recorded which settings each path of `xebec install --config` had given. It is
    /// only deleted, because after a rollback an outdated record would remove settings.
    pub fn sources_file(self) -> PathBuf {
        self.config_file().with_extension("sources.json")
    }

    /// Returns the path of the file that exists from the start of a machine's first installation until the machine has worked.
    pub fn unfinished_file(self) -> PathBuf {
        self.config_file().with_extension("unfinished")
    }

    /// Removes [`Self::unfinished_file`] once the service has no problem, since a machine may come to work after `xebec install` has given
    /// up. `config` is the process's `--config`.
    pub fn finish_installation(self, config: Option<&Path>, parts: &[&Health]) {
        let (file, parts) = (self.unfinished_file(), Vec::from_iter(parts.iter().copied().cloned()));
        if self.is_installed_with(config) {
            tokio::spawn(async move {
                while file.exists() {
                    tokio::time::sleep(FINISH_PERIOD).await;
                    if parts.iter().all(|part| part.problems().is_empty()) {
                        // The next round tries again.
                        let _ = atomic_file::remove(&file);
                    }
                }
            });
        }
    }

    pub fn environment_file(self) -> PathBuf {
        self.config_file().with_extension("env")
    }

    /// Returns the path of the file that records where the service's data directory is. The file is written once the service has data in
    /// that directory.
    pub fn data_dir_record(self) -> PathBuf {
        self.config_file().with_extension("data-dir")
    }

    /// Returns a digest of the settings in the file `config`, in its drop-in files and in the service's environment file. Comments and the
    /// order of keys do not count. It is `None` if there is no such file, or if it is invalid.
    pub fn settings_digest(self, config: Option<&Path>) -> Option<String> {
        let entries = Configuration::WithDropIns(config?).entries(&Flags(Vec::new())).ok()?;
        let values = Vec::from_iter(entries.into_iter().map(|(name, (_, value))| (name, value)));
        let settings = serde_json::to_vec(&(values, self.environment())).ok()?;
        Some(hex::encode(digest(&SHA256, &settings)))
    }

    /// Returns whether the service has been part of a cluster, even if its data disk is not mounted now.
    pub fn has_joined(self) -> bool {
        self.data_dir_record().exists() || self.data_dir().is_ok_and(|data_dir| data_dir.join(self.marker()).exists())
    }

    /// Returns the path, relative to the data directory, that exists once the service is part of a cluster.
    pub fn marker(self) -> &'static str {
        match self {
            Self::SERVER => "server/store",
            Self::WITNESS => "witness/store",
            _ => "agent/pki/ca.crt",
        }
    }

    /// Returns the data directory that the service's configuration sets.
    pub fn data_dir(self) -> Result<PathBuf> {
        let flag = Flag { name: "data-dir".into(), value_type: ValueType::Text, ..Flag::default() };
        let settings = Configuration::WithDropIns(&self.config_file()).entries(&Flags(vec![flag]))?;
        let named = settings.get("data-dir").and_then(|(_, dir)| dir.as_str());
        // A service runs in the root directory.
        Ok(Path::new("/").join(named.unwrap_or(DATA_DIR)))
    }

    /// Returns the data directory in which the service has last run.
    pub fn recorded_data_dir(self) -> Option<PathBuf> {
        let line = fs::read_to_string(self.data_dir_record()).ok()?;
        line.strip_suffix('\n').map(|path| Path::new("/").join(path))
    }

    /// The data directory that a flag names, or else that of the installed service, or else the default one.
    pub fn find_data_dir(named: Option<&Path>) -> Result<PathBuf> {
        match (named, Self::configured().next()) {
            (Some(named), _) => Ok(named.to_owned()),
            (None, Some(service)) => service.data_dir(),
            (None, None) => Ok(DATA_DIR.into()),
        }
    }

    pub fn has_packaged_unit(self) -> bool {
        Path::new(&format!("/lib/systemd/system/{}.service", self.name())).exists()
    }

    /// Returns a handle that controls the service through this machine's init system, systemd or OpenRC. If neither is running, as in a
    /// machine image that is being built, it uses the one that is installed.
    pub fn init(self) -> Box<dyn InitSystem> {
        if uses_openrc() { Box::new(openrc::OpenRc(self)) } else { Box::new(systemd::Systemd(self)) }
    }

    /// Returns advice on where to look if the service does not respond.
    pub fn where_to_look(self) -> String {
        let init = self.init();
        format!("see `{}` and `{}`", init.command("status"), init.log_hint())
    }

    /// Returns the end of the service's log.
    pub fn log(self) -> String {
        output("sh", &["-c", &self.init().log_command(8)]).unwrap_or_default()
    }
}

fn uses_openrc() -> bool {
    let has = |program| node::find_program(program).is_some();
    !systemd_runs() && (openrc::runs() || has("openrc-run") && !has("systemctl"))
}

/// Whether a file, which need not exist, is on a read-only file system.
pub fn is_read_only(file: &Path) -> bool {
    let mounted = file.ancestors().find_map(|path| statvfs(path).ok());
    mounted.is_some_and(|mounted| mounted.f_flag.contains(StatVfsMountFlags::RDONLY))
}

/// Writes a file if its content differs, and returns whether it did.
pub fn install_file(file: &Path, content: &[u8], mode: u32) -> Result<bool> {
    if fs::read(file).is_ok_and(|there| there == content) {
        return Ok(false);
    }
    file.parent().map_or(Ok(()), fs::create_dir_all)?;
    atomic_file::write(file, content, mode)?;
    Ok(true)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn digest_of_a_service_changes_with_its_settings_and_not_with_comments() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("server.yaml");
        let digest_of = |text: &str| {
            fs::write(&file, text).unwrap();
            Service::SERVER.settings_digest(Some(&file)).unwrap()
        };
        let first = digest_of("max-pods: 100\nnode-name: a\n");
        assert_eq!(digest_of("# A comment\nnode-name: a\nmax-pods: 100\n"), first);
        assert_ne!(digest_of("max-pods: 200\nnode-name: a\n"), first);
    }
}
