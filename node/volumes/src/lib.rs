//! Manages a pod's volumes on this node. They are set up before the pod's containers start, refreshed when the API objects behind them
//! change, and torn down after the containers have ended.
//!
//! Each volume is a directory below `DATA_DIR/agent/kubelet/pods/UID/volumes/`, named as the kubelet names it. Setting up is idempotent: a
//! restart of the agent does it again and changes nothing. This crate must not know anything about containers, except for the user that
//! they run as.
//!
//! Upstream: `pkg/kubelet/volumemanager`, `pkg/volume`.

mod atomic;
mod claims;
mod content;
mod csi;
mod driver;
mod empty_dir;
mod error;
mod exec;
mod host_path;
mod image;
mod kubelet_dir;
mod local;
mod local_path;
mod nfs;
mod ownership;
mod path_set_up;
mod pem;
mod plugins;
mod pod_certificates;
mod pod_size;
mod release;
mod request;
mod selinux;
mod subpath;
mod tmpfs;
mod tokens;
mod trust_bundle;
mod unmount;
mod usage;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Instant;

use features::Features;
use futures::StreamExt;
use futures::future::{join_all, join3};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Node, Pod, Volume};
use k8s_openapi::api::storage::v1::CSIDriver;
use k8s_openapi::jiff;
use kube::Api;
use kube::runtime::reflector::{self, Store};
use kube::runtime::watcher;
use node_core::events::Recorder;
use node_core::fieldref::NodeFields;
use node_core::objects::Sources;
use node_core::path_calls::on_own_thread;
use node_core::{metrics, mounts, removal, spec};
use node_io::retrying_watch;
use tokio::sync::{Notify, watch};
use tokio_util::sync::CancellationToken;

use claims::Claims;
use csi::CsiNode;
use driver::{Driver, Drivers};
use error::Failure;
pub use kubelet_dir::KubeletDir;
use pod_certificates::PodCertificates;
use request::Request;

pub use atomic::create_nested_mount_file;
pub use claims::Published;
pub use driver::{Amount, Usage};
pub use empty_dir::Resize;
pub use error::{OperationError, VolumeError};
pub use image::{ImageSource, ImageVolume, ImageVolumes, is_read_only_overlay};
pub use kubelet_dir::leave as unlink_kubelet_dir;
pub use local::{
    Dependencies as CapacityDependencies, KeepRequest, LocalVolumes, NAME as LOCAL, ProvisionedVolume, VolumeRequest,
    outside_volumes, publish_capacity, remove_kept_volumes,
};
pub use release::release;
pub use subpath::bind as bind_subpath;
pub(crate) use tokens::Tokens;

/// The usual reason of events about volumes that are not ready.
const FAILED_MOUNT: &str = "FailedMount";

/// A volume that is ready to be mounted into containers.
#[derive(Debug, Clone, Default)]
struct Ready {
    /// The volume's path on the node.
    path: PathBuf,
    /// The name of the PersistentVolume, if the volume is a claim.
    persistent_volume: Option<String>,
    is_device: bool,
    read_only: bool,
    /// Whether the container runtime must not change the SELinux labels of the volume's files.
    keeps_labels: bool,
    /// A supplemental group that containers need for this volume.
    group: Option<i64>,
    /// When the volume must be refreshed.
    refresh_at: Option<Timestamp>,
}

/// The result of setting up a pod's volumes: their paths on the node, and the other facts that are needed to mount them into containers.
#[derive(Debug, Clone, Default)]
pub struct Mounted {
    /// The path of each volume on the node, by the volume's name.
    pub paths: BTreeMap<String, PathBuf>,
    /// The names of the PersistentVolumes behind the pod's PersistentVolumeClaim volumes, by the volume's name in the pod.
    pub persistent_volumes: BTreeMap<String, String>,
    /// The names of the volumes that are block devices, and not directories or files.
    pub devices: BTreeSet<String>,
    /// The names of the volumes that no container may write to.
    pub read_only: BTreeSet<String>,
    /// The names of the volumes whose files must not get new SELinux labels. These are the volumes that belong to the host or to a server,
    /// are read-only, or are already mounted with a label.
    pub keep_labels: BTreeSet<String>,
    /// The supplemental groups that containers need for the pod's volumes.
    pub groups: BTreeSet<i64>,
    /// The earliest time at which one of the volumes must be refreshed.
    pub refresh_at: Option<Timestamp>,
}

/// Sets up and tears down volumes.
pub struct Volumes {
    kubelet_dir: KubeletDir,
    pods_dir: PathBuf,
    tokens: Arc<Tokens>,
    certificates: PodCertificates,
    drivers: Arc<Drivers>,
    claims: Arc<Claims>,
    csi_node: Arc<CsiNode>,
    features: Features,
}

impl Volumes {
    /// Opens the volumes below `agent_dir` in the state in which an earlier run of the agent left them.
    ///
    /// `node` is this node's Node object. `offline` is the store in which pod certificates are kept, so that pods can start while no master
    /// is reachable; it is `None` if the node keeps no such data. `selinux` is the value of the flag `--selinux`.
    pub fn open(
        agent_dir: &Path,
        client: kube::Client,
        offline: Option<node_offline::Store>,
        recorder: Recorder,
        node: watch::Receiver<Arc<Node>>,
        selinux: Option<bool>,
        features: Features,
        stop: &CancellationToken,
    ) -> std::io::Result<Volumes> {
        let kubelet_dir = KubeletDir::open(agent_dir)?;
        let tokens = Arc::new(Tokens::new(client.clone()));
        let drivers = Arc::new(Drivers::default());
        for (name, driver) in built_in() {
            drivers.add(name, driver);
        }
        let certificates = PodCertificates::new(client.clone(), offline, recorder.clone(), node.clone());
        let claims = Claims {
            client: client.clone(),
            recorder,
            tokens: tokens.clone(),
            node: node.clone(),
            drivers: drivers.clone(),
            policies: watch_csi_drivers(client.clone(), stop.clone()),
            records: claims::Records::load(claims::VolumePaths::new(&kubelet_dir)),
            selinux_contexts: node_core::selinux::container_contexts().filter(|_| selinux != Some(false)),
            host_paths: Default::default(),
            locks: Default::default(),
            usage_cache: Default::default(),
            features,
        };
        Ok(Volumes {
            pods_dir: kubelet_dir.pods(),
            kubelet_dir,
            tokens,
            certificates,
            drivers,
            claims: Arc::new(claims),
            csi_node: Arc::new(CsiNode::new(client, node)),
            features,
        })
    }

    /// Runs the background tasks for drivers and their volumes on this node until `stop`.
    pub async fn run(self: Arc<Self>, stop: CancellationToken) {
        join3(
            self.claims.clone().report_volumes_in_use(stop.clone()),
            self.claims.clone().release_unused(stop.clone()),
            self.csi_node.begin(&self.drivers, stop.clone()),
        )
        .await;
    }

    /// Returns a token of the pod's service account for an audience. It is cached with the tokens of the pod's volumes.
    pub async fn token(&self, pod: &Pod, audience: &str) -> Result<String, OperationError> {
        Ok(self.tokens.plain(pod, audience, None).await?.0)
    }

    pub fn kubelet_dir(&self) -> &KubeletDir {
        &self.kubelet_dir
    }

    /// Returns the registry of this node's volume drivers. The agent's built-in drivers are added to it before pods start.
    pub fn drivers(&self) -> &Drivers {
        &self.drivers
    }

    /// Returns whether a driver currently provides this volume to the pod.
    pub fn has(&self, pod_uid: &str, volume: &str) -> bool {
        self.claims.has(pod_uid, volume)
    }

    /// Returns the volumes that drivers have published to the pod, with their usage.
    pub async fn published(&self, pod_uid: &str) -> Vec<Published> {
        self.claims.published(pod_uid).await
    }

    /// The directory that holds a directory for each pod.
    pub fn pods_dir(&self) -> &Path {
        &self.pods_dir
    }

    /// Returns the pod's directory, which holds all its files on the node.
    pub fn pod_dir(&self, uid: &str) -> PathBuf {
        self.pods_dir.join(uid)
    }

    /// Returns the uids of the pods that have a directory in the agent's `kubelet/pods`.
    pub fn known_pods(&self) -> Vec<String> {
        let entries = std::fs::read_dir(&self.pods_dir).into_iter().flatten().flatten();
        entries.map(|e| e.file_name().to_string_lossy().into_owned()).collect()
    }

    /// Starts to request and renew the certificates of the pod's projected volumes. `changed` is notified of each new one.
    pub fn request_certificates(&self, pod: &Pod, changed: &Arc<Notify>) {
        self.certificates.track(pod, &self.pod_dir(spec::uid(pod)), changed);
    }

    /// Sets up all volumes that the pod's containers use, or brings their content up to date. The volumes are handled concurrently.
    pub async fn set_up(&self, pod: &Pod, sources: &Sources, node: &NodeFields) -> Result<Mounted, VolumeError> {
        // Images come with the containers that have them: they may have to be pulled first.
        let all = spec::volumes(pod).iter();
        let all = all.filter(|v| v.image.is_none() && is_used(pod, &v.name));
        let pod_size = pod_size::PodSize::default();
        let set_up = all.map(|volume| {
            set_up_one(Request {
                volumes: self,
                plugin: plugin_name(volume).unwrap_or_default(),
                pod,
                volume,
                sources,
                node,
                pod_size: &pod_size,
            })
        });
        let mut mounted = Mounted::default();
        // A volume that fails does not keep the others from being refreshed.
        for result in join_all(set_up).await {
            let (name, ready) = result?;
            if ready.is_device {
                mounted.devices.insert(name.clone());
            }
            if ready.read_only {
                mounted.read_only.insert(name.clone());
            }
            if ready.keeps_labels {
                mounted.keep_labels.insert(name.clone());
            }
            if let Some(persistent) = ready.persistent_volume {
                mounted.persistent_volumes.insert(name.clone(), persistent);
            }
            mounted.groups.extend(ready.group);
            mounted.paths.insert(name, ready.path);
            let times = [mounted.refresh_at, ready.refresh_at];
            mounted.refresh_at = times.into_iter().flatten().min();
        }
        Ok(mounted)
    }

    /// Gives the pod's mounted `emptyDir` volumes in memory the sizes that follow from its spec.
    pub async fn resize(&self, pod: &Pod, node: &NodeFields, which: Resize) -> Result<(), OperationError> {
        empty_dir::resize(&self.pod_dir(spec::uid(pod)), pod, node.memory_bytes, which).await
    }

    /// Tears down all volumes of the pod. Anything that is still mounted afterwards keeps its data, since nothing is removed behind a mount
    /// point.
    pub async fn tear_down(&self, uid: &str) -> Result<(), OperationError> {
        self.tokens.forget(uid);
        path_set_up::forget(uid);
        let directory = self.pod_dir(uid);
        self.unmount(uid).await?;
        blocking(move || {
            mounts::unmount_below(&directory)?;
            Ok(removal::remove_tree(&directory)?)
        })
        .await
    }
}

async fn set_up_one(request: Request<'_>) -> Result<(String, Ready), VolumeError> {
    let name = &request.volume.name;
    let Some(kind) = plugins::of(request.volume) else {
        return Err(Failure::from(OperationError::NoPlugin).into_error(name));
    };
    let begun = Instant::now();
    let ready = (kind.set_up)(request).await;
    metrics::volume_set_up(kind.name, ready.is_ok(), begun.elapsed());
    let ready = ready.map_err(|failure| failure.into_error(name))?;
    Ok((name.clone(), ready))
}

/// Returns whether any container of the pod mounts the volume, uses it as a block device, or reads an environment variable from a file in
/// it.
fn is_used(pod: &Pod, volume: &str) -> bool {
    spec::every_container(pod).any(|container| {
        let mut mounts = container.volume_mounts.iter().flatten();
        let mut devices = container.volume_devices.iter().flatten();
        let sources = container.env.iter().flatten().flat_map(|v| &v.value_from);
        let mut files = sources.flat_map(|source| &source.file_key_ref);
        files.any(|f| f.volume_name == volume) || mounts.any(|m| m.name == volume) || devices.any(|d| d.name == volume)
    })
}

/// Returns the agent's built-in volume drivers with their names, for the volume types that need no plugin.
fn built_in() -> [(&'static str, Arc<dyn Driver>); 2] {
    [(claims::NFS, Arc::new(nfs::Nfs)), (claims::LOCAL_PATH, Arc::new(local_path::LocalPath))]
}

/// Starts watching the CSIDriver objects until `stop` is cancelled, and returns their cache.
fn watch_csi_drivers(client: kube::Client, stop: CancellationToken) -> Store<CSIDriver> {
    let (store, mut writer) = reflector::store::<CSIDriver>();
    let drivers = Api::<CSIDriver>::all(client);
    let changes = retrying_watch(drivers, watcher::Config::default(), |failure| {
        tracing::debug!(error = %failure.error, "failed to watch CSIDrivers");
    });
    tokio::spawn(async move {
        let changes = changes.for_each(move |change| {
            writer.apply_watcher_event(&change);
            std::future::ready(())
        });
        tokio::select! {
            () = changes => {}
            () = stop.cancelled() => {}
        }
    });
    store
}

/// Returns the name of the volume's plugin, which is the kubelet's name without the prefix `kubernetes.io/`.
pub fn plugin_name(volume: &Volume) -> Option<&'static str> {
    plugins::of(volume).map(|kind| kind.name)
}

async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, OperationError> + Send + 'static,
) -> Result<T, OperationError> {
    on_own_thread(work).await?
}
