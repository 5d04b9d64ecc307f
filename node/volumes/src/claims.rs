//! Volumes that drivers provide: resolved from a pod's claim, attached, staged once on the node, published for each pod, and unpublished.
//!
//! Operations on one volume are serialized. A call to a driver runs to completion even if the pod ends meanwhile, and is recorded before it
//! begins, so it is always known what to unpublish. A driver that hangs blocks only the pods that use it.
//!
//! Upstream: `pkg/kubelet/volumemanager/reconciler`, `pkg/volume/util/operationexecutor`.

mod attached;
mod expansion;
mod policy;
mod publish;
mod records;
mod source;
mod unpublish;
mod usage;
mod volume_data;
mod volume_to_mount;

use std::collections::HashMap;
use std::sync::Arc;

use features::{Features, Gate};
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::{Node, PersistentVolumeClaim, Pod, Secret, SecretReference, Volume};
use k8s_openapi::api::storage::v1::CSIDriver;
use k8s_openapi::jiff;
use kube::Api;
use kube::runtime::reflector::{ObjectRef, Store};
use node_core::events::Recorder;
use node_core::path_calls::PathCalls;
use node_core::spec;
use parking_lot::Mutex;
use tokio::sync::watch;

use super::driver::{Context, Drivers, Usage};
use super::{Failure, OperationError, Ready, Tokens, host_path, selinux};
use crate::request::Request;
use policy::Policy;
use publish::MountOperation;
use records::Record;
use source::Source;
use volume_data::VolumeData;
use volume_to_mount::{HostPathVolume, ResolvedVolume, VolumeToMount, claims_read_only, find};

pub(super) use records::Records;
pub(super) use source::{LOCAL_PATH, NFS};
pub use usage::Published;
pub(super) use volume_data::VolumePaths;

/// The retry delay after a driver failed a call for a running pod's volume.
const RETRY: SignedDuration = SignedDuration::from_secs(30);

/// Mounts and unmounts the volumes that drivers provide.
pub(super) struct Claims {
    pub(super) client: kube::Client,
    pub(super) recorder: Recorder,
    pub(super) tokens: Arc<Tokens>,
    /// This node's object, as it was last seen.
    pub(super) node: watch::Receiver<Arc<Node>>,
    pub(super) drivers: Arc<Drivers>,
    /// The CSIDriver objects.
    pub(super) policies: Store<CSIDriver>,
    pub(super) records: Records,
    /// The content of the host's SELinux file `lxc_contexts`, which defines the contexts for containers. It is `None` if this node does not
    /// give containers SELinux labels.
    pub(super) selinux_contexts: Option<String>,
    /// The `hostPath` PersistentVolumes that have been read from the API, keyed by the pod's uid and the volume's name in that pod.
    pub(super) host_paths: Mutex<HashMap<(String, String), HostPathVolume>>,
    pub(super) locks: VolumeLocks,
    pub(super) usage_cache: PathCalls<Usage>,
    pub features: Features,
}

/// One lock for each volume, held during an operation on it.
#[derive(Default)]
pub(super) struct VolumeLocks(Mutex<HashMap<String, Arc<tokio::sync::Mutex<()>>>>);

impl VolumeLocks {
    fn of(&self, unique_name: &str) -> Arc<tokio::sync::Mutex<()>> {
        let mut all = self.0.lock();
        all.retain(|_, lock| Arc::strong_count(lock) > 1);
        all.entry(unique_name.into()).or_default().clone()
    }
}

/// Sets up a volume that a driver provides, or reconciles it if the pod already has it.
pub(super) async fn set_up(request: Request<'_>) -> Result<Ready, Failure> {
    let claims = &request.volumes.claims;
    let (pod, volume) = (request.pod, request.volume);
    let claim = spec::claim_name(pod, volume);
    let claim = claim.and_then(|name| request.sources.claims.get(&name).cloned());
    let record = claims.records.get(spec::uid(pod), &volume.name);
    let mut ready = match record.filter(|record| record.volume_data.published) {
        Some(record) => claims.reconcile(pod, volume, claim, record).await,
        None => claims.mount_volume(pod, volume, claim).await?,
    };
    ready.read_only |= claims_read_only(volume);
    Ok(ready)
}

async fn check_host_path(pod: &Pod, volume: &Volume, found: HostPathVolume) -> Result<Ready, Failure> {
    Ok(Ready {
        group: found.group,
        persistent_volume: Some(found.name),
        path: host_path::checked(pod, volume, found.source).await?,
        keeps_labels: true,
        ..Ready::default()
    })
}

impl Claims {
    /// Returns whether the pod's volume with this name is currently provided by a driver.
    pub(super) fn has(&self, pod_uid: &str, volume: &str) -> bool {
        let record = self.records.get(pod_uid, volume);
        record.is_some_and(|record| record.volume_data.published)
    }

    /// Mounts a volume that the pod does not have yet.
    async fn mount_volume(
        self: &Arc<Self>,
        pod: &Pod,
        volume: &Volume,
        claim: Option<Arc<PersistentVolumeClaim>>,
    ) -> Result<Ready, Failure> {
        let key = (spec::uid(pod).to_owned(), volume.name.clone());
        let known = self.host_paths.lock().get(&key).cloned();
        if let Some(known) = known {
            return check_host_path(pod, volume, known).await;
        }
        let node = self.node.borrow().clone();
        let to_mount = match find(&self.client, pod, volume, claim, &node).await? {
            ResolvedVolume::Driver(to_mount) => *to_mount,
            ResolvedVolume::HostPath(found) => {
                self.host_paths.lock().insert(key, found.clone());
                return check_host_path(pod, volume, found).await;
            }
        };
        let policy = self.policy(&to_mount.source).await?;
        if to_mount.source.is_plugin && !to_mount.block {
            let allowed = policy.allows(&to_mount.source.driver, to_mount.claim.is_none());
            let step = "kubernetes.io/csi: mounter.SetupAt failed to check volume lifecycle mode";
            allowed.map_err(|why| to_mount.failed("MountVolume.SetUp", format!("{step}: {why}")))?;
        }
        let earlier = self.records.get(spec::uid(pod), &volume.name);
        let earlier = earlier.filter(|record| record.begun);
        let mut record = Record {
            volume_data: self.volume_data(&to_mount),
            // What an earlier try may have left is the driver's to clean up, whatever comes of this one.
            begun: earlier.is_some(),
            ..Record::default()
        };
        let data = &mut record.volume_data;
        match &earlier {
            // The volume may still be mounted with that label, also for other pods.
            Some(Record { volume_data, .. }) => {
                data.selinux_label.clone_from(&volume_data.selinux_label);
                data.selinux_mount_gate = volume_data.selinux_mount_gate;
            }
            None => self.choose_selinux_label(pod, &to_mount, &policy, data)?,
        }
        record.volume_data.in_tree &= earlier.is_none_or(|record| record.volume_data.in_tree);
        let must_attach = policy.attach && to_mount.claim.is_some();
        if must_attach {
            record.volume_data.attachment = source::attachment(&to_mount.source, &self.node_name());
        }
        let saved = self.records.put(spec::uid(pod), record.clone());
        saved.map_err(|error| to_mount.failed("MountVolume.SetUp", error))?;
        let publish_context = if must_attach { self.attached(&record.volume_data).await? } else { Context::new() };
        let work = MountOperation { claims: self.clone(), pod: pod.clone(), to_mount, policy, publish_context, record };
        let record = tokio::spawn(work.run()).await??;
        Ok(self.ready(pod, &record))
    }

    /// Brings a driver's volume that is already mounted for the pod up to date, for example by expanding it. The volume counts as ready
    /// even if the driver fails now, so that a running pod continues.
    async fn reconcile(
        self: &Arc<Self>,
        pod: &Pod,
        volume: &Volume,
        claim: Option<Arc<PersistentVolumeClaim>>,
        record: Record,
    ) -> Ready {
        let now = Timestamp::now();
        let driver = self.policies.get(&ObjectRef::new(&record.volume_data.driver));
        let requires_republish = driver.is_some_and(|d| d.spec.requires_republish == Some(true));
        let expands = claim.as_deref().is_some_and(expansion::is_requested);
        // What nobody wants any more wakes nobody.
        let record = Record {
            refresh_at: record.refresh_at.filter(|_| requires_republish),
            expand_at: record.expand_at.filter(|_| expands),
            ..record
        };
        let has_come = |at: Option<Timestamp>| at.is_none_or(|at| at <= now);
        let is_due = requires_republish && has_come(record.refresh_at);
        let may_expand = expands && has_come(record.expand_at);
        if !is_due && !may_expand {
            return self.ready(pod, &record);
        }
        match self.renew(pod, volume, claim, &record, is_due).await {
            Ok(record) => self.ready(pod, &record),
            Err(failure) => {
                let error = failure.into_error(&volume.name);
                self.recorder.warning(pod, None, error.reason, error.message);
                let later = Record {
                    refresh_at: requires_republish.then(|| now + RETRY),
                    expand_at: expands.then(|| now + RETRY),
                    ..record
                };
                // In memory it is always recorded.
                let _ = self.records.put(spec::uid(pod), later.clone());
                self.ready(pod, &later)
            }
        }
    }

    async fn renew(
        self: &Arc<Self>,
        pod: &Pod,
        volume: &Volume,
        claim: Option<Arc<PersistentVolumeClaim>>,
        record: &Record,
        publish: bool,
    ) -> Result<Record, Failure> {
        let node = self.node.borrow().clone();
        let ResolvedVolume::Driver(to_mount) = find(&self.client, pod, volume, claim, &node).await? else {
            return Ok(record.clone());
        };
        let publish_context = match record.volume_data.attachment.as_str() {
            "" => Context::new(),
            attachment => self.attachment(attachment, &record.volume_data.spec_name).await?,
        };
        let work = MountOperation {
            claims: self.clone(),
            pod: pod.clone(),
            policy: self.policy(&to_mount.source).await?,
            to_mount: *to_mount,
            publish_context,
            record: record.clone(),
        };
        tokio::spawn(work.renew(publish)).await?
    }

    fn ready(&self, pod: &Pod, record: &Record) -> Ready {
        Ready {
            path: self.records.paths.target(spec::uid(pod), &record.volume_data),
            // It becomes part of a path, so it must not come from the claim, which a tenant can replace.
            persistent_volume: (!record.volume_data.claim.is_empty()).then(|| record.volume_data.spec_name.clone()),
            is_device: record.volume_data.block,
            read_only: record.volume_data.read_only,
            keeps_labels: record.volume_data.read_only
                || record.volume_data.driver == NFS
                || !record.volume_data.selinux_label.is_empty(),
            group: record.volume_data.group,
            refresh_at: [record.refresh_at, record.expand_at].into_iter().flatten().min(),
        }
    }

    fn volume_data(&self, to_mount: &VolumeToMount) -> VolumeData {
        VolumeData {
            spec_name: to_mount.spec_name.clone(),
            handle: to_mount.source.handle.clone(),
            driver: to_mount.source.driver.clone(),
            node_name: self.node_name(),
            volume: to_mount.volume.clone(),
            claim: to_mount.claim.as_ref().and_then(|claim| claim.metadata.name.clone()).unwrap_or_default(),
            block: to_mount.block,
            in_tree: !to_mount.source.is_plugin && !to_mount.block,
            read_only: to_mount.read_only,
            group: to_mount.group,
            ..VolumeData::default()
        }
    }

    /// Sets the SELinux label with which to mount the volume for the pod, if it is mounted with one.
    fn choose_selinux_label(
        &self,
        pod: &Pod,
        to_mount: &VolumeToMount,
        policy: &Policy,
        data: &mut VolumeData,
    ) -> Result<(), Failure> {
        let is_supported = policy.selinux_mount && to_mount.claim.is_some();
        let Some(contexts) = self.selinux_contexts.as_deref().filter(|_| is_supported) else {
            return Ok(());
        };
        // The cluster's version changes without a drain. A volume that is in use keeps its gate, or else the next pod of a rolling update
        // would get another label, and wait for the pod that it replaces.
        let in_use = self.records.selinux_mount_gate(&data.unique_name());
        data.selinux_mount_gate = in_use.unwrap_or_else(|| self.features.enabled(Gate::SELinuxMount));
        let features = self.features.with(Gate::SELinuxMount, data.selinux_mount_gate);
        let label = selinux::mount_label(pod, &to_mount.volume, &to_mount.modes, contexts, features);
        data.selinux_label = label.map_err(|why| to_mount.rejected(&why.to_string()))?;
        Ok(())
    }

    fn node_name(&self) -> String {
        let node = self.node.borrow();
        node.metadata.name.clone().unwrap_or_default()
    }

    /// Returns the settings from the driver's CSIDriver object, or the defaults if it has none. For an external driver, it first waits
    /// until the CSIDriver objects have been listed.
    async fn policy(&self, source: &Source) -> Result<Policy, Failure> {
        // The agent's own drivers wait for no master.
        if !source.is_plugin || source.driver == super::LOCAL {
            return Ok(Policy::new(None, source));
        }
        let known = self.policies.wait_until_ready().await;
        known.map_err(|_| OperationError::ShuttingDown)?;
        let object = self.policies.get(&ObjectRef::new(&source.driver));
        Ok(Policy::new(object.as_deref(), source))
    }

    /// Reads the data of a Secret that is passed to a driver. `field` names the reference in error messages.
    async fn secret(
        &self,
        field: &'static str,
        reference: Option<&SecretReference>,
    ) -> Result<Context, OperationError> {
        let Some(reference) = reference else {
            return Ok(Context::new());
        };
        let name = reference.name.as_deref().unwrap_or_default();
        let namespace = reference.namespace.as_deref().unwrap_or_default();
        let secrets: Api<Secret> = Api::namespaced(self.client.clone(), namespace);
        let secret = secrets.get(name).await.map_err(|error| OperationError::DriverSecret {
            field,
            namespace: namespace.into(),
            name: name.into(),
            source: Box::new(error),
        })?;
        let data = secret.data.unwrap_or_default().into_iter();
        Ok(data.map(|(key, value)| (key, String::from_utf8_lossy(&value.0).into_owned())).collect())
    }
}

#[cfg(test)]
mod tests;
