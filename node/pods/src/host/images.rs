//! Pulls the images that a container needs: the image that it runs, and the images that it mounts as volumes.

use dyn_async::dyn_async;
use features::{Features, KubernetesVersion};
use k8s_cri::v1 as cri;
use k8s_openapi::api::core::v1::{Pod, ServiceAccount};
use k8s_openapi::jiff::{SignedDuration, Timestamp};
use node_core::fieldref::quote;
use node_core::objects::Sources;
use node_core::{metrics, spec};
use node_runtime::images::node_credentials::{ApiError, ServiceAccounts};
use node_runtime::images::pull::{ImageRequest, Pull, PullBackoff};
use node_volumes::ImageVolume;

use super::HostLauncher;
use crate::interfaces::{Launch, Pulled, StartError};
use crate::kuberuntime::image_reference;
use crate::kuberuntime::mounts::Images;

/// The delay after the first failed image pull; later failures follow the backoff.
const PULL_RETRY: SignedDuration = SignedDuration::from_secs(2);

#[dyn_async]
impl ServiceAccounts for HostLauncher {
    async fn get(&self, namespace: &str, name: &str) -> Result<ServiceAccount, ApiError> {
        let accounts = kube::Api::<ServiceAccount>::namespaced(self.client.clone(), namespace);
        Ok(accounts.get(name).await?)
    }

    async fn token(&self, pod: &Pod, audience: &str) -> Result<String, ApiError> {
        Ok(self.volumes.volumes.token(pod, audience).await?)
    }
}

/// Returns whether the Event about missing image pull Secrets is recorded only after a failed pull, as it is since Kubernetes 1.37.
/// Otherwise it is recorded at each start of a container.
fn warns_after_failed_pulls(features: Features) -> bool {
    features.since(KubernetesVersion::V1_37)
}

impl HostLauncher {
    pub(super) async fn pull_all(&self, launch: &Launch<'_>, backoff: &mut PullBackoff) -> Result<Pulled, StartError> {
        let (pod, container) = (launch.pod, launch.container);
        let sources = self.volumes.sources.get(pod).await.map_err(StartError::config)?;
        if !warns_after_failed_pulls(self.config.features) {
            self.warn_of_missing_secrets(pod, &sources);
        }
        let mut pulled = Pulled::default();
        for volume in spec::volumes(pod) {
            let is_mounted = container.volume_mounts.iter().flatten().any(|m| m.name == volume.name);
            let Some(asked) = volume.image.as_ref().filter(|_| is_mounted) else {
                continue;
            };
            let request = ImageRequest {
                image: asked.reference.as_deref().unwrap_or_default(),
                policy: asked.pull_policy.as_deref().unwrap_or_default(),
                container: None,
            };
            let image = self.pull_one(launch, request, &sources, backoff).await?;
            pulled.volumes.insert(volume.name.clone(), (request.image.into(), image));
        }
        let request = ImageRequest::by_container(container);
        pulled.image = self.pull_one(launch, request, &sources, backoff).await?;
        Ok(pulled)
    }

    fn warn_of_missing_secrets(&self, pod: &Pod, sources: &Sources) {
        let secrets = pod.spec.iter().flat_map(|s| &s.image_pull_secrets).flatten();
        let mut missing: Vec<&str> = secrets.map(|secret| secret.name.as_str()).collect();
        missing.retain(|name| !name.is_empty() && !sources.secrets.contains_key(*name));
        if !missing.is_empty() {
            let message = format!(
                "Unable to retrieve some image pull secrets ({}); attempting to pull the image may not succeed.",
                missing.join(", ")
            );
            self.recorder.warning(pod, None, "FailedToRetrieveImagePullSecret", message);
        }
    }

    /// Ensures that an image is on the node, or returns why the container that needs it cannot start.
    async fn pull_one(
        &self,
        launch: &Launch<'_>,
        mut image_request: ImageRequest<'_>,
        sources: &Sources,
        backoff: &mut PullBackoff,
    ) -> Result<cri::Image, StartError> {
        let pod = launch.pod;
        let sandbox = self.sandbox_config(pod, launch.sandbox.attempt, &launch.isolation);
        self.check_image_name(pod, image_request)?;
        // A node that is cut off from its masters is often cut off from the registry too.
        let is_cut_off = self.config.offline_key_file.is_some() && *self.config.offline.borrow();
        if is_cut_off && image_request.policy == "Always" {
            image_request.policy = "IfNotPresent";
        }
        let pull = Pull {
            cri: &self.cri,
            recorder: &self.recorder,
            records: &self.pull_records,
            limits: &self.pull_limits,
            peers: self.peers.as_deref(),
            verifies_credentials: self.config.kubelet.verify_image_pull_credentials,
            node_credentials: &self.node_credentials,
            service_accounts: self,
            pod,
            image_request,
            sources,
            sandbox,
        };
        pull.ensure(backoff).await.map_err(|error| {
            let reason = error.waiting.reason;
            if reason == "ErrImagePull" && warns_after_failed_pulls(self.config.features) {
                self.warn_of_missing_secrets(pod, sources);
            }
            let failed = StartError::new(&reason, error.waiting.message);
            let delay = match error.retry_at {
                Some(at) => at.duration_since(Timestamp::now()),
                None if reason == "ErrImagePull" => PULL_RETRY,
                None => failed.delay,
            };
            StartError { event: format!("Error: {reason}"), delay, ..failed }
        })
    }

    /// Validates an image name, so that no registry is asked for an invalid name.
    fn check_image_name(&self, pod: &Pod, image_request: ImageRequest<'_>) -> Result<(), StartError> {
        const REASON: &str = "InvalidImageName";
        image_reference::check(image_request.image).map_err(|why| {
            let image = quote(image_request.image);
            let message =
                format!("Failed to apply default image tag {image}: couldn't parse image name {image}: {why}");
            let recorder = &self.recorder;
            recorder.warning(pod, image_request.container, "InspectFailed", &message);
            StartError { event: format!("Error: {REASON}"), ..StartError::new(REASON, message) }
        })
    }

    /// Prepares the container's image volumes, or returns why the container cannot start.
    pub(super) async fn mount_image_volumes(&self, launch: &Launch<'_>, pulled: &Pulled) -> Result<Images, StartError> {
        let (pod, isolation, mut images) = (launch.pod, &launch.isolation, Images::new());
        for (name, (reference, image)) in &pulled.volumes {
            let source = ImageVolume {
                pod_uid: spec::uid(pod),
                name,
                image,
                reference,
                own_users: !isolation.users.uids.is_empty(),
            };
            let source = self.volumes.image_volumes.set_up(&source).await;
            metrics::image_volume_mounted(source.is_ok());
            let source = source
                .map_err(|why| StartError::new("CreateContainerError", format!("ImageVolumeMountFailed: {why}")))?;
            images.insert(name.clone(), source);
        }
        Ok(images)
    }
}
