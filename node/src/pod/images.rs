//! A container's images: its own, and those that it has as volumes.

use std::collections::BTreeMap;

use jiff::{SignedDuration, Timestamp};
use k8s_cri::v1 as cri;
use k8s_openapi::api::core::v1::{Container, Pod};
use k8s_openapi::jiff;

use super::effects::{CREATE_RETRY, StartError};
use super::sandbox::Isolation;
use super::worker::Worker;
use super::{image_reference, spec};
use crate::images::pull::{ImageRequest, Pull};
use crate::kuberuntime::env::Sources;
use crate::kuberuntime::fieldref::quote;
use crate::metrics;
use crate::volumes::{ImageSource, ImageVolume};

/// Wait after a first failed pull; the next failures follow the backoff.
const PULL_RETRY: SignedDuration = SignedDuration::from_secs(2);

/// By the volume's name.
pub(super) type Images = BTreeMap<String, ImageSource>;

impl Worker {
    /// Has the image on the node, or says why the container that needs it cannot start.
    pub(super) async fn pull(
        &mut self,
        pod: &Pod,
        image_request: ImageRequest<'_>,
        sources: &Sources,
        sandbox: cri::PodSandboxConfig,
    ) -> Result<cri::Image, StartError> {
        self.check_image_name(pod, image_request)?;
        let pull = Pull {
            cri: &self.shared.cri,
            recorder: &self.shared.recorder,
            records: &self.shared.pull_records,
            node_credentials: &self.shared.node_credentials,
            pod,
            image_request,
            sources,
            sandbox,
        };
        pull.ensure(&mut self.pulls).await.map_err(|error| {
            let event = format!("Error: {}", error.waiting.reason);
            let delay = if error.waiting.reason == "ErrImagePull" {
                PULL_RETRY
            } else {
                CREATE_RETRY
            };
            let retry_at = error.retry_at.unwrap_or_else(|| Timestamp::now() + delay);
            StartError {
                waiting: error.waiting,
                event,
                retry_at,
            }
        })
    }

    /// No registry is asked for what cannot be an image's name.
    fn check_image_name(
        &self,
        pod: &Pod,
        image_request: ImageRequest<'_>,
    ) -> Result<(), StartError> {
        const REASON: &str = "InvalidImageName";
        image_reference::check(image_request.image).map_err(|why| {
            let image = quote(image_request.image);
            let message = format!(
                "Failed to apply default image tag {image}: couldn't parse image name {image}: {why}"
            );
            let recorder = &self.shared.recorder;
            recorder.warning(pod, image_request.container, "InspectFailed", &message);
            StartError {
                event: format!("Error: {REASON}"),
                ..StartError::new(REASON, message)
            }
        })
    }

    /// Makes the container's image volumes ready, or says why it cannot start.
    pub(super) async fn image_volumes(
        &mut self,
        pod: &Pod,
        container: &Container,
        sources: &Sources,
        sandbox: &cri::PodSandboxConfig,
        isolation: &Isolation,
    ) -> Result<Images, StartError> {
        let mut images = Images::new();
        for volume in spec::volumes(pod) {
            let mut mounts = container.volume_mounts.iter().flatten();
            let is_mounted = mounts.any(|m| m.name == volume.name);
            let Some(asked) = volume.image.as_ref().filter(|_| is_mounted) else {
                continue;
            };
            let reference = asked.reference.as_deref().unwrap_or_default();
            let image_request = ImageRequest {
                image: reference,
                policy: asked.pull_policy.as_deref().unwrap_or_default(),
                container: None,
            };
            let image = self
                .pull(pod, image_request, sources, sandbox.clone())
                .await?;
            let source = ImageVolume {
                pod_uid: spec::uid(pod),
                name: &volume.name,
                image: &image,
                reference,
                own_users: !isolation.users.uids.is_empty(),
            };
            let source = self.shared.image_volumes.set_up(&source).await;
            metrics::image_volume_mounted(source.is_ok());
            let source = source.map_err(|why| {
                StartError::new(
                    "CreateContainerError",
                    format!("ImageVolumeMountFailed: {why}"),
                )
            })?;
            images.insert(volume.name.clone(), source);
        }
        Ok(images)
    }
}
