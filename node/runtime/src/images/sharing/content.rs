//! Finds a manifest or a blob among the images that this node may give to others. Content counts only as a part of such an image, so
//! knowing a digest opens nothing else in containerd's store.

use std::path::{Path, PathBuf};

use serde::Deserialize;
use tonic::Status;

use super::{Sharing, Wanted};
use crate::containerd::Api;
use crate::cri::Cri;
use crate::images::keyring::repository;
use crate::images::label::is_imported;
use crate::images::pull::PullRecords;

/// The size of the largest manifest that is read, which is containerd's limit too.
const MAX_MANIFEST_BYTES: u64 = 4 << 20;
/// The number of indexes that may stand above a manifest.
const MAX_INDEXES: usize = 2;

/// A manifest or a blob in containerd's store.
#[derive(Debug)]
pub struct Content {
    pub media_type: String,
    pub digest: String,
    pub size: u64,
    pub path: PathBuf,
}

#[derive(Clone, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Descriptor {
    #[serde(default)]
    media_type: String,
    digest: String,
    size: u64,
}

/// A manifest, or an index of manifests.
#[derive(Deserialize)]
struct Manifest {
    config: Option<Descriptor>,
    layers: Option<Vec<Descriptor>>,
    manifests: Option<Vec<Descriptor>>,
}

/// Returns the hexadecimal part of a SHA-256 digest.
pub(super) fn sha256(digest: &str) -> Option<&str> {
    let hex = digest.strip_prefix("sha256:")?;
    (hex.len() == 64 && hex.bytes().all(|digit| digit.is_ascii_hexdigit())).then_some(hex)
}

impl Descriptor {
    /// Returns the content if the store has all of it.
    fn content(&self, blobs: &Path) -> Option<Content> {
        let (path, Self { media_type, digest, size }) = (blobs.join(sha256(&self.digest)?), self.clone());
        (path.metadata().ok()?.len() == size).then_some(Content { media_type, digest, size, path })
    }

    /// Returns the parts of the image with this `id`: the indexes from this one down, its manifest, its configuration and its layers.
    fn parts(self, blobs: &Path, id: &str, indexes: usize) -> Option<Vec<Descriptor>> {
        let content = self.content(blobs).filter(|content| content.size <= MAX_MANIFEST_BYTES)?;
        let manifest: Manifest = serde_json::from_slice(&std::fs::read(content.path).ok()?).ok()?;
        let below = match manifest.config {
            Some(config) if config.digest == id => [vec![config], manifest.layers?].concat(),
            Some(_) => return None,
            None => manifest.manifests?.into_iter().find_map(|one| one.parts(blobs, id, indexes.checked_sub(1)?))?,
        };
        Some([vec![self], below].concat())
    }
}

impl Sharing {
    /// Returns the content if it belongs to an image of the wanted repository that every pod on this node may use. Only an
    /// imported image answers for a tag, because a copy may be outdated.
    pub async fn find(&self, wanted: &Wanted, cri: &Cri, records: &PullRecords) -> Result<Option<Content>, Status> {
        if !self.mirror.is_shared(&wanted.registry) {
            return Ok(None);
        }
        let name = wanted.full_name();
        let mut images = Api::new(cri).images().await?;
        images.retain(|image| match wanted.digest() {
            Some(_) => repository(&image.name) == name,
            None => is_imported(image) && image.name == format!("{name}:{}", wanted.reference),
        });
        for image in images {
            let (Some(target), Some(found)) = (image.target.clone(), cri.image_status(&image.name).await?) else {
                continue;
            };
            if !is_imported(&image) && !records.allows(&image.name, &found, &[]) {
                continue;
            }
            let root = Descriptor { media_type: target.media_type, digest: target.digest, size: target.size };
            let (blobs, digest) = (self.blobs.clone(), wanted.digest().unwrap_or(&root.digest).to_owned());
            let content = tokio::task::spawn_blocking(move || {
                let parts = root.parts(&blobs, &found.id, MAX_INDEXES)?;
                parts.iter().find(|part| part.digest == digest)?.content(&blobs)
            });
            if let Ok(Some(content)) = content.await {
                return Ok(Some(content));
            }
        }
        Ok(None)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};
    use sha2::{Digest, Sha256};

    use super::*;

    #[test]
    fn index_that_names_the_manifest_of_another_image_does_not_open_it() {
        let blobs = tempfile::tempdir().unwrap();
        let store = |content: Value| {
            let (text, hex) = (content.to_string(), hex::encode(Sha256::digest(content.to_string())));
            std::fs::write(blobs.path().join(&hex), &text).unwrap();
            json!({"digest": format!("sha256:{hex}"), "size": text.len()})
        };
        let [other, own] = ["other", "own"].map(|name| {
            let (config, layer) = (store(json!({"of": name})), store(name.into()));
            [store(json!({"config": config, "layers": [layer]})), config, layer]
        });
        let index = store(json!({"manifests": [other[2], other[0], own[0]]}));
        let root: Descriptor = serde_json::from_value(index.clone()).unwrap();
        let parts = root.parts(blobs.path(), own[1]["digest"].as_str().unwrap(), MAX_INDEXES).unwrap();
        let expected = [&index, &own[0], &own[1], &own[2]].map(|part| part["digest"].as_str().unwrap());
        assert_eq!(Vec::from_iter(parts.iter().map(|part| &part.digest)), expected);
    }
}
