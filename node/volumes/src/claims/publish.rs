//! The driver calls that give a volume to a pod: staging, publishing, applying the pod's `fsGroup`, and the calls that must be repeated
//! later.
//!
//! Upstream: `pkg/volume/csi/csi_mounter.go`.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use k8s_openapi::jiff;
use node_core::spec;
use node_runtime::cri::describe;
use serde_json::json;
use tonic::{Code, Status};

use super::policy::Policy;
use super::records::Record;
use super::volume_to_mount::VolumeToMount;
use super::{Claims, LOCAL_PATH, expansion};
use crate::driver::{AccessMode, Capabilities, Context, Driver, Target, VolumeUse};
use crate::{Failure, OperationError, blocking, ownership};

/// The interval at which a volume is published again for a driver that requests it, as with the kubelet.
const REPUBLISH: SignedDuration = SignedDuration::from_mins(1);
const TOKENS: &str = "csi.storage.k8s.io/serviceAccount.tokens";

/// The operation that mounts one volume for one pod.
pub(super) struct MountOperation {
    pub(super) claims: Arc<Claims>,
    pub(super) pod: Pod,
    pub(super) to_mount: VolumeToMount,
    pub(super) policy: Policy,
    pub(super) publish_context: Context,
    pub(super) record: Record,
}

/// Returns whether an error is final, so that the driver has surely stopped working on the call. After any other error the operation may
/// still be in progress.
pub(super) fn is_final(status: &Status) -> bool {
    !matches!(
        status.code(),
        Code::Cancelled | Code::DeadlineExceeded | Code::Unavailable | Code::ResourceExhausted | Code::Aborted
    )
}

impl MountOperation {
    /// Returns the names of the staging step and the publishing step, as they appear in the kubelet's Events.
    fn steps(&self) -> (&'static str, &'static str) {
        if self.to_mount.block {
            ("MapVolume.SetUpDevice", "MapVolume.MapPodDevice")
        } else if self.to_mount.claim.is_none() {
            // Nothing is staged for it.
            ("MountVolume.SetUp", "MountVolume.SetUp")
        } else {
            ("MountVolume.MountDevice", "MountVolume.SetUp")
        }
    }

    fn driver(&self, step: &str) -> Result<Arc<dyn Driver>, Failure> {
        let name = &self.to_mount.source.driver;
        let driver = self.claims.drivers.get(name);
        driver.ok_or_else(|| {
            let who = match step {
                "MountVolume.SetUp" => "mounter.SetUpAt failed to get CSI client",
                "MountVolume.MountDevice" => "attacher.MountDevice failed to create newCsiDriverClient",
                "MapVolume.SetUpDevice" => "blockMapper.SetUpDevice failed to get CSI client",
                _ => "blockMapper.MapPodDevice failed to get CSI client",
            };
            let why =
                format!("kubernetes.io/csi: {who}: driver name {name} not found in the list of registered CSI drivers");
            self.to_mount.failed(step, why)
        })
    }

    /// Stages and publishes the volume for the pod, and returns its record.
    pub(super) async fn run(mut self) -> Result<Record, Failure> {
        let (staging_step, step) = self.steps();
        let (name, uid) = (self.record.volume_data.unique_name(), spec::uid(&self.pod).to_string());
        let lock = self.claims.locks.of(&name);
        let _guard = lock.lock().await;
        let mut users = self.claims.records.users(&name).into_iter();
        if self.to_mount.modes == [AccessMode::ReadWriteOncePod] && users.any(|user| user != uid) {
            let why = "volume uses the ReadWriteOncePod access mode and is already in use by another pod";
            return Err(self.to_mount.failed("MountVolume.SetUp", why));
        }
        self.resolve_selinux_conflict(&name).await?;
        let driver = self.driver(staging_step)?;
        let capabilities = driver.capabilities().await;
        let capabilities = capabilities.map_err(|e| self.to_mount.failed(staging_step, describe(&e)))?;
        let staging = self.stage(&*driver, capabilities).await?;
        let is_first_call = !self.record.begun;
        let begun = self.claims.records.begin(&uid, &mut self.record);
        if !begun.map_err(|error| self.to_mount.failed(step, error))? {
            // Nobody else may have the volume now.
            self.claims.release(name);
            return Err(OperationError::PodTerminated.into());
        }
        self.publish(&*driver, capabilities, staging, is_first_call).await?;
        self.apply_fs_group(capabilities).await?;
        let expand_at = self.expand(&*driver, capabilities).await?;
        self.saved(expand_at)
    }

    /// Fails if another pod uses the volume with a different SELinux label, since all mounts of a file system share one label. If no pod
    /// does, but the volume is staged with a different label, this unstages the volume. The caller must hold the volume's lock.
    async fn resolve_selinux_conflict(&self, unique_name: &str) -> Result<(), Failure> {
        let (records, label) = (&self.claims.records, &self.record.volume_data.selinux_label);
        if let Some(other) = records.conflicting_label(unique_name, spec::uid(&self.pod), label) {
            let volume = &self.to_mount.spec_name;
            let why = format!("conflicting SELinux labels of volume {volume}: {other:?} and {label:?}");
            return Err(self.to_mount.rejected(&why));
        }
        let staged = records.staged(unique_name);
        if staged.is_some_and(|staged| staged.selinux_label != *label) {
            let unstaged = self.claims.unstage_locked(unique_name).await;
            unstaged.map_err(|why| self.to_mount.failed(self.steps().0, why))?;
        }
        Ok(())
    }

    /// Refreshes a volume that is already published to the pod. Publishes the volume again if `publish` is true, and expands it if needed.
    /// Returns the volume's updated record.
    pub(super) async fn renew(mut self, publish: bool) -> Result<Record, Failure> {
        let step = self.steps().1;
        let lock = self.claims.locks.of(&self.record.volume_data.unique_name());
        let _guard = lock.lock().await;
        let uid = spec::uid(&self.pod);
        let Some(record) = self.claims.records.get(uid, &self.to_mount.volume) else {
            return Ok(self.record);
        };
        self.record = record;
        let driver = self.driver(step)?;
        let capabilities = driver.capabilities().await;
        let capabilities = capabilities.map_err(|e| self.to_mount.failed(step, describe(&e)))?;
        if publish {
            let paths = &self.claims.records.paths;
            let is_staged = capabilities.stage && self.to_mount.claim.is_some();
            let staging = is_staged.then(|| paths.staging(&self.record.volume_data));
            self.publish(&*driver, capabilities, staging, false).await?;
        }
        let expand_at = self.expand(&*driver, capabilities).await?;
        self.saved(expand_at)
    }

    /// Saves the record of the published volume, with the times at which it must be republished or expanded.
    fn saved(mut self, expand_at: Option<Timestamp>) -> Result<Record, Failure> {
        self.record.volume_data.published = true;
        self.record.refresh_at = self.policy.republish.then(|| Timestamp::now() + REPUBLISH);
        self.record.expand_at = expand_at;
        let uid = spec::uid(&self.pod);
        let saved = self.claims.records.put(uid, self.record.clone());
        saved.map_err(|error| self.to_mount.failed("MountVolume.SetUp", error))?;
        Ok(self.record)
    }

    fn group(&self) -> Option<i64> {
        spec::security_context(&self.pod).and_then(|context| context.fs_group)
    }

    /// Returns the volume's parameters that are passed to the driver for both staging and publishing.
    fn volume_use(&self, capabilities: Capabilities) -> VolumeUse {
        let group = self.group().filter(|_| capabilities.mount_group);
        let mut volume = self.to_mount.volume_use(group);
        volume.publish_context.clone_from(&self.publish_context);
        if self.to_mount.read_only && self.to_mount.source.driver == LOCAL_PATH {
            volume.add_flag("ro".into());
        }
        let label = &self.record.volume_data.selinux_label;
        if !label.is_empty() {
            // The label comes from the pod, and may contain commas and quotes.
            volume.add_flag(format!("context={label:?}"));
        }
        volume
    }

    /// Stages the volume on this node if the driver supports staging, and returns the staging path.
    async fn stage(&self, driver: &dyn Driver, capabilities: Capabilities) -> Result<Option<PathBuf>, Failure> {
        if !capabilities.stage || self.to_mount.claim.is_none() {
            return Ok(None);
        }
        let step = self.steps().0;
        let records = &self.claims.records;
        let staging = records.paths.staging(&self.record.volume_data);
        let known = records.staged(&self.record.volume_data.unique_name());
        if known.as_ref().is_some_and(|volume_data| volume_data.staged) {
            return Ok(Some(staging));
        }
        let mut volume = self.volume_use(capabilities);
        let reference = self.to_mount.source.secrets.stage.as_ref();
        let secrets = self.claims.secret("NodeStageSecretRef", reference).await;
        volume.secrets = secrets.map_err(|why| self.to_mount.failed(step, why))?;
        let mut volume_data = self.record.volume_data.clone();
        let saved = records.put_staged(volume_data.clone());
        saved.map_err(|error| self.to_mount.failed(step, error))?;
        let directory = staging.clone();
        // What an earlier try has mounted there may hang.
        let made = blocking(move || std::fs::create_dir_all(directory).map_err(Into::into));
        made.await.map_err(|why| self.to_mount.failed(step, why))?;
        if let Err(status) = driver.stage(&volume, &staging).await {
            // What an earlier try may have left is the driver's to clean up.
            if known.is_none() && is_final(&status) {
                let _ = records.remove_staged(&volume_data);
            }
            return Err(self.to_mount.failed(step, describe(&status)));
        }
        volume_data.staged = true;
        let saved = records.put_staged(volume_data);
        saved.map_err(|error| self.to_mount.failed(step, error))?;
        Ok(Some(staging))
    }

    async fn publish(
        &mut self,
        driver: &dyn Driver,
        capabilities: Capabilities,
        staging: Option<PathBuf>,
        is_first_call: bool,
    ) -> Result<(), Failure> {
        let step = self.steps().1;
        let uid = spec::uid(&self.pod).to_string();
        let volume = self.published_use(capabilities).await;
        let volume = volume.map_err(|why| self.to_mount.failed(step, why))?;
        let target = Target {
            staging,
            path: self.claims.records.paths.target(&uid, &self.record.volume_data),
            read_only: self.to_mount.read_only,
        };
        let path = target.path.clone();
        let parent = blocking(move || Ok(path.parent().map_or(Ok(()), std::fs::create_dir_all)?));
        parent.await.map_err(|error| self.to_mount.failed(step, error))?;
        let Err(status) = driver.publish(&volume, &target).await else {
            return Ok(());
        };
        // What an earlier call has left, also before a reboot, must still be unpublished.
        if is_first_call && is_final(&status) {
            let _ = self.claims.records.undo(&uid, &mut self.record);
        }
        Err(self.to_mount.failed(step, describe(&status)))
    }

    /// Builds the parameters of the call that asks the driver to publish the volume. They include the volume's secrets, and the information
    /// about the pod that the driver asks for.
    async fn published_use(&self, capabilities: Capabilities) -> Result<VolumeUse, OperationError> {
        let mut volume = self.volume_use(capabilities);
        let reference = self.to_mount.source.secrets.publish.as_ref();
        volume.secrets = self.claims.secret("NodePublishSecretRef", reference).await?;
        let is_ephemeral = self.to_mount.claim.is_none();
        let about_pod = self.policy.pod_info(&self.pod, is_ephemeral);
        volume.context.extend(about_pod);
        if self.policy.tokens.is_empty() {
            return Ok(volume);
        }
        let mut tokens = BTreeMap::new();
        for request in &self.policy.tokens {
            let (audience, seconds) = (&request.audience, request.expiration_seconds);
            let token = self.claims.tokens.plain(&self.pod, audience, seconds).await?;
            let (text, expires) = token;
            let token = json!({"token": text, "expirationTimestamp": Time(expires)});
            tokens.insert(audience.clone(), token);
        }
        let into = if self.policy.tokens_in_secrets { &mut volume.secrets } else { &mut volume.context };
        into.insert(TOKENS.into(), json!(tokens).to_string());
        Ok(volume)
    }

    async fn apply_fs_group(&self, capabilities: Capabilities) -> Result<(), Failure> {
        let to_mount = &self.to_mount;
        let Some(group) = self.group() else {
            return Ok(());
        };
        // A second pod must not take the files of a `local` volume from the group of the first.
        let name = self.record.volume_data.unique_name();
        let is_shared = to_mount.source.driver == LOCAL_PATH && self.claims.records.is_published(&name);
        if to_mount.block
            || is_shared
            || to_mount.read_only
            || capabilities.mount_group
            || !self.policy.applies_fs_group(&to_mount.source.fs_type, &to_mount.modes)
        {
            return Ok(());
        }
        let context = spec::security_context(&self.pod);
        let policy = context.and_then(|c| c.fs_group_change_policy.as_deref());
        let only_if_needed = policy == Some("OnRootMismatch");
        let uid = spec::uid(&self.pod);
        let path = self.claims.records.paths.target(uid, &self.record.volume_data);
        let given = blocking(move || ownership::set_volume_ownership(&path, group, only_if_needed).map_err(Into::into));
        given.await.map_err(|why| {
            let handle = &to_mount.source.handle;
            let why = format!("applyFSGroup failed for vol {handle}: {why}");
            to_mount.failed("MountVolume.SetUp", why)
        })
    }

    /// Expands the volume if its claim requests that. If that is impossible now, returns when to retry.
    async fn expand(&self, driver: &dyn Driver, capabilities: Capabilities) -> Result<Option<Timestamp>, Failure> {
        let claim = self.to_mount.claim.as_deref();
        match claim.filter(|claim| expansion::is_requested(claim)) {
            Some(claim) => expansion::expand(self, claim, driver, capabilities).await,
            None => Ok(None),
        }
    }
}
