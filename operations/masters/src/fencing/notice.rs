//! The signed notice that tells former masters that a restore or reset has replaced their cluster. The signature is an HMAC-SHA256 keyed
//! with the private key of the store's peer CA, which only the masters hold.

use std::collections::BTreeSet;
use std::io;
use std::path::Path;

use aws_lc_rs::hmac;
use serde::{Deserialize, Serialize};

/// The path of the peer CA's private key, relative to `DATA_DIR/server`.
pub const KEY_FILE: &str = "tls/etcd/peer-ca.key";
/// The prefix that is included in the signed data of a fencing notice, so that no other signed message is mistaken for one. Such a notice
/// tells masters that a restore or reset has replaced their cluster.
const PURPOSE: &[u8] = b"xebec cluster reset 1\n";
const SIGNATURE_BYTES: usize = 32;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Notice {
    /// The id of the cluster that the restore or reset has created.
    pub cluster: u64,
    /// The ids of the clusters that the restore or reset has replaced with a new cluster.
    pub replaces: BTreeSet<u64>,
    /// The API URL of a master of the cluster that the restore or reset has created.
    pub api: String,
}

impl Notice {
    /// Returns whether this notice declares that the cluster with the id `cluster` has been replaced. Cluster ids are never reused, so a
    /// replayed or older notice names only clusters that have been replaced anyway.
    pub fn ends(&self, cluster: u64) -> bool {
        cluster != self.cluster && self.replaces.contains(&cluster)
    }

    pub fn to_json(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("numbers and texts are JSON")
    }
}

pub struct Key(hmac::Key);

impl Key {
    pub fn read(server: &Path) -> io::Result<Self> {
        let secret = std::fs::read(server.join(KEY_FILE))?;
        Ok(Self(hmac::Key::new(hmac::HMAC_SHA256, &secret)))
    }

    /// Signs a fencing notice, which tells former masters that their cluster was replaced. Returns the signature followed by the notice as
    /// JSON.
    pub fn sign(&self, notice: &Notice) -> Vec<u8> {
        let json = notice.to_json();
        let signature = hmac::sign(&self.0, &[PURPOSE, &json].concat());
        [signature.as_ref(), &json].concat()
    }

    pub fn verify(&self, signed: &[u8]) -> Option<Notice> {
        let (signature, json) = signed.split_at_checked(SIGNATURE_BYTES)?;
        hmac::verify(&self.0, &[PURPOSE, json].concat(), signature).ok()?;
        serde_json::from_slice(json).ok()
    }
}
