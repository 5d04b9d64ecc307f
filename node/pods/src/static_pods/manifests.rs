//! Reads static pods from a folder of manifest files. If a file cannot be read, the pod that it last described is kept.
//!
//! Upstream: `pkg/kubelet/config/file.go`, `pkg/kubelet/config/common.go`.

use std::collections::BTreeMap;
use std::fs::Metadata;
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use features::Features;
use k8s_openapi::api::core::v1::{Pod, Toleration};
use node_core::config::ReadStaticPod;
use node_core::requirements::compute_qos_class;
use node_core::spec;

/// The annotation that holds a static pod's manifest path, so that the next run of the agent knows it too. The mirror pod does not have it.
pub(super) const FILE: &str = "xebec.io/config.file";
const CONFIG_HASH: &str = "kubernetes.io/config.hash";
/// The maximum size of a manifest file, the same as the kubelet's.
const MAX_BYTES: u64 = 10 << 20;
/// The name endings of the temporary and backup files that editors, `patch` and package managers leave beside a manifest.
const LEFTOVERS: [&str; 12] =
    ["~", "#", ".swp", ".bak", ".orig", ".tmp", ".part", ".dpkg-new", ".dpkg-old", ".dpkg-dist", ".rpmnew", ".rpmsave"];
/// The name and priority of each PriorityClass that every cluster has. A node cannot resolve any other class without a master.
const SYSTEM_CLASSES: [(&str, i32); 2] =
    [("system-cluster-critical", spec::SYSTEM_PRIORITY), ("system-node-critical", spec::SYSTEM_PRIORITY + 1000)];

/// A file's inode, length and time of last change, by which changes are detected.
type Stamp = (u64, u64, i64, i64);

#[derive(Default)]
struct Manifest {
    stamp: Option<Stamp>,
    /// The static pod that was parsed from the manifest file the last time that the file was valid.
    pod: Option<Arc<Pod>>,
    error: Option<String>,
    /// Whether this manifest's pod was chosen to run in the last scan.
    is_in_use: bool,
}

pub(super) struct Manifests {
    read: ReadStaticPod,
    node_name: String,
    files: BTreeMap<PathBuf, Manifest>,
    features: Features,
}

impl Manifests {
    /// Creates the set of static pod manifests. It initially holds `saved`, the static pods from before the agent's restart.
    pub(super) fn new(read: ReadStaticPod, node_name: &str, saved: &[Pod], features: Features) -> Manifests {
        let known = |pod: &Pod| {
            let manifest = Manifest { pod: Some(Arc::new(pod.clone())), is_in_use: true, ..Manifest::default() };
            Some((spec::annotation(pod, FILE)?.into(), manifest))
        };
        Manifests { read, node_name: node_name.into(), files: saved.iter().filter_map(known).collect(), features }
    }

    /// Reads the manifest files that have changed. Returns the pods that should run, and the problems found.
    pub(super) fn scan(&mut self, path: &Path) -> (Vec<Arc<Pod>>, Vec<String>) {
        let mut problems = Vec::new();
        match list(path) {
            Ok(files) => {
                self.files.retain(|known, _| files.contains(known));
                files.iter().for_each(|file| self.update(file));
            }
            Err(error) => problems.push(format!("cannot read {}: {error}", path.display())),
        }
        // A second file for the same pod does not replace the first.
        let mut files: Vec<_> = self.files.iter_mut().collect();
        files.sort_by_key(|(_, manifest)| !manifest.is_in_use);
        let mut wanted: BTreeMap<String, (&Path, Arc<Pod>)> = BTreeMap::new();
        for (path, manifest) in files {
            let file = path.display();
            if let Some(error) = &manifest.error {
                let kept = manifest.pod.as_ref().map(|_| " (its pod stays as it was)");
                problems.push(format!("{file}: {error}{}", kept.unwrap_or_default()));
            }
            let Some(pod) = &manifest.pod else { continue };
            let name = spec::full_name(pod);
            let (first, _) = wanted.entry(name.clone()).or_insert((path, pod.clone()));
            manifest.is_in_use = *first == path.as_path();
            if !manifest.is_in_use {
                let first = first.display();
                problems.push(format!("{file}: pod {name} is already defined in {first}"));
            }
        }
        (wanted.into_values().map(|(_, pod)| pod).collect(), problems)
    }

    fn update(&mut self, path: &Path) {
        let manifest = self.files.entry(path.into()).or_default();
        let found = std::fs::metadata(path);
        let of = |m: &Metadata| (m.ino(), m.len(), m.ctime(), m.ctime_nsec());
        let stamp = found.as_ref().ok().map(of);
        if stamp.is_some() && stamp == manifest.stamp && manifest.error.is_none() {
            return;
        }
        let read = match found {
            Ok(found) if !found.is_file() => Err("this is not a regular file".into()),
            Ok(found) if found.len() > MAX_BYTES => Err("the file is larger than 10 MiB".into()),
            Ok(_) => (self.read)(path, &self.node_name, self.features),
            Err(error) => Err(error.into()),
        };
        (manifest.stamp, manifest.error) = (stamp, None);
        match read {
            Ok(pod) => manifest.pod = Some(Arc::new(complete(pod, path, self.features))),
            Err(error) => manifest.error = Some(error.to_string()),
        }
    }
}

/// Returns the manifest files in the folder `path`, or `path` itself if it is a file. A path that does not exist has none.
fn list(path: &Path) -> io::Result<Vec<PathBuf>> {
    let entries = match std::fs::read_dir(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
        Err(error) if error.kind() == ErrorKind::NotADirectory => return Ok(vec![path.into()]),
        entries => entries?,
    };
    let mut files = Vec::new();
    for entry in entries {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy().into_owned();
        let is_skipped = name.starts_with('.') || LEFTOVERS.iter().any(|end| name.ends_with(end));
        if !is_skipped && !entry.path().is_dir() {
            files.push(entry.path());
        }
    }
    Ok(files)
}

/// Adds the annotations, the toleration and the other fields that every static pod has to a pod that was read from the manifest `file`.
fn complete(mut pod: Pod, file: &Path, features: Features) -> Pod {
    let hash = spec::uid(&pod).to_owned();
    let annotations = pod.metadata.annotations.get_or_insert_default();
    annotations.remove(spec::CONFIG_MIRROR);
    annotations.insert(spec::CONFIG_SOURCE.into(), "file".into());
    annotations.insert(CONFIG_HASH.into(), hash);
    annotations.insert(FILE.into(), file.to_string_lossy().into_owned());
    let own = pod.spec.get_or_insert_default();
    // No taint deletes its mirror.
    let any = Toleration { operator: Some("Exists".into()), effect: Some("NoExecute".into()), ..Default::default() };
    let tolerations = own.tolerations.get_or_insert_default();
    tolerations.retain(|t| (&t.key, &t.operator, &t.effect) != (&None, &any.operator, &any.effect));
    tolerations.push(any);
    let class = own.priority_class_name.as_deref();
    let known = SYSTEM_CLASSES.iter().find(|(name, _)| class == Some(*name));
    own.priority = own.priority.or(known.map(|(_, priority)| *priority));
    let class = compute_qos_class(&pod, features);
    pod.status.get_or_insert_default().qos_class = Some(class.as_str().into());
    pod
}

#[cfg(test)]
mod tests {
    use std::error::Error;

    use features::KubernetesVersion;
    use serde_json::json;

    use super::*;

    /// Reads a test manifest, whose content is `NAME UID`.
    fn read(path: &Path, _: &str, _: Features) -> Result<Pod, Box<dyn Error + Send + Sync>> {
        let text = std::fs::read_to_string(path)?;
        let (name, uid) = text.split_once(' ').ok_or("no pod")?;
        let metadata = json!({"namespace": "n", "name": name, "uid": uid});
        Ok(serde_json::from_value(json!({"metadata": metadata}))?)
    }

    struct Folder(tempfile::TempDir, Manifests);

    impl Folder {
        fn new() -> Folder {
            let directory = tempfile::tempdir().expect("a directory");
            Folder(directory, Manifests::new(read, "node", &[], Features::NEWEST))
        }

        /// Writes `text` to a manifest file, or removes the file if `text` is empty, and then scans the directory. Returns the UIDs of the
        /// static pods and the problems that the scan found, joined by commas.
        fn after(&mut self, file: &str, text: &str) -> String {
            let path = self.0.path().join(file);
            let _ = std::fs::remove_file(&path);
            if !text.is_empty() {
                std::fs::write(path, text).expect("written");
            }
            let (pods, problems) = self.1.scan(self.0.path());
            assert!(pods.iter().all(|pod| spec::is_static(pod)));
            let uids = pods.iter().map(|pod| spec::uid(pod).to_owned());
            let all = uids.chain(problems).collect::<Vec<_>>().join(", ");
            all.replace(&format!("{}/", self.0.path().display()), "")
        }
    }

    #[test]
    fn static_pod_is_kept_when_its_manifest_becomes_invalid_even_across_an_agent_restart() {
        let mut folder = Folder::new();
        assert_eq!(folder.after("a", "broken"), "a: no pod");
        assert_eq!(folder.after("a", "p 1"), "1");
        let kept = "1, a: no pod (its pod stays as it was)";
        assert_eq!(folder.after("a", "broken"), kept);
        let (running, _) = folder.1.scan(folder.0.path());
        folder.1 = Manifests::new(read, "node", &[running[0].as_ref().clone()], Features::NEWEST);
        assert_eq!(folder.after("a", "broken"), kept);
        assert_eq!(folder.after("a", "p 22"), "22");
        assert_eq!(folder.after("a", ""), "");
    }

    #[test]
    fn duplicate_manifests_and_editor_backups_do_not_replace_a_static_pod() {
        let mut folder = Folder::new();
        assert_eq!(folder.after("b.yaml", "p 1"), "1");
        for name in [".b.yaml.swp", "b.yaml~", "#b.yaml#", "b.yaml.bak"] {
            assert_eq!(folder.after(name, "q 2"), "1", "{name}");
        }
        let twice = "1, a.yaml: pod n/p is already defined in b.yaml";
        assert_eq!(folder.after("a.yaml", "p 3"), twice);
        assert_eq!(folder.after("b.yaml", ""), "3");
    }

    #[test]
    fn static_pod_path_may_name_a_single_file_or_not_exist() {
        let mut folder = Folder::new();
        folder.after("a", "p 1");
        let mut count = |name| folder.1.scan(&folder.0.path().join(name)).0.len();
        assert_eq!([count("a"), count("missing")], [1, 0]);
    }

    #[test]
    fn qos_class_of_a_static_pod_follows_the_rules_of_the_kubernetes_version() {
        let container = json!({"name": "c", "resources": {"requests": {"cpu": "1"}}});
        let pod = json!({"spec": {"resources": {}, "containers": [container]}});
        let pod: Pod = serde_json::from_value(pod).expect("a pod");
        for (version, expected) in [(KubernetesVersion::V1_36, "BestEffort"), (KubernetesVersion::V1_37, "Burstable")] {
            let pod = complete(pod.clone(), Path::new("a"), Features::of(version));
            assert_eq!(node_core::requirements::qos_class(&pod).as_str(), expected);
        }
    }
}
