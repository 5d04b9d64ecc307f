//! Computes the new file contents for a rotation of the cluster's CA or of the service-account key. It does no I/O.
//!
//! A new CA has the same subject as the old one, and the old CA cross-signs its key. The cross-signed certificate is sent with every
//! certificate that the new CA issues, so clients that trust only the old CA accept the new certificates at once.
//!
//! Both CAs are in `ca.crt` from the start of the rotation until it is finished. Earlier certificates therefore stay valid, in whatever
//! order masters, nodes and kubeconfigs pick up the change.

use std::collections::BTreeMap;
use std::time::SystemTime;

use rcgen::{Issuer, KeyPair};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use sha2::{Digest, Sha256};

use super::authority::{common_name, unix_seconds};
use super::{PkiError, profile};

const CA: &str = "ca.crt";
const CA_KEY: &str = "ca.key";
/// The file of the new CA's certificate as cross-signed by the old CA. It exists only during a rotation.
pub(super) const CA_CROSS: &str = "ca-cross.crt";
/// The file of the old CA's key, with which a rotation can be reverted.
const CA_FORMER_KEY: &str = "ca-former.key";
/// The file of the CAs that are no longer trusted. They are kept because a join token that never expires identifies the cluster by the CA
/// that it had when the token was created.
const CA_RETIRED: &str = "ca-retired.crt";
const TOKEN_KEY: &str = "sa.key";
/// The file of the trusted public keys. Lines before them, which readers of PEM skip, name the retired keys.
const TOKEN_PUBLIC_KEYS: &str = "sa.pub";
const RETIRED_PREFIX: &str = "Retired key ";
pub(super) const TOKEN_FORMER_KEY: &str = "sa-former.key";

/// The files below the TLS directory that a rotation may create, replace or remove.
pub const ROTATED_FILES: [&str; 8] =
    [CA, CA_KEY, CA_CROSS, CA_FORMER_KEY, CA_RETIRED, TOKEN_KEY, TOKEN_PUBLIC_KEYS, TOKEN_FORMER_KEY];

/// The contents of those [`ROTATED_FILES`] that exist, by file name.
pub type RotatedFiles = BTreeMap<String, String>;

/// The credential that a rotation replaces.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rotated {
    /// The cluster's CA, which signs the certificates of API servers, clients and nodes.
    Ca,
    /// The key that signs service-account tokens.
    ServiceAccountKey,
}

/// A step in the rotation of a CA or key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RotationStep {
    /// The first step of a rotation: a new CA or token key signs from now on, and the old one stays trusted.
    Begin,
    /// The step that reverts a rotation: the old CA or token key signs again, and the new one stays trusted.
    Revert,
    /// The last step of a rotation, after which only the CA or key that currently signs is trusted.
    Finish,
}

/// The reason why a rotation step is not possible.
#[derive(Debug, thiserror::Error)]
pub enum RotationError {
    #[error("a rotation is in progress: finish or revert it first")]
    InProgress,
    #[error("no rotation is in progress")]
    NotInProgress,
    #[error("this change was reverted already: finish it")]
    Reverted,
    #[error("the file {0} is missing")]
    Missing(&'static str),
    #[error(transparent)]
    Pki(#[from] PkiError),
}

/// Returns the file contents after a rotation step.
///
/// # Errors
///
/// Fails if the step is not possible in the current state. Nothing is changed then.
pub fn rotate(
    files: &RotatedFiles,
    what: Rotated,
    step: RotationStep,
    now: SystemTime,
) -> Result<RotatedFiles, RotationError> {
    let mut files = files.clone();
    match what {
        Rotated::Ca => rotate_ca(&mut files, step, now)?,
        Rotated::ServiceAccountKey => rotate_token_key(&mut files, step)?,
    }
    Ok(files)
}

fn get<'f>(files: &'f RotatedFiles, name: &'static str) -> Result<&'f str, RotationError> {
    let text = files.get(name).map(String::as_str);
    text.ok_or(RotationError::Missing(name))
}

fn rotate_ca(files: &mut RotatedFiles, step: RotationStep, now: SystemTime) -> Result<(), RotationError> {
    let trusted = certificates(get(files, CA)?);
    let in_progress = trusted.len() > 1;
    match step {
        RotationStep::Begin if in_progress => return Err(RotationError::InProgress),
        RotationStep::Begin => begin_ca(files, now)?,
        _ if !in_progress => return Err(RotationError::NotInProgress),
        RotationStep::Revert => {
            let key = files.remove(CA_FORMER_KEY).ok_or(RotationError::Reverted)?;
            files.insert(CA_KEY.to_owned(), key);
            files.remove(CA_CROSS);
            let old_first: String = trusted.iter().rev().map(String::as_str).collect();
            files.insert(CA.to_owned(), old_first);
        }
        RotationStep::Finish => {
            files.remove(CA_CROSS);
            files.remove(CA_FORMER_KEY);
            let retired = files.entry(CA_RETIRED.to_owned()).or_default();
            retired.extend(trusted[1..].iter().map(String::as_str));
            files.insert(CA.to_owned(), trusted[0].clone());
        }
    }
    Ok(())
}

fn begin_ca(files: &mut RotatedFiles, now: SystemTime) -> Result<(), RotationError> {
    let (old, old_key) = (get(files, CA)?.to_owned(), get(files, CA_KEY)?.to_owned());
    let made = || -> Result<(KeyPair, String, String), rcgen::Error> {
        let issuer = Issuer::from_ca_cert_pem(&old, KeyPair::from_pem(&old_key)?)?;
        let key = KeyPair::generate()?;
        let name = CertificateDer::from_pem_slice(old.as_bytes());
        let name = name.ok().and_then(|der| common_name(&der));
        let name = name.ok_or(rcgen::Error::CouldNotParseCertificate)?;
        let own = profile::authority(&name, unix_seconds(now));
        let mut cross = profile::authority(&name, unix_seconds(now));
        cross.use_authority_key_identifier_extension = true;
        let (own, cross) = (own.self_signed(&key)?, cross.signed_by(&key, &issuer)?);
        Ok((key, own.pem(), cross.pem()))
    };
    let (key, own, cross) = made().map_err(|source| issue("ca", source))?;
    files.insert(CA.to_owned(), format!("{own}{old}"));
    files.insert(CA_KEY.to_owned(), key.serialize_pem());
    files.insert(CA_CROSS.to_owned(), cross);
    files.insert(CA_FORMER_KEY.to_owned(), old_key);
    Ok(())
}

fn rotate_token_key(files: &mut RotatedFiles, step: RotationStep) -> Result<(), RotationError> {
    let current = get(files, TOKEN_KEY)?.to_owned();
    let former = files.get(TOKEN_FORMER_KEY).cloned();
    let lines = files.get(TOKEN_PUBLIC_KEYS).map_or("", String::as_str).split_inclusive('\n');
    let mut public: String = lines.filter(|line| line.starts_with(RETIRED_PREFIX)).collect();
    let (current, former) = match (step, former) {
        (RotationStep::Begin, Some(_)) => return Err(RotationError::InProgress),
        (RotationStep::Begin, None) => {
            let key = KeyPair::generate().map_err(|source| issue("sa", source))?;
            (key.serialize_pem(), Some(current))
        }
        (_, None) => return Err(RotationError::NotInProgress),
        (RotationStep::Revert, Some(former)) => (former, Some(current)),
        (RotationStep::Finish, Some(former)) => {
            public += &retirement(&former);
            (current, None)
        }
    };
    for pem in [Some(&current), former.as_ref()].into_iter().flatten() {
        let key = KeyPair::from_pem(pem).map_err(|source| issue("sa", source))?;
        public += &key.public_key_pem();
    }
    files.insert(TOKEN_PUBLIC_KEYS.to_owned(), public);
    files.insert(TOKEN_KEY.to_owned(), current);
    match former {
        Some(former) => files.insert(TOKEN_FORMER_KEY.to_owned(), former),
        None => files.remove(TOKEN_FORMER_KEY),
    };
    Ok(())
}

/// Returns the line that names the service-account key `pem` as retired.
fn retirement(pem: &str) -> String {
    format!("{RETIRED_PREFIX}{}\n", fingerprint(pem.as_bytes()))
}

/// Returns the fingerprints of the keys that the text of `sa.pub` names as retired.
pub fn retired_token_keys(public: &str) -> impl Iterator<Item = &str> {
    public.lines().filter_map(|line| line.strip_prefix(RETIRED_PREFIX))
}

fn issue(name: &str, source: rcgen::Error) -> PkiError {
    PkiError::Issue { name: name.to_owned(), source }
}

/// Splits a PEM text into its certificates, keeping the text of each unchanged.
pub fn certificates(pem: &str) -> Vec<String> {
    const END: &str = "-----END CERTIFICATE-----";
    let parts = pem.split_inclusive(END).filter(|part| part.contains(END));
    parts.map(|part| format!("{}\n", part.trim())).collect()
}

/// Returns a short ID for a certificate or key: the first 8 bytes of its SHA-256, in hexadecimal.
pub fn fingerprint(der: &[u8]) -> String {
    hex::encode(&Sha256::digest(der)[..8])
}

#[cfg(test)]
mod tests;
