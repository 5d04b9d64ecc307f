//! A certificate authority: its certificate and key, and the leaves that it issues.
//!
//! Upstream: `cmd/kubeadm/app/util/pkiutil`.

use std::path::Path;
use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use jiff::Timestamp;
use parking_lot::Mutex;
use rcgen::{Issuer, KeyPair};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use x509_parser::extensions::GeneralName;
use x509_parser::prelude::{FromDer, X509Certificate};

use super::profile::{self, Profile};
use super::{KeyPairPem, PkiError, files};

/// A certificate authority with its certificate and key. Cheap to clone.
#[derive(Clone)]
pub(super) struct Authority(Arc<Shared>);

struct Shared {
    /// The content of `NAME.crt`: this authority's certificate, followed by the other trusted certificates.
    pem: String,
    trusted: Vec<CertificateDer<'static>>,
    /// The content of `NAME-cross.crt`: this CA's certificate as signed by the previous CA. It is appended to each leaf certificate, for
    /// clients that trust only the previous CA.
    cross: String,
    issuer: Issuer<'static, KeyPair>,
    postponed: Mutex<Option<PkiError>>,
}

impl Authority {
    /// Loads the CA from `NAME.crt` and `NAME.key`, or creates it if neither file exists.
    pub(super) fn load_or_create(dir: &Path, name: &str, common_name: &str) -> Result<Self, PkiError> {
        let (certificate_path, key_path) = (dir.join(format!("{name}.crt")), dir.join(format!("{name}.key")));
        let unusable = |reason: String| PkiError::Unusable { path: certificate_path.clone(), reason };
        let pair = match (files::read_if_there(&certificate_path)?, files::read_if_there(&key_path)?) {
            (Some(certificate), Some(key)) => KeyPairPem { certificate, key },
            (Some(_), None) => {
                return Err(unusable(format!("its key {} is missing", key_path.display())));
            }
            // A crash between the two writes leaves a key alone: nothing was signed with it yet.
            (None, _) => {
                let pair = super::shared_keys::new_authority(common_name)?;
                files::write(&key_path, pair.key.as_bytes(), files::PRIVATE)?;
                files::write(&certificate_path, pair.certificate.as_bytes(), files::PUBLIC)?;
                pair
            }
        };
        let cross = files::read_if_there(&dir.join(format!("{name}-cross.crt")))?;
        Self::parse(&pair, cross.unwrap_or_default()).map_err(|why| match why {
            NotACa::Key(source) => PkiError::Unusable { path: key_path, reason: source.to_string() },
            why => unusable(why.to_string()),
        })
    }

    pub(super) fn parse(pair: &KeyPairPem, cross: String) -> Result<Self, NotACa> {
        let pem = pair.certificate.clone();
        let trusted = CertificateDer::pem_slice_iter(pem.as_bytes()).collect::<Result<Vec<_>, _>>()?;
        let der = trusted.first().ok_or(NotACa::Empty)?;
        let key = KeyPair::from_pem(&pair.key).map_err(NotACa::Key)?;
        check_authority(der, &key)?;
        let issuer = Issuer::from_ca_cert_der(der, key)?;
        Ok(Self(Arc::new(Shared { pem, trusted, cross, issuer, postponed: Mutex::default() })))
    }

    /// Returns all trusted CA certificates in PEM, this authority's own first.
    pub(super) fn pem(&self) -> &str {
        &self.0.pem
    }

    /// Returns all trusted CA certificates in DER, this authority's own first.
    pub(super) fn trusted(&self) -> &[CertificateDer<'static>] {
        &self.0.trusted
    }

    pub(super) fn der(&self) -> &CertificateDer<'static> {
        &self.0.trusted[0]
    }

    /// Returns the cross-signed certificate in PEM to append to each certificate that this authority issues. It is usually empty.
    pub(super) fn cross(&self) -> &str {
        &self.0.cross
    }

    pub(super) fn issuer(&self) -> &Issuer<'static, KeyPair> {
        &self.0.issuer
    }

    /// Returns the CA's subject in DER, the form in which TLS lists acceptable authorities.
    pub(super) fn subject(&self) -> Vec<u8> {
        parse(self.der()).map(|c| c.subject().as_raw().to_vec()).unwrap_or_default()
    }

    /// Returns the leaf certificate and key for `profile`: the pair on disk while it is valid, otherwise a newly issued pair.
    pub(super) fn ensure(&self, dir: &Path, profile: &Profile, now: SystemTime) -> Result<KeyPairPem, PkiError> {
        let (certificate_path, key_path) =
            (dir.join(format!("{}.crt", profile.file)), dir.join(format!("{}.key", profile.file)));
        let now = unix_seconds(now);
        let held = files::read_if_there(&certificate_path)?;
        // A clock that is behind must not replace a certificate with one that has expired for everybody else.
        let held_end = held.as_deref().and_then(end_of).unwrap_or(0);
        let issued_at = now.max(held_end.saturating_sub(profile::LEAF_LIFETIME.as_secs()));
        let held = held.zip(files::read_if_there(&key_path)?);
        let held = held.map(|(certificate, key)| KeyPairPem { certificate, key });
        let usable = held.and_then(|pair| Some((self.is_due(profile, &pair, now)?, pair)));
        if let Some((false, pair)) = usable {
            return Ok(pair);
        }
        let issued = self.issue(profile, issued_at);
        let pair = issued.map_err(|source| PkiError::Issue { name: profile.file.clone(), source })?;
        let written = files::write_all(&[
            (&key_path, pair.key.as_bytes(), files::PRIVATE),
            (&certificate_path, pair.certificate.as_bytes(), files::PUBLIC),
        ]);
        match (written, usable) {
            (Ok(()), _) => Ok(pair),
            // A full disk must not keep a master from starting whose certificates are still valid.
            (Err(error), Some((_, held))) => {
                *self.0.postponed.lock() = Some(error);
                Ok(held)
            }
            (Err(error), None) => Err(error),
        }
    }

    /// If an error has prevented a due certificate renewal since the last call, returns that error and clears it.
    pub(super) fn take_postponed(&self) -> Option<PkiError> {
        self.0.postponed.lock().take()
    }

    /// Fails if clients whose clock shows `now` would refuse this authority.
    pub(super) fn check_validity(&self, now: SystemTime) -> Result<(), PkiError> {
        let Some(ca) = parse(self.der()) else {
            return Ok(());
        };
        let time = |seconds: i64| Timestamp::from_second(seconds).unwrap_or(Timestamp::MAX);
        let from = time(ca.validity().not_before.timestamp());
        let until = time(ca.validity().not_after.timestamp());
        let now = time(unix_seconds(now) as i64);
        if (from..=until).contains(&now) { Ok(()) } else { Err(PkiError::CaNotValid { from, until, now }) }
    }

    pub(super) fn issue(&self, profile: &Profile, now: u64) -> Result<KeyPairPem, rcgen::Error> {
        let key = KeyPair::generate()?;
        let certificate = profile.params(now)?.signed_by(&key, self.issuer())?;
        Ok(KeyPairPem { certificate: certificate.pem() + self.cross(), key: key.serialize_pem() })
    }

    /// Returns whether the certificate is due for renewal, with less than a third of its lifetime left. Returns `None` if it cannot be used
    /// at all.
    fn is_due(&self, profile: &Profile, pair: &KeyPairPem, now: u64) -> Option<bool> {
        let certificate = pair.certificate.as_str();
        let der = CertificateDer::from_pem_slice(certificate.as_bytes()).ok()?;
        let (leaf, ca) = (parse(&der)?, parse(self.der())?);
        let key = KeyPair::from_pem(&pair.key).ok()?;
        let (start, end) = (leaf.validity().not_before.timestamp(), leaf.validity().not_after.timestamp());
        let mut names = names(&leaf);
        let mut wanted = profile.sans.clone();
        names.sort();
        wanted.sort();
        let common_name = leaf.subject().iter_common_name().next().and_then(|n| n.as_str().ok());
        let organization = leaf.subject().iter_organization().next().and_then(|n| n.as_str().ok());
        let (now, life) = (now.max(1) as i64, profile::LEAF_LIFETIME.as_secs() as i64);
        let is_usable = (start..end).contains(&now)
            && names == wanted
            && common_name == Some(&profile.common_name)
            && organization == profile.organization
            && leaf.public_key().subject_public_key.data.as_ref() == key.public_key_raw()
            && leaf.verify_signature(Some(ca.public_key())).is_ok()
            && behind(certificate).trim() == self.cross().trim();
        is_usable.then_some(end - now <= (end - start).min(life) / 3)
    }
}

/// The reason why a certificate and a key cannot be used as a CA.
#[derive(Debug, thiserror::Error)]
pub(super) enum NotACa {
    #[error(transparent)]
    Pem(#[from] rustls::pki_types::pem::Error),
    #[error("it holds no certificate")]
    Empty,
    #[error(transparent)]
    Key(rcgen::Error),
    #[error(transparent)]
    Issuer(#[from] rcgen::Error),
    #[error("it is not an X.509 certificate")]
    NotX509,
    #[error("it is not the certificate of an authority")]
    NoCaFlag,
    #[error("its key belongs to another certificate")]
    KeyMismatch,
}

fn check_authority(der: &CertificateDer<'_>, key: &KeyPair) -> Result<(), NotACa> {
    let certificate = parse(der).ok_or(NotACa::NotX509)?;
    if !certificate.is_ca() {
        return Err(NotACa::NoCaFlag);
    }
    if certificate.public_key().subject_public_key.data.as_ref() != key.public_key_raw() {
        return Err(NotACa::KeyMismatch);
    }
    Ok(())
}

pub(super) fn parse<'a>(der: &'a CertificateDer<'_>) -> Option<X509Certificate<'a>> {
    X509Certificate::from_der(der).ok().map(|(_, certificate)| certificate)
}

/// Returns the expiry time of the first certificate in a PEM text, in seconds since 1970.
pub(super) fn end_of(pem: &str) -> Option<u64> {
    let der = CertificateDer::from_pem_slice(pem.as_bytes()).ok()?;
    let end = parse(&der)?.validity().not_after.timestamp();
    end.try_into().ok()
}

/// Returns the rest of a PEM text after its first certificate.
fn behind(pem: &str) -> &str {
    const END: &str = "-----END CERTIFICATE-----";
    pem.split_once(END).map_or("", |(_, behind)| behind)
}

/// The subject's common name.
pub(super) fn common_name(der: &CertificateDer<'_>) -> Option<String> {
    let certificate = parse(der)?;
    let name = certificate.subject().iter_common_name().next()?;
    name.as_str().ok().map(str::to_owned)
}

fn names(leaf: &X509Certificate<'_>) -> Vec<String> {
    let Ok(Some(extension)) = leaf.subject_alternative_name() else {
        return Vec::new();
    };
    extension
        .value
        .general_names
        .iter()
        .filter_map(|name| match name {
            GeneralName::DNSName(name) => Some((*name).to_owned()),
            GeneralName::IPAddress(bytes) => super::signer::address(bytes).map(|a| a.to_string()),
            _ => None,
        })
        .collect()
}

pub(super) fn unix_seconds(time: SystemTime) -> u64 {
    time.duration_since(UNIX_EPOCH).map_or(0, |d| d.as_secs())
}
