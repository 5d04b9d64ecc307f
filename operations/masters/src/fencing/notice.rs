//! The notice of a restore or reset, and its signature: HMAC-SHA256 under the private key of the store's peer CA, which all
//! masters hold and nobody else.

use std::collections::BTreeSet;
use std::io;
use std::path::Path;

use aws_lc_rs::hmac;
use serde::{Deserialize, Serialize};

/// Below `DATA_DIR/server`.
pub const KEY_FILE: &str = "tls/etcd/peer-ca.key";
/// Says what is signed, so that nothing else is taken for it.
const PURPOSE: &[u8] = b"xebec cluster reset 1\n";
const SIGNATURE_BYTES: usize = 32;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Notice {
    /// The id of the new cluster.
    pub cluster: u64,
    /// The cluster ids that have ended.
    pub replaces: BTreeSet<u64>,
    /// The URL of a master of the new cluster.
    pub api: String,
}

impl Notice {
    /// Ids are never used twice, so a replayed or older notice names only clusters that have ended anyway.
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

    /// `signature | JSON`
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
