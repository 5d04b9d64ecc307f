//! Replaces the service of another role. A node can become a master, and keeps its pods and volumes. A service that has never joined a
//! cluster has nothing to lose, so any role replaces it.

use std::fs;
use std::path::PathBuf;

use anyhow::{Context, Result, bail, ensure};
use file_util::atomic_file;
use machine::service::Service;

use super::undo::Before;
use super::{Options, start};
use crate::{Role, check, membership};

/// The file in the data directory that holds [`FormerRole::files_of_server`] while a node becomes a master. The command may be killed
/// meanwhile, and the next one must not take what it has left for older data.
const RECORD: &str = "files-before-master.json";

/// The installed service of another role than the one that is being installed.
pub struct FormerRole {
    service: Service,
    /// What `DATA_DIR/server` held before this installation.
    files_of_server: Vec<PathBuf>,
    record: PathBuf,
    /// Whether the datastore existed when this command began.
    had_store: bool,
}

impl FormerRole {
    /// Returns the service that this installation replaces, if any. Fails if the machine cannot change to the new role.
    pub async fn find(args: &Options) -> Result<Option<Self>> {
        let role = &args.role;
        let Some(former) = Service::configured().find(|other| *other != role.service) else {
            return Ok(None);
        };
        let record = role.data_dir.join(RECORD);
        let recorded = fs::read(&record).ok().and_then(|json| serde_json::from_slice(&json).ok());
        let recorded = recorded.filter(|_| role.service.config_file().exists());
        let files_of_server = recorded.unwrap_or_else(|| files_of_server(role));
        let had_store = role.data_dir.join(role.service.marker()).exists();
        let found = Some(Self { service: former, files_of_server, record, had_store });
        if !former.has_joined() {
            return Ok(found);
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
        Ok(found)
    }

    /// Stops and disables the former service, which leaves its containers running. A node passes its environment on to the master.
    pub fn stop(&self, successor: Service) -> Result<()> {
        if self.service.has_joined() {
            atomic_file::write_private(&self.record, serde_json::to_vec(&self.files_of_server)?)?;
        }
        if self.service.has_joined()
            && !successor.environment_file().exists()
            && let Ok(variables) = fs::read(self.service.environment_file())
        {
            atomic_file::write_private(&successor.environment_file(), variables)?;
        }
        self.service.init().uninstall()
    }

    /// Removes the former service's files, and keeps its configuration as the previous one.
    pub fn forget(&self) -> Result<()> {
        atomic_file::remove(&self.record)?;
        atomic_file::remove(&self.service.environment_file())?;
        atomic_file::remove(&self.service.data_dir_record())?;
        super::finish(self.service)?;
        Ok(fs::rename(self.service.config_file(), self.service.previous_config_file())?)
    }

    /// Ends a change of role that has failed. A node that has gained no vote becomes a node again. `program` is the path of the installed
    /// binary. Returns the sentence that tells the operator in which state the machine is.
    pub async fn undo(&self, role: &Role, before: &Before, program: &str) -> Result<String> {
        if !self.service.has_joined() {
            self.forget()?;
            return Ok(super::undo::STAYS_INSTALLED.to_owned());
        }
        if let Err(why) = self.give_up_membership(role).await {
            self.forget()?;
            return Ok(format!("This machine stays a master: {why:#}."));
        }
        // It fails if the service was never defined.
        let _ = role.service.init().stop();
        // After a command that was killed, these include a part of the service's definition.
        before.restore_files()?;
        role.service.init().uninstall()?;
        // They include the keys of the cluster.
        for file in files_of_server(role).iter().filter(|file| !self.files_of_server.contains(file)) {
            let removed = if file.is_dir() { fs::remove_dir_all(file) } else { fs::remove_file(file) };
            removed.with_context(|| format!("cannot delete {}", file.display()))?;
        }
        let _ = fs::remove_dir(role.data_dir.join("server"));
        role.service.set_token(None)?;
        atomic_file::remove(&role.service.config_file())?;
        atomic_file::remove(&role.service.data_dir_record())?;
        atomic_file::remove(&self.record)?;
        super::install_unit(self.service, program, role)?;
        self.service.init().enable()?;
        start(self.service).await?;
        Ok("This machine is a node again.".to_owned())
    }

    /// Makes sure that the cluster does not count on the new master, and that its datastore holds nothing from before this installation.
    async fn give_up_membership(&self, role: &Role) -> Result<()> {
        let (init, store) = (role.service.init(), role.data_dir.join(role.service.marker()));
        ensure!(!self.files_of_server.contains(&store), "its datastore is older than this command");
        if !role.has_begun() {
            // It fails if the service was never defined.
            let _ = init.stop();
            if !role.has_begun() {
                // Otherwise the leader removes a member that was added and has never started, after a few minutes.
                let _ = membership::withdraw(role).await;
                return Ok(());
            }
            init.restart()?;
        }
        let is_removed = membership::withdraw(role).await.context("it cannot leave the cluster")?;
        // After a killed command, the master may have joined by itself, and have served since.
        ensure!(is_removed || !self.had_store, "its datastore is older than this command");
        Ok(())
    }
}

fn files_of_server(role: &Role) -> Vec<PathBuf> {
    role.data_dir.join("server").read_dir().into_iter().flatten().flatten().map(|entry| entry.path()).collect()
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
