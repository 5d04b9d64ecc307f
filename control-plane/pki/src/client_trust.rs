//! Verifies client certificates and extracts their identity. This is done once per connection, and the result is kept with the connection.
//!
//! Upstream: `staging/src/k8s.io/apiserver/pkg/authentication/request/x509`.

use std::sync::Arc;

use arc_swap::ArcSwap;
use rustls::pki_types::{CertificateDer, UnixTime};
use tls_verify::{TrustedCas, Usage};
use x509_parser::prelude::{FromDer, X509Certificate};

use super::PkiError;

/// The identity and validity extracted from a client's certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClientCertificate {
    pub common_name: String,
    pub organizations: Vec<String>,
    /// The certificate's expiry time, in seconds since 1970.
    pub not_after: i64,
    /// The SHA-256 hash of the client certificate's DER encoding, in hexadecimal.
    pub fingerprint: String,
}

/// How a connection's peer has authenticated in TLS.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum PeerCertificate {
    /// The peer presented no certificate.
    #[default]
    None,
    /// The peer's certificate is invalid, or from neither the cluster CA nor the front-proxy CA.
    Untrusted(String),
    /// The peer presented a client certificate of the cluster.
    Client(Arc<ClientCertificate>),
    /// The peer presented the certificate of a front proxy, which may act on behalf of other users.
    FrontProxy(Arc<ClientCertificate>),
}

/// Verifies client certificates against the cluster CA and the front-proxy CA. Cheap to clone.
#[derive(Clone)]
pub struct ClientTrust {
    /// The currently trusted client CAs. They are replaced when the CA is rotated.
    client: Arc<ArcSwap<Trusted>>,
    front_proxy: Arc<TrustedCas>,
}

/// One generation of the trusted client CAs. It is replaced whenever the cluster's CA is rotated.
struct Trusted {
    generation: u64,
    verifier: Arc<TrustedCas>,
}

impl ClientTrust {
    pub(super) fn new(
        client_cas: &[CertificateDer<'_>],
        front_proxy_cas: &[CertificateDer<'_>],
    ) -> Result<Self, PkiError> {
        Ok(Self {
            client: Arc::new(ArcSwap::from_pointee(Trusted { generation: 0, verifier: verifier(client_cas)? })),
            front_proxy: verifier(front_proxy_cas)?,
        })
    }

    /// Replaces the trusted client CAs with `client_cas`.
    pub(super) fn replace(&self, client_cas: &[CertificateDer<'_>]) -> Result<(), PkiError> {
        let verifier = verifier(client_cas)?;
        self.client.rcu(|held| Trusted { generation: held.generation + 1, verifier: verifier.clone() });
        Ok(())
    }

    /// Returns a number that changes whenever the trusted CAs change. Certificates verified before a change must be verified again.
    pub fn generation(&self) -> u64 {
        self.client.load().generation
    }

    /// Verifies the chain that a peer presented (leaf first) at the time `now`.
    pub fn verify(&self, chain: &[CertificateDer<'_>], now: UnixTime) -> PeerCertificate {
        let Some((leaf, intermediates)) = chain.split_first() else {
            return PeerCertificate::None;
        };
        let Some(certificate) = describe(leaf) else {
            return PeerCertificate::Untrusted("the certificate cannot be parsed".into());
        };
        if self.front_proxy.verify(leaf, intermediates, Usage::Client, now).is_ok() {
            return PeerCertificate::FrontProxy(Arc::new(certificate));
        }
        let client = self.client.load();
        let verifier = &client.verifier;
        match verifier.verify(leaf, intermediates, Usage::Client, now) {
            Ok(()) => PeerCertificate::Client(Arc::new(certificate)),
            Err(error) => PeerCertificate::Untrusted(error.to_string()),
        }
    }
}

fn verifier(cas: &[CertificateDer<'_>]) -> Result<Arc<TrustedCas>, PkiError> {
    let cas = TrustedCas::new(cas.iter().cloned()).at_any_time();
    if cas.is_empty() {
        Err(rustls::Error::General("no CA certificate can be parsed".into()).into())
    } else {
        Ok(Arc::new(cas))
    }
}

fn describe(leaf: &CertificateDer<'_>) -> Option<ClientCertificate> {
    use sha2::Digest;
    let (_, certificate) = X509Certificate::from_der(leaf).ok()?;
    let subject = certificate.subject();
    Some(ClientCertificate {
        common_name: subject.iter_common_name().last().and_then(|n| n.as_str().ok()).unwrap_or_default().to_owned(),
        organizations: subject.iter_organization().filter_map(|n| n.as_str().ok().map(String::from)).collect(),
        not_after: certificate.validity().not_after.timestamp(),
        fingerprint: hex::encode(sha2::Sha256::digest(leaf)),
    })
}
