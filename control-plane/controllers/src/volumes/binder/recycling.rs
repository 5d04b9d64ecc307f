//! The deprecated reclaim policy `Recycle`: a pod deletes the files of a released volume, which then becomes available again.

use std::sync::Arc;

use api_client::storage::{self, BY_CLAIM};
use api_client::{DeleteOptions, ObjectKey, is_not_found};
use k8s_openapi::api::core::v1::{
    Affinity, Container, HostPathVolumeSource, NodeAffinity, PersistentVolume, Pod, PodSpec, Volume, VolumeMount,
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

use super::Binder;
use super::claim::VolumeEvent;
use crate::error::{Error, Outcome};
use crate::support::{Meta, is_controlled_by, owner_reference, phase};
use crate::volumes::uses_volumes;

const NAMESPACE: &str = "default";
const PREFIX: &str = "recycler-for-";
const IMAGE: &str = "registry.k8s.io/build-image/debian-base:bookworm-v1.0.6";
const SCRIPT: &str = "test -e /scrub && find /scrub -mindepth 1 -delete && test -z \"$(ls -A /scrub)\" || exit 1";
/// The number of seconds that a volume recycler pod may run (`activeDeadlineSeconds`) for each GiB of the volume.
const SECONDS_PER_GIB: i64 = 30;
const GIB: i64 = 1 << 30;
const REASON: &str = "VolumeFailedRecycle";

/// Returns the name of the volume that the pod recycles, if it is a recycler pod.
pub(super) fn volume_of(pod: &Pod) -> Option<&str> {
    let name = pod.name().strip_prefix(PREFIX);
    name.filter(|_| pod.namespace() == NAMESPACE)
}

#[derive(Debug, PartialEq, Eq)]
enum Progress {
    Running,
    Done,
    Failed(String),
    /// The recycler pod was created by another party, or for an earlier claim of the volume. Its result therefore does not show that the
    /// volume's current files were deleted.
    Foreign,
}

impl Binder {
    pub(super) async fn recycle(&self, volume: &Arc<PersistentVolume>) -> Outcome {
        let Some(wanted) = recycler(volume) else {
            let message = "No recycler plugin found for the volume!";
            return self.fail(volume, &VolumeEvent::warning(REASON, message)).await;
        };
        let key = ObjectKey::new(NAMESPACE, wanted.name());
        let Some(pod) = self.pods.get(&key) else {
            self.check_unused(volume)?;
            self.check_unchanged(volume).await?;
            self.context.client.create(key.namespace(), &wanted).await?;
            return Ok(());
        };
        let progress = progress(&pod, &wanted, volume);
        if progress == Progress::Running {
            return Ok(());
        }
        let options = DeleteOptions { uid: pod.metadata.uid.clone(), ..DeleteOptions::default() };
        let client = &self.context.client;
        match client.delete::<Pod>(key.namespace(), &key.name, &options).await {
            Err(status) if !is_not_found(&status) => return Err(status.into()),
            _ => {}
        }
        match progress {
            // The pod's deletion makes room for the next one.
            Progress::Running | Progress::Foreign => Ok(()),
            Progress::Done => {
                self.record(volume, &VolumeEvent::normal("VolumeRecycled", "Volume recycled"));
                self.unbind(volume).await
            }
            Progress::Failed(why) => {
                let message = format!("Recycle failed: failed to recycle volume: {why}");
                self.fail(volume, &VolumeEvent::warning(REASON, message.clone())).await?;
                Err(Error::NotReady(message))
            }
        }
    }

    /// Fails if a pod still uses the volume. Files are not deleted under a running pod, even if its claim is gone.
    fn check_unused(&self, volume: &Arc<PersistentVolume>) -> Outcome {
        let claim = storage::claim_key(volume).unwrap_or_default();
        let pods = self.pods.by_index(BY_CLAIM, &claim.to_string());
        let names = users(&pods, self.claims.get(&claim).is_some());
        if names.is_empty() {
            return Ok(());
        }
        let message = format!("Volume is used by pods: {}", names.join(","));
        self.record(volume, &VolumeEvent::normal(REASON, message.clone()));
        Err(Error::NotReady(message))
    }

    /// Fails if the PersistentVolume in the API has changed since the informer's copy `volume`. The recycler then does not delete the
    /// volume's files, because a user may have just decided to keep them.
    async fn check_unchanged(&self, volume: &PersistentVolume) -> Outcome {
        let client = &self.context.client;
        let now = client.get::<PersistentVolume>(None, volume.name()).await?;
        if now.metadata.resource_version == volume.metadata.resource_version {
            return Ok(());
        }
        let message = format!("volume {} has changed", volume.name());
        Err(Error::NotReady(message))
    }
}

/// Returns the keys of the pods that still use a released volume. `pods` are the pods that name the volume's former claim.
///
/// The result is empty if a claim of that name exists (`claim_exists`). The pods then use that claim instead, and may be waiting for this
/// volume to become available.
fn users(pods: &[Arc<Pod>], claim_exists: bool) -> Vec<String> {
    let users = pods.iter().filter(|pod| !claim_exists && uses_volumes(pod));
    users.map(|pod| ObjectKey::of(pod.as_ref()).to_string()).collect()
}

fn progress(pod: &Pod, wanted: &Pod, volume: &PersistentVolume) -> Progress {
    let status = volume.status.as_ref();
    let released = status.and_then(|s| s.last_phase_transition_time.as_ref());
    let is_of_now = phase(pod) != "Succeeded" || released.is_none_or(|time| time.0 <= pod.created());
    if !is_controlled_by(pod, volume) || !does_the_same(pod, wanted) || !is_of_now {
        return Progress::Foreign;
    }
    match phase(pod) {
        _ if pod.is_deleting() => Progress::Running,
        "Succeeded" => Progress::Done,
        "Failed" => {
            let message = pod.status.as_ref().and_then(|s| s.message.clone());
            let message = message.filter(|text| !text.is_empty());
            Progress::Failed(message.unwrap_or_else(|| "pod failed, pod.Status.Message unknown".into()))
        }
        _ => Progress::Running,
    }
}

/// Returns whether the existing volume recycler `pod` runs the same program on the same files as the pod `wanted`. Other fields are
/// ignored, because the API server has filled in their defaults.
fn does_the_same(pod: &Pod, wanted: &Pod) -> bool {
    let work = |pod: &Pod| {
        let spec = pod.spec.as_ref()?;
        let container = spec.containers.first()?;
        let volumes = spec.volumes.iter().flatten();
        let volumes_and_paths = volumes.map(|volume| {
            let path = volume.host_path.as_ref().map(|source| source.path.clone());
            (path, volume.nfs.clone())
        });
        let (image, args) = (container.image.clone(), container.args.clone());
        Some((spec.containers.len(), image, args, volumes_and_paths.collect::<Vec<_>>()))
    };
    work(pod) == work(wanted)
}

/// Builds the recycler pod for a volume, or returns `None` if the volume's type cannot be recycled.
fn recycler(volume: &PersistentVolume) -> Option<Pod> {
    let spec = volume.spec.as_ref()?;
    let (least_seconds, host_path, nfs) = match (&spec.host_path, &spec.nfs) {
        (Some(source), _) => {
            let path = source.path.clone();
            (60, Some(HostPathVolumeSource { path, type_: None }), None)
        }
        (None, Some(source)) => (300, None, Some(source.clone())),
        (None, None) => return None,
    };
    // On any other node the same path may be another volume's.
    let required = spec.node_affinity.as_ref().and_then(|a| a.required.clone());
    let affinity = required.map(|nodes| Affinity {
        node_affinity: Some(NodeAffinity {
            required_during_scheduling_ignored_during_execution: Some(nodes),
            ..NodeAffinity::default()
        }),
        ..Affinity::default()
    });
    let size = storage::capacity(volume).value();
    let scrub = Container {
        name: "pv-recycler".into(),
        image: Some(IMAGE.into()),
        command: Some(vec!["/bin/sh".into()]),
        args: Some(vec!["-c".into(), SCRIPT.into()]),
        volume_mounts: Some(vec![VolumeMount {
            name: "vol".into(),
            mount_path: "/scrub".into(),
            ..VolumeMount::default()
        }]),
        ..Container::default()
    };
    Some(Pod {
        metadata: ObjectMeta {
            name: Some(format!("{PREFIX}{}", volume.name())),
            namespace: Some(NAMESPACE.into()),
            owner_references: Some(vec![owner_reference(volume)]),
            ..ObjectMeta::default()
        },
        spec: Some(PodSpec {
            active_deadline_seconds: Some(least_seconds.max(size / GIB * SECONDS_PER_GIB)),
            affinity,
            automount_service_account_token: Some(false),
            restart_policy: Some("Never".into()),
            containers: vec![scrub],
            volumes: Some(vec![Volume { name: "vol".into(), host_path, nfs, ..Volume::default() }]),
            ..PodSpec::default()
        }),
        status: None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    fn volume(mut spec: Value) -> PersistentVolume {
        spec["capacity"] = json!({"storage": "4Gi"});
        let volume = json!({"metadata": {"name": "v", "uid": "u"}, "spec": spec,
            "status": {"phase": "Released", "lastPhaseTransitionTime": "2026-01-01T00:01:00Z"}});
        serde_json::from_value(volume).expect("a volume")
    }

    #[test]
    fn only_host_path_and_nfs_volumes_can_be_recycled() {
        let seconds = |source: Value| {
            let spec = recycler(&volume(source))?.spec?;
            spec.active_deadline_seconds
        };
        assert_eq!(seconds(json!({"hostPath": {"path": "/a"}})), Some(120));
        let share = json!({"nfs": {"server": "s", "path": "/"}});
        assert_eq!(seconds(share), Some(300));
        assert_eq!(seconds(json!({"local": {"path": "/a"}})), None);
    }

    #[test]
    fn the_recycler_pod_has_the_node_affinity_of_its_volume() {
        let term = json!({"matchExpressions": [{"key": "host", "operator": "In", "values": ["n1"]}]});
        let nodes = json!({"nodeSelectorTerms": [term]});
        let spec = json!({"hostPath": {"path": "/a"}, "nodeAffinity": {"required": nodes}});
        let pod = serde_json::to_value(recycler(&volume(spec))).expect("JSON");
        let chosen = "/spec/affinity/nodeAffinity/requiredDuringSchedulingIgnoredDuringExecution";
        assert_eq!(pod.pointer(chosen), Some(&nodes));
    }

    #[test]
    fn a_volume_counts_as_recycled_only_when_its_own_recycler_pod_has_succeeded() {
        let volume = volume(json!({"hostPath": {"path": "/a"}}));
        let wanted = recycler(&volume).expect("a pod");
        let check = |change: Value, expect: Progress| {
            let mut pod = serde_json::to_value(&wanted).expect("JSON");
            pod["metadata"]["creationTimestamp"] = json!("2026-01-01T00:01:00Z");
            pod["status"] = json!({});
            for (pointer, value) in change.as_object().expect("an object") {
                *pod.pointer_mut(pointer).expect(pointer) = value.clone();
            }
            let pod = serde_json::from_value(pod).expect("a pod");
            assert_eq!(progress(&pod, &wanted, &volume), expect, "{change}");
        };
        let done = || json!({"/status": {"phase": "Succeeded"}});
        let with = |pointer: &str, value: Value| {
            let mut change = done();
            change[pointer] = value;
            change
        };
        check(json!({}), Progress::Running);
        check(done(), Progress::Done);
        let failed = json!({"/status": {"phase": "Failed", "message": "too slow"}});
        check(failed, Progress::Failed("too slow".into()));
        let early = json!("2026-01-01T00:00:00Z");
        check(with("/metadata/creationTimestamp", early), Progress::Foreign);
        let other = "/metadata/ownerReferences/0/uid";
        check(with(other, json!("x")), Progress::Foreign);
        let path = "/spec/volumes/0/hostPath/path";
        check(with(path, json!("/b")), Progress::Foreign);
        let args = "/spec/containers/0/args/1";
        check(with(args, json!("true")), Progress::Foreign);
    }

    #[test]
    fn volume_recycling_waits_only_for_active_pods_that_use_the_deleted_claim() {
        let deleted = Some("2026-01-01T00:00:00Z");
        for (phase, deleted, claim_exists, expect) in [
            ("Running", None, false, "ns/p"),
            ("Pending", None, false, "ns/p"),
            ("Succeeded", None, false, ""),
            ("Pending", deleted, false, ""),
            ("Pending", None, true, ""),
        ] {
            let pod = json!({"metadata": {"namespace": "ns", "name": "p", "deletionTimestamp": deleted}, "status": {"phase": phase}});
            let pod: Pod = serde_json::from_value(pod).expect("a pod");
            let found = users(&[Arc::new(pod)], claim_exists).join(",");
            assert_eq!(found, expect, "{phase} {deleted:?} {claim_exists}");
        }
    }
}
