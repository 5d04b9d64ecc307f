//! The operator's machines, and the command line of each step. What takes more than one command is a function of `steps.sh`.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result};
use bench::Kubeconfig;
use jiff::Timestamp;
use tempfile::TempDir;
use testbed::{FreshMachine, Network, example_images, kubectls, output, repository};

use super::state::{CredentialId, Exit, Outcome};
use super::step::{Action, Credential, Flags, Role, Step, Token, name};

pub const KUBECONFIG: &str = "/var/lib/xebec/server/admin.kubeconfig";
const PRE_SHARED_TOKEN: &str = "0123456789abcdef0123456789abcdef";
/// The exit status of `timeout` when it has interrupted its command.
const TIMED_OUT: i32 = 124;

pub struct Site {
    pub machines: Vec<FreshMachine>,
    pub credentials: BTreeMap<CredentialId, Kubeconfig>,
    pub timeout: Duration,
    network: Network,
}

/// Returns a folder with all that the machines have below `/usr` besides Debian.
pub fn programs(xebec: &Path) -> Result<TempDir> {
    let folder = tempfile::tempdir()?;
    let mut script = Command::new(repository().join("chaos/src/operator/programs.sh"));
    output(script.arg(folder.path()).arg(xebec).arg(kubectls().pop().context("no kubectl")?).arg(example_images()?))?;
    Ok(folder)
}

impl Site {
    pub fn boot(programs: &Path, count: usize, timeout: Duration) -> Result<Self> {
        let network = Network::new()?;
        let boot = |(machine, last)| FreshMachine::boot_with_runtime(programs, network.host(last)?, &name(machine));
        let machines = (0..count).zip(11..).map(boot).collect::<Result<Vec<_>>>()?;
        for machine in &machines {
            machine.allow_ssh_to(&Vec::from_iter(&machines))?;
        }
        Ok(Self { machines, credentials: BTreeMap::new(), timeout, network })
    }

    /// Returns a master's current admin kubeconfig.
    pub fn admin(&self, machine: usize) -> Result<Kubeconfig> {
        let machine = &self.machines[machine];
        let config = Kubeconfig::read(&machine.path(KUBECONFIG))?;
        Ok(Kubeconfig { host: machine.host.address.to_string(), ..config })
    }

    /// Returns the certificates of a master's CAs for the store and the front proxy.
    pub fn internal_cas(&self, machine: usize) -> Result<Vec<Vec<u8>>> {
        let read = |ca: &str| {
            let file = format!("/var/lib/xebec/server/tls/{ca}-ca.crt");
            std::fs::read(self.machines[machine].path(&file)).with_context(|| format!("failed to read {file}"))
        };
        ["etcd/peer", "etcd/server", "front-proxy"].into_iter().map(read).collect()
    }

    /// Gets a credential from a master for each kind of which it has `accepted` none.
    pub fn issue_credentials(&mut self, machine: usize, accepted: &BTreeSet<CredentialId>) -> Result<()> {
        let admin = self.admin(machine)?;
        for kind in [Credential::Certificate, Credential::ServiceAccountToken, Credential::JoinToken] {
            if accepted.iter().any(|id| id.0 == kind) {
                continue;
            }
            let config = if kind == Credential::Certificate {
                admin.clone()
            } else if let Some(token) = self.ask(machine, &format!("issue {kind:?}")) {
                Kubeconfig { client: None, token: Some(token), ..admin.clone() }
            } else {
                continue;
            };
            self.credentials.insert((kind, self.credentials.len()), config);
        }
        if accepted.iter().all(|id| id.0 != Credential::InternalCa) {
            for ca_pem in self.internal_cas(machine)? {
                let id = (Credential::InternalCa, self.credentials.len());
                self.credentials.insert(id, Kubeconfig { ca_pem, ..admin.clone() });
            }
        }
        Ok(())
    }

    pub fn perform(&mut self, step: &Step) -> Result<Outcome> {
        let machine = step.machine;
        match step.action {
            Action::Unplug => self.machines[machine].host.set_plugged(false)?,
            Action::Repair => self.machines[machine].host.set_plugged(true)?,
            Action::PowerCycle => self.machines[machine].power_cycle(&self.network)?,
            _ => {}
        }
        let line = self.command_line(&step.action);
        // These wait for one machine after the other.
        let waits = if matches!(step.action, Action::Upgrade(_) | Action::RollBack) { 5 } else { 1 };
        let began = Timestamp::now();
        let ended = self.command(machine, &format!("{line} 2>&1"), self.timeout * waits).output()?;
        let exit = match ended.status.code() {
            Some(0) => Exit::Success,
            Some(TIMED_OUT) => Exit::Interrupted,
            _ => Exit::Failure,
        };
        Ok(Outcome { began, exit, printed: String::from_utf8_lossy(&ended.stdout).into_owned() })
    }

    fn command_line(&self, action: &Action) -> String {
        let address = |machine: usize| self.machines[machine].host.address;
        let pace = format!("--settle 0s --timeout {}s", self.timeout.as_secs());
        match *action {
            Action::Found => format!("xebec install server --token {PRE_SHARED_TOKEN}"),
            Action::Join { role, master, token } => {
                let flag = if role == Role::Agent { "--server" } else { "--join" };
                format!("xebec install {} {flag} https://{}:6443 {}", role.name(), address(master), self.flag(token))
            }
            Action::Install(Flags::None) => "install_again".into(),
            Action::Install(Flags::MaxPods(pods)) => format!("install_again --max-pods {pods}"),
            Action::Install(Flags::Config) => "add_file /usr/local/share/more.yaml".into(),
            Action::Install(Flags::NoStart) => "install_again --no-start".into(),
            Action::Edit(pods) => format!("edit {pods}"),
            Action::ChangeDataDir { moves_data } => format!("change_data_dir {moves_data}"),
            Action::Uninstall => "xebec uninstall".into(),
            Action::Purge => "xebec uninstall --purge".into(),
            Action::DeclinePurge => "decline xebec uninstall --purge".into(),
            Action::Status => "xebec status".into(),
            Action::Deploy { node } => format!("deploy {}", name(node)),
            Action::Snapshot => "snapshot".into(),
            Action::Restore { of } => format!("restore {}", address(of)),
            Action::Reset => "xebec cluster reset".into(),
            Action::Rejoin { master } => {
                let token = self.flag(Token::Created { by: master, role: Role::Server });
                format!("xebec cluster rejoin --join https://{}:6443 {token}", address(master))
            }
            Action::Rotate(kind) => format!("rotate {kind:?}"),
            Action::Revoke(kind) => format!("revoke {kind:?}"),
            Action::RotateDataKey => "xebec secrets-encrypt rotate-keys".into(),
            Action::Upgrade(build) => format!("upgrade {build} {pace}"),
            Action::RollBack => format!("xebec upgrade --rollback {pace}"),
            Action::Mistake(mistake) => format!("mistake {mistake:?}"),
            Action::Undo { partial: false } => "undo".into(),
            Action::Undo { partial: true } => "undo --partial".into(),
            Action::Damage(damage) => format!("damage {damage:?}"),
            Action::Unplug => "true".into(),
            Action::PowerCycle => "wait_for_start".into(),
            Action::Repair => "repair".into(),
            Action::Run(ref command) => command.clone(),
        }
    }

    /// Returns the flag for a token, or nothing if its machine creates none.
    fn flag(&self, token: Token) -> String {
        let token = match token {
            Token::PreShared => Some(PRE_SHARED_TOKEN.to_owned()),
            Token::Created { by, role } => self.ask(by, &format!("xebec token create --role {}", role.name())),
        };
        token.map(|token| format!("--token {token}")).unwrap_or_default()
    }

    /// Returns what a command prints, if it succeeds.
    fn ask(&self, machine: usize, line: &str) -> Option<String> {
        Some(output(&mut self.command(machine, line, self.timeout)).ok()?.trim().to_owned())
    }

    fn command(&self, machine: usize, line: &str, timeout: Duration) -> Command {
        self.machines[machine].command(&format!("timeout {} steps.sh {line}", timeout.as_secs()))
    }
}
