//! Implements version 1 of the kubelet's plugin registration. A plugin registers by creating a socket in a directory of this node, and
//! stays registered as long as that socket exists. Everything that is specific to a type of plugin is left to the handler of that type.
//!
//! Upstream: `pkg/kubelet/pluginmanager`.

mod authority;
pub mod rate_limit;
pub mod socket;

use std::collections::HashMap;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use dyn_async::dyn_async;
use health::Backoff;
use node_core::dir_watch::DirWatch;
use rustix::fs::inotify::WatchFlags;
use tokio::time::timeout;
use tokio_util::sync::{CancellationToken, DropGuard};
use tonic::Status;
use tonic::transport::Channel;
use xebec_proto::pluginregistration as pb;
use xebec_proto::pluginregistration::registration_client::RegistrationClient;

use crate::cri::describe;

/// How long a plugin may take for `GetInfo`, and for `NotifyRegistrationStatus`.
const REGISTRATION_TIMEOUT: Duration = Duration::from_secs(5);
/// The initial backoff between attempts to reach a plugin; it doubles up to `LAST_RETRY`.
const FIRST_RETRY: Duration = Duration::from_millis(500);
const LAST_RETRY: Duration = Duration::from_secs(120);

/// The information that a plugin reports about itself.
pub struct PluginInfo {
    pub name: String,
    /// The path of the socket of the plugin's service, as the plugin itself sees it.
    pub endpoint: String,
    pub versions: Vec<String>,
}

/// A handler that registers the kubelet plugins of one type, such as CSI drivers or device plugins.
#[dyn_async]
pub trait Handler: Send + Sync {
    /// Returns the plugin type that this handler accepts: `CSIPlugin`, `DRAPlugin` or `DevicePlugin`.
    fn plugin_type(&self) -> &'static str;

    async fn register(self: Arc<Self>, plugin: PluginInfo) -> Result<Box<dyn Registered>, HandlerError>;
}

/// A kubelet plugin, such as a CSI driver, that the handler for its plugin type has accepted and registered.
#[dyn_async]
pub trait Registered: Send + Sync {
    /// Runs for as long as the plugin's socket exists. If this method returns earlier, the plugin is deregistered and asked to register
    /// again.
    async fn run(&self);

    /// Deregisters the kubelet plugin. It is not called when the agent exits while the plugin keeps running, so the cluster's information
    /// about the plugin is kept then.
    async fn deregister(&self);
}

/// The reason why a handler rejects a plugin.
#[derive(Debug, thiserror::Error)]
pub enum HandlerError {
    #[error("plugin validation failed with err: {0}")]
    Validation(Box<dyn std::error::Error + Send + Sync>),
    #[error("plugin registration failed with err: {0}")]
    Registration(Box<dyn std::error::Error + Send + Sync>),
}

/// The reason why a kubelet plugin could not be registered. The plugin is told the reason in the same words as a kubelet would use.
#[derive(Debug, thiserror::Error)]
enum RegistrationError {
    #[error("{}", describe(.0))]
    Rpc(#[source] Box<Status>),
    #[error("{0} timed out")]
    Timeout(&'static str),
    #[error("RegisterPlugin error -- no handler registered for plugin type: {kind} at socket {}", socket.display())]
    UnknownType { kind: String, socket: PathBuf },
    #[error("RegisterPlugin error -- {0}")]
    Handler(#[from] HandlerError),
}

impl From<Status> for RegistrationError {
    fn from(status: Status) -> Self {
        Self::Rpc(Box::new(status))
    }
}

/// The identity of a socket file: its inode number, and the seconds and nanoseconds of the inode's change time (`ctime`). A different
/// identity shows that the socket was replaced.
type Identity = (u64, i64, i64);

/// The plugin manager: the registration directory, and the handlers for the plugins that appear in it.
#[derive(Clone)]
pub struct PluginManager {
    pub directory: PathBuf,
    pub handlers: Vec<Arc<dyn Handler>>,
}

impl PluginManager {
    /// Watches the plugins' sockets until `stop`. Returns early if the directory cannot be watched.
    pub async fn run(self, stop: CancellationToken) {
        if let Err(error) = self.watch(&stop).await {
            tracing::warn!(%error, path = %self.directory.display(), "failed to watch the plugin registration directory");
        }
    }

    async fn watch(&self, stop: &CancellationToken) -> std::io::Result<()> {
        let events = WatchFlags::CREATE | WatchFlags::DELETE | WatchFlags::MOVED_TO | WatchFlags::MOVED_FROM;
        let watch = DirWatch::new(&self.directory, events)?;
        let mut known: HashMap<PathBuf, (Identity, DropGuard)> = HashMap::new();
        loop {
            // A subdirectory that cannot be watched has just been removed.
            let found = sockets_below(&self.directory, &|directory| drop(watch.add(directory, events)));
            known.retain(|path, (identity, _)| found.get(path) == Some(identity));
            for (path, identity) in found {
                known.entry(path.clone()).or_insert_with(|| {
                    let gone = CancellationToken::new();
                    let plugin = self.clone().run_plugin(path, gone.clone(), stop.clone());
                    tokio::spawn(stop.clone().run_until_cancelled_owned(plugin));
                    (identity, gone.drop_guard())
                });
            }
            tokio::select! {
                changes = watch.changes() => changes?,
                () = stop.cancelled() => return Ok(()),
            };
        }
    }

    /// Registers the kubelet plugin that listens on `socket`, and deregisters it when that socket is gone.
    async fn run_plugin(self, socket: PathBuf, gone: CancellationToken, stop: CancellationToken) {
        let mut backoff = Backoff::new(FIRST_RETRY, LAST_RETRY);
        while !gone.is_cancelled() {
            // Not cancelled halfway: that could leave a plugin registered that nobody deregisters.
            match self.register(&socket).await {
                Ok(plugin) => {
                    gone.run_until_cancelled(plugin.run()).await;
                    if !stop.is_cancelled() {
                        plugin.deregister().await;
                    }
                }
                Err(error) => {
                    tracing::warn!(%error, socket = %socket.display(), "plugin registration failed");
                }
            }
            gone.run_until_cancelled(tokio::time::sleep(backoff.next_delay())).await;
        }
    }

    async fn register(&self, socket: &Path) -> Result<Box<dyn Registered>, RegistrationError> {
        let mut client = RegistrationClient::new(socket::connect(socket).await?);
        let info = timeout(REGISTRATION_TIMEOUT, client.get_info(pb::InfoRequest {})).await;
        let info = info.map_err(|_| RegistrationError::Timeout("GetInfo"))??;
        let registered = self.call_handler(socket, info.into_inner()).await;
        let error = registered.as_ref().err().map(ToString::to_string);
        let notified = notify(&mut client, error.unwrap_or_default()).await;
        let plugin = registered?;
        if let Err(error) = notified {
            plugin.deregister().await;
            return Err(error);
        }
        Ok(plugin)
    }

    async fn call_handler(
        &self,
        socket: &Path,
        info: pb::PluginInfo,
    ) -> Result<Box<dyn Registered>, RegistrationError> {
        let kind = info.r#type;
        let Some(handler) = self.handlers.iter().find(|h| h.plugin_type() == kind) else {
            let socket = socket.into();
            return Err(RegistrationError::UnknownType { kind, socket });
        };
        let endpoint = Some(info.endpoint).filter(|endpoint| !endpoint.is_empty());
        let plugin = PluginInfo {
            name: info.name,
            endpoint: endpoint.unwrap_or_else(|| socket.display().to_string()),
            versions: info.supported_versions,
        };
        Ok(handler.clone().register(plugin).await?)
    }
}

/// The sockets in a directory and its subdirectories. Each subdirectory is passed to `watch` before it is read.
fn sockets_below(directory: &Path, watch: &dyn Fn(&Path)) -> HashMap<PathBuf, Identity> {
    let mut found = sockets(directory);
    for entry in std::fs::read_dir(directory).into_iter().flatten().flatten() {
        if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
            watch(&entry.path());
            found.extend(sockets_below(&entry.path(), watch));
        }
    }
    found
}

/// Returns the sockets in a directory, except those whose name begins with a dot. Each path maps to the socket's inode and change time.
pub fn sockets(directory: &Path) -> HashMap<PathBuf, Identity> {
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

async fn notify(client: &mut RegistrationClient<Channel>, error: String) -> Result<(), RegistrationError> {
    let status = pb::RegistrationStatus { plugin_registered: error.is_empty(), error };
    let notified = client.notify_registration_status(status);
    let notified = timeout(REGISTRATION_TIMEOUT, notified).await;
    notified.map_err(|_| RegistrationError::Timeout("NotifyRegistrationStatus"))??;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn plugin_manager_finds_only_sockets_whose_names_do_not_begin_with_a_dot() {
        let directory = tempfile::tempdir().expect("a directory");
        let at = |name: &str| directory.path().join(name);
        std::fs::write(at("file"), "").expect("written");
        let bind = |name: &str| std::os::unix::net::UnixListener::bind(at(name)).expect("bound");
        let (_hidden, _plugin) = (bind(".hidden.sock"), bind("plugin.sock"));
        let found: Vec<_> = sockets(directory.path()).into_keys().collect();
        assert_eq!(found, [at("plugin.sock")]);
    }
}
