//! Authentication by certificate: the client's own identity, or the user that a front proxy names in headers.
//!
//! Upstream: `staging/src/k8s.io/apiserver/pkg/authentication/request/x509`,
//! `staging/src/k8s.io/apiserver/pkg/authentication/request/headerrequest`.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;

use component_metrics::{Component, HistogramVec};
use http::{HeaderMap, HeaderValue};
use jiff::Timestamp;
use parking_lot::RwLock;
use pki::{ClientCertificate, ClientTrust, PeerCertificate};
use rustls::pki_types::{CertificateDer, UnixTime};

use super::{AUTHENTICATED, add_group};
use crate::identity::{PeerCertificates, UserInfo};
use crate::request_info::decode;

/// The maximum number of certificate chains whose verification is cached.
const CACHE_LIMIT: usize = 4096;

#[rustfmt::skip]
static EXPIRATION: HistogramVec<0> = Component::ApiServer.histogram(
    "apiserver_client_certificate_expiration_seconds",
    "Remaining lifetime of the certificates with which requests were authenticated",
    [],
    &[0.0, 1800.0, 3600.0, 7200.0, 21600.0, 43200.0, 86400.0, 172_800.0, 345_600.0, 604_800.0, 2_592e3, 7_776e3, 15_552e3, 31_104e3],
);

/// Verifies certificate chains and caches each result until the chain expires.
pub(super) struct VerifiedPeers {
    trust: ClientTrust,
    cache: RwLock<VerifiedChains>,
}

/// The certificate chains that were verified against one set of trusted CAs.
#[derive(Default)]
struct VerifiedChains {
    generation: u64,
    chains: HashMap<Arc<[CertificateDer<'static>]>, PeerCertificate>,
}

impl VerifiedPeers {
    pub(super) fn new(trust: ClientTrust) -> Self {
        Self { trust, cache: RwLock::default() }
    }

    pub(super) fn verify(&self, peer: &PeerCertificates, now: Timestamp) -> PeerCertificate {
        let verified = self.verify_once(peer, now);
        if let PeerCertificate::Client(c) | PeerCertificate::FrontProxy(c) = &verified {
            EXPIRATION.with([]).observe((c.not_after - now.as_second()) as f64);
        }
        verified
    }

    fn verify_once(&self, peer: &PeerCertificates, now: Timestamp) -> PeerCertificate {
        let generation = self.trust.generation();
        if let Some(known) = self.cached(peer, generation) {
            let (PeerCertificate::Client(c) | PeerCertificate::FrontProxy(c)) = &known else {
                unreachable!("only good ones are kept")
            };
            if c.not_after > now.as_second() {
                return known;
            }
        }
        let now = UnixTime::since_unix_epoch(Duration::from_secs(now.as_second().max(0).unsigned_abs()));
        let verified = self.trust.verify(&peer.0, now);
        if matches!(verified, PeerCertificate::Client(_) | PeerCertificate::FrontProxy(_)) {
            let mut cache = self.cache.write();
            if cache.generation < generation || cache.chains.len() >= CACHE_LIMIT {
                cache.chains.clear();
                cache.generation = generation;
            }
            if cache.generation == generation {
                cache.chains.insert(peer.0.clone(), verified.clone());
            }
        }
        verified
    }

    fn cached(&self, peer: &PeerCertificates, generation: u64) -> Option<PeerCertificate> {
        let cache = self.cache.read();
        let known = cache.chains.get(&peer.0);
        known.filter(|_| cache.generation == generation).cloned()
    }
}

/// Returns the user of a client certificate: the common name (CN) is the user name, and the organizations (O) are the groups.
pub(super) fn certificate_user(certificate: &ClientCertificate) -> UserInfo {
    let mut user = UserInfo {
        name: certificate.common_name.clone(),
        groups: certificate.organizations.clone(),
        ..UserInfo::default()
    };
    let id = format!("X509SHA256={}", certificate.fingerprint);
    user.extra.insert("authentication.kubernetes.io/credential-id".into(), vec![id]);
    add_group(&mut user, AUTHENTICATED);
    user
}

/// Returns the user that a front proxy names in the headers `X-Remote-User`, `-Uid`, `-Group` and `-Extra-KEY`.
pub(super) fn forwarded_user(headers: &HeaderMap) -> Option<UserInfo> {
    let all = |name: &str| -> Vec<String> { headers.get_all(name).iter().map(text).collect() };
    let name = all("x-remote-user").into_iter().next().filter(|n| !n.is_empty())?;
    let mut user = UserInfo {
        name,
        uid: all("x-remote-uid").into_iter().next().unwrap_or_default(),
        groups: all("x-remote-group"),
        extra: extra(headers, "x-remote-extra-"),
        warning: None,
    };
    add_group(&mut user, AUTHENTICATED);
    Some(user)
}

/// Decodes an identity header as lossy UTF-8, so that a header with invalid bytes still names a user rather than being ignored.
pub(super) fn text(value: &HeaderValue) -> String {
    String::from_utf8_lossy(value.as_bytes()).into_owned()
}

/// Collects a user's extras from the headers `PREFIXkey: value`. Keys are lowercased and percent-decoded.
pub(super) fn extra(headers: &HeaderMap, prefix: &str) -> BTreeMap<String, Vec<String>> {
    let mut extra: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for (name, value) in headers {
        if let Some(key) = name.as_str().strip_prefix(prefix) {
            let values = extra.entry(decode(key).into_owned()).or_default();
            values.push(text(value));
        }
    }
    extra
}
