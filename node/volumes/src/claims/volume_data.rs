//! Stores data about each volume for which a driver was called, and computes the paths of such volumes, which are the paths that drivers
//! expect from the kubelet. After a restart, the data says what is mounted where, and which driver has to unpublish it.
//!
//! Drivers decode the `vol_data.json` beside a mount point into a map of strings, so that file has the kubelet's format. The agent's own
//! record is a second file below the pod's `plugins`, where version 0.4.0 finds it too. Earlier versions wrote their record in place of the
//! kubelet's file.
//!
//! Upstream: `pkg/volume/csi/csi_util.go`.

use std::io;
use std::path::{Path, PathBuf};

use node_core::removal;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use sha2::{Digest, Sha256};

use crate::kubelet_dir::KubeletDir;

/// The directory below the kubelet's `plugins` directory that holds the volumes of CSI drivers. Below a pod's directory, the same name is
/// written `kubernetes.io~csi`.
const PLUGIN: &str = "kubernetes.io/csi";
const POD_PLUGIN: &str = "kubernetes.io~csi";
/// The name of the directory in which version 0.4.0 keeps the links to all block devices of a pod. After a rollback, that version creates
/// the links there again.
const LINKS_OF_0_4: &str = "xebec.io~block";
const FILE: &str = "vol_data.json";

/// The stored data of a volume that a driver has published to a pod, or has staged.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(super) struct VolumeData {
    /// The name of the PersistentVolume, or the name in the pod for an inline volume.
    #[serde(rename = "specVolID")]
    pub(super) spec_name: String,
    #[serde(rename = "volumeHandle")]
    pub(super) handle: String,
    #[serde(rename = "driverName")]
    pub(super) driver: String,
    /// The name of the VolumeAttachment; empty if the volume needs no attaching.
    #[serde(rename = "attachmentID")]
    pub(super) attachment: String,
    pub(super) node_name: String,
    /// The SELinux label in the mount option `context`, or an empty string if the volume is mounted without one.
    #[serde(rename = "seLinuxMountContext", skip_serializing_if = "String::is_empty")]
    pub(super) selinux_label: String,
    /// The volume's name in the pod's spec. This field, and those declared after it, are not part of the kubelet's `vol_data.json`.
    pub(super) volume: String,
    /// Whether `selinux_label` was chosen while the feature gate `SELinuxMount` was on.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(super) selinux_mount_gate: bool,
    /// The name of the volume's claim, in the pod's namespace.
    pub(super) claim: String,
    /// Whether pods get the volume as a block device.
    pub(super) block: bool,
    pub(super) read_only: bool,
    /// The id of the group that owns the volume's files, from the PersistentVolume's annotation `pv.beta.kubernetes.io/gid`.
    pub(super) group: Option<i64>,
    /// Whether the driver has staged the volume.
    pub(super) staged: bool,
    /// Whether the volume is published to the pod.
    pub(super) published: bool,
    /// Whether the volume is published at the path that the kubelet's in-tree plugin uses, instead of the path of a CSI volume. Xebec 0.3.0
    /// and earlier published `local` and `nfs` volumes at the CSI path, and such a volume stays there until its pod ends.
    pub(super) in_tree: bool,
}

impl VolumeData {
    /// The volume's name in the status of nodes, which is unique in the cluster.
    pub(super) fn unique_name(&self) -> String {
        format!("{PLUGIN}/{}^{}", self.driver, self.handle)
    }

    /// Returns whether a CSI driver mounts the volume as a file system. Such a driver may read the file `vol_data.json` beside the mount
    /// point.
    pub(super) fn is_csi_mount(&self) -> bool {
        !self.block && !self.in_tree
    }

    /// Returns the JSON that describes a published CSI volume, in the form in which the kubelet writes it beside the volume's mount point
    /// in a pod's directory.
    fn as_published(&self) -> Value {
        self.with_selinux_label(json!({
            "specVolID": self.spec_name,
            "volumeHandle": self.handle,
            "driverName": self.driver,
            "nodeName": self.node_name,
            "attachmentID": self.attachment,
            "volumeLifecycleMode": if self.claim.is_empty() { "Ephemeral" } else { "Persistent" },
        }))
    }

    /// Returns, as JSON, the part of the volume's metadata that is needed to unstage its file system.
    fn as_staged(&self) -> Value {
        self.with_selinux_label(json!({
            "specVolID": self.spec_name,
            "volumeHandle": self.handle,
            "driverName": self.driver,
            "attachmentID": self.attachment,
        }))
    }

    fn with_selinux_label(&self, mut data: Value) -> Value {
        if !self.selinux_label.is_empty() {
            data["seLinuxMountContext"] = json!(self.selinux_label);
        }
        data
    }

    /// Returns the driver's name in a form that can be a directory name. The slash in the names of in-tree plugins is replaced with `~`.
    fn escaped_driver(&self) -> String {
        self.driver.replace('/', "~")
    }

    /// Returns the name of the subdirectory of a pod's `volumeDevices` in which the kubelet keeps volumes of this type.
    fn pod_plugin(&self) -> String {
        if self.driver.contains('/') { self.escaped_driver() } else { POD_PLUGIN.into() }
    }
}

/// The paths of the volumes that drivers provide.
#[derive(Debug, Clone)]
pub struct VolumePaths {
    kubelet_dir: KubeletDir,
    pods: PathBuf,
    plugins: PathBuf,
}

impl VolumePaths {
    pub fn new(kubelet_dir: &KubeletDir) -> VolumePaths {
        VolumePaths {
            kubelet_dir: kubelet_dir.clone(),
            pods: kubelet_dir.pods(),
            plugins: kubelet_dir.plugins().join(PLUGIN),
        }
    }

    /// Returns the path at which a volume is published for a pod: a mounted directory, or a device.
    pub(super) fn target(&self, pod_uid: &str, volume_data: &VolumeData) -> PathBuf {
        if volume_data.block {
            let published = self.plugins.join("volumeDevices/publish");
            return published.join(&volume_data.spec_name).join(pod_uid);
        }
        if volume_data.in_tree {
            let volumes = self.pods.join(pod_uid).join("volumes");
            return volumes.join(volume_data.escaped_driver()).join(&volume_data.spec_name);
        }
        self.of_pod(pod_uid, volume_data).join("mount")
    }

    /// Returns the path at which the CSI driver stages the volume.
    pub(super) fn staging(&self, volume_data: &VolumeData) -> PathBuf {
        if volume_data.block {
            return self.plugins.join("volumeDevices/staging").join(&volume_data.spec_name);
        }
        self.of_volume(volume_data).join("globalmount")
    }

    /// Returns the directory, below the pod's directory, in which the metadata (`VolumeData`) of a volume that is published to the pod is
    /// stored.
    fn of_pod(&self, pod_uid: &str, volume_data: &VolumeData) -> PathBuf {
        // Backup tools expect exactly one `volumes/*/NAME` for a directory, and one `volumeDevices/*/NAME` for a device.
        let kind = if volume_data.in_tree { "plugins" } else { "volumes" };
        let pod = self.pods.join(pod_uid).join(kind);
        pod.join(POD_PLUGIN).join(&volume_data.spec_name)
    }

    /// Returns the directory in which the agent keeps its own metadata about a CSI volume that is mounted for a pod. It is below `plugins`
    /// in the pod's directory.
    fn of_record(&self, pod_uid: &str, volume_data: &VolumeData) -> PathBuf {
        let plugin = self.pods.join(pod_uid).join("plugins").join(POD_PLUGIN);
        plugin.join(&volume_data.spec_name)
    }

    /// Returns the directory that holds the metadata file of a staged volume.
    fn of_volume(&self, volume_data: &VolumeData) -> PathBuf {
        if volume_data.block {
            let device = self.plugins.join("volumeDevices").join(&volume_data.spec_name);
            return device.join("data");
        }
        let handle = hex::encode(Sha256::digest(volume_data.handle.as_bytes()));
        self.plugins.join(volume_data.escaped_driver()).join(handle)
    }

    pub(super) fn write_published(&self, pod_uid: &str, volume_data: &VolumeData) -> io::Result<()> {
        let directory = self.of_pod(pod_uid, volume_data);
        if volume_data.is_csi_mount() {
            write(&self.of_record(pod_uid, volume_data), volume_data)?;
            return write(&directory, &volume_data.as_published());
        }
        write(&directory, volume_data)?;
        if volume_data.block {
            self.link_device(pod_uid, volume_data)?;
        }
        Ok(())
    }

    fn device_entry(&self, pod_uid: &str, plugin: &str, volume_data: &VolumeData) -> PathBuf {
        let devices = self.pods.join(pod_uid).join("volumeDevices");
        devices.join(plugin).join(&volume_data.spec_name)
    }

    fn device_link(&self, pod_uid: &str, volume_data: &VolumeData) -> PathBuf {
        self.device_entry(pod_uid, &volume_data.pod_plugin(), volume_data)
    }

    /// Creates the symbolic link to a block volume's device in the pod's directory. It first removes what older versions left there: the
    /// link that version 0.4.0 put at another path, and the volume data that versions up to 0.3.0 kept in place of a link.
    fn link_device(&self, pod_uid: &str, volume_data: &VolumeData) -> io::Result<()> {
        let link = self.device_link(pod_uid, volume_data);
        for plugin in [LINKS_OF_0_4, POD_PLUGIN] {
            let former = self.device_entry(pod_uid, plugin, volume_data);
            if former != link {
                removal::remove_tree(&former)?;
            }
        }
        link.parent().map_or(Ok(()), std::fs::create_dir_all)?;
        let device = self.target(pod_uid, volume_data);
        let device = self.kubelet_dir.as_pods_see(&device);
        if link.read_link().is_ok_and(|found| found == device) {
            return Ok(());
        }
        removal::remove_tree(&link)?;
        std::os::unix::fs::symlink(device, link)
    }

    pub(super) fn write_staged(&self, volume_data: &VolumeData) -> io::Result<()> {
        let directory = self.of_volume(volume_data);
        if volume_data.block { write(&directory, volume_data) } else { write(&directory, &volume_data.as_staged()) }
    }

    /// Removes the leftovers of a volume that the pod no longer has. Directories are removed only if they are empty.
    pub(super) fn forget_published(&self, pod_uid: &str, volume_data: &VolumeData) -> io::Result<()> {
        remove_empty(&self.target(pod_uid, volume_data))?;
        missing_is_fine(std::fs::remove_file(self.device_link(pod_uid, volume_data)))?;
        for directory in [self.of_pod(pod_uid, volume_data), self.of_record(pod_uid, volume_data)] {
            missing_is_fine(std::fs::remove_file(directory.join(FILE)))?;
            // Files that somebody has put beside the mount point go with the pod's directory.
            let _ = std::fs::remove_dir(directory);
        }
        Ok(())
    }

    /// Removes the leftovers of a volume that is no longer staged. Directories are removed only if they are empty.
    pub(super) fn forget_staged(&self, volume_data: &VolumeData) -> io::Result<()> {
        remove_empty(&self.staging(volume_data))?;
        let directory = self.of_volume(volume_data);
        missing_is_fine(std::fs::remove_file(directory.join(FILE)))?;
        remove_empty(&directory)?;
        if volume_data.block {
            let _ = directory.parent().map(std::fs::remove_dir);
            let published = self.plugins.join("volumeDevices/publish");
            let _ = std::fs::remove_dir(published.join(&volume_data.spec_name));
        }
        Ok(())
    }

    /// Reads from disk the stored data about each volume of each pod, and returns it together with the pod's UID. If a volume has two
    /// records on disk, both are returned, and the newer one comes later in the list.
    pub(super) fn published(&self) -> Vec<(String, VolumeData)> {
        let mut found = Vec::new();
        for pod in entries(&self.pods) {
            let uid = pod.file_name().unwrap_or_default().to_string_lossy();
            for kind in ["plugins", "volumes", "volumeDevices"] {
                let volumes = entries(&pod.join(kind).join(POD_PLUGIN));
                let notes = volumes.iter().filter_map(|volume| read(volume));
                let notes = notes.filter(|volume_data| !volume_data.volume.is_empty());
                found.extend(notes.map(|volume_data| (uid.to_string(), volume_data)));
            }
        }
        found
    }

    /// Reads the metadata files of all volumes that are staged on this node.
    pub(super) fn staged(&self) -> Vec<VolumeData> {
        let drivers = entries(&self.plugins);
        let paths = drivers.iter().flat_map(|driver| entries(driver));
        // A device's volume data file is one directory deeper.
        let notes = paths.filter_map(|dir| read(&dir).or_else(|| read(&dir.join("data"))));
        notes.collect()
    }
}

fn entries(directory: &Path) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(directory).into_iter().flatten().flatten();
    entries.map(|entry| entry.path()).collect()
}

fn read(directory: &Path) -> Option<VolumeData> {
    let text = std::fs::read_to_string(directory.join(FILE)).ok()?;
    let volume_data = serde_json::from_str(&text);
    let warn = |error: &serde_json::Error| {
        tracing::warn!(%error, path = %directory.display(), "failed to read volume data");
    };
    volume_data.inspect_err(warn).ok()
}

/// Writes a volume's data file atomically, so that a reader finds either the old file or the new one.
fn write(directory: &Path, volume_data: &impl Serialize) -> io::Result<()> {
    std::fs::create_dir_all(directory)?;
    let fresh = directory.join(".vol_data.json");
    std::fs::write(&fresh, serde_json::to_vec(volume_data)?)?;
    std::fs::rename(fresh, directory.join(FILE))
}

fn remove_empty(path: &Path) -> io::Result<()> {
    // `rmdir` comes first, because it fails at a mount point without touching what is mounted there, which may hang.
    let removed = match std::fs::remove_dir(path) {
        Err(error) if error.kind() == io::ErrorKind::NotADirectory => match std::fs::symlink_metadata(path) {
            Ok(about) if about.len() == 0 => std::fs::remove_file(path),
            Ok(_) => Err(io::ErrorKind::DirectoryNotEmpty.into()),
            Err(error) => Err(error),
        },
        removed => removed,
    };
    missing_is_fine(removed).map_err(|error| io::Error::new(error.kind(), format!("{}: {error}", path.display())))
}

fn missing_is_fine(result: io::Result<()>) -> io::Result<()> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        result => result,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn saved_volume_data_is_read_back_and_its_removal_leaves_no_files() {
        let directory = tempfile::tempdir().expect("a directory");
        let paths = VolumePaths::new(&KubeletDir::at(directory.path()));
        for (driver, block) in [("disks.example", false), ("disks.example", true), (crate::claims::LOCAL_PATH, false)] {
            let volume_data = VolumeData {
                spec_name: "pvc-1".into(),
                handle: "disk/1".into(),
                driver: driver.into(),
                volume: "data".into(),
                block,
                ..VolumeData::default()
            };
            paths.write_published("uid", &volume_data).expect("written");
            paths.write_staged(&volume_data).expect("written");
            std::fs::create_dir_all(paths.staging(&volume_data)).expect("made");
            assert_eq!(paths.published(), [("uid".into(), volume_data.clone())]);
            let staged: Vec<_> = paths.staged().iter().map(|one| paths.staging(one)).collect();
            assert_eq!(staged, [paths.staging(&volume_data)]);
            let target = paths.target("uid", &volume_data);
            std::fs::create_dir_all(target.join("data")).expect("made");
            let kept = paths.forget_published("uid", &volume_data);
            assert!(kept.is_err() && target.join("data").exists());
            std::fs::remove_dir(target.join("data")).expect("removed");
            for _ in 0..2 {
                paths.forget_published("uid", &volume_data).expect("forgotten");
                paths.forget_staged(&volume_data).expect("forgotten");
            }
            assert!(paths.published().is_empty() && paths.staged().is_empty());
        }
        let left = walk(&directory.path().join("plugins"));
        assert!(left.iter().all(|path| path.is_dir()), "{left:?}");
    }

    #[test]
    fn vol_data_json_keeps_the_kubelet_format_also_after_an_upgrade() {
        let directory = tempfile::tempdir().expect("a directory");
        let paths = VolumePaths::new(&KubeletDir::at(directory.path()));
        let of_0_4 = json!({
            "specVolID": "pvc-1", "volumeHandle": "disk/1", "driverName": "disks.example", "attachmentID": "csi-1", "volume": "data",
            "claim": "db", "block": false, "readOnly": true, "group": null, "staged": true, "published": false, "inTree": false,
        });
        let beside = paths.pods.join("uid/volumes/kubernetes.io~csi/pvc-1");
        write(&beside, &of_0_4).expect("written");
        let before = paths.published();
        crate::claims::Records::load(paths.clone());
        assert_eq!(paths.published(), before);
        assert!(before[0].1.read_only);
        paths.write_staged(&before[0].1).expect("written");
        let strings = |directory: &Path| -> std::collections::BTreeMap<String, String> {
            serde_json::from_slice(&std::fs::read(directory.join(FILE)).expect("a file")).expect("strings")
        };
        let keys = "attachmentID driverName nodeName specVolID volumeHandle volumeLifecycleMode";
        assert_eq!(Vec::from_iter(strings(&beside).into_keys()).join(" "), keys);
        assert_eq!(strings(&beside)["volumeLifecycleMode"], "Persistent");
        assert_eq!(strings(&paths.of_volume(&before[0].1))["volumeHandle"], "disk/1");
    }

    #[test]
    fn a_block_volume_has_exactly_one_symlink_at_the_kubelets_path_even_after_an_upgrade() {
        for (driver, plugin) in
            [("disks.example", "kubernetes.io~csi"), (crate::claims::LOCAL_PATH, "kubernetes.io~local-volume")]
        {
            let directory = tempfile::tempdir().expect("a directory");
            let paths = VolumePaths::new(&KubeletDir::at(directory.path()));
            let volume_data = VolumeData {
                spec_name: "pvc-1".into(),
                driver: driver.into(),
                volume: "data".into(),
                block: true,
                ..VolumeData::default()
            };
            let devices = paths.pods.join("uid/volumeDevices");
            write(&devices.join("kubernetes.io~csi/pvc-1"), &volume_data).expect("as 0.3.0");
            std::fs::create_dir(devices.join("xebec.io~block")).expect("made");
            let of_0_4 = devices.join("xebec.io~block/pvc-1");
            std::os::unix::fs::symlink("device", of_0_4).expect("as 0.4.0");
            let link = devices.join(plugin).join("pvc-1");
            for _ in 0..2 {
                crate::claims::Records::load(paths.clone());
                let plugins = entries(&devices);
                let found: Vec<_> = plugins.iter().flat_map(|path| entries(path)).collect();
                assert_eq!(found, std::slice::from_ref(&link));
                assert!(link.is_symlink());
            }
        }
    }

    fn walk(path: &Path) -> Vec<PathBuf> {
        let all = entries(path);
        let below = all.iter().flat_map(|path| walk(path));
        below.chain(all.iter().cloned()).collect()
    }
}
