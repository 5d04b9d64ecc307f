//! Drivers register by a socket in a directory of this node (the kubelet's plugin registration, version 1). A driver is
//! here as long as its socket is.
//!
//! Upstream: `pkg/kubelet/pluginmanager`.

use std::collections::HashMap;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::storage::v1::CSIDriver;
use kube::runtime::reflector::{ObjectRef, Store};
use rustix::fs::inotify::WatchFlags;
use tokio::sync::Mutex;
use tokio_util::sync::{CancellationToken, DropGuard};
use tonic::Status;
use tonic::transport::Channel;
use xebec_proto::pluginregistration as pb;
use xebec_proto::pluginregistration::registration_client::RegistrationClient;

use super::csi_node::NodeInfoError;
use super::plugin::Plugin;
use super::{CsiNode, connect};
use crate::containerd::DirWatch;
use crate::cri::describe;
use crate::volumes::driver::{Driver, Drivers};
use crate::volumes::kubelet_dir::KubeletDir;

/// The one type of plugin that is known here.
const TYPE: &str = "CSIPlugin";
/// How long a plugin may take for `GetInfo`, and for `NotifyRegistrationStatus`.
const REGISTRATION_TIMEOUT: Duration = Duration::from_secs(5);
/// Waits between tries to reach a plugin, doubled up to the last.
const FIRST_RETRY: Duration = Duration::from_millis(500);
const LAST_RETRY: Duration = Duration::from_secs(120);

/// When a driver's object is looked at again that did not ask for anything.
const RESYNC_PERIOD: Duration = Duration::from_secs(300);

/// Why a plugin is not registered. What the plugin is notified of is in the kubelet's words.
#[derive(Debug, thiserror::Error)]
enum RegistrationError {
    #[error("{}", describe(.0))]
    Rpc(#[source] Box<Status>),
    #[error("{0} timed out")]
    Timeout(&'static str),
    #[error("RegisterPlugin error -- no handler registered for plugin type: {kind} at socket {}", socket.display())]
    UnknownType { kind: String, socket: PathBuf },
    #[error(
        "RegisterPlugin error -- plugin validation failed with err: validation failed for CSI Driver {name} at \
         endpoint {endpoint}: None of the versions specified {versions:?} are supported"
    )]
    UnsupportedVersions {
        name: String,
        endpoint: String,
        versions: Vec<String>,
    },
    #[error("RegisterPlugin error -- plugin registration failed with err: {0}")]
    NodeInfo(#[from] NodeInfoError),
}

impl From<Status> for RegistrationError {
    fn from(status: Status) -> Self {
        Self::Rpc(Box::new(status))
    }
}

struct Registry {
    kubelet_dir: KubeletDir,
    /// The CSIDriver objects.
    policies: Store<CSIDriver>,
    drivers: Arc<Drivers>,
    csi_node: Arc<CsiNode>,
    /// Held while CSINode is updated for a driver, so that the last write is the current state.
    lock: Mutex<()>,
}

/// A socket that was not replaced by another one: its inode and when that was made.
type Identity = (u64, i64, i64);

/// Watches the sockets until `stop`.
pub(in crate::volumes) async fn watch(
    kubelet_dir: KubeletDir,
    policies: Store<CSIDriver>,
    drivers: Arc<Drivers>,
    csi_node: Arc<CsiNode>,
    stop: CancellationToken,
) {
    let directory = kubelet_dir.registry();
    let events =
        WatchFlags::CREATE | WatchFlags::DELETE | WatchFlags::MOVED_TO | WatchFlags::MOVED_FROM;
    let watch = match DirWatch::new(&directory, events) {
        Ok(watch) => watch,
        Err(error) => {
            tracing::warn!(%error, path = %directory.display(), "failed to watch the plugin registration directory; CSI plugins cannot register");
            return;
        }
    };
    let registry = Arc::new(Registry {
        kubelet_dir,
        policies,
        drivers,
        csi_node,
        lock: Mutex::default(),
    });
    let mut known: HashMap<PathBuf, (Identity, DropGuard)> = HashMap::new();
    loop {
        let found = sockets(&directory);
        known.retain(|path, (identity, _)| found.get(path) == Some(identity));
        for (path, identity) in found {
            known.entry(path.clone()).or_insert_with(|| {
                let gone = CancellationToken::new();
                tokio::spawn(
                    registry
                        .clone()
                        .run_plugin(path, gone.clone(), stop.clone()),
                );
                (identity, gone.drop_guard())
            });
        }
        let changes = tokio::select! {
            changes = watch.changes() => changes,
            () = stop.cancelled() => return,
        };
        if let Err(error) = changes {
            tracing::warn!(%error, "stopped watching the plugin registration directory");
            // Those that are known stay.
            return stop.cancelled().await;
        }
    }
}

fn sockets(directory: &Path) -> HashMap<PathBuf, Identity> {
    let entries = std::fs::read_dir(directory).into_iter().flatten().flatten();
    let seen = entries.filter(|entry| !entry.file_name().as_encoded_bytes().starts_with(b"."));
    let sockets = seen.filter_map(|entry| {
        let about = entry.metadata().ok()?;
        let identity = (about.ino(), about.ctime(), about.ctime_nsec());
        let is_socket = about.file_type().is_socket();
        is_socket.then(|| (entry.path(), identity))
    });
    sockets.collect()
}

impl Registry {
    /// Registers the plugin, and deregisters it when its socket is gone. What the cluster knows stays when only the agent ends.
    async fn run_plugin(
        self: Arc<Self>,
        socket: PathBuf,
        gone: CancellationToken,
        stop: CancellationToken,
    ) {
        let mut wait = FIRST_RETRY;
        let (name, driver) = loop {
            let added = tokio::select! {
                added = self.register(&socket) => added,
                () = gone.cancelled() => return,
            };
            match added {
                Ok(added) => break added,
                Err(error) => {
                    tracing::warn!(%error, socket = %socket.display(), "CSI plugin registration failed");
                }
            }
            tokio::select! {
                () = tokio::time::sleep(wait) => wait = (wait * 2).min(LAST_RETRY),
                () = gone.cancelled() => return,
            }
        };
        tracing::info!(driver = name, "registered CSI driver");
        tokio::select! {
            () = gone.cancelled() => {}
            () = self.refresh(&name, &*driver) => {}
        }
        if stop.is_cancelled() {
            return;
        }
        let _guard = self.lock.lock().await;
        self.drivers.remove(&name, &driver);
        if self.drivers.get(&name).is_none() {
            tracing::info!(driver = name, "deregistered CSI driver");
            if let Err(error) = self.csi_node.uninstall(&name).await {
                tracing::warn!(%error, driver = name, "failed to remove the driver from CSINode");
            }
        }
    }

    /// Updates the volume limit in CSINode, as often as the CSIDriver asks (`nodeAllocatableUpdatePeriodSeconds`).
    async fn refresh(&self, name: &str, driver: &dyn Driver) {
        loop {
            let object = self.policies.get(&ObjectRef::new(name));
            let seconds = object.and_then(|o| o.spec.node_allocatable_update_period_seconds);
            let period = seconds.and_then(|seconds| u64::try_from(seconds).ok());
            tokio::time::sleep(period.map_or(RESYNC_PERIOD, Duration::from_secs)).await;
            if period.is_none() {
                continue;
            }
            let notified = match driver.info().await {
                Ok(info) => self.csi_node.install(name, &info).await,
                Err(status) => Err(NodeInfoError::GetInfo(status.into())),
            };
            if let Err(error) = notified {
                tracing::warn!(%error, driver = name, "failed to update the driver's volume limit in CSINode");
            }
        }
    }

    async fn register(
        &self,
        socket: &Path,
    ) -> Result<(String, Arc<dyn Driver>), RegistrationError> {
        let channel = connect(socket).await?;
        let mut plugin = RegistrationClient::new(channel);
        let info =
            tokio::time::timeout(REGISTRATION_TIMEOUT, plugin.get_info(pb::InfoRequest {})).await;
        let info = info.map_err(|_| RegistrationError::Timeout("GetInfo"))?;
        let info = info?.into_inner();
        let added = self.add_driver(socket, &info).await;
        let error = added
            .as_ref()
            .err()
            .map(ToString::to_string)
            .unwrap_or_default();
        let notified = notify(&mut plugin, error).await;
        let driver = added?;
        if let Err(error) = notified {
            self.drivers.remove(&info.name, &driver);
            return Err(error);
        }
        Ok((info.name, driver))
    }

    async fn add_driver(
        &self,
        socket: &Path,
        info: &pb::PluginInfo,
    ) -> Result<Arc<dyn Driver>, RegistrationError> {
        let (name, socket_path) = (&info.name, socket.display().to_string());
        if info.r#type != TYPE {
            return Err(RegistrationError::UnknownType {
                kind: info.r#type.clone(),
                socket: socket.into(),
            });
        }
        let endpoint = Some(&info.endpoint).filter(|endpoint| !endpoint.is_empty());
        let endpoint = endpoint.unwrap_or(&socket_path);
        if !supports_v1(&info.supported_versions) {
            return Err(RegistrationError::UnsupportedVersions {
                name: name.clone(),
                endpoint: endpoint.clone(),
                versions: info.supported_versions.clone(),
            });
        }
        let driver: Arc<dyn Driver> = Arc::new(Plugin::new(name, &self.kubelet_dir, endpoint));
        let about = driver
            .info()
            .await
            .map_err(|e| NodeInfoError::GetInfo(e.into()))?;
        let _guard = self.lock.lock().await;
        self.drivers.add(name, driver.clone());
        if let Err(error) = self.csi_node.install(name, &about).await {
            self.drivers.remove(name, &driver);
            return Err(error.into());
        }
        Ok(driver)
    }
}

async fn notify(
    plugin: &mut RegistrationClient<Channel>,
    error: String,
) -> Result<(), RegistrationError> {
    let status = pb::RegistrationStatus {
        plugin_registered: error.is_empty(),
        error,
    };
    let notified = tokio::time::timeout(
        REGISTRATION_TIMEOUT,
        plugin.notify_registration_status(status),
    )
    .await;
    let notified = notified.map_err(|_| RegistrationError::Timeout("NotifyRegistrationStatus"))?;
    notified?;
    Ok(())
}

/// All versions 1.x of CSI suit each other.
fn supports_v1(versions: &[String]) -> bool {
    let is_first = |version: &String| {
        let number = version.trim_start_matches('v');
        number.split('.').next() == Some("1")
    };
    versions.iter().any(is_first)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_one_are_taken() {
        let check = |versions: &[&str]| {
            let versions: Vec<String> = versions.iter().map(ToString::to_string).collect();
            supports_v1(&versions)
        };
        assert!(check(&["1.0.0"]) && check(&["0.3", "v1.9"]));
        assert!(!check(&[]) && !check(&["0.3.0"]) && !check(&["2.0", "10.1"]));
    }

    #[test]
    fn only_sockets_in_sight_are_plugins() {
        let directory = tempfile::tempdir().expect("a directory");
        let at = |name: &str| directory.path().join(name);
        std::fs::write(at("file"), "").expect("written");
        let bind = |name: &str| std::os::unix::net::UnixListener::bind(at(name)).expect("bound");
        let (_hidden, _plugin) = (bind(".hidden.sock"), bind("plugin.sock"));
        let found: Vec<_> = sockets(directory.path()).into_keys().collect();
        assert_eq!(found, [at("plugin.sock")]);
    }
}
