//! The rules by which a node shares images with the other nodes: which registries, which images, and what peers may answer (ADR 0170).
//! It does not know how nodes reach each other.
//!
//! Peers provide content by its digest. The registry says what a name stands for and who may use it, unless `fallback` steps in.

mod content;
mod fallback;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};

pub use content::Content;
pub(super) use fallback::Fallback;
pub use fallback::Peers;
use parking_lot::Mutex;
use tokio::sync::RwLock;

use super::keyring::full_name;
use crate::containerd::AgentMirror;

/// A request of the registry API for a manifest or a blob.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Wanted {
    pub registry: String,
    pub repository: String,
    pub is_manifest: bool,
    /// A tag, or a SHA-256 digest.
    pub reference: String,
}

impl Wanted {
    /// Parses a path below `/v2/`. Returns `None` for what nodes never share, such as the tag `latest`.
    pub fn parse(registry: &str, path: &str) -> Option<Self> {
        let (rest, reference) = path.rsplit_once('/')?;
        let (repository, kind) = rest.rsplit_once('/')?;
        let consists_of = |text: &str, signs: &str| {
            !text.is_empty() && text.chars().all(|sign| sign.is_ascii_alphanumeric() || signs.contains(sign))
        };
        let is_tag = kind == "manifests" && reference != "latest" && consists_of(reference, "-._");
        let is_content = matches!(kind, "manifests" | "blobs") && content::sha256(reference).is_some();
        ((is_tag || is_content) && consists_of(registry, "-._:[]") && consists_of(repository, "-._/")).then(|| Self {
            registry: registry.into(),
            repository: repository.into(),
            is_manifest: kind == "manifests",
            reference: reference.into(),
        })
    }

    /// Returns the path below `/v2/` and the query with which a node is asked for this.
    pub fn path_and_query(&self) -> String {
        let kind = if self.is_manifest { "manifests" } else { "blobs" };
        format!("{}/{kind}/{}?ns={}", self.repository, self.reference, self.registry)
    }

    pub fn digest(&self) -> Option<&str> {
        content::sha256(&self.reference).map(|_| &*self.reference)
    }

    fn full_name(&self) -> String {
        format!("{}/{}", self.registry, self.repository)
    }
}

/// How many peers a node asks for something.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Search {
    /// The registry can provide it too.
    Few,
    /// The registry cannot provide it.
    All,
}

/// What this node shares, and what it takes from others.
#[derive(Debug)]
pub struct Sharing {
    pub mirror: Arc<AgentMirror>,
    /// containerd's directory of the blobs that have a SHA-256 digest.
    blobs: PathBuf,
    /// The manifest of each image that is being pulled without its registry.
    fallbacks: Mutex<Vec<Wanted>>,
    /// A lock for each repository that is being pulled. The mirror cannot tell one pull from another, so a fallback holds it alone, and no
    /// other pull is admitted by the answers that are meant for it.
    turns: Mutex<BTreeMap<String, Weak<RwLock<()>>>>,
}

impl Sharing {
    pub(crate) fn new(agent_dir: &Path) -> std::io::Result<Self> {
        let base = std::path::absolute(agent_dir)?.join("containerd");
        Ok(Self {
            mirror: Arc::new(AgentMirror::new(base.join("mirror.pem"))?),
            blobs: base.join("root/io.containerd.content.v1.content/blobs/sha256"),
            fallbacks: Mutex::default(),
            turns: Mutex::default(),
        })
    }

    /// Returns whether the registry of `image` is a shared one.
    pub(super) fn covers(&self, image: &str) -> bool {
        full_name(image).split_once('/').is_some_and(|(registry, _)| self.mirror.is_shared(registry))
    }

    /// Returns the lock of the repository of `image`.
    pub(super) fn turn(&self, image: &str) -> Arc<RwLock<()>> {
        let mut turns = self.turns.lock();
        turns.retain(|_, turn| turn.strong_count() > 0);
        let known = turns.entry(full_name(image)).or_default();
        let turn = known.upgrade().unwrap_or_default();
        *known = Arc::downgrade(&turn);
        turn
    }

    /// Returns how many peers are asked for what containerd wants, or `None` if only the registry may answer. containerd asks by HEAD
    /// whether an image exists, and the answer would admit a pod to an image that is already here for others.
    pub fn search(&self, wanted: &Wanted, is_head: bool) -> Option<Search> {
        let fallbacks = self.fallbacks.lock();
        if !self.mirror.is_shared(&wanted.registry)
            || wanted.digest().is_none()
            || is_head && !fallbacks.contains(wanted)
        {
            None
        } else if fallbacks.iter().any(|image| image.full_name() == wanted.full_name()) {
            Some(Search::All)
        } else {
            Some(Search::Few)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::containerd::Entries;

    #[test]
    fn peers_say_that_an_image_exists_only_while_it_is_pulled_without_its_registry() {
        let sharing = Sharing::new(Path::new("/")).unwrap();
        sharing.mirror.set_entries(&Entries { mirrors: ["docker.io".to_owned()].into(), ..Entries::default() });
        let wanted =
            |path: &str, digit: &str| Wanted::parse("docker.io", &format!("{path}/sha256:{}", digit.repeat(64)));
        let [own, other, blob] = [("a/manifests", "0"), ("a/manifests", "1"), ("a/blobs", "2")];
        let [own, other, blob] = [own, other, blob].map(|(path, digit)| wanted(path, digit).unwrap());
        let tag = Wanted::parse("docker.io", "a/manifests/1").unwrap();
        let searches = || {
            [(&own, true), (&other, true), (&blob, false), (&tag, false)]
                .map(|(wanted, is_head)| sharing.search(wanted, is_head))
        };
        assert_eq!(searches(), [None, None, Some(Search::Few), None]);
        sharing.fallbacks.lock().push(own.clone());
        assert_eq!(searches(), [Some(Search::All), None, Some(Search::All), None]);
        assert_eq!(Wanted::parse("docker.io", "a/blobs/sha256:.."), None);
    }
}
