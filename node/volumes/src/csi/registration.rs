//! Handles the registration of a CSI plugin: makes its driver callable, and lists it in the node's CSINode.
//!
//! Upstream: `pkg/volume/csi/csi_plugin.go`.

use std::sync::Arc;
use std::time::Duration;

use dyn_async::dyn_async;
use kube::runtime::reflector::ObjectRef;
use node_runtime::plugin_manager::{Handler, HandlerError, PluginInfo, Registered};
use tokio::sync::Mutex;

use super::csi_node::NodeInfoError;
use super::plugin::Plugin;
use crate::Volumes;
use crate::driver::Driver;

/// The interval at which a driver's CSIDriver object is read again, if that object does not ask for periodic updates of the driver's volume
/// limit.
const RESYNC_PERIOD: Duration = Duration::from_secs(300);

#[derive(Debug, thiserror::Error)]
#[error(
    "validation failed for CSI Driver {name} at endpoint {endpoint}: None of the versions specified {versions:?} are supported"
)]
struct UnsupportedVersions {
    name: String,
    endpoint: String,
    versions: Vec<String>,
}

struct Registry {
    volumes: Arc<Volumes>,
    /// Held while CSINode is updated for a driver, so that the last write is the current state.
    lock: Mutex<()>,
}

struct RegisteredDriver {
    registry: Arc<Registry>,
    name: String,
    driver: Arc<dyn Driver>,
}

impl Volumes {
    /// Returns the handler through which the plugin manager registers CSI plugins.
    pub fn plugin_handler(self: &Arc<Self>) -> Arc<dyn Handler> {
        Arc::new(Registry { volumes: self.clone(), lock: Mutex::default() })
    }
}

#[dyn_async]
impl Handler for Registry {
    fn plugin_type(&self) -> &'static str {
        "CSIPlugin"
    }

    async fn register(self: Arc<Self>, plugin: PluginInfo) -> Result<Box<dyn Registered>, HandlerError> {
        let PluginInfo { name, endpoint, versions } = plugin;
        if !supports_v1(&versions) {
            return Err(HandlerError::Validation(Box::new(UnsupportedVersions { name, endpoint, versions })));
        }
        let driver = Plugin::new(&name, &self.volumes.kubelet_dir, &endpoint);
        let driver: Arc<dyn Driver> = Arc::new(driver);
        let added = self.add(&name, &driver).await;
        added.map_err(|error| HandlerError::Registration(error.into()))?;
        tracing::info!(driver = name, "registered CSI driver");
        Ok(Box::new(RegisteredDriver { registry: self, name, driver }))
    }
}

impl Registry {
    async fn add(&self, name: &str, driver: &Arc<dyn Driver>) -> Result<(), NodeInfoError> {
        self.volumes.csi_node.node_is_known().await;
        let about = driver.info().await;
        let about = about.map_err(|status| NodeInfoError::GetInfo(status.into()))?;
        let _guard = self.lock.lock().await;
        self.volumes.drivers.add(name, driver.clone());
        let installed = self.volumes.csi_node.install(name, &about).await;
        if installed.is_err() {
            self.volumes.drivers.remove(name, driver);
        }
        installed
    }
}

#[dyn_async]
impl Registered for RegisteredDriver {
    /// Periodically updates the CSI driver's maximum number of volumes in this node's CSINode, at the interval that its CSIDriver object
    /// sets in `nodeAllocatableUpdatePeriodSeconds`.
    async fn run(&self) {
        let (volumes, name) = (&self.registry.volumes, &self.name);
        loop {
            let object = volumes.claims.policies.get(&ObjectRef::new(name));
            let seconds = object.and_then(|o| o.spec.node_allocatable_update_period_seconds);
            let period = seconds.and_then(|seconds| u64::try_from(seconds).ok());
            tokio::time::sleep(period.map_or(RESYNC_PERIOD, Duration::from_secs)).await;
            if period.is_none() {
                continue;
            }
            let notified = match self.driver.info().await {
                Ok(info) => volumes.csi_node.install(name, &info).await,
                Err(status) => Err(NodeInfoError::GetInfo(status.into())),
            };
            if let Err(error) = notified {
                tracing::warn!(%error, driver = name, "failed to update the driver's volume limit in CSINode");
            }
        }
    }

    async fn deregister(&self) {
        let (volumes, name) = (&self.registry.volumes, &self.name);
        let _guard = self.registry.lock.lock().await;
        volumes.drivers.remove(name, &self.driver);
        if volumes.drivers.get(name).is_none() {
            tracing::info!(driver = name, "deregistered CSI driver");
            if let Err(error) = volumes.csi_node.uninstall(name).await {
                tracing::warn!(%error, driver = name, "failed to remove the driver from CSINode");
            }
        }
    }
}

/// Returns whether a plugin supports any CSI version 1.x, all of which are compatible.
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
    fn plugins_with_any_csi_version_1_are_accepted() {
        let check = |versions: &[&str]| {
            let versions: Vec<String> = versions.iter().map(ToString::to_string).collect();
            supports_v1(&versions)
        };
        assert!(check(&["1.0.0"]) && check(&["0.3", "v1.9"]));
        assert!(!check(&[]) && !check(&["0.3.0"]) && !check(&["2.0", "10.1"]));
    }
}
