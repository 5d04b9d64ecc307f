//! The statistics of pods' volumes. They are cached for a minute.

use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use futures::future::{join, join_all};
use k8s_openapi::api::core::v1;
use node_core::path_calls::Freshness;
use node_core::spec;
use node_volumes::{Published, Usage};

use super::Provider;
use super::disk_usage::{Pass, Size};
use crate::host::Filesystem;

/// The maximum age is the kubelet's `volumeStatsAggPeriod`.
const FRESHNESS: Freshness = Freshness { max_age: Duration::from_secs(60), timeout: Duration::from_millis(500) };

/// The directory names of the volume plugins whose volumes report their own disk usage.
const OF_DRIVERS: [&str; 3] = ["kubernetes.io~csi", "kubernetes.io~local-volume", "kubernetes.io~nfs"];

/// A volume stored on this node.
#[derive(Debug, Clone)]
pub struct Volume {
    pub name: String,
    /// The name of the PersistentVolumeClaim that the volume belongs to, if any.
    pub claim: Option<String>,
    /// Whether the volume counts towards the pod's ephemeral storage.
    pub ephemeral: bool,
    pub path: PathBuf,
    pub disk: Option<Filesystem>,
    /// The volume's disk usage, or `None` until it has been measured.
    pub size: Option<Size>,
    /// The message about the volume's condition: empty if it is healthy, and `None` if the condition is unknown.
    pub condition_message: Option<String>,
}

/// Returns the volumes of all pods with their measured usage, keyed by pod UID.
pub(super) async fn volumes(provider: &Provider) -> HashMap<String, Vec<Volume>> {
    let pass = Pass::new(FRESHNESS);
    let pods = provider.pods.list();
    let all = pods.iter().map(|pod| async { (spec::uid(pod).to_owned(), of_pod(provider, pod, &pass).await) });
    join_all(all).await.into_iter().collect()
}

async fn of_pod(provider: &Provider, pod: &v1::Pod, pass: &Pass) -> Vec<Volume> {
    let volumes = &provider.deps.volumes;
    let uid = spec::uid(pod);
    let measured = list(pod, &volumes.pod_dir(uid)).into_iter().map(|volume| async move {
        let measurement = pass.measure(&volume.path).await;
        Volume { disk: measurement.disk, size: measurement.size, ..volume }
    });
    let (mut all, published) = join(join_all(measured), volumes.published(uid)).await;
    all.extend(published.into_iter().filter_map(by_driver));
    all
}

/// Builds the statistics of a volume from the usage that its CSI driver reported. Returns `None` if the driver reported none.
fn by_driver(published: Published) -> Option<Volume> {
    let usage = published.usage;
    if usage == Usage::default() {
        return None;
    }
    let (bytes, inodes) = (usage.bytes.unwrap_or_default(), usage.inodes.unwrap_or_default());
    let amount = |value: i64| u64::try_from(value).unwrap_or(0);
    Some(Volume {
        name: published.volume,
        claim: published.claim,
        ephemeral: false,
        path: PathBuf::new(),
        disk: Some(Filesystem {
            capacity: amount(bytes.total),
            available: amount(bytes.available),
            used: amount(bytes.used),
            inodes: amount(inodes.total),
            inodes_free: amount(inodes.available),
        }),
        size: Some(Size { bytes: amount(bytes.used), inodes: amount(inodes.used) }),
        condition_message: usage.condition_message,
    })
}

/// Lists the volumes in a pod's directory, without their sizes. It does not touch the volumes themselves, which may hang. Volumes whose
/// drivers report their own usage are left out, so that their files are not counted one by one.
pub fn list(pod: &v1::Pod, directory: &Path) -> Vec<Volume> {
    let entries = |path: &Path| std::fs::read_dir(path).into_iter().flatten().flatten();
    let plugins = entries(&directory.join("volumes"));
    let plugins = plugins.filter(|plugin| !OF_DRIVERS.iter().any(|name| plugin.file_name() == *name));
    let paths = plugins.flat_map(|plugin| entries(&plugin.path()).map(|volume| volume.path()));
    let volume = |path: PathBuf| {
        let name = path.file_name()?.to_str()?.to_owned();
        let volume_spec = spec::volumes(pod).iter().find(|v| v.name == name)?;
        let claim = volume_spec.persistent_volume_claim.as_ref();
        let on_disk = volume_spec.empty_dir.as_ref();
        let on_disk = on_disk.is_some_and(|e| e.medium.as_deref().unwrap_or_default().is_empty());
        Some(Volume {
            claim: claim.map(|claim| claim.claim_name.clone()),
            ephemeral: on_disk || volume_spec.config_map.is_some(),
            disk: None,
            size: None,
            condition_message: None,
            name,
            path,
        })
    };
    let mut all: Vec<Volume> = paths.filter_map(volume).collect();
    all.sort_by(|a, b| a.name.cmp(&b.name));
    all
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn volumes_of_a_pod_are_found_in_its_directory() {
        let directory = tempfile::tempdir().expect("a directory");
        for volume in ["kubernetes.io~empty-dir/data", "kubernetes.io~csi/unknown"] {
            std::fs::create_dir_all(directory.path().join("volumes").join(volume)).expect("directories");
        }
        let pod = json!({"metadata": {}, "spec": {"containers": [], "volumes": [{"name": "data", "emptyDir": {}}]}});
        let pod = serde_json::from_value(pod).expect("a pod");
        let found = list(&pod, directory.path());
        let [volume] = &found[..] else {
            panic!("one volume is known: {found:?}");
        };
        assert!(volume.name == "data" && volume.ephemeral && volume.claim.is_none());
    }
}
