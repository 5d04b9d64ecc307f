//! Evicts pods that exceed their own storage limits: the limit of an `emptyDir`, of the whole pod, or of a container. Only pods with a
//! limit are measured.
//!
//! Upstream: `localStorageEviction` in `pkg/kubelet/eviction/eviction_manager.go`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Instant;

use component_helpers::resource::{Field, Options, pod_total};
use corev1_helpers::TypedPod;
use corev1_helpers::quantity::value;
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use node_core::requirements::limit;
use node_core::spec;
use node_core::thresholds::{Resource, quantity};
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

use super::evict::{Eviction, Evictor, HARD_GRACE_PERIOD};
use super::measure;
use super::measure::{Owner, Storage};
use super::trend::{MAX_INTERVAL, STEADY_INTERVAL};

const STORAGE: &str = "ephemeral-storage";
/// After measuring the pods' disk usage, the agent pauses this many times as long as the measurement took, but at most for a minute.
const PAUSE_FACTOR: u32 = 50;

/// Evicts the pods that exceed their ephemeral storage limits. It measures their usage every 10 s, and sooner when `disk_fills` signals
/// that the disk is filling up. Never returns.
pub(super) async fn enforce(evictor: Evictor, disk_fills: Arc<Notify>) {
    loop {
        let _ = timeout(MAX_INTERVAL - STEADY_INTERVAL, disk_fills.notified()).await;
        let started = Instant::now();
        let mut pods = evictor.candidates();
        pods.retain(|pod| has_limit(pod));
        if !pods.is_empty() {
            let measured = measure::storage(&evictor.deps, pods).await;
            for storage in measured.unwrap_or_default() {
                if let Some(eviction) = exceeded(&storage) {
                    evictor.evict(&storage.pod, eviction);
                }
            }
        }
        let pause = started.elapsed() * PAUSE_FACTOR;
        sleep(pause.clamp(STEADY_INTERVAL, 6 * MAX_INTERVAL)).await;
    }
}

/// Returns the size limits of the pod's `emptyDir` volumes on disk. Volumes in memory are left out, since the kernel enforces their size.
fn volume_limits(pod: &Pod) -> impl Iterator<Item = (&String, &Quantity)> {
    spec::volumes(pod).iter().filter_map(|volume| {
        let empty_dir = volume.empty_dir.as_ref()?;
        let is_on_disk = empty_dir.medium.as_deref().unwrap_or_default().is_empty();
        let size = empty_dir.size_limit.as_ref()?;
        (is_on_disk && value(size) > 0).then_some((&volume.name, size))
    })
}

fn container_limits(pod: &Pod) -> impl Iterator<Item = (&String, Quantity)> {
    spec::all_containers(pod).filter_map(|c| Some((&c.name, limit(c, STORAGE)?)))
}

pub(super) fn has_limit(pod: &Pod) -> bool {
    volume_limits(pod).next().is_some() || container_limits(pod).next().is_some()
}

/// Returns the eviction for the first ephemeral storage limit that the pod exceeds, or `None` if it exceeds none. The limits are checked in
/// the kubelet's order. It does no I/O.
pub(super) fn exceeded(Storage { pod, files }: &Storage) -> Option<Eviction> {
    let is_above = |owner: Option<Owner>, limit: i64| {
        let counts = |of: &Owner| owner.as_ref().is_none_or(|owner| owner == of);
        let files = files.iter().filter(|files| counts(&files.owner));
        let used: u64 = files.map(|files| files.size.bytes).sum();
        i128::from(used) > i128::from(limit)
    };
    let eviction = |signal, message| {
        Some(Eviction {
            signal,
            message,
            annotations: BTreeMap::new(),
            grace_period: Some(HARD_GRACE_PERIOD),
            is_disruption: false,
        })
    };
    for (name, size) in volume_limits(pod) {
        if is_above(Some(Owner::Volume(name.clone())), value(size)) {
            let size = &size.0;
            let message = format!("Usage of EmptyDir volume {name:?} exceeds the limit {size:?}. ");
            return eviction("emptydirfs.limit", message);
        }
    }
    let total = pod_total(&TypedPod::new(pod), Field::Limits, Options::default());
    if let Some(total) = total.get(STORAGE).map(|total| total.value())
        && is_above(None, total)
    {
        let total = quantity(Resource::Disk, total.unsigned_abs());
        let message = format!("Pod ephemeral local storage usage exceeds the total limit of containers {total}. ");
        return eviction("ephemeralpodfs.limit", message);
    }
    let (name, Quantity(size)) = container_limits(pod)
        .find(|(name, size)| value(size) > 0 && is_above(Some(Owner::Container((*name).clone())), value(size)))?;
    let message = format!("Container {name} exceeded its local ephemeral storage limit {size:?}. ");
    eviction("ephemeralcontainerfs.limit", message)
}
