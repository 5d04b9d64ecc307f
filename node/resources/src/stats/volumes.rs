//! Disk usage of pods' volumes and logs. Files are counted one by one, which takes long in large volumes, so it runs in the background and
//! the result is cached for a minute.

use std::collections::{HashMap, HashSet};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::future::join_all;
use k8s_openapi::api::core::v1;
use node_core::spec;
use node_volumes::{Published, Usage};
use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::Provider;
use crate::host::Filesystem;

/// How long a measured size is cached, as the kubelet's `volumeStatsAggPeriod`.
const STATS_TTL: Duration = Duration::from_secs(60);
/// The time after which a cached size that nobody requests is dropped.
const UNUSED_TTL: Duration = Duration::from_secs(600);
/// The time after which a directory's disk usage is measured again even though its previous measurement has not finished.
const COUNT_TIMEOUT: Duration = Duration::from_secs(3600);
/// How long a statistics request waits for volume sizes that are still being measured.
const REQUEST_WAIT_TIMEOUT: Duration = Duration::from_millis(500);

/// The directory names of the volume plugins whose volumes report their own disk usage.
const OF_DRIVERS: [&str; 3] = ["kubernetes.io~csi", "kubernetes.io~local-volume", "kubernetes.io~nfs"];

/// The disk usage of the files below a directory.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Size {
    /// The bytes that the files occupy on disk.
    pub bytes: u64,
    pub inodes: u64,
}

impl std::iter::Sum for Size {
    fn sum<I: Iterator<Item = Size>>(all: I) -> Size {
        all.fold(Size::default(), |sum, one| Size { bytes: sum.bytes + one.bytes, inodes: sum.inodes + one.inodes })
    }
}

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

/// The time at which a directory was measured, and the resulting size.
type Measurement = (Instant, Option<Size>);

/// A cache of measured disk usage, by directory.
#[derive(Debug, Clone, Default)]
pub struct Sizes(Arc<Mutex<HashMap<PathBuf, Measurement>>>);

/// Returns the volumes of all pods with their measured usage, keyed by pod UID.
pub(super) async fn volumes(provider: &Provider) -> HashMap<String, Vec<Volume>> {
    let pods = provider.pods.list();
    let mut all: HashMap<String, Vec<Volume>> = pods
        .iter()
        .map(|pod| {
            let uid = spec::uid(pod);
            let directory = provider.deps.volumes.pod_dir(uid);
            (uid.to_owned(), list(pod, &directory))
        })
        .collect();
    let mut flat: Vec<&mut Volume> = all.values_mut().flatten().collect();
    provider.sizes.fill(&mut flat).await;
    let published = pods.iter().map(|pod| async {
        let uid = spec::uid(pod);
        (uid, provider.deps.volumes.published(uid).await)
    });
    for (uid, volumes) in join_all(published).await {
        let of_pod = all.entry(uid.to_owned()).or_default();
        of_pod.extend(volumes.into_iter().filter_map(by_driver));
    }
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

/// Lists the volumes in a pod's directory, without their sizes. Volumes whose drivers report their own usage are left out, so that their
/// files are not counted one by one.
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
            disk: Filesystem::read(&path),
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

impl Sizes {
    /// Sets the sizes of these volumes from the cache, after measuring those that are due. It waits only a limited time for the
    /// measurements, so a size may remain unknown.
    async fn fill(&self, volumes: &mut [&mut Volume]) {
        let due = self.due(volumes.iter().map(|v| v.path.as_path()), Instant::now());
        if !due.is_empty() {
            let sizes = self.clone();
            let (done, counted) = oneshot::channel();
            let count = move || {
                for path in due {
                    let size = size_of(&path);
                    sizes.0.lock().insert(path, (Instant::now(), Some(size)));
                }
                let _ = done.send(());
            };
            // It goes on when nobody waits any more. The runtime's own threads would keep an agent that stops waiting.
            let _ = std::thread::Builder::new().spawn(count);
            let _ = tokio::time::timeout(REQUEST_WAIT_TIMEOUT, counted).await;
        }
        let cache = self.0.lock();
        for volume in volumes {
            volume.size = cache.get(&volume.path).and_then(|(_, size)| *size);
        }
    }

    /// Returns those of `paths` whose disk usage is due to be measured again, and marks them so that no other caller measures them too. It
    /// also drops the cached sizes of paths that have not been requested for a long time.
    fn due<'a>(&self, paths: impl Iterator<Item = &'a Path>, now: Instant) -> Vec<PathBuf> {
        let mut cache = self.0.lock();
        cache.retain(|_, (at, _)| now.duration_since(*at) < UNUSED_TTL);
        let is_due = |path: &&Path| {
            let counted = cache.get(*path);
            counted.is_none_or(|(at, _)| now.duration_since(*at) >= STATS_TTL)
        };
        let due: Vec<PathBuf> = paths.filter(is_due).map(Path::to_path_buf).collect();
        for path in &due {
            let last = cache.get(path).and_then(|(_, size)| *size);
            cache.insert(path.clone(), (now + COUNT_TIMEOUT, last));
        }
        due
    }
}

/// Measures the disk usage of a directory and everything below it on the same filesystem. A file with several hard links counts once.
pub fn size_of(directory: &Path) -> Size {
    let Ok(top) = std::fs::symlink_metadata(directory) else {
        return Size::default();
    };
    let mut size = Size { bytes: top.blocks() * 512, inodes: 1 };
    let (mut linked, mut open) = (HashSet::new(), vec![directory.to_owned()]);
    while let Some(directory) = open.pop() {
        let entries = std::fs::read_dir(directory).into_iter().flatten().flatten();
        for (path, about) in entries.filter_map(|e| Some((e.path(), e.metadata().ok()?))) {
            if about.dev() != top.dev() || about.nlink() > 1 && !about.is_dir() && !linked.insert(about.ino()) {
                continue;
            }
            size.bytes += about.blocks() * 512;
            size.inodes += 1;
            if about.is_dir() {
                open.push(path);
            }
        }
    }
    size
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[tokio::test]
    async fn pod_volumes_are_found_and_their_size_is_measured_once_a_minute() {
        let directory = tempfile::tempdir().expect("a directory");
        let data = directory.path().join("volumes/kubernetes.io~empty-dir/data");
        std::fs::create_dir_all(data.join("below")).expect("directories");
        std::fs::create_dir_all(directory.path().join("volumes/kubernetes.io~csi/unknown")).expect("directories");
        std::fs::write(data.join("below/file"), vec![1; 100_000]).expect("a file");
        std::fs::hard_link(data.join("below/file"), data.join("again")).expect("a link");
        let pod = json!({"metadata": {}, "spec": {"containers": [], "volumes": [{"name": "data", "emptyDir": {}}]}});
        let pod = serde_json::from_value(pod).expect("a pod");
        let mut found = list(&pod, directory.path());
        let [volume] = &mut found[..] else {
            panic!("one volume is known: {found:?}");
        };
        assert!(volume.ephemeral && volume.disk.is_some() && volume.claim.is_none());
        let sizes = Sizes::default();
        sizes.fill(&mut [&mut *volume]).await;
        let size = volume.size.expect("counted");
        assert_eq!(size.inodes, 3);
        assert!((100_000..200_000).contains(&size.bytes), "{size:?}");
        let due = |later| {
            let at = Instant::now() + Duration::from_secs(later);
            sizes.due([volume.path.as_path()].into_iter(), at).len()
        };
        assert_eq!([due(10), due(70), due(80)], [0, 1, 0]);
    }
}
