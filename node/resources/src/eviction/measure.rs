//! Measures the current resource usage of pods for eviction. Cached numbers are not used: the runtime's numbers for writable layers are up
//! to 10 s old and those of `/stats/summary` up to a minute, so a pod that has just filled the disk could appear to use nothing.

use std::collections::HashMap;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use k8s_cri::v1 as cri;
use k8s_openapi::api::core::v1::Pod;
use node_core::mounts::overlay_upper_dirs;
use node_core::path_calls::Freshness;
use node_core::thresholds::Resource;
use node_core::{labels, spec};
use node_runtime::logs::log_directory;
use tokio::time::timeout;

use super::rank::Candidate;
use crate::cgroups::Cgroup;
use crate::eviction::Dependencies;
use crate::stats::disk_usage::{Pass, Size};
use crate::stats::group::Group;
use crate::stats::volumes;

const RUNTIME_TIMEOUT: Duration = Duration::from_secs(5);
/// The timeout is long, because a pod whose many files have not been counted yet would seem to use nothing.
const FRESHNESS: Freshness = Freshness { max_age: Duration::ZERO, timeout: Duration::from_secs(30) };
/// How long an eviction waits to look up container names. The names are needed only for the eviction message.
const NAMES_TIMEOUT: Duration = Duration::from_millis(100);
/// The entries of a pod's directory that containers can write besides its volumes: the hosts file and termination messages.
const POD_FILES: [&str; 2] = ["etc-hosts", "containers"];

/// What a part of a pod's ephemeral storage usage is attributed to: the pod itself, one of its volumes, or one of its containers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Owner {
    Pod,
    Volume(String),
    /// The disk usage belongs to the writable layer or the logs of the container with this name.
    Container(String),
}

/// The disk usage of one part of a pod's ephemeral storage, such as a volume or a container.
#[derive(Debug, Clone)]
pub(super) struct Files {
    pub(super) owner: Owner,
    /// The device of the filesystem that holds the files, or `None` if it is not known.
    pub(super) device: Option<u64>,
    pub(super) size: Size,
}

/// The ephemeral storage of a pod.
#[derive(Debug, Clone)]
pub(super) struct Storage {
    pub(super) pod: Arc<Pod>,
    pub(super) files: Vec<Files>,
}

impl Storage {
    /// Returns the pod as an eviction candidate, with its usage of the filesystem `device`.
    pub(super) fn candidate(&self, resource: Resource, device: Option<u64>) -> Candidate {
        let mut candidate = Candidate::new(self.pod.clone(), 0);
        let is_there = |files: &&Files| files.device.is_none() || files.device == device;
        for files in self.files.iter().filter(is_there) {
            let used = match resource {
                Resource::Inodes => files.size.inodes,
                _ => files.size.bytes,
            };
            candidate.used += used;
            if let Owner::Container(name) = &files.owner {
                *candidate.containers.entry(name.clone()).or_default() += used;
            }
        }
        candidate
    }
}

pub(super) fn device_of(path: &Path) -> Option<u64> {
    std::fs::metadata(path).ok().map(|about| about.dev())
}

pub(super) fn group_of(deps: &Dependencies, pod: &Pod) -> Group {
    Group::new(&deps.cgroups, deps.cgroups.path(&Cgroup::of(pod)))
}

/// Returns the pod as an eviction candidate, with its memory usage without page cache, or its number of threads. A pod without a cgroup
/// uses nothing.
pub(super) fn in_cgroup(deps: &Dependencies, pod: Arc<Pod>, resource: Resource) -> Candidate {
    let group = group_of(deps, &pod);
    let used = match resource {
        Resource::Memory => Some(deps.cgroups.unreclaimable_memory(&group.path)),
        _ => group.threads().map(|(threads, _)| threads),
    };
    Candidate::new(pod, used.unwrap_or(0))
}

/// Measures the memory usage of each container of the eviction candidate's pod, and adds it to `candidate.containers`.
pub(super) async fn add_container_memory(deps: &Dependencies, candidate: &mut Candidate) {
    let selector = [(labels::POD_UID, spec::uid(&candidate.pod))];
    let listed = timeout(NAMES_TIMEOUT, deps.cri.list_containers(&selector)).await;
    let group = group_of(deps, &candidate.pod);
    for container in listed.into_iter().flatten().flatten() {
        if let Some(name) = container.labels.get(labels::CONTAINER_NAME) {
            let path = group.container(&container.id).path;
            let used = deps.cgroups.unreclaimable_memory(&path);
            *candidate.containers.entry(name.clone()).or_default() += used;
        }
    }
}

/// Measures the ephemeral storage of these pods. Returns `None` if the runtime does not list the running containers.
pub(super) async fn storage(deps: &Arc<Dependencies>, pods: Vec<Arc<Pod>>) -> Option<Vec<Storage>> {
    let layers = timeout(RUNTIME_TIMEOUT, layers(deps)).await.ok()?.ok()?;
    let pass = Pass::new(FRESHNESS);
    Some(join_all(pods.into_iter().map(|pod| storage_of(deps, pod, &layers, &pass))).await)
}

/// The writable layer of a running container.
enum Layer {
    Directory(PathBuf),
    /// The size of a container's writable layer as the runtime last measured it. It is used with snapshotters other than overlayfs.
    Reported(Size),
}

/// The writable layers of each pod with their containers' names, keyed by pod uid.
type Layers = HashMap<String, Vec<(String, Layer)>>;

async fn layers(deps: &Dependencies) -> Result<Layers, tonic::Status> {
    let mut containers = deps.cri.list_containers(&[]).await?;
    containers.retain(|c| c.state() == cri::ContainerState::ContainerRunning);
    // containerd mounts a container's root at `…/ID/rootfs`.
    let by_id = |(point, upper): (PathBuf, PathBuf)| {
        let id = point.parent()?.file_name()?.to_str()?.to_owned();
        Some((id, Layer::Directory(upper)))
    };
    let mut found: HashMap<String, Layer> = overlay_upper_dirs().into_iter().filter_map(by_id).collect();
    if containers.iter().any(|c| !found.contains_key(&c.id)) {
        for stats in deps.cri.list_container_stats(&[]).await? {
            if let (Some(attributes), Some(layer)) = (stats.attributes, stats.writable_layer) {
                let reported = Layer::Reported(Size {
                    bytes: layer.used_bytes.map_or(0, |bytes| bytes.value),
                    inodes: layer.inodes_used.map_or(0, |inodes| inodes.value),
                });
                found.entry(attributes.id).or_insert(reported);
            }
        }
    }
    let mut layers = Layers::new();
    for mut container in containers {
        if let Some(uid) = container.labels.remove(labels::POD_UID)
            && let Some(name) = container.labels.remove(labels::CONTAINER_NAME)
            && let Some(layer) = found.remove(&container.id)
        {
            layers.entry(uid).or_default().push((name, layer));
        }
    }
    Ok(layers)
}

async fn storage_of(deps: &Dependencies, pod: Arc<Pod>, layers: &Layers, pass: &Pass) -> Storage {
    let uid = spec::uid(&pod);
    let directory = deps.volumes.pod_dir(uid);
    let mut paths = Vec::from(POD_FILES.map(|name| (Owner::Pod, directory.join(name))));
    let volumes = volumes::list(&pod, &directory).into_iter();
    let volumes = volumes.filter(|volume| volume.ephemeral);
    paths.extend(volumes.map(|volume| (Owner::Volume(volume.name), volume.path)));
    let logs = PathBuf::from(log_directory(spec::namespace(&pod), spec::name(&pod), uid));
    for container in spec::every_container(&pod) {
        paths.push((Owner::Container(container.name.clone()), logs.join(&container.name)));
    }
    let mut files = Vec::new();
    for (name, layer) in layers.get(uid).into_iter().flatten() {
        let owner = Owner::Container(name.clone());
        match layer {
            Layer::Directory(path) => paths.push((owner, path.clone())),
            Layer::Reported(size) => files.push(Files { owner, device: None, size: *size }),
        }
    }
    let measured = paths.into_iter().map(|(owner, path)| async move {
        let measurement = pass.measure(&path).await;
        Files { owner, device: measurement.device, size: measurement.size.unwrap_or_default() }
    });
    files.extend(join_all(measured).await);
    Storage { pod, files }
}
