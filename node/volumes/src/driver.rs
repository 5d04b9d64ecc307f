//! What a volume driver does on a node: CSI's node service in the agent's own types, and the drivers that are here now.
//!
//! A plugin behind a socket and a driver inside the agent are used in the same way. It must not know pods, claims or the API.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use async_trait::async_trait;
use tokio::sync::watch;

/// A driver's response or error: CSI gives errors the codes of gRPC.
pub type Result<T> = std::result::Result<T, tonic::Status>;

/// Texts by name, as CSI hands them around without reading them.
pub type Context = BTreeMap<String, String>;

/// What a driver does beyond publishing volumes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Capabilities {
    /// A volume is staged once on the node before it is published to pods.
    pub stage: bool,
    /// It reports how full a volume is.
    pub usage: bool,
    /// It reports whether a volume is healthy.
    pub condition: bool,
    /// A volume that has grown needs work on the node.
    pub expand: bool,
    /// It distinguishes one pod that writes from several pods of one node.
    pub(crate) single_writer: bool,
    /// It gives the files to the pod's group itself.
    pub(crate) mount_group: bool,
}

/// The node as the driver names it, for the CSINode object.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct NodeInfo {
    pub(crate) node_id: String,
    /// How many volumes may be here at once, if that is limited.
    pub(crate) max_volumes: Option<i32>,
    /// Labels of the part of the world whose volumes this node reaches.
    pub topology: Context,
}

/// In which form a volume reaches a container.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum AccessType {
    /// A device.
    Block,
    /// A mounted file system.
    Mount {
        /// Its type; empty for the driver's own choice.
        fs_type: String,
        flags: Vec<String>,
        /// The group that shall own the files, for a driver that has `mount_group`.
        group: Option<i64>,
    },
}

/// Who may use a volume at once; the first access mode of the PersistentVolume.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[allow(clippy::enum_variant_names, reason = "Kubernetes' names")]
pub enum AccessMode {
    ReadWriteOnce,
    ReadOnlyMany,
    ReadWriteMany,
    ReadWriteOncePod,
}

/// A volume, and how it shall be used. Has no `Debug`, because it holds secrets.
#[derive(Clone)]
pub struct VolumeUse {
    /// The driver's own name for the volume (`volumeHandle`).
    pub handle: String,
    pub(crate) access_type: AccessType,
    pub mode: AccessMode,
    /// `volumeAttributes`; when publishing also what the CSIDriver object wants to know of the pod.
    pub context: Context,
    /// What the controller answered when it attached the volume.
    pub(crate) publish_context: Context,
    /// The secret's data for this one call.
    pub secrets: Context,
}

impl VolumeUse {
    /// One more option for mounting; a device has none.
    pub(crate) fn add_flag(&mut self, flag: String) {
        if let AccessType::Mount { flags, .. } = &mut self.access_type {
            flags.push(flag);
        }
    }
}

/// Where a volume is published.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Target {
    /// Where the volume was staged, if the driver stages.
    pub(crate) staging: Option<PathBuf>,
    /// What the driver makes: a mounted directory, or for `AccessType::Block` a device. Its parent exists.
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

/// How a volume fares.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Usage {
    pub bytes: Option<Amount>,
    pub inodes: Option<Amount>,
    /// What is wrong with the volume; an empty text is none. Only of a driver that has `condition`.
    pub condition_message: Option<String>,
}

/// A driver on this node. Every call may come again after a crash or a timeout, and then changes nothing.
#[async_trait]
pub trait Driver: Send + Sync {
    /// How the driver names this node.
    async fn info(&self) -> Result<NodeInfo>;

    /// What it can do.
    async fn capabilities(&self) -> Result<Capabilities>;

    /// Makes the volume usable on this node, at the directory `staging`, which exists.
    async fn stage(&self, volume: &VolumeUse, staging: &Path) -> Result<()>;

    /// Undoes `stage`. No pod has the volume any more.
    async fn unstage(&self, handle: &str, staging: &Path) -> Result<()>;

    /// Gives the volume to one pod.
    async fn publish(&self, volume: &VolumeUse, target: &Target) -> Result<()>;

    /// Undoes `publish`, and removes `path`.
    async fn unpublish(&self, handle: &str, path: &Path) -> Result<()>;

    /// Lets the file system or the device at `target` have at least `bytes`; returns what it has now, 0 if that is not known.
    async fn expand(&self, volume: &VolumeUse, target: &Target, bytes: i64) -> Result<i64>;

    /// How full and how healthy the volume at `target` is.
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
    /// The driver, if it is here.
    pub fn get(&self, name: &str) -> Option<Arc<dyn Driver>> {
        self.by_name.borrow().get(name).cloned()
    }

    /// Adds a driver; it replaces an older one of that name.
    pub fn add(&self, name: &str, driver: Arc<dyn Driver>) {
        self.by_name.send_modify(|all| {
            all.insert(name.to_string(), driver);
        });
    }

    /// Removes this driver, but no other that has replaced it.
    pub fn remove(&self, name: &str, driver: &Arc<dyn Driver>) {
        self.by_name.send_if_modified(|all| {
            let same = all.get(name).is_some_and(|now| Arc::ptr_eq(now, driver));
            same && all.remove(name).is_some()
        });
    }

    /// What is here, now and after every change.
    pub fn watch(&self) -> watch::Receiver<DriversByName> {
        self.by_name.subscribe()
    }
}
