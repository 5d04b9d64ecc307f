//! TLS to what stands behind a Service: by whom it is vouched for, and by what this server shows itself.

mod ca_leaf;

use std::sync::{Arc, LazyLock};

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{ResolvesClientCert, WebPkiServerVerifier, verify_server_name};
use rustls::crypto::{CryptoProvider, aws_lc_rs};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, RootCertStore, SignatureScheme,
};
use x509_parser::prelude::{ASN1Time, FromDer, X509Certificate};

use crate::forward::any_server;
use ca_leaf::CaLeaf;

/// Whose certificates are good.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Trust<'a> {
    /// Everybody's.
    Anybody,
    /// Those that PEM of this bundle vouches for; without a bundle, those that the machine trusts.
    Bundle(&'a [u8]),
}

/// How to connect to a server. `identity` is shown to those who ask for it.
///
/// # Errors
/// Where the bundle has no certificate.
pub(crate) fn client_tls(
    trust: Trust<'_>,
    identity: Option<Arc<dyn ResolvesClientCert>>,
) -> Result<ClientConfig, String> {
    let provider = Arc::new(aws_lc_rs::default_provider());
    let verifier: Arc<dyn ServerCertVerifier> = match trust {
        Trust::Anybody => any_server(),
        Trust::Bundle(bundle) => Arc::new(Vouched::by(bundle, provider.clone())?),
    };
    let config = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .map_err(|e| e.to_string())?
        .dangerous()
        .with_custom_certificate_verifier(verifier);
    Ok(match identity {
        Some(identity) => config.with_client_cert_resolver(identity),
        None => config.with_no_client_auth(),
    })
}

/// Those whom the machine trusts.
static SYSTEM: LazyLock<Arc<RootCertStore>> = LazyLock::new(|| {
    let found = rustls_native_certs::load_native_certs();
    for error in &found.errors {
        tracing::warn!(%error, "some of the system's CAs cannot be read");
    }
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(found.certs);
    Arc::new(roots)
});

/// Those of a bundle, and whom they vouch for.
///
/// A certificate that lies in the bundle itself is good even where it is an authority's: many servers are set up with one
/// self-signed certificate, and Go's clients take it.
#[derive(Debug)]
struct Vouched {
    chain: Arc<WebPkiServerVerifier>,
    named: Vec<CertificateDer<'static>>,
    roots: Arc<RootCertStore>,
    provider: Arc<CryptoProvider>,
}

impl Vouched {
    fn by(bundle: &[u8], provider: Arc<CryptoProvider>) -> Result<Self, String> {
        let named: Vec<_> = CertificateDer::pem_slice_iter(bundle).flatten().collect();
        let roots = match bundle.is_empty() {
            true => SYSTEM.clone(),
            false => {
                let mut roots = RootCertStore::empty();
                roots.add_parsable_certificates(named.iter().cloned());
                Arc::new(roots)
            }
        };
        let chain =
            WebPkiServerVerifier::builder_with_provider(roots.clone(), provider.clone()).build();
        let chain = chain.map_err(|_| match bundle.is_empty() {
            true => unverified("certificate signed by unknown authority"),
            false => {
                "unable to load root certificates: unable to parse bytes as PEM block".to_owned()
            }
        })?;
        Ok(Self {
            chain,
            named,
            roots,
            provider,
        })
    }

    /// Whether it is one of the bundle itself, for that name and now.
    fn names(
        &self,
        certificate: &CertificateDer<'_>,
        name: &ServerName<'_>,
        now: UnixTime,
    ) -> bool {
        let fits = || {
            let parsed = ParsedCertificate::try_from(certificate).ok()?;
            verify_server_name(&parsed, name).ok()?;
            let (_, parsed) = X509Certificate::from_der(certificate).ok()?;
            let now = ASN1Time::from_timestamp(i64::try_from(now.as_secs()).ok()?).ok()?;
            parsed.validity().is_valid_at(now).then_some(())
        };
        self.named.iter().any(|own| own == certificate) && fits().is_some()
    }
}

impl ServerCertVerifier for Vouched {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        let judged = self.chain.verify_server_cert(
            end_entity,
            intermediates,
            server_name,
            ocsp_response,
            now,
        );
        match judged {
            Err(_) if self.names(end_entity, server_name, now) => {
                Ok(ServerCertVerified::assertion())
            }
            Err(error) => {
                let leaf = CaLeaf::of(end_entity).ok_or(error)?;
                let algorithms = self.provider.signature_verification_algorithms.all;
                leaf.verify(&self.roots, intermediates, server_name, now, algorithms)?;
                Ok(ServerCertVerified::assertion())
            }
            judged => judged,
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.chain
            .verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.chain
            .verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.chain.supported_verify_schemes()
    }
}

/// Why a handshake failed, in Go's words where administrators know them.
pub(super) fn words(error: &rustls::Error) -> String {
    let rustls::Error::InvalidCertificate(reason) = error else {
        return format!("tls: {error}");
    };
    match reason {
        // The latter is what a CA of the right name but another key leads to.
        CertificateError::UnknownIssuer | CertificateError::BadSignature => {
            unverified("certificate signed by unknown authority")
        }
        CertificateError::Expired
        | CertificateError::ExpiredContext { .. }
        | CertificateError::NotValidYet
        | CertificateError::NotValidYetContext { .. } => {
            unverified("certificate has expired or is not yet valid")
        }
        other => unverified(&other.to_string()),
    }
}

fn unverified(reason: &str) -> String {
    format!("tls: failed to verify certificate: x509: {reason}")
}

#[cfg(test)]
mod tests {
    use rcgen::{
        BasicConstraints, CertificateParams, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    };

    use super::*;

    #[test]
    fn a_server_certificate_with_ca_true_passes_every_other_check() {
        let params = |name: &str| {
            let mut params = CertificateParams::new(vec![name.to_owned()]).expect("a name");
            params
                .distinguished_name
                .push(rcgen::DnType::CommonName, name);
            params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
            params
        };
        let key = || KeyPair::generate().expect("key");
        let ca_key = key();
        let bundle = params("ca").self_signed(&ca_key).expect("a CA").pem();
        let (ca, impostor) = (
            Issuer::new(params("ca"), ca_key),
            Issuer::new(params("ca"), key()),
        );
        let provider = Arc::new(aws_lc_rs::default_provider());
        let vouched = Vouched::by(bundle.as_bytes(), provider).expect("a bundle");
        let accepts = |params: CertificateParams, issuer: &Issuer<'_, KeyPair>| {
            let certificate = params.signed_by(&key(), issuer).expect("signed");
            let name = ServerName::try_from("hook").expect("a name");
            let verified =
                vouched.verify_server_cert(certificate.der(), &[], &name, &[], UnixTime::now());
            verified.is_ok()
        };
        assert!(accepts(params("hook"), &ca));
        assert!(!accepts(params("hook"), &impostor));
        assert!(!accepts(params("other"), &ca));
        let (mut expired, mut for_clients) = (params("hook"), params("hook"));
        expired.not_after = rcgen::date_time_ymd(2001, 1, 1);
        for_clients.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
        assert!(!accepts(expired, &ca) && !accepts(for_clients, &ca));
    }

    #[test]
    fn a_certificate_of_the_bundle_is_good_for_its_names() {
        let mut params = CertificateParams::new(vec!["s.n.svc".to_owned()]).expect("a name");
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let own = |params: &CertificateParams| {
            let key = KeyPair::generate().expect("key");
            params.self_signed(&key).expect("certificate")
        };
        let (known, stranger) = (own(&params), own(&params));
        let provider = Arc::new(aws_lc_rs::default_provider());
        let vouched = Vouched::by(known.pem().as_bytes(), provider.clone()).expect("a bundle");
        let judge = |certificate: &CertificateDer<'_>, name: &str, seconds| {
            let name = ServerName::try_from(name.to_owned()).expect("a name");
            let now = UnixTime::since_unix_epoch(std::time::Duration::from_secs(seconds));
            let judged = vouched.verify_server_cert(certificate, &[], &name, &[], now);
            judged.is_ok()
        };
        let today = UnixTime::now().as_secs();
        assert!(judge(known.der(), "s.n.svc", today));
        assert!(!judge(known.der(), "other.n.svc", today));
        assert!(!judge(known.der(), "s.n.svc", 1), "not valid yet");
        assert!(!judge(stranger.der(), "s.n.svc", today));
        assert!(Vouched::by(b"no PEM", provider).is_err());
    }
}
