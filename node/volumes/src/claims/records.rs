//! The records of which pod uses which driver-provided volume, and of which volumes are staged. They are kept in memory, and written to
//! disk before a driver is first called for the volume.
//!
//! This module also decides which volumes the node's status must list as in use. It must not depend on the drivers.
//!
//! Upstream: `pkg/kubelet/volumemanager/cache/actual_state_of_world.go`.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::os::unix::fs::FileTypeExt;
use std::path::{Path, PathBuf};

use jiff::Timestamp;
use k8s_openapi::jiff;
use node_core::mounts;
use parking_lot::Mutex;
use tokio::sync::watch;

use super::volume_data::{VolumeData, VolumePaths};

/// The agent's record of one volume of a pod: whether it may have been published, and when to refresh or expand it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Record {
    pub(super) volume_data: VolumeData,
    /// Whether the driver may have been asked to publish the volume. If so, it must also be asked to unpublish it.
    pub(super) begun: bool,
    /// The time at which the volume must be published again to refresh its content. After a restart of the agent, this time is in the past,
    /// so the refresh is due at once.
    pub(super) refresh_at: Option<Timestamp>,
    /// When to retry expanding the volume.
    pub(super) expand_at: Option<Timestamp>,
}

#[derive(Default)]
struct State {
    /// The record of each volume that a driver provides to a pod, keyed by the pod's uid and the volume's name in the pod.
    pods: BTreeMap<(String, String), Record>,
    /// The staged volumes, keyed by their unique name.
    staged: BTreeMap<String, VolumeData>,
}

/// The actual state: which volumes are staged and published.
pub struct Records {
    pub(super) paths: VolumePaths,
    state: Mutex<State>,
    in_use: watch::Sender<BTreeSet<String>>,
}

impl Records {
    /// Loads the volume records that an earlier run of the agent has left on disk. A volume that is no longer mounted, as after a reboot,
    /// keeps its record, but is marked as not mounted.
    pub fn load(paths: VolumePaths) -> Records {
        let mounted = mounts::below(Path::new("/")).unwrap_or_default();
        let mounted: BTreeSet<PathBuf> = mounted.into_iter().map(|mount| mount.point).collect();
        let mut state = State::default();
        for (uid, mut volume_data) in paths.published() {
            let target = paths.target(&uid, &volume_data);
            volume_data.published &= if volume_data.block {
                std::fs::metadata(&target).is_ok_and(|about| about.file_type().is_block_device())
            } else {
                mounted.contains(&target)
            };
            // A device of version 0.3.0 lacks its link, and a CSI mount of 0.4.0 the kubelet's file.
            if (volume_data.block || volume_data.is_csi_mount())
                && let Err(error) = paths.write_published(&uid, &volume_data)
            {
                tracing::warn!(%error, uid, "failed to update the files of a pod's volume");
            }
            let record = Record { volume_data, begun: true, ..Record::default() };
            let key = (uid, record.volume_data.volume.clone());
            state.pods.insert(key, record);
        }
        for mut volume_data in paths.staged() {
            // Where a pod still has the volume, it is surely staged; elsewhere the driver is asked once more.
            let of_pods = state.pods.values();
            volume_data.staged = of_pods
                .filter(|r| r.volume_data.unique_name() == volume_data.unique_name())
                .any(|r| r.volume_data.published);
            state.staged.insert(volume_data.unique_name(), volume_data);
        }
        let in_use = watch::Sender::new(state.in_use());
        Records { paths, state: Mutex::new(state), in_use }
    }

    /// Returns a receiver of the unique names of the volumes in use, which must not be detached from this node.
    pub(super) fn in_use(&self) -> watch::Receiver<BTreeSet<String>> {
        self.in_use.subscribe()
    }

    pub(super) fn get(&self, pod_uid: &str, volume: &str) -> Option<Record> {
        let key = (pod_uid.to_string(), volume.to_string());
        self.state.lock().pods.get(&key).cloned()
    }

    pub(super) fn of_pod(&self, pod_uid: &str) -> Vec<Record> {
        let state = self.state.lock();
        let own = state.pods.iter().filter(|((uid, _), _)| uid == pod_uid);
        own.map(|(_, record)| record.clone()).collect()
    }

    /// Returns the uids of the pods to which the volume may have been published.
    pub(super) fn users(&self, unique_name: &str) -> Vec<String> {
        let state = self.state.lock();
        let all = state.pods.iter().filter(|(_, record)| record.begun);
        let users = all.filter(|(_, record)| record.volume_data.unique_name() == unique_name);
        users.map(|((uid, _), _)| uid.clone()).collect()
    }

    /// Returns the SELinux label with which the volume `unique_name` may already be mounted for a pod other than `pod_uid`, if that label
    /// differs from `label`.
    pub(super) fn conflicting_label(&self, unique_name: &str, pod_uid: &str, label: &str) -> Option<String> {
        let state = self.state.lock();
        let others = state.pods.iter().filter(|((uid, _), record)| record.begun && uid != pod_uid);
        let mut others = others.map(|(_, record)| &record.volume_data);
        let found = others.find(|data| data.selinux_label != label && data.unique_name() == unique_name);
        found.map(|data| data.selinux_label.clone())
    }

    /// Returns whether the feature gate `SELinuxMount` was enabled when the volume `unique_name` was published for a pod. Returns `None` if
    /// publishing it has not begun for any current pod.
    pub(super) fn selinux_mount_gate(&self, unique_name: &str) -> Option<bool> {
        let state = self.state.lock();
        let mut all = state.pods.values().filter(|record| record.begun);
        let user = all.find(|record| record.volume_data.unique_name() == unique_name);
        user.map(|record| record.volume_data.selinux_mount_gate)
    }

    /// Returns whether the volume is currently published to any pod.
    pub(super) fn is_published(&self, unique_name: &str) -> bool {
        let state = self.state.lock();
        let mut all = state.pods.values().map(|record| &record.volume_data);
        all.any(|data| data.published && data.unique_name() == unique_name)
    }

    /// Stores the record of a pod's volume in memory. If the driver may already have been asked to publish the volume, the record is also
    /// written to disk.
    pub(super) fn put(&self, pod_uid: &str, record: Record) -> io::Result<()> {
        if record.begun {
            self.paths.write_published(pod_uid, &record.volume_data)?;
        }
        let key = (pod_uid.to_string(), record.volume_data.volume.clone());
        self.change(|state| state.pods.insert(key, record));
        Ok(())
    }

    /// Records that a driver is about to be called to mount the volume for the pod. Does nothing and returns false if the pod no longer
    /// needs the volume.
    pub(super) fn begin(&self, pod_uid: &str, record: &mut Record) -> io::Result<bool> {
        let key = (pod_uid.to_string(), record.volume_data.volume.clone());
        record.begun = true;
        let mut state = self.state.lock();
        let Some(known) = state.pods.get_mut(&key) else {
            return Ok(false);
        };
        known.clone_from(record);
        drop(state);
        self.paths.write_published(pod_uid, &record.volume_data)?;
        Ok(true)
    }

    /// Records that the driver has definitely not published the volume, so it need not be asked to unpublish it. The record is kept,
    /// because the pod still needs the volume.
    pub(super) fn undo(&self, pod_uid: &str, record: &mut Record) -> io::Result<()> {
        self.paths.forget_published(pod_uid, &record.volume_data)?;
        record.begun = false;
        self.put(pod_uid, record.clone())
    }

    /// Drops the record of a volume that the pod no longer wants. Returns false, and keeps the record, if a driver may have been called for
    /// it.
    pub(super) fn cancel(&self, pod_uid: &str, volume: &str) -> bool {
        let key = (pod_uid.to_string(), volume.to_string());
        let mut cancelled = false;
        self.change(|state| {
            cancelled = state.pods.get(&key).is_none_or(|record| !record.begun);
            if cancelled {
                state.pods.remove(&key);
            }
        });
        cancelled
    }

    /// Removes the record of a volume that the pod no longer has.
    pub(super) fn remove(&self, pod_uid: &str, record: &Record) -> io::Result<()> {
        if record.begun {
            self.paths.forget_published(pod_uid, &record.volume_data)?;
        }
        let key = (pod_uid.to_string(), record.volume_data.volume.clone());
        self.change(|state| state.pods.remove(&key));
        Ok(())
    }

    /// Returns the data of a volume that a driver has staged or may have staged.
    pub(super) fn staged(&self, unique_name: &str) -> Option<VolumeData> {
        self.state.lock().staged.get(unique_name).cloned()
    }

    /// Returns the unique names of the staged volumes that no pod uses.
    pub(super) fn unused(&self) -> Vec<String> {
        let state = self.state.lock();
        let used = |name: &String| {
            let mut all = state.pods.values();
            all.any(|r| r.begun && r.volume_data.unique_name() == *name)
        };
        let unused = state.staged.keys().filter(|name| !used(name));
        unused.cloned().collect()
    }

    pub(super) fn put_staged(&self, volume_data: VolumeData) -> io::Result<()> {
        self.paths.write_staged(&volume_data)?;
        self.change(|state| state.staged.insert(volume_data.unique_name(), volume_data));
        Ok(())
    }

    /// Marks a volume as unstaged in memory, before the driver is asked to unstage it. A call that fails may still have unstaged the
    /// volume, so the volume must be staged again for the next pod.
    ///
    /// Nothing is written to disk, because a full disk must not keep a volume mounted. After a restart, [`Records::load`] finds out by
    /// itself that the volume may be unstaged.
    pub(super) fn begin_unstage(&self, unique_name: &str) {
        if let Some(volume_data) = self.state.lock().staged.get_mut(unique_name) {
            volume_data.staged = false;
        }
    }

    /// Marks a pod's volume as unpublished, before the driver is called to unpublish it. If the pod needs the volume after all, as after a
    /// cancelled shutdown, it is therefore published again.
    pub(super) fn begin_unpublish(&self, pod_uid: &str, volume: &str) {
        let key = (pod_uid.to_string(), volume.to_string());
        if let Some(record) = self.state.lock().pods.get_mut(&key) {
            record.volume_data.published = false;
        }
    }

    pub(super) fn remove_staged(&self, volume_data: &VolumeData) -> io::Result<()> {
        self.paths.forget_staged(volume_data)?;
        self.change(|state| state.staged.remove(&volume_data.unique_name()));
        Ok(())
    }

    fn change<T>(&self, change: impl FnOnce(&mut State) -> T) {
        let mut state = self.state.lock();
        change(&mut state);
        let now = state.in_use();
        self.in_use.send_if_modified(|before| {
            let differs = *before != now;
            *before = now;
            differs
        });
    }
}

impl State {
    /// Returns the unique names of the volumes in use, counting only volumes that need attaching.
    fn in_use(&self) -> BTreeSet<String> {
        let of_pods = self.pods.values().map(|record| &record.volume_data);
        let all = of_pods.chain(self.staged.values());
        all.filter(|volume_data| !volume_data.attachment.is_empty()).map(VolumeData::unique_name).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kubelet_dir::KubeletDir;

    fn records(kubelet_dir: &KubeletDir) -> Records {
        Records::load(VolumePaths::new(kubelet_dir))
    }

    #[test]
    fn csi_volume_is_in_use_from_when_a_pod_first_needs_it_until_it_is_unstaged() {
        let directory = tempfile::tempdir().expect("a directory");
        let kubelet_dir = KubeletDir::at(directory.path());
        let volume_data = VolumeData {
            spec_name: "pv".into(),
            handle: "h".into(),
            driver: "d".into(),
            attachment: "csi-1".into(),
            volume: "data".into(),
            published: true,
            ..VolumeData::default()
        };
        let name = "kubernetes.io/csi/d^h";
        let found = records(&kubelet_dir);
        let in_use = |records: &Records| {
            let all = records.in_use().borrow().clone();
            all.into_iter().collect::<Vec<_>>()
        };
        let mut record = Record { volume_data: volume_data.clone(), ..Record::default() };
        found.put("uid", record.clone()).expect("noted");
        assert_eq!(in_use(&found), [name]);
        assert!(found.users(name).is_empty() && records(&kubelet_dir).of_pod("uid").is_empty());
        record.begun = true;
        found.put("uid", record.clone()).expect("noted");
        found.put_staged(volume_data.clone()).expect("noted");
        assert_eq!(found.users(name), ["uid"]);
        let later = records(&kubelet_dir);
        let again = later.get("uid", "data").expect("it was written down");
        assert!(again.begun && !again.volume_data.published, "it is not mounted");
        assert_eq!((in_use(&later), later.unused()), (vec![name.into()], vec![]));
        later.remove("uid", &again).expect("removed");
        assert_eq!((in_use(&later), later.unused()), (vec![name.into()], vec![name.into()]));
        let staged = later.staged(name).expect("it may be staged");
        later.remove_staged(&staged).expect("removed");
        assert!(in_use(&later).is_empty() && in_use(&records(&kubelet_dir)).is_empty());
    }
}
