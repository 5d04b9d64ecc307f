//! The systemd services of a master, a node and a witness: their files, and what systemd says of them.

use std::path::{Path, PathBuf};

use anyhow::Result;

use crate::machine::output;
use crate::{cli, config_file};

pub const CONFIG_DIR: &str = "/etc/xebec";
/// Where a package has the binary.
pub const PACKAGED: &str = "/usr/bin/xebec";
/// Where it is without a package.
pub const LOCAL: &str = "/usr/local/bin/xebec";

#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Service {
    /// The subcommand that it runs.
    pub role: &'static str,
    /// Its unit, for a binary at [`LOCAL`].
    pub unit: &'static str,
}

impl Service {
    pub const SERVER: Self = Self {
        role: "server",
        unit: include_str!("../packaging/systemd/xebec-server.service"),
    };
    pub const AGENT: Self = Self {
        role: "agent",
        unit: include_str!("../packaging/systemd/xebec-agent.service"),
    };
    pub const WITNESS: Self = Self {
        role: "witness",
        unit: include_str!("../packaging/systemd/xebec-witness.service"),
    };
    pub const ALL: [Self; 3] = [Self::SERVER, Self::AGENT, Self::WITNESS];

    /// Those that this machine is configured for.
    pub fn configured() -> impl Iterator<Item = Self> {
        Self::ALL
            .into_iter()
            .filter(|service| service.config_file().exists())
    }

    pub fn name(self) -> String {
        format!("xebec-{}", self.role)
    }

    pub fn config_file(self) -> PathBuf {
        format!("{CONFIG_DIR}/{}.yaml", self.role).into()
    }

    /// The configuration as it was before `xebec install` last changed it.
    pub fn previous_config_file(self) -> PathBuf {
        self.config_file().with_extension("yaml.previous")
    }

    pub fn environment_file(self) -> PathBuf {
        self.config_file().with_extension("env")
    }

    /// Names the data directory once the service has data there.
    pub fn data_dir_record(self) -> PathBuf {
        self.config_file().with_extension("data-dir")
    }

    /// The drop-in that orders the service after the mounts of its data directory.
    pub fn mounts_file(self) -> PathBuf {
        self.unit_file()
            .with_extension("service.d")
            .join("data-dir.conf")
    }

    /// The data directory of its configuration.
    pub fn data_dir(self) -> Result<PathBuf> {
        let settings = config_file::Configuration::WithDropIns(&self.config_file())
            .entries(&cli::subcommand(self.role))?;
        let named = settings.get("data-dir").and_then(|(_, dir)| dir.as_str());
        // A service runs in the root directory.
        Ok(Path::new("/").join(named.unwrap_or(cli::DATA_DIR)))
    }

    /// The data directory that a flag names, or else that of the installed service, or else the default one.
    pub fn find_data_dir(named: Option<&Path>) -> Result<PathBuf> {
        match (named, Self::configured().next()) {
            (Some(named), _) => Ok(named.to_owned()),
            (None, Some(service)) => service.data_dir(),
            (None, None) => Ok(cli::DATA_DIR.into()),
        }
    }

    pub fn unit_file(self) -> PathBuf {
        format!("/etc/systemd/system/{}.service", self.name()).into()
    }

    pub fn has_packaged_unit(self) -> bool {
        Path::new(&format!("/lib/systemd/system/{}.service", self.name())).exists()
    }

    /// `systemctl ARGUMENTS NAME`
    pub fn control(self, arguments: &[&str]) -> Result<String> {
        output("systemctl", &[arguments, &[&self.name()]].concat())
    }

    pub fn property(self, name: &str) -> Result<String> {
        self.control(&["show", "--value", "--property", name])
    }

    /// Several properties by one call, in the order of `names`.
    pub fn properties<const N: usize>(self, names: [&str; N]) -> Result<[String; N]> {
        let shown = self.control(&["show", "--property", &names.join(",")])?;
        Ok(names.map(|name| {
            let mut lines = shown.lines().filter_map(|line| line.split_once('='));
            let found = lines.find(|(key, _)| *key == name);
            found.map_or("", |(_, value)| value).to_owned()
        }))
    }

    /// Its process, while it has one.
    pub fn pid(self) -> Option<u32> {
        self.property("MainPID")
            .ok()?
            .parse()
            .ok()
            .filter(|pid| *pid != 0)
    }

    /// The end of what it has logged.
    pub fn log(self) -> String {
        // By its name: the unit's log is full of systemd's messages about containers that keep running.
        let arguments = [
            "--identifier=xebec",
            "--lines=8",
            "--output=cat",
            "--no-pager",
        ];
        output("journalctl", &arguments).unwrap_or_default()
    }
}

/// Whether the machine was booted with systemd.
pub fn systemd_runs() -> bool {
    Path::new("/run/systemd/system").is_dir()
}

/// Lets systemd read the units again.
pub fn reload() -> Result<()> {
    if systemd_runs() {
        output("systemctl", &["daemon-reload"])?;
    }
    Ok(())
}
