//! The key pair by which the cluster tells this machine from another one with the same name (docs/adr/0065-a-node-is-one-machine.md).
//!
//! It is generated once and stays in the data directory. An annotation on the Node holds the public key, and certificate requests are
//! signed with the private key.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;

use aws_lc_rs::signature::{Ed25519KeyPair, KeyPair};
use file_util::atomic_file;
use k8s_openapi::api::core::v1::Node;

/// The annotation on Nodes and certificate requests that holds the node's public key, in hexadecimal digits.
pub(crate) const ANNOTATION: &str = "xebec.io/node-key";
/// The annotation on a CertificateSigningRequest that holds the signature of its `spec.request`, made with the key that identifies the
/// node's machine.
const SIGNATURE: &str = "xebec.io/node-key-signature";
const FILE: &str = "node-key";

/// The key pair by which the cluster tells this machine apart from another machine with the same node name.
pub struct NodeKey(Ed25519KeyPair);

impl NodeKey {
    /// Reads the key in `DATA_DIR/agent`, or makes one. A key is never used before it is on the disk.
    ///
    /// # Errors
    /// The file cannot be read, or there is none and it cannot be written.
    pub fn open(agent_dir: &Path) -> io::Result<Self> {
        let path = agent_dir.join(FILE);
        let stored = stored_seed(&path)?;
        let seed = stored.unwrap_or_else(rand::random);
        if stored.is_none() {
            atomic_file::write_private(&path, hex::encode(seed) + "\n")?;
        }
        Self::from_seed(&seed)
    }

    /// Returns the node's public key for a preflight check, without writing anything. If the machine has no key yet, it returns a random
    /// key that matches no Node.
    ///
    /// # Errors
    ///
    /// Fails if the key file cannot be read.
    pub fn expected_public(agent_dir: &Path) -> io::Result<String> {
        let seed = stored_seed(&agent_dir.join(FILE))?.unwrap_or_else(rand::random);
        Ok(Self::from_seed(&seed)?.public())
    }

    fn from_seed(seed: &[u8; 32]) -> io::Result<Self> {
        let pair = Ed25519KeyPair::from_seed_unchecked(seed);
        pair.map(Self).map_err(io::Error::other)
    }

    /// Returns the public key of the machine that a Node belongs to, from the Node's annotation. Kubelets and agents before 0.3 do not set
    /// it.
    pub fn of(node: &Node) -> Option<&str> {
        let annotations = node.metadata.annotations.as_ref()?;
        annotations.get(ANNOTATION).map(String::as_str)
    }

    /// Returns the public key in the form in which a Node's annotation has it.
    pub fn public(&self) -> String {
        hex::encode(self.0.public_key())
    }

    /// Signs a certificate request with the node's key. Returns the annotations with the public key and the signature, which prove that the
    /// request comes from this machine.
    pub(crate) fn sign(&self, request: &[u8]) -> BTreeMap<String, String> {
        BTreeMap::from([
            (ANNOTATION.to_owned(), self.public()),
            (SIGNATURE.to_owned(), hex::encode(self.0.sign(request))),
        ])
    }
}

fn stored_seed(path: &Path) -> io::Result<Option<[u8; 32]>> {
    let stored = match std::fs::read(path) {
        Ok(text) => hex::decode(text.trim_ascii()).ok(),
        Err(error) if error.kind() == io::ErrorKind::NotFound => None,
        Err(error) => {
            let message = format!("cannot read {}: {error}", path.display());
            return Err(io::Error::new(error.kind(), message));
        }
    };
    Ok(stored.and_then(|seed| <[u8; 32]>::try_from(seed).ok()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_key_persists_in_the_data_directory() {
        let [first, second] = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let public = |directory: &Path| NodeKey::open(directory).unwrap().public();
        assert_eq!(public(first.path()), public(first.path()));
        let expected = |directory: &Path| NodeKey::expected_public(directory).unwrap();
        assert_eq!(expected(first.path()), public(first.path()));
        assert_ne!(expected(second.path()), public(first.path()));
        assert!(!second.path().join(FILE).exists());
        assert_ne!(public(first.path()), public(second.path()));
    }
}
