//! The credentials in the masters' bundle: their files, and the keys in those files. This module does no I/O.

use std::collections::BTreeSet;
use std::fmt;

use api_server::{ENCRYPTION_KEY_FILE, root_key_lines};
use pki::shared_keys;

use super::Bundle;

/// The short hashes by which keys are told apart, and listed as retired.
pub type Fingerprints = BTreeSet<String>;

pub const TOKEN_FILE: &str = "token";

/// A part of the bundle that changes independently of the others.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Credential {
    Ca,
    ServiceAccountKey,
    FrontProxyCa,
    /// The CA of the store's members.
    PeerCa,
    /// The CA of the store's etcd API.
    StoreCa,
    RootKey,
    ServerToken,
}

impl Credential {
    pub const ALL: [Self; 7] = [
        Self::Ca,
        Self::ServiceAccountKey,
        Self::FrontProxyCa,
        Self::PeerCa,
        Self::StoreCa,
        Self::RootKey,
        Self::ServerToken,
    ];

    /// Returns the credential's files below `DATA_DIR/server`. A CA's certificate comes first, and its key second. Xebec 0.6 rejects a
    /// bundle with any other file.
    pub fn files(self) -> &'static [&'static str] {
        match self {
            Self::Ca => &["tls/ca.crt", "tls/ca.key", "tls/ca-cross.crt", "tls/ca-former.key", "tls/ca-retired.crt"],
            Self::ServiceAccountKey => &["tls/sa.key", "tls/sa.pub", "tls/sa-former.key"],
            Self::FrontProxyCa => &["tls/front-proxy-ca.crt", "tls/front-proxy-ca.key"],
            Self::PeerCa => &["tls/etcd/peer-ca.crt", "tls/etcd/peer-ca.key"],
            Self::StoreCa => &["tls/etcd/server-ca.crt", "tls/etcd/server-ca.key"],
            Self::RootKey => &[ENCRYPTION_KEY_FILE],
            Self::ServerToken => &[TOKEN_FILE],
        }
    }

    pub fn all_files() -> impl Iterator<Item = &'static str> {
        Self::ALL.into_iter().flat_map(Self::files).copied()
    }

    /// Returns whether this is a CA that only masters use. A running master cannot load another one.
    pub fn is_internal_ca(self) -> bool {
        matches!(self, Self::FrontProxyCa | Self::PeerCa | Self::StoreCa)
    }

    /// Returns whether `xebec certificate` rotates this credential. Such a rotation leaves a trace in the credential's own files.
    pub fn is_rotated_live(self) -> bool {
        matches!(self, Self::Ca | Self::ServiceAccountKey)
    }

    /// Returns the keys that `bundle` trusts for this credential, or `None` if its version is lost or damaged.
    pub fn keys(self, bundle: &Bundle) -> Option<Fingerprints> {
        match self {
            Self::ServiceAccountKey => {
                let keys =
                    Vec::from_iter([bundle.get("tls/sa.key")?].into_iter().chain(bundle.get("tls/sa-former.key")));
                keys.iter().all(|key| shared_keys::is_token_key(key)).then(|| fingerprints(keys))
            }
            Self::RootKey => Some(fingerprints(root_key_lines(bundle.get(ENCRYPTION_KEY_FILE)?)?)),
            Self::ServerToken => Some(fingerprints([bundle.token()?.bootstrap.secret])),
            Self::Ca | Self::FrontProxyCa | Self::PeerCa | Self::StoreCa => {
                let ca = bundle.authority(self)?;
                shared_keys::is_authority(&ca).then(|| fingerprints(pki::certificates(&ca.certificate)))
            }
        }
    }

    /// Returns the command or the procedure that replaces this credential.
    pub fn how_to_rotate(self) -> &'static str {
        match self {
            Self::Ca => "run `xebec certificate rotate-ca`, and finish that rotation",
            Self::ServiceAccountKey => "run `xebec certificate rotate-service-account-key`, and finish that rotation",
            Self::FrontProxyCa | Self::PeerCa | Self::StoreCa => "follow \"Make new CAs\" in docs/operations.md",
            Self::RootKey => "run `xebec secrets-encrypt rotate-root-key`",
            Self::ServerToken => "run `xebec token rotate-server`",
        }
    }
}

impl fmt::Display for Credential {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = match self {
            Self::Ca => "the cluster's CA",
            Self::ServiceAccountKey => "the service-account key",
            Self::FrontProxyCa => "the front proxy's CA",
            Self::PeerCa => "the CA of the store's members",
            Self::StoreCa => "the CA of the store's clients",
            Self::RootKey => "the root key",
            Self::ServerToken => "the server token",
        };
        write!(f, "{name} ({})", self.files()[0])
    }
}

pub fn fingerprints(keys: impl IntoIterator<Item = impl AsRef<str>>) -> Fingerprints {
    keys.into_iter().map(|key| pki::fingerprint(key.as_ref().as_bytes())).collect()
}
