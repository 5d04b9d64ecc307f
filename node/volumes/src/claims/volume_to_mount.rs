//! Resolves a pod's volume that a driver provides: finds its claim and its PersistentVolume, and derives the mount settings from them. It
//! does no I/O other than requests to the API.
//!
//! Upstream: `pkg/kubelet/volumemanager/populator`.

use std::sync::Arc;

use corev1_helpers::selector_matches_node;
use k8s_openapi::api::core::v1::{HostPathVolumeSource, Node, PersistentVolume, PersistentVolumeClaim, Pod, Volume};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use kube::Api;
use node_core::{api, spec};

use super::source;
use super::source::Source;
use crate::driver::{AccessMode, AccessType, VolumeUse};
use crate::{FAILED_MOUNT, Failure, OperationError};

/// The finalizer that delays the deletion of a claim while pods use it.
const PROTECTION: &str = "kubernetes.io/pvc-protection";

/// The annotation on a PersistentVolume that names the group of its files.
const GROUP: &str = "pv.beta.kubernetes.io/gid";

/// The annotation on PersistentVolumes of in-tree types that is the older form of `mountOptions`, and that takes precedence over it.
const MOUNT_OPTIONS: &str = "volume.beta.kubernetes.io/mount-options";

/// A pod's resolved volume that a driver is to mount.
#[derive(Clone)]
pub(super) struct VolumeToMount {
    /// The volume's name in the pod.
    pub(super) volume: String,
    /// The volume's name in messages and directories: the PersistentVolume's name, or the name in the pod's spec for an inline volume.
    pub(super) spec_name: String,
    pub(super) source: Source,
    pub(super) block: bool,
    pub(super) options: Vec<String>,
    pub(super) modes: Vec<AccessMode>,
    pub(super) read_only: bool,
    /// The id of the group that owns the PersistentVolume's files, from the volume's annotation. Containers need to be in this group.
    pub(super) group: Option<i64>,
    /// The capacity of the PersistentVolume.
    pub(super) capacity: Option<Quantity>,
    /// The volume's claim; `None` for an inline volume that the pod defines itself.
    pub(super) claim: Option<Arc<PersistentVolumeClaim>>,
}

/// The reason why a pod cannot use its PersistentVolumeClaim yet. The messages are the same as the kubelet's.
#[derive(Debug, thiserror::Error)]
enum ClaimError {
    #[error("failed to fetch PVC from API server: persistentvolumeclaims \"{0}\" not found")]
    NotFound(String),
    #[error("PVC is being deleted")]
    BeingDeleted,
    #[error("PVC is not bound")]
    NotBound,
    #[error("PVC has empty pvc.Spec.VolumeName")]
    NoVolumeName,
    #[error("PVC {namespace}/{claim} was not created for pod {namespace}/{pod} (pod is not owner)")]
    NotOwner { namespace: String, claim: String, pod: String },
    #[error("failed to fetch PV {volume} from API server: {}", api::message(source))]
    FetchVolume { volume: String, source: Box<kube::Error> },
    #[error("found PV object {0} but it has a nil pv.Spec.ClaimRef indicating it is not yet bound to the claim")]
    NoClaimRef(String),
    #[error(
        "found PV object {volume} but its pv.Spec.ClaimRef.UID {bound_uid} does not point to claim.UID {claim_uid}"
    )]
    OtherClaim { volume: String, bound_uid: String, claim_uid: String },
}

/// A pod's volume after its claim and PersistentVolume, if it has any, have been looked up. It is either mounted by a driver, or is a
/// `hostPath` PersistentVolume.
pub(super) enum ResolvedVolume {
    Driver(Box<VolumeToMount>),
    HostPath(HostPathVolume),
}

/// A PersistentVolume of the type `hostPath`. It needs no driver, since the agent only checks its path.
#[derive(Clone)]
pub(crate) struct HostPathVolume {
    pub(super) name: String,
    pub(super) source: HostPathVolumeSource,
    pub(super) group: Option<i64>,
}

/// Whether the pod asks for read-only access to the volume's claim.
pub(super) fn claims_read_only(volume: &Volume) -> bool {
    let source = volume.persistent_volume_claim.as_ref();
    source.is_some_and(|source| source.read_only == Some(true))
}

impl VolumeToMount {
    /// Returns the failure of a mount `step`, with a message in the format of the kubelet's Events.
    pub(super) fn failed(&self, step: &str, why: impl std::fmt::Display) -> Failure {
        failed(step, &self.spec_name, why)
    }

    /// Returns the failure for a volume that cannot be provided in the way that the pod requests.
    pub(super) fn rejected(&self, why: &str) -> Failure {
        not_found(&self.volume, why)
    }

    /// Returns the description of the volume that is passed to the volume driver. `group` is the group id with which the driver is to mount
    /// it. The caller adds the secrets and the publish context from the driver's controller.
    pub(super) fn volume_use(&self, group: Option<i64>) -> VolumeUse {
        let mount = || AccessType::Mount { fs_type: self.source.fs_type.clone(), flags: self.options.clone(), group };
        VolumeUse {
            handle: self.source.handle.clone(),
            access_type: if self.block { AccessType::Block } else { mount() },
            mode: self.modes.first().copied().unwrap_or(AccessMode::ReadWriteOnce),
            context: self.source.context.clone(),
            publish_context: Default::default(),
            secrets: Default::default(),
        }
    }
}

pub(super) fn failed(step: &str, volume: &str, why: impl std::fmt::Display) -> Failure {
    Failure::Other {
        reason: if step.starts_with("MapVolume") { "FailedMapVolume" } else { FAILED_MOUNT },
        message: format!("{step} failed for volume \"{volume}\" : {why}"),
    }
}

/// Returns the failure for a volume that cannot be resolved yet, with a message in the format of the kubelet's Events.
fn not_found(volume: &str, why: &str) -> Failure {
    Failure::Other {
        reason: FAILED_MOUNT,
        message: format!(
            "Unable to attach or mount volumes: unmounted volumes=[{volume}], unattached volumes=[], failed to process \
             volumes=[{volume}]: {why}"
        ),
    }
}

/// Resolves a pod's volume to its source. `claim` is the claim that the volume names, if that exists.
pub(super) async fn find(
    client: &kube::Client,
    pod: &Pod,
    volume: &Volume,
    claim: Option<Arc<PersistentVolumeClaim>>,
    node: &Node,
) -> Result<ResolvedVolume, Failure> {
    let Some(name) = spec::claim_name(pod, volume) else {
        return inline(pod, volume);
    };
    let namespace = spec::namespace(pod);
    let unready = |why: ClaimError| {
        let why = format!("error processing PVC {namespace}/{name}: {why}");
        not_found(&volume.name, &why)
    };
    let claim = claim.ok_or_else(|| unready(ClaimError::NotFound(name.clone())))?;
    check_claim(pod, volume, &claim).map_err(unready)?;
    let bound = claim.spec.as_ref().and_then(|s| s.volume_name.clone());
    let bound = bound.unwrap_or_default();
    let volumes: Api<PersistentVolume> = Api::all(client.clone());
    let persistent = volumes
        .get(&bound)
        .await
        .map_err(|error| unready(ClaimError::FetchVolume { volume: bound.clone(), source: Box::new(error) }))?;
    check_volume(&bound, &persistent, &claim).map_err(unready)?;
    let affinity = persistent.spec.as_ref().and_then(|s| s.node_affinity.as_ref());
    let required = affinity.and_then(|affinity| affinity.required.as_ref());
    if required.is_some_and(|required| !selector_matches_node(required, node)) {
        let why = "no matching NodeSelectorTerms";
        return Err(failed("MountVolume.NodeAffinity check", &bound, why));
    }
    persistent_source(pod, volume, persistent, claim)
}

/// Resolves an inline volume, which is defined in the pod's own spec.
fn inline(pod: &Pod, volume: &Volume) -> Result<ResolvedVolume, Failure> {
    let source = source::inline(spec::uid(pod), spec::namespace(pod), volume);
    let source = source.ok_or(OperationError::NoPlugin)?;
    let read_only = volume.csi.as_ref().and_then(|s| s.read_only);
    let read_only = read_only.or(volume.nfs.as_ref().and_then(|s| s.read_only));
    Ok(ResolvedVolume::Driver(Box::new(VolumeToMount {
        volume: volume.name.clone(),
        spec_name: volume.name.clone(),
        source,
        block: false,
        options: Vec::new(),
        modes: vec![AccessMode::ReadWriteOnce],
        read_only: read_only == Some(true),
        group: None,
        capacity: None,
        claim: None,
    })))
}

/// Returns an error if the pod cannot use the claim yet.
fn check_claim(pod: &Pod, volume: &Volume, claim: &PersistentVolumeClaim) -> Result<(), ClaimError> {
    let metadata = &claim.metadata;
    let mut finalizers = metadata.finalizers.iter().flatten();
    if metadata.deletion_timestamp.is_some() && !finalizers.any(|f| f == PROTECTION) {
        return Err(ClaimError::BeingDeleted);
    }
    let phase = claim.status.as_ref().and_then(|s| s.phase.as_deref());
    if phase != Some("Bound") {
        return Err(ClaimError::NotBound);
    }
    let bound = claim.spec.as_ref().and_then(|s| s.volume_name.as_deref());
    if bound.unwrap_or_default().is_empty() {
        return Err(ClaimError::NoVolumeName);
    }
    let mut owners = metadata.owner_references.iter().flatten();
    let is_own = |o: &k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference| {
        o.controller == Some(true) && o.uid == spec::uid(pod)
    };
    if volume.ephemeral.is_some() && !owners.any(is_own) {
        return Err(ClaimError::NotOwner {
            namespace: spec::namespace(pod).into(),
            claim: metadata.name.clone().unwrap_or_default(),
            pod: spec::name(pod).into(),
        });
    }
    Ok(())
}

/// Returns an error if the PersistentVolume does not belong to the claim.
fn check_volume(name: &str, volume: &PersistentVolume, claim: &PersistentVolumeClaim) -> Result<(), ClaimError> {
    let owner = volume.spec.as_ref().and_then(|s| s.claim_ref.as_ref());
    let Some(owner) = owner else {
        return Err(ClaimError::NoClaimRef(name.into()));
    };
    if owner.uid == claim.metadata.uid {
        return Ok(());
    }
    let uid = |uid: &Option<String>| uid.clone().unwrap_or_default();
    Err(ClaimError::OtherClaim { volume: name.into(), bound_uid: uid(&owner.uid), claim_uid: uid(&claim.metadata.uid) })
}

fn persistent_source(
    pod: &Pod,
    volume: &Volume,
    persistent: PersistentVolume,
    claim: Arc<PersistentVolumeClaim>,
) -> Result<ResolvedVolume, Failure> {
    let annotations = persistent.metadata.annotations.unwrap_or_default();
    let group = annotations.get(GROUP).and_then(|gid| gid.parse().ok());
    let spec_name = persistent.metadata.name.unwrap_or_default();
    let spec = persistent.spec.unwrap_or_default();
    // Volumes of a pod that name the same claim share one mount.
    let name = spec::claim_name(pod, volume);
    let writes = |other: &Volume| spec::claim_name(pod, other) == name && !claims_read_only(other);
    let read_only = claims_read_only(volume) && !spec::volumes(pod).iter().any(writes);
    let block = spec.volume_mode.as_deref() == Some("Block");
    check_use(pod, &volume.name, block)?;
    if let Some(source) = spec.host_path {
        return Ok(ResolvedVolume::HostPath(HostPathVolume { name: spec_name, source, group }));
    }
    let step = "MountVolume.FindPluginBySpec";
    let source = source::persistent(&spec);
    let source = source.ok_or_else(|| failed(step, &spec_name, "no volume plugin matched"))?;
    let options = annotations.get(MOUNT_OPTIONS).filter(|_| !source.is_plugin);
    let options = options.map(|list| list.split(',').map(str::to_owned).collect());
    Ok(ResolvedVolume::Driver(Box::new(VolumeToMount {
        volume: volume.name.clone(),
        spec_name,
        source,
        block,
        options: options.or(spec.mount_options).unwrap_or_default(),
        modes: spec.access_modes.iter().flatten().filter_map(|mode| access_mode(mode)).collect(),
        read_only,
        group,
        capacity: spec.capacity.and_then(|c| c.get("storage").cloned()),
        claim: Some(claim),
    })))
}

fn access_mode(name: &str) -> Option<AccessMode> {
    Some(match name {
        "ReadWriteOnce" => AccessMode::ReadWriteOnce,
        "ReadOnlyMany" => AccessMode::ReadOnlyMany,
        "ReadWriteMany" => AccessMode::ReadWriteMany,
        "ReadWriteOncePod" => AccessMode::ReadWriteOncePod,
        _ => return None,
    })
}

/// Returns an error unless containers use a file system volume in `volumeMounts`, and a block volume in `volumeDevices`.
fn check_use(pod: &Pod, volume: &str, block: bool) -> Result<(), Failure> {
    let wrong = |mode: &str, field: &str| {
        let why = format!("volume {volume} has volumeMode {mode}, but is specified in {field}");
        Err(not_found(volume, &why))
    };
    for container in spec::every_container(pod) {
        let mut mounts = container.volume_mounts.iter().flatten();
        let mut devices = container.volume_devices.iter().flatten();
        if block && mounts.any(|mount| mount.name == volume) {
            return wrong("Block", "volumeMounts");
        }
        if !block && devices.any(|device| device.name == volume) {
            return wrong("Filesystem", "volumeDevices");
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn object<T: serde::de::DeserializeOwned>(value: Value) -> T {
        serde_json::from_value(value).expect("an object")
    }

    #[test]
    fn pod_can_use_only_a_bound_claim_and_must_own_the_claim_of_its_ephemeral_volume() {
        let pod: Pod = object(json!({"metadata": {"namespace": "ns", "name": "p", "uid": "u"}}));
        let check = |volume: Value, claim: Value, expect: &str| {
            let (volume, claim) = (object(volume), object(claim));
            let found = check_claim(&pod, &volume, &claim).err().map(|e| e.to_string()).unwrap_or_default();
            assert_eq!(found, expect);
        };
        let named = json!({"name": "v", "persistentVolumeClaim": {"claimName": "c"}});
        let made = json!({"name": "v", "ephemeral": {}});
        let bound = |metadata: Value| {
            let (spec, status) = (json!({"volumeName": "pv"}), json!({"phase": "Bound"}));
            json!({"metadata": metadata, "spec": spec, "status": status})
        };
        check(named.clone(), json!({"metadata": {}}), "PVC is not bound");
        check(named.clone(), bound(json!({})), "");
        let deleted = json!({"deletionTimestamp": "2026-01-01T00:00:00Z"});
        check(named.clone(), bound(deleted.clone()), "PVC is being deleted");
        let mut protected = deleted;
        protected["finalizers"] = json!([PROTECTION]);
        check(named, bound(protected), "");
        let foreign = "PVC ns/p-v was not created for pod ns/p (pod is not owner)";
        check(made.clone(), bound(json!({"name": "p-v"})), foreign);
        let owner = json!({"apiVersion": "v1", "kind": "Pod", "name": "p", "uid": "u", "controller": true});
        check(made, bound(json!({"name": "p-v", "ownerReferences": [owner]})), "");
    }

    #[test]
    fn volume_mode_must_match_its_use_as_a_mount_or_device() {
        let check = |container: Value, block: bool, expect: bool| {
            let pod = object(json!({"spec": {"containers": [container]}}));
            assert_eq!(check_use(&pod, "v", block).is_ok(), expect);
        };
        let mount = json!({"name": "c", "volumeMounts": [{"name": "v", "mountPath": "/v"}]});
        let device = json!({"name": "c", "volumeDevices": [{"name": "v", "devicePath": "/dev/v"}]});
        check(mount.clone(), false, true);
        check(mount, true, false);
        check(device.clone(), true, true);
        check(device, false, false);
    }
}
