//! Pulls an image from the other nodes alone, after the pull from its registry has failed.

use std::sync::Arc;
use std::time::Duration;

use k8s_cri::v1::{Image, PodSandboxConfig};
use tonic::{Code, Status};

use super::{Sharing, Wanted};
use crate::containerd::Api;
use crate::cri::Cri;
use crate::images::keyring::{full_name, repository};
use crate::images::pull::PullRecords;

/// The words with which containerd reports that a registry gave no HTTP response.
const NO_RESPONSE: &str = "failed to do request";
/// How containerd quotes the responses of a registry that is down or overloaded. Each server has its own words after the number, and no
/// image's name has a space.
const OUTAGES: [&str; 4] = [": 429 ", ": 502 ", ": 503 ", ": 504 "];
/// How long a fallback waits for the other pulls of its repository, which delays those that come later. A pull that is about to fail
/// because packets are dropped can last two minutes.
const TURN_TIMEOUT: Duration = Duration::from_secs(180);

/// The other nodes, as a pull needs them.
#[dyn_async::dyn_async]
pub trait Peers: Send + Sync {
    fn sharing(&self) -> &Arc<Sharing>;

    /// Asks all of them for a manifest, and returns its digest if one has it.
    async fn resolve(&self, wanted: &Wanted) -> Option<String>;
}

/// An image that the other nodes may provide.
pub(in crate::images) struct Fallback<'a> {
    peers: &'a dyn Peers,
    wanted: Wanted,
}

/// A guard under which the mirror answers for this manifest in place of the registry.
struct Running<'a>(&'a Sharing, Wanted);

impl Drop for Running<'_> {
    fn drop(&mut self) {
        let mut all = self.0.fallbacks.lock();
        if let Some(at) = all.iter().position(|wanted| *wanted == self.1) {
            all.swap_remove(at);
        }
    }
}

/// Returns the request for the manifest of `image`, as a pod names it.
fn manifest_of(image: &str) -> Option<Wanted> {
    let reference = match image.split_once('@') {
        Some((_, digest)) => digest,
        None => image.strip_prefix(repository(image))?.strip_prefix(':')?,
    };
    let name = full_name(image);
    let (registry, repository) = name.split_once('/')?;
    Wanted::parse(registry, &format!("{repository}/manifests/{reference}"))
}

impl<'a> Fallback<'a> {
    /// Returns `None` if `image` is not shared.
    pub(in crate::images) fn of(image: &str, peers: &'a dyn Peers) -> Option<Self> {
        let wanted = manifest_of(image).filter(|wanted| peers.sharing().mirror.is_shared(&wanted.registry))?;
        Some(Self { peers, wanted })
    }

    /// Returns whether a pull has failed because the registry is unreachable, so that other credentials cannot help. containerd decides
    /// that, since only it knows the mirrors and proxies on the way.
    pub(in crate::images) fn is_unreachable(error: &Status) -> bool {
        error.message().contains(NO_RESPONSE)
    }

    /// Returns whether the other nodes may say what a tag stands for after this error. They may if the registry is down or lacks the tag,
    /// but not if it has refused the pod.
    pub(in crate::images) fn may_resolve_after(error: &Status) -> bool {
        let is_down = OUTAGES.iter().any(|status| error.message().contains(status));
        Self::is_unreachable(error) || is_down || error.code() == Code::NotFound
    }

    /// Returns whether the image is named by its content, so that no peer has to be trusted.
    pub(in crate::images) fn has_digest(&self) -> bool {
        self.wanted.digest().is_some()
    }

    /// Pulls the image without credentials. Returns `None` if no peer has it, or if this node has it only for certain pods.
    pub(in crate::images) async fn pull(
        &self,
        cri: &Cri,
        records: &PullRecords,
        sandbox: PodSandboxConfig,
    ) -> Result<Option<Image>, Status> {
        let (name, sharing) = (self.wanted.full_name(), self.peers.sharing());
        let resolved =
            self.peers.resolve(&self.wanted).await.map(|reference| Wanted { reference, ..self.wanted.clone() });
        let resolved =
            resolved.filter(|resolved| resolved.digest().is_some() && (!self.has_digest() || *resolved == self.wanted));
        let Some(resolved) = resolved else {
            return Ok(None);
        };
        let by_digest = format!("{name}@{}", resolved.reference);
        let Ok(_alone) = tokio::time::timeout(TURN_TIMEOUT, sharing.turn(&name).write_owned()).await else {
            return Ok(None);
        };
        sharing.fallbacks.lock().push(resolved.clone());
        let _running = Running(sharing, resolved);
        let id = cri.pull_image(&by_digest, None, sandbox).await?;
        let found = cri.image_status(&id).await?.filter(|found| !records.is_restricted(&found.id));
        if found.is_some() && !self.has_digest() {
            Api::new(cri).tag(&by_digest, format!("{name}:{}", self.wanted.reference)).await?;
        }
        Ok(found)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn peers_are_asked_for_a_valid_tag_other_than_latest_or_for_a_digest() {
        let digest = format!("sha256:{}", "0".repeat(64));
        for (image, expected) in [
            ("app:1", Some("library/app/manifests/1?ns=docker.io".to_owned())),
            (&*format!("r:5000/a/b:latest@{digest}"), Some(format!("a/b/manifests/{digest}?ns=r:5000"))),
            ("app", None),
            ("app:latest", None),
            ("r:5000/app", None),
            ("app:failed to do request", None),
        ] {
            assert_eq!(manifest_of(image).map(|wanted| wanted.path_and_query()), expected, "{image}");
        }
    }

    #[test]
    fn peers_resolve_a_tag_if_its_registry_is_down_or_lacks_it_but_not_if_that_refuses() {
        for (cause, expected) in [
            ("failed to do request: Head \"https://r/v2/a/manifests/503\": connection refused", true),
            ("pulling from host r failed with status code [manifests 503]: 429 Too Many Requests", true),
            ("unexpected status from HEAD request to https://r/v2/a/manifests/503: 504 Gateway Time-out", true),
            ("unexpected status from HEAD request to https://r/v2/a/manifests/503: 401 Unauthorized", false),
            ("pulling from host r failed with status code [manifests 503]: 403 Forbidden", false),
        ] {
            let error = Status::unknown(format!("failed to resolve reference \"r/a:503\": {cause}"));
            assert_eq!(Fallback::may_resolve_after(&error), expected, "{cause}");
        }
        assert!(Fallback::may_resolve_after(&Status::not_found("r/a:1: not found")));
    }
}
