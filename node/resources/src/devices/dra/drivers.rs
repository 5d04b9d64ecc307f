//! The DRA drivers that have registered. During a rolling update a driver has two instances.
//!
//! Upstream: `pkg/kubelet/cm/dra/plugin/dra_plugin_manager.go`.

use std::collections::BTreeSet;
use std::sync::Arc;

use dyn_async::dyn_async;
use k8s_openapi::api::core::v1::ResourceHealth;
use node_runtime::plugin_manager::{Handler, HandlerError, PluginInfo, Registered};
use node_volumes::KubeletDir;
use parking_lot::Mutex;
use tokio::sync::watch;

use super::claims::Device;
use super::driver::{Driver, Version};
use super::{ClaimError, Dra};

/// The supported DRA service versions, by the names with which drivers register, the preferred version first.
const VERSIONS: [(&str, Version); 2] = [("v1.DRAPlugin", Version::V1), ("v1beta1.DRAPlugin", Version::V1Beta1)];

#[derive(Debug, thiserror::Error)]
#[error(
    "none of services supported by the plugin ({0:?}) are supported by the kubelet ([\"v1.DRAPlugin\", \"v1beta1.DRAPlugin\"])"
)]
struct UnsupportedServices(Vec<String>);

pub(super) struct Drivers {
    /// The registered driver instances, in the order of their registration.
    instances: Mutex<Vec<Arc<Driver>>>,
    pub(super) changes: watch::Sender<()>,
}

impl Drivers {
    pub(super) fn new(changes: watch::Sender<()>) -> Drivers {
        Drivers { instances: Mutex::default(), changes }
    }

    /// Returns the newest reachable instance of the DRA driver `name`, or its newest instance if none is reachable.
    pub(super) fn get(&self, name: &str) -> Result<Arc<Driver>, ClaimError> {
        let instances = self.instances.lock();
        let named = instances.iter().filter(|driver| driver.name == name);
        let best = named.max_by_key(|driver| driver.is_connected()).cloned();
        best.ok_or_else(|| ClaimError::NotRegistered(name.into()))
    }

    pub(super) fn connected(&self) -> BTreeSet<String> {
        let instances = self.instances.lock();
        let connected = instances.iter().filter(|driver| driver.is_connected());
        connected.map(|driver| driver.name.clone()).collect()
    }

    pub(super) fn health(&self, driver: &str, device: &Device) -> ResourceHealth {
        let reported = self.get(driver).ok().and_then(|d| d.health(device));
        let (health, message) = reported.unwrap_or(("Unknown", None));
        let by_name = || format!("{driver}/{}/{}", device.pool, device.name);
        ResourceHealth {
            resource_id: device.cdi_ids.first().cloned().unwrap_or_else(by_name),
            health: Some(health.into()),
            message,
        }
    }
}

struct Registry {
    drivers: Arc<Drivers>,
    directory: KubeletDir,
}

struct Instance {
    drivers: Arc<Drivers>,
    driver: Arc<Driver>,
}

impl Dra {
    /// Returns the handler through which the plugin manager registers DRA drivers.
    pub(in crate::devices) fn plugin_handler(&self, directory: &KubeletDir) -> Arc<dyn Handler> {
        Arc::new(Registry { drivers: self.drivers.clone(), directory: directory.clone() })
    }
}

#[dyn_async]
impl Handler for Registry {
    fn plugin_type(&self) -> &'static str {
        "DRAPlugin"
    }

    async fn register(self: Arc<Self>, plugin: PluginInfo) -> Result<Box<dyn Registered>, HandlerError> {
        let is_offered = |name: &str| plugin.versions.iter().any(|offered| offered == name);
        let Some((_, version)) = VERSIONS.into_iter().find(|(name, _)| is_offered(name)) else {
            let error = UnsupportedServices(plugin.versions);
            return Err(HandlerError::Validation(error.into()));
        };
        tracing::info!(driver = plugin.name, "registered DRA driver");
        let (socket, _) = self.directory.resolve(&plugin.endpoint);
        let (drivers, changes) = (self.drivers.clone(), self.drivers.changes.clone());
        let driver = Arc::new(Driver::new(plugin.name, socket, version, &plugin.versions, changes));
        drivers.instances.lock().push(driver.clone());
        drivers.changes.send_replace(());
        Ok(Box::new(Instance { drivers, driver }))
    }
}

#[dyn_async]
impl Registered for Instance {
    async fn run(&self) {
        self.driver.monitor().await;
    }

    async fn deregister(&self) {
        tracing::info!(driver = self.driver.name, "deregistered DRA driver");
        let is_other = |driver: &Arc<Driver>| !Arc::ptr_eq(driver, &self.driver);
        self.drivers.instances.lock().retain(is_other);
        self.drivers.changes.send_replace(());
    }
}
