//! Replaces the service of another role. A node can become a master, and keeps its pods and volumes. A service that has never joined a
//! cluster has nothing to lose, so any role replaces it.

use std::fs;

use anyhow::{Result, bail, ensure};
use file_util::atomic_file;
use machine::service::Service;

use super::Options;
use crate::check;

/// The installed service of another role than the one that is being installed.
#[derive(Clone, Copy)]
pub struct FormerRole(Service);

impl FormerRole {
    /// Returns the service that this installation replaces, if any. Fails if the machine cannot change to the new role.
    pub async fn find(args: &Options) -> Result<Option<Self>> {
        let role = &args.role;
        let Some(former) = Service::configured().find(|other| *other != role.service) else {
            return Ok(None);
        };
        if !former.has_joined() {
            return Ok(Some(Self(former)));
        }
        if former != Service::AGENT || role.service != Service::SERVER {
            bail!("nothing was installed: {}", rejection(former, role.service));
        }
        let prefix = "nothing was installed: this machine is a node, and to become a master it";
        ensure!(
            role.has_begun() || role.master.is_some() && role.token.is_some(),
            "{prefix} needs --join, and a --token from `xebec token create --role server`"
        );
        ensure!(role.node.is_some(), "{prefix} must keep its pods: remove --disable-agent");
        ensure!(!args.no_start, "{prefix} must start: remove --no-start");
        let data_dir = former.data_dir()?;
        ensure!(role.data_dir == data_dir, "{prefix} must keep its --data-dir {}", data_dir.display());
        // With a pre-shared token a new machine waits for its master. A node would have no agent meanwhile.
        if let Some(url) = role.master.as_deref().filter(|_| !role.has_begun()) {
            ensure!(
                check::master_responds(url).await,
                "{prefix} must reach {url}: correct --join, or start that master"
            );
        }
        Ok(Some(Self(former)))
    }

    /// Stops and disables the former service, which leaves its containers running. A node passes its environment on to the master.
    pub fn stop(self, successor: Service) -> Result<()> {
        if self.0.has_joined()
            && !successor.environment_file().exists()
            && let Ok(variables) = fs::read(self.0.environment_file())
        {
            atomic_file::write_private(&successor.environment_file(), variables)?;
        }
        self.0.init().uninstall()
    }

    /// Removes the former service's files, and keeps its configuration as the previous one.
    pub fn forget(self) -> Result<()> {
        atomic_file::remove(&self.0.environment_file())?;
        atomic_file::remove(&self.0.data_dir_record())?;
        Ok(fs::rename(self.0.config_file(), self.0.previous_config_file())?)
    }

    /// Ends a change of role whose new service did not start. A node that has not joined as a master becomes a node again, and the result
    /// is then true. `program` is the path of the installed binary.
    pub fn end_after_failure(self, args: &Options, program: &str) -> Result<bool> {
        let successor = args.role.service;
        if !self.0.has_joined() || args.role.has_begun() {
            self.forget()?;
            return Ok(false);
        }
        successor.init().uninstall()?;
        successor.set_token(None)?;
        atomic_file::remove(&successor.config_file())?;
        super::install_unit(self.0, program, &args.role)?;
        self.0.init().enable()?;
        self.0.init().restart()?;
        Ok(true)
    }
}

/// Explains why a machine that has joined as `installed` cannot be installed as `asked`.
fn rejection(installed: Service, asked: Service) -> &'static str {
    match (installed, asked) {
        (Service::SERVER, Service::AGENT) => {
            "this machine is a master, and a master is a node already unless it has --disable-agent; run this command on the \
             machine that is to join"
        }
        (Service::SERVER, _) => "this machine is a master, and a witness needs a machine of its own",
        (Service::AGENT, _) => "this machine is a node, and a witness needs a machine of its own",
        _ => "this machine is a witness; to give it another role, first remove the witness (docs/ha.md)",
    }
}
