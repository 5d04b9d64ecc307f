//! Undoes an installation that has failed: puts the service's files back, unless the machine can no longer run with them (ADR 0166).

use std::fs;
use std::io::ErrorKind;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use admin::cluster::ClusterAccess;
use admin::poll;
use anyhow::{Context, Result};
use cluster_settings::ClusterSettings;
use file_util::atomic_file;
use flag_sources::{Flags, config_file};
use k8s_openapi::api::core::v1::Node;
use kube::Api;
use kube::api::DeleteParams;
use machine::health_socket;
use machine::service::{Service, State};

use super::{cluster_flags, observe, say, start};
use crate::{Role, membership};

pub const STAYS_INSTALLED: &str = "The service stays installed, and its file in /etc/xebec keeps these settings: correct the cause, and run this command again.";
/// The file in which a node remembers its `--snapshotter`, so that the flag still counts once it is gone.
const SNAPSHOTTER: &str = "agent/containerd/root/xebec-snapshotter";

/// What ties a data directory to a cluster.
#[derive(Debug, PartialEq)]
enum Tie {
    None,
    /// The datastore of a master or witness, in this data directory.
    Store(PathBuf),
    /// A node's certificate in this data directory, with the hashes of the CAs that the node trusts.
    Certificate {
        data_dir: PathBuf,
        name: String,
        cas: Vec<[u8; 32]>,
    },
}

impl Tie {
    fn read(service: Service, data_dir: &Path) -> Self {
        if !data_dir.join(service.marker()).exists() {
            return Self::None;
        }
        if service != Service::AGENT {
            return Self::Store(data_dir.to_owned());
        }
        let cas = membership::cas_of_node(data_dir);
        let certificate = |name| Self::Certificate { data_dir: data_dir.to_owned(), name, cas };
        node::enrolled_name(&data_dir.join("agent")).map_or(Self::None, certificate)
    }

    /// Returns whether the settings that led to this tie are still right for a machine that has the tie `now`.
    fn survives(&self, now: &Self) -> bool {
        match (self, now) {
            (Self::None, _) => false,
            // The new data directory was never used.
            (_, Self::None) => true,
            // The list of CAs changes during a rotation.
            (
                Self::Certificate { data_dir, name, cas },
                Self::Certificate { data_dir: new_dir, name: new_name, cas: new_cas },
            ) => (data_dir, name) == (new_dir, new_name) && cas.iter().any(|ca| new_cas.contains(ca)),
            (before, now) => before == now,
        }
    }
}

/// A file with its content and mode, or `None` if it does not exist.
struct SavedFile(PathBuf, Option<(Vec<u8>, u32)>);

impl SavedFile {
    fn read(path: PathBuf) -> Result<Self> {
        match fs::read(&path).and_then(|bytes| Ok((bytes, path.metadata()?.permissions().mode() & 0o777))) {
            Ok(content) => Ok(Self(path, Some(content))),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(Self(path, None)),
            Err(error) => Err(error).with_context(|| format!("cannot read {}", path.display())),
        }
    }

    fn has_changed(&self) -> bool {
        fs::read(&self.0).ok().as_ref() != self.1.as_ref().map(|(bytes, _)| bytes)
    }

    fn restore(&self) -> Result<()> {
        match &self.1 {
            _ if !self.has_changed() => Ok(()),
            Some((bytes, mode)) => Ok(atomic_file::write(&self.0, bytes, *mode)?),
            None => Ok(atomic_file::remove(&self.0)?),
        }
    }
}

/// A service as it was before this installation.
pub struct Before {
    config: SavedFile,
    other_files: Vec<SavedFile>,
    invocation: String,
    state: State,
    tie: Tie,
    /// Whether the service or its node is known to have failed.
    was_failing: bool,
    /// The cluster's settings, on a master.
    cluster: Option<ClusterSettings>,
    /// Whether this is a master whose new settings name a Node that did not exist.
    lacked_node: bool,
    /// A master's folder under the new settings.
    server_dir: PathBuf,
}

impl Before {
    pub async fn read(role: &Role) -> Result<Self> {
        let (service, init) = (role.service, role.service.init());
        let config = SavedFile::read(service.config_file())?;
        let others = [
            service.previous_config_file(),
            service.environment_file(),
            service.data_dir_record(),
            role.data_dir.join(SNAPSHOTTER),
            machine::InterfaceRecord::path(&role.data_dir.join(service.role)),
        ];
        let other_files = others.into_iter().chain(init.mounts_file()).map(SavedFile::read).collect::<Result<_>>()?;
        let (invocation, state) = init.state()?;
        let data_dir = service.data_dir().ok().filter(|_| config.1.is_some());
        let tie = data_dir.map_or(Tie::None, |data_dir| Tie::read(service, &data_dir));
        let was_failing = matches!(state, State::Starting | State::Exited) || observe::has_failing_node(role).await;
        let cluster = masters::settings::saved(&role.data_dir).filter(|_| service == Service::SERVER);
        let server_dir = role.data_dir.join("server");
        let lacked_node = cluster.is_some() && observe::lacks_node(role).await;
        Ok(Self { config, other_files, invocation, state, tie, was_failing, cluster, lacked_node, server_dir })
    }

    pub fn restore_files(&self) -> Result<()> {
        let has_changed = self.config.has_changed();
        self.config.restore()?;
        self.other_files.iter().try_for_each(SavedFile::restore)?;
        // The service may stay stopped. If the former settings share a kubeconfig too, the master does so again at its start.
        if has_changed {
            pki::record_shared_kubeconfig(&self.server_dir, None)?;
        }
        Ok(())
    }

    /// Brings the service back to its former settings, unless they cannot work. Returns the sentence that tells the operator in which
    /// state the machine is.
    pub async fn restore(&self, role: &Role) -> Result<&'static str> {
        const JOINED: &str = "The new settings stay, because this machine has joined or stored data with them.";
        let (service, init) = (role.service, role.service.init());
        let can_return = || self.tie.survives(&Tie::read(service, &role.data_dir));
        if self.tie == Tie::None {
            return Ok(STAYS_INSTALLED);
        }
        if !can_return() {
            service.set_token(None)?;
            return Ok(JOINED);
        }
        // A state that cannot be read must not end the undo, so it counts as the worst.
        let now = init.state().ok();
        let has_restarted = now.as_ref().is_none_or(|(invocation, _)| *invocation != self.invocation);
        // A running agent could use its token at the next outage of its masters.
        let holds_token = service == Service::AGENT && role.token.is_some() && has_restarted;
        if !self.config.has_changed() && !holds_token {
            self.restore_files()?;
            return Ok("This command has changed no setting, so it has restored none.");
        }
        let is_armed = membership::has_token_of_other_cluster(role) || membership::former_name(role).is_some();
        let is_worse = self.state == State::Ready && now.is_none_or(|(_, state)| state != State::Ready);
        if self.was_failing && !is_worse && !is_armed {
            return Ok("The new settings stay, because this machine did not work with the previous ones either.");
        }
        // A stop that fails must not leave the service down.
        let _ = init.stop();
        // It may have joined at the last moment.
        if !can_return() {
            init.restart()?;
            return Ok(JOINED);
        }
        if let Some((before, now)) = self.cluster.as_ref().zip(masters::settings::saved(&role.data_dir))
            && (before.cluster_cidrs != now.cluster_cidrs || before.service_cidrs != now.service_cidrs)
        {
            let ranges = cluster_settings::joined(now.cluster_cidrs.iter().chain(&now.service_cidrs));
            say(format_args!("The cluster keeps its new address ranges, because they can only grow: {ranges}."));
        }
        let restored = self.restore_settings(service).and_then(|()| init.enable());
        match (self.state, restored) {
            (State::Stopped, Ok(())) => {
                return Ok("The previous configuration was restored, and the service is stopped again.");
            }
            (State::Ready, Ok(())) => {
                start(service).await.context("the previous configuration is back, but does not start")?;
                if self.lacked_node {
                    delete_unused_node(role)
                        .await
                        .context("the previous configuration is back, but the new Node stays")?;
                }
                observe::show_problems(&service.data_dir()?).await;
            }
            (_, restored) => init.restart().and(restored)?,
        }
        Ok("The previous configuration was restored.")
    }

    /// Restores the files, with the flags that a master needs to give the cluster its former settings back.
    fn restore_settings(&self, service: Service) -> Result<()> {
        let read = || config_file::read(&service.config_file(), &Flags(Vec::new()));
        let failed = read()?;
        self.restore_files()?;
        let Some(cluster) = &self.cluster else {
            return Ok(());
        };
        let former = read()?;
        let reverted = cluster_flags::reverted(&former, &failed, cluster);
        if reverted != former {
            atomic_file::write_private(&service.config_file(), config_file::render(service.role, &reverted))?;
        }
        Ok(())
    }
}

/// Deletes the Node that a master has registered under the settings of `role`, unless it uses that Node under its former ones too.
async fn delete_unused_node(role: &Role) -> Result<()> {
    let (name, data_dir) = (role.name()?, role.service.data_dir()?);
    let report = health_socket::ask(&data_dir).await.context("the service does not respond")?;
    if report.node.is_some() && report.name == name {
        return Ok(());
    }
    let nodes = Api::<Node>::all(ClusterAccess::at(&data_dir).client().await?);
    poll::until(Duration::ZERO, async || {
        if nodes.get_opt(&name).await?.is_some() {
            nodes.delete(&name, &DeleteParams::default()).await?;
        }
        Ok(())
    })
    .await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn settings_are_restored_unless_the_machine_has_gained_a_store_a_cluster_a_name_or_a_directory() {
        let node = |name: &str, cas: &[u8]| Tie::Certificate {
            data_dir: "/a".into(),
            name: name.to_owned(),
            cas: cas.iter().map(|ca| [*ca; 32]).collect(),
        };
        let store = |data_dir: &str| Tie::Store(data_dir.into());
        for (before, now, is_restored) in [
            (Tie::None, Tie::None, false),
            (Tie::None, store("/a"), false),
            (store("/a"), store("/a"), true),
            (store("/a"), Tie::None, true),
            (store("/a"), store("/b"), false),
            (node("a", &[1]), node("a", &[1]), true),
            (node("a", &[1]), node("a", &[2, 1]), true),
            (node("a", &[1]), node("a", &[2]), false),
            (node("a", &[1]), node("b", &[1]), false),
            (node("a", &[1]), Tie::Certificate { data_dir: "/b".into(), name: "a".into(), cas: vec![[1; 32]] }, false),
        ] {
            assert_eq!(before.survives(&now), is_restored, "{before:?}, {now:?}");
        }
    }

    #[test]
    fn file_gets_its_content_and_mode_back_and_a_new_file_is_removed() {
        let folder = tempfile::tempdir().unwrap();
        let [old, new] = ["old", "new"].map(|name| folder.path().join(name));
        atomic_file::write(&old, "before", 0o640).unwrap();
        for path in [&old, &new] {
            let saved = SavedFile::read(path.clone()).unwrap();
            atomic_file::write_private(path, "after").unwrap();
            saved.restore().unwrap();
        }
        assert_eq!(fs::read_to_string(&old).unwrap(), "before");
        assert_eq!(old.metadata().unwrap().permissions().mode() & 0o777, 0o640);
        assert!(!new.exists());
    }
}
