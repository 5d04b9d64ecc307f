//! Ensures that an image is on the node according to its pull policy, with backoff between failures.
//!
//! Upstream: `pkg/kubelet/images/image_manager.go`.

mod limits;
mod records;

use std::collections::HashMap;
use std::time::Instant;

use jiff::Timestamp;
use k8s_cri::v1 as cri;
use k8s_openapi::api::core::v1::{Container, Pod};
use k8s_openapi::jiff;
use node_core::backoff::Backoff;
use node_core::error::aggregate;
use node_core::events::Recorder;
use node_core::objects::Sources;
use node_core::waiting::Waiting;

use crate::cri::{Cri, describe};
use crate::images::credential_provider::Requester;
use crate::images::keyring::{Credential, InvalidSecret};
use crate::images::node_credentials::{NodeCredentials, ServiceAccounts};
use crate::images::sharing::{Fallback, Peers};
use crate::images::{imported_images, keyring};
pub use limits::PullLimits;
pub use records::PullRecords;

/// The error for a container image that is not available now. It holds the waiting state to show in the container's status, and when to
/// retry.
#[derive(Debug)]
pub struct PullError {
    pub waiting: Waiting,
    /// When to retry the pull.
    pub retry_at: Option<Timestamp>,
}

/// Why a pull failed, in the kubelet's words.
#[derive(Debug, thiserror::Error)]
enum PullFailure {
    #[error("Failed to record image pull intent for container image \"{image}\": {source}")]
    Intent { image: String, source: std::io::Error },
    /// The image pull failed with every credential that was tried. There is one error for each.
    #[error("{}", aggregate(.0))]
    Attempts(Vec<AttemptError>),
}

/// The standard reasons with which a CRI runtime may begin the error message of a failed image pull. Each comes with the explanation that
/// the kubelet shows for it.
const RUNTIME_REASONS: [(&str, &str); 2] = [
    ("RegistryUnavailable", "the registry is unavailable"),
    ("SignatureValidationFailed", "the signature validation failed"),
];

impl PullFailure {
    /// Returns the waiting state (reason and message) of a container whose image pull failed with this error. Upstream: `evalCRIPullErr`.
    fn waiting(&self, image: &str) -> Waiting {
        if let PullFailure::Attempts(attempts) = self
            && let Some(AttemptError::Runtime(status)) = attempts.first()
        {
            for (reason, cause) in RUNTIME_REASONS {
                if let Some(rest) = status.message().strip_prefix(reason) {
                    let message = format!("image pull failed for {image} because {cause}{rest}");
                    return waiting(reason, message);
                }
            }
        }
        waiting("ErrImagePull", self.to_string())
    }
}

#[derive(Debug, thiserror::Error)]
enum AttemptError {
    /// A credential provider failed. The plugin's own message is left out, since the pod's owner may read this and that message is for the
    /// node's owner.
    #[error("the credential provider {0} failed: see the node's log")]
    Provider(String),
    #[error("image not found after pulling")]
    NotFound,
    #[error("the other nodes cannot provide this image")]
    NotShared,
    #[error("no other node has imported this tag from its folder `agent/images`")]
    NotImported,
    #[error(
        "other nodes are not asked for the tag `latest`, for one that this node has, or with the pull policy Always"
    )]
    NotAsked,
    #[error("{}", describe(.0))]
    Runtime(tonic::Status),
}

/// The retry backoff of one pod for each image that it has failed to pull.
#[derive(Default)]
pub struct PullBackoff {
    failures: HashMap<String, (Backoff, Timestamp, String)>,
}

/// An image to pull, with its pull policy.
#[derive(Debug, Clone, Copy)]
pub struct ImageRequest<'a> {
    pub image: &'a str,
    /// The image pull policy; if empty, it follows from the image's tag.
    pub policy: &'a str,
    /// The name of the container that uses the image, for Events; `None` for an image volume.
    pub container: Option<&'a str>,
}

impl<'a> ImageRequest<'a> {
    pub fn by_container(container: &'a Container) -> ImageRequest<'a> {
        ImageRequest {
            image: container.image.as_deref().unwrap_or_default(),
            policy: container.image_pull_policy.as_deref().unwrap_or_default(),
            container: Some(&container.name),
        }
    }

    fn policy(&self) -> &str {
        let name = self.image.rsplit('/').next().unwrap_or(self.image);
        let latest = !self.image.contains('@') && name.split_once(':').is_none_or(|(_, tag)| tag == "latest");
        match self.policy {
            "" if latest => "Always",
            "" => "IfNotPresent",
            policy => policy,
        }
    }
}

fn waiting(reason: &str, message: String) -> Waiting {
    Waiting { reason: reason.into(), message }
}

/// One attempt to ensure that an image is on the node.
pub struct Pull<'a> {
    pub cri: &'a Cri,
    pub recorder: &'a Recorder,
    pub records: &'a PullRecords,
    pub limits: &'a PullLimits,
    /// The other nodes, if they share their images.
    pub peers: Option<&'a dyn Peers>,
    /// Whether a pod needs credentials of its own for an image that another pod has pulled with credentials.
    pub verifies_credentials: bool,
    pub node_credentials: &'a NodeCredentials,
    pub service_accounts: &'a dyn ServiceAccounts,
    pub pod: &'a Pod,
    pub image_request: ImageRequest<'a>,
    pub sources: &'a Sources,
    pub sandbox: cri::PodSandboxConfig,
}

impl Pull<'_> {
    /// Returns the image on this node, after pulling it if the policy requires that.
    pub async fn ensure(self, backoff: &mut PullBackoff) -> Result<cri::Image, PullError> {
        let (image, name) = (self.image_request.image, self.image_request.container);
        let present = self.cri.image_status(image).await.map_err(|status| {
            let message = format!("Failed to inspect image \"{image}\": {}", status.message());
            self.recorder.warning(self.pod, name, "InspectFailed", &message);
            PullError { waiting: waiting("ImageInspectError", message), retry_at: None }
        })?;
        let policy = self.image_request.policy();
        let credentials = self.credentials(image);
        let valid = credentials.as_deref().unwrap_or_default();
        // Peers move no tag that the node has, and `Always` asks for the word of the registry.
        let fallback = self.peers.and_then(|peers| Fallback::of(image, peers));
        let fallback = fallback.filter(|fallback| policy != "Always" && (present.is_none() || fallback.has_digest()));
        let usable = match present {
            Some(found) if policy != "Always" && self.may_use(&found, valid).await => Some(found),
            _ => None,
        };
        match usable {
            Some(found) => {
                let message =
                    format!("Container image \"{image}\" already present on machine and can be accessed by the pod");
                self.recorder.normal(self.pod, name, "Pulled", message);
                Ok(found)
            }
            // The same for an image that is here for others: nobody learns of it.
            None if policy == "Never" => {
                let message = format!("Container image \"{image}\" is not present with pull policy of Never");
                self.recorder.warning(self.pod, name, "ErrImageNeverPull", &message);
                Err(PullError { waiting: waiting("ErrImageNeverPull", message), retry_at: None })
            }
            None => match credentials {
                Ok(credentials) => self.pull(image, &credentials, fallback, backoff).await,
                Err(invalid) => {
                    Err(PullError { waiting: waiting("ErrImagePull", invalid.to_string()), retry_at: None })
                }
            },
        }
    }

    fn requester(&self) -> Requester<'_> {
        Requester { pod: self.pod, accounts: self.service_accounts }
    }

    /// Returns whether the pod may use an image that is already on the node. Every pod may use an imported image. Credential
    /// providers are run only if the credentials from the pod's Secrets, `of_secrets`, do not suffice.
    async fn may_use(&self, found: &cri::Image, of_secrets: &[Credential]) -> bool {
        let image = self.image_request.image;
        if !self.verifies_credentials || self.records.allows(image, found, of_secrets) {
            return true;
        }
        let imported = imported_images(self.cri).await.unwrap_or_default();
        if found.repo_tags.iter().chain(&found.repo_digests).any(|name| imported.contains(name)) {
            return true;
        }
        let of_account = self.node_credentials.of_service_account(image, self.requester());
        let of_account = of_account.await;
        self.records.allows(image, found, &of_account)
    }

    /// Returns the credentials for the image's registry that the pod's Secrets hold.
    fn credentials(&self, image: &str) -> Result<Vec<Credential>, InvalidSecret> {
        let pull_secrets = self.pod.spec.iter().flat_map(|s| s.image_pull_secrets.iter().flatten());
        let secrets = pull_secrets.filter_map(|r| self.sources.secrets.get(&r.name)).map(|s| s.as_ref());
        keyring::credentials(image, secrets)
    }

    async fn pull(
        self,
        image: &str,
        credentials: &[Credential],
        fallback: Option<Fallback<'_>>,
        backoff: &mut PullBackoff,
    ) -> Result<cri::Image, PullError> {
        let name = self.image_request.container;
        let now = Timestamp::now();
        if let Some((b, failed_at, why)) = backoff.failures.get(image)
            && let Some(until) = b.until(*failed_at, now)
        {
            let message = format!("Back-off pulling image \"{image}\"");
            self.recorder.normal(self.pod, name, "BackOff", &message);
            let full = format!("{message}: {why}");
            return Err(PullError { waiting: waiting("ImagePullBackOff", full), retry_at: Some(until) });
        }
        self.recorder.normal(self.pod, name, "Pulling", format!("Pulling image \"{image}\""));
        let queued = Instant::now();
        let _slot = self.limits.admit().await;
        let started = Instant::now();
        let pulled = self.pull_with(image, credentials, fallback).await;
        match pulled {
            Ok(found) => {
                backoff.failures.remove(image);
                let [took, with_waiting] = [started, queued].map(|since| {
                    let millis = i64::try_from(since.elapsed().as_millis()).unwrap_or(i64::MAX);
                    component_helpers::format_duration(jiff::SignedDuration::from_millis(millis))
                });
                let message = format!(
                    "Successfully pulled image \"{image}\" in {took} ({with_waiting} including waiting). Image size: {} bytes.",
                    found.size
                );
                self.recorder.normal(self.pod, name, "Pulled", message);
                Ok(found)
            }
            Err(error) => Err(self.failed(image, &error, backoff)),
        }
    }

    /// Tries each credential, the pod's before the node's, until the registry accepts one. Then it turns to the other nodes.
    async fn pull_with(
        &self,
        image: &str,
        credentials: &[Credential],
        fallback: Option<Fallback<'_>>,
    ) -> Result<cri::Image, PullFailure> {
        let unrecorded = |source| PullFailure::Intent { image: image.into(), source };
        let intent = self.records.begin(image).map_err(unrecorded)?;
        let (of_node, failed_providers) = self.node_credentials.lookup(image, self.requester()).await;
        let mut candidates: Vec<_> = credentials.iter().chain(&of_node).map(Some).collect();
        if candidates.is_empty() {
            candidates.push(None);
        }
        let mut errors = Vec::from_iter(failed_providers.into_iter().map(AttemptError::Provider));
        let mut may_resolve = false;
        let turn = match self.peers {
            Some(peers) => Some(peers.sharing().turn(image).read_owned().await),
            None => None,
        };
        for credential in candidates {
            let auth = credential.map(|c| c.auth.clone());
            let reference = match self.cri.pull_image(image, auth, self.sandbox.clone()).await {
                Ok(reference) => reference,
                Err(status) => {
                    may_resolve = Fallback::may_resolve_after(&status);
                    let is_hopeless = fallback.is_some() && Fallback::is_unreachable(&status);
                    errors.push(AttemptError::Runtime(status));
                    if is_hopeless { break } else { continue }
                }
            };
            match self.cri.image_status(&reference).await {
                Ok(Some(found)) => {
                    // Every pod has the node's credentials, but not those of a service account.
                    let is_own = |c: &&Credential| credentials.contains(c) || !c.secret.is_empty();
                    intent.pulled(&found, credential.filter(is_own));
                    return Ok(found);
                }
                Ok(None) => errors.push(AttemptError::NotFound),
                Err(status) => {
                    intent.keep();
                    return Err(PullFailure::Attempts(vec![AttemptError::Runtime(status)]));
                }
            }
        }
        drop(turn);
        if may_resolve && fallback.is_none() && self.peers.is_some_and(|peers| peers.sharing().covers(image)) {
            errors.push(AttemptError::NotAsked);
        }
        if let Some(fallback) = fallback.filter(|fallback| may_resolve || fallback.has_digest()) {
            match fallback.pull(self.cri, self.records, self.sandbox.clone()).await {
                Ok(Some(found)) => {
                    intent.pulled(&found, None);
                    return Ok(found);
                }
                Ok(None) if fallback.has_digest() => errors.push(AttemptError::NotShared),
                Ok(None) => errors.push(AttemptError::NotImported),
                Err(status) => errors.push(AttemptError::Runtime(status)),
            }
        }
        Err(PullFailure::Attempts(errors))
    }

    fn failed(&self, image: &str, error: &PullFailure, backoff: &mut PullBackoff) -> PullError {
        let now = Timestamp::now();
        let name = self.image_request.container;
        self.recorder.warning(self.pod, name, "Failed", format!("Failed to pull image \"{image}\": {error}"));
        let previous = backoff.failures.get(image).map(|(b, ..)| *b);
        let next = Backoff::next(previous, now, now);
        let waiting = error.waiting(image);
        let why = format!("{}: {}", waiting.reason, waiting.message);
        backoff.failures.insert(image.to_string(), (next, now, why));
        PullError { waiting, retry_at: None }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn default_image_pull_policy_is_always_for_the_latest_tag_and_otherwise_if_not_present() {
        let check = |image: &str, expect: &str| {
            let container = Container { image: Some(image.into()), ..Default::default() };
            assert_eq!(ImageRequest::by_container(&container).policy(), expect, "{image}");
        };
        check("a", "Always");
        check("a:latest", "Always");
        check("a:1", "IfNotPresent");
        check("r:5000/a", "Always");
        check("r:5000/a:1", "IfNotPresent");
        check("a@sha256:0", "IfNotPresent");
    }

    #[test]
    fn known_reason_in_the_runtimes_pull_error_becomes_the_containers_waiting_reason() {
        for (said, expect) in [
            (
                "RegistryUnavailable: refused",
                "RegistryUnavailable: image pull failed for a because the registry is unavailable: refused",
            ),
            (
                "SignatureValidationFailed",
                "SignatureValidationFailed: image pull failed for a because the signature validation failed",
            ),
            ("denied", "ErrImagePull: rpc error: code = Unknown desc = denied"),
        ] {
            let attempt = AttemptError::Runtime(tonic::Status::unknown(said));
            let Waiting { reason, message } = PullFailure::Attempts(vec![attempt]).waiting("a");
            assert_eq!(format!("{reason}: {message}"), expect);
        }
    }
}
