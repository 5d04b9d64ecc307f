//! Manages Xebec's service under OpenRC. OpenRC's `supervise-daemon` restarts the service when it exits.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::Result;
use file_util::atomic_file;

use super::{InitSystem, LOCAL, Service, State, install_file};
use crate::output;

const SCRIPT: &str = include_str!("../../../../packaging/openrc/xebec.sh");
const LOGROTATE: &str = include_str!("../../../../packaging/openrc/logrotate");
const LOGROTATE_FILE: &str = "/etc/logrotate.d/xebec";
/// The file that holds OpenRC's current runlevel.
const SOFTLEVEL: &str = "/run/openrc/softlevel";

pub struct OpenRc(pub Service);

pub fn runs() -> bool {
    Path::new(SOFTLEVEL).exists()
}

pub fn is_shutting_down() -> bool {
    fs::read_to_string(SOFTLEVEL).is_ok_and(|level| matches!(level.trim(), "shutdown" | "reboot" | "off"))
}

fn number_in(file: String) -> Option<u32> {
    fs::read_to_string(file).ok()?.trim().parse().ok()
}

impl OpenRc {
    fn script(&self) -> PathBuf {
        Path::new("/etc/init.d").join(self.0.name())
    }

    fn control(&self, action: &str) -> Result<()> {
        output("rc-service", &[&self.0.name(), action]).map(drop)
    }

    /// Reads the number that OpenRC's `supervise-daemon` has recorded for the service under `name`.
    fn value(&self, name: &str) -> Option<u32> {
        number_in(format!("/run/openrc/options/{}/{name}", self.0.name()))
    }
}

impl InitSystem for OpenRc {
    fn is_booted(&self) -> bool {
        runs()
    }

    fn install(&self, program: &str, _: &Path, _: Option<&Path>) -> Result<bool> {
        install_file(Path::new(LOGROTATE_FILE), LOGROTATE.as_bytes(), 0o644)?;
        install_file(&self.script(), SCRIPT.replace(LOCAL, program).as_bytes(), 0o755)
    }

    fn mounts_file(&self) -> Option<PathBuf> {
        None
    }

    fn enable(&self) -> Result<()> {
        output("rc-update", &["add", &self.0.name(), "default"]).map(drop)
    }

    fn uninstall(&self) -> Result<()> {
        if runs() && self.script().exists() {
            self.stop()?;
        }
        // It fails if the service is in no runlevel.
        let _ = output("rc-update", &["--all", "delete", &self.0.name()]);
        atomic_file::remove(Path::new(LOGROTATE_FILE))?;
        Ok(atomic_file::remove(&self.script())?)
    }

    fn restart(&self) -> Result<()> {
        self.control("restart")
    }

    fn stop(&self) -> Result<()> {
        self.control("stop")
    }

    fn state(&self) -> Result<(String, State)> {
        let (name, child) = (self.0.name(), self.value("child_pid"));
        let state = match self.pid() {
            _ if !Path::new("/run/openrc/started").join(&name).exists() => State::Stopped,
            Some(_) if number_in(format!("/run/{name}.ready")) == child => State::Ready,
            None if child.is_some() => State::Exited,
            _ => State::Starting,
        };
        Ok((child.unwrap_or_default().to_string(), state))
    }

    fn pid(&self) -> Option<u32> {
        self.value("child_pid").filter(|pid| fs::read_link(format!("/proc/{pid}/exe")).is_ok())
    }

    fn log_command(&self, lines: usize) -> String {
        format!("tail -n {lines} /var/log/{}.log", self.0.name())
    }

    fn log_hint(&self) -> String {
        format!("/var/log/{}.log", self.0.name())
    }

    fn command(&self, action: &str) -> String {
        format!("rc-service {} {action}", self.0.name())
    }
}
