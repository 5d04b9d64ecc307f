//! The interface of a volume driver on a node (CSI's node service in the agent's own types), and the registry of the drivers that are
//! present.
//!
//! A plugin behind a socket and a driver inside the agent are used in the same way. This module must not know pods, claims or the API.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use dyn_async::dyn_async;
use tokio::sync::watch;

/// The result of a call to a volume driver. Errors are gRPC statuses, as in CSI.
pub type Result<T> = std::result::Result<T, tonic::Status>;

/// A map of strings that CSI passes around without interpreting them.
pub type Context = BTreeMap<String, String>;

/// The optional capabilities of a driver, beyond publishing volumes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Capabilities {
    /// Whether a volume is staged once on the node before it is published to pods.
    pub stage: bool,
    /// Whether the driver reports how full a volume is.
    pub usage: bool,
    /// Whether the driver reports the health of a volume.
    pub condition: bool,
    /// Whether the driver must be called on the node to finish the expansion of a volume.
    pub expand: bool,
    /// Whether the driver distinguishes a single writing pod from several pods on one node.
    pub(crate) single_writer: bool,
    /// Whether the driver itself applies the pod's `fsGroup` to the files.
    pub(crate) mount_group: bool,
}

/// A driver's information about this node, for the CSINode object.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct NodeInfo {
    pub(crate) node_id: String,
    /// The maximum number of the driver's volumes on this node, if there is a limit.
    pub(crate) max_volumes: Option<i32>,
    /// The topology labels that describe which volumes this node can reach.
    pub topology: Context,
}

/// The form in which a volume reaches a container.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum AccessType {
    /// The volume is accessed as a raw block device.
    Block,
    /// The volume is accessed as a mounted file system.
    Mount {
        /// The type of the file system; empty for the driver's default.
        fs_type: String,
        flags: Vec<String>,
        /// The id of the group that should own the volume's files. It is only for a driver that applies the pod's `fsGroup` itself (the
        /// capability `mount_group`).
        group: Option<i64>,
    },
}

/// The access mode of a volume: the first access mode of its PersistentVolume.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[allow(clippy::enum_variant_names, reason = "Kubernetes' names")]
pub enum AccessMode {
    ReadWriteOnce,
    ReadOnlyMany,
    ReadWriteMany,
    ReadWriteOncePod,
}

/// The parameters that are passed to a driver to identify a volume and to say how it is used. The type does not implement `Debug`, because
/// it holds secrets.
#[derive(Clone)]
pub struct VolumeUse {
    /// The driver's own name for the volume (`volumeHandle`).
    pub handle: String,
    pub(crate) access_type: AccessType,
    pub mode: AccessMode,
    /// The volume context: `volumeAttributes` and, when publishing, the information about the pod that the CSIDriver object requests.
    pub context: Context,
    /// The publish context that the controller returned when it attached the volume.
    pub(crate) publish_context: Context,
    /// The data of the Secret that is passed to the driver with this one call.
    pub secrets: Context,
}

impl VolumeUse {
    /// Adds a mount option. It does nothing for a block device, which has no mount options.
    pub(crate) fn add_flag(&mut self, flag: String) {
        if let AccessType::Mount { flags, .. } = &mut self.access_type {
            flags.push(flag);
        }
    }
}

/// The location at which a driver makes a volume available to a pod (publishes it, in CSI terms).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Target {
    /// The path at which the volume is staged on the node, or `None` if its driver does not stage volumes.
    pub(crate) staging: Option<PathBuf>,
    /// The path that the driver creates: a mounted directory, or a device for `AccessType::Block`. Its parent exists.
    pub path: PathBuf,
    pub read_only: bool,
}

/// An amount of bytes or inodes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Amount {
    pub total: i64,
    pub used: i64,
    pub available: i64,
}

/// The usage and health of a volume.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Usage {
    pub bytes: Option<Amount>,
    pub inodes: Option<Amount>,
    /// The message about the volume's condition; empty if it is healthy. Only a driver with the capability `condition` reports it.
    pub condition_message: Option<String>,
}

/// A volume driver on this node. Every call must be idempotent, since it may be repeated after a crash or a timeout.
#[dyn_async]
pub trait Driver: Send + Sync {
    /// Returns the driver's information about this node.
    async fn info(&self) -> Result<NodeInfo>;

    /// Returns the driver's optional capabilities.
    async fn capabilities(&self) -> Result<Capabilities>;

    /// Makes the volume usable on this node, at the directory `staging`, which exists.
    async fn stage(&self, volume: &VolumeUse, staging: &Path) -> Result<()>;

    /// Undoes `stage`. It is called when no pod uses the volume any more.
    async fn unstage(&self, handle: &str, staging: &Path) -> Result<()>;

    /// Publishes the volume to one pod, at `target`.
    async fn publish(&self, volume: &VolumeUse, target: &Target) -> Result<()>;

    /// Undoes `publish`, and removes `path`.
    async fn unpublish(&self, handle: &str, path: &Path) -> Result<()>;

    /// Expands the file system or the device at `target` to at least `bytes`. Returns its new size, or 0 if that is not known.
    async fn expand(&self, volume: &VolumeUse, target: &Target, bytes: i64) -> Result<i64>;

    /// Returns the usage and health of the volume at `target`.
    async fn usage(&self, handle: &str, target: &Target) -> Result<Usage>;
}

/// Drivers by their names.
pub type DriversByName = BTreeMap<String, Arc<dyn Driver>>;

/// The drivers that are on this node now.
#[derive(Default)]
pub struct Drivers {
    by_name: watch::Sender<DriversByName>,
}

impl Drivers {
    /// Returns the driver with this name, if it is on this node.
    pub fn get(&self, name: &str) -> Option<Arc<dyn Driver>> {
        self.by_name.borrow().get(name).cloned()
    }

    /// Adds a driver; it replaces an older one of that name.
    pub fn add(&self, name: &str, driver: Arc<dyn Driver>) {
        self.by_name.send_modify(|all| {
            all.insert(name.to_string(), driver);
        });
    }

    /// Removes `driver` from the registry. It does nothing if another driver has since been registered under the same `name`.
    pub fn remove(&self, name: &str, driver: &Arc<dyn Driver>) {
        self.by_name.send_if_modified(|all| {
            let same = all.get(name).is_some_and(|now| Arc::ptr_eq(now, driver));
            same && all.remove(name).is_some()
        });
    }

    /// Returns a receiver of the drivers on this node, which is updated with every change.
    pub fn watch(&self) -> watch::Receiver<DriversByName> {
        self.by_name.subscribe()
    }
}
