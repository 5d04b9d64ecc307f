//! Checks the certificate of a connection's client at each request, because a connection can outlast the certificate and its CA.

use parking_lot::Mutex;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, UnixTime};
use tls_verify::{TrustedCas, Usage};

use crate::config::Pem;

/// The certificates that the client of one connection has presented, leaf certificate first.
pub struct ClientCertificate {
    chain: Vec<CertificateDer<'static>>,
    client_ca: Pem,
    last: Mutex<Option<Verdict>>,
}

/// The outcome of a verification, and what it depended on. Certificates count time in seconds, so it holds for that whole second.
struct Verdict {
    cas: Vec<u8>,
    second: u64,
    is_valid: bool,
}

impl ClientCertificate {
    /// Returns `None` if the client has presented no certificate.
    pub fn new(chain: &[CertificateDer<'_>], client_ca: &Pem) -> Option<Self> {
        let chain = Vec::from_iter(chain.iter().map(|certificate| certificate.clone().into_owned()));
        (!chain.is_empty()).then(|| Self { chain, client_ca: client_ca.clone(), last: Mutex::default() })
    }

    /// Returns the leaf certificate if it is valid at `now` under the CAs that are trusted at this moment. While those stay the same,
    /// signatures are checked at most once a second.
    pub fn verified(&self, now: UnixTime) -> Option<&CertificateDer<'static>> {
        let (leaf, intermediates) = self.chain.split_first()?;
        let cas =
            self.client_ca.read().inspect_err(|error| tracing::warn!(%error, "failed to read the client CA")).ok()?;
        let mut last = self.last.lock();
        let known = last.take().filter(|last| last.second == now.as_secs() && last.cas == cas);
        let verdict = known.unwrap_or_else(|| {
            let trusted = TrustedCas::new(CertificateDer::pem_slice_iter(&cas).flatten()).at_any_time();
            let is_valid = trusted.verify(leaf, intermediates, Usage::Client, now).is_ok();
            Verdict { cas, second: now.as_secs(), is_valid }
        });
        last.insert(verdict).is_valid.then_some(leaf)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, IsCa, KeyPair};

    use super::*;

    #[test]
    fn certificate_of_an_open_connection_is_rejected_once_it_expires_or_its_ca_is_removed() {
        let [old, new] = [(); 2].map(|()| {
            let mut params = CertificateParams::default();
            params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
            CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap()
        });
        let mut params = CertificateParams::default();
        params.not_after = rcgen::date_time_ymd(2001, 1, 1);
        let end = params.not_after.unix_timestamp().unsigned_abs();
        let leaf = params.signed_by(&KeyPair::generate().unwrap(), &old).unwrap();
        let file = tempfile::NamedTempFile::new().unwrap();
        let client = ClientCertificate::new(&[leaf.der().clone()], &Pem::Path(file.path().to_owned())).unwrap();
        for (situation, cas, second, is_valid) in [
            ("at first", old.pem(), end, true),
            ("during a rotation", new.pem() + &old.pem(), end, true),
            ("after a rotation", new.pem(), end, false),
            ("with its CA again", old.pem(), end, true),
            ("after its end", old.pem(), end + 1, false),
        ] {
            std::fs::write(&file, cas).unwrap();
            let now = UnixTime::since_unix_epoch(Duration::from_secs(second));
            assert_eq!(client.verified(now).is_some(), is_valid, "{situation}");
        }
    }
}
