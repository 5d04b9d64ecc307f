//! Reads the certificates and keys that command-line flags name, and validates them before the TLS library sees them, because that
//! library's errors name neither the flag nor the file.

use std::path::Path;

use anyhow::{Context, Result, anyhow, bail, ensure};
use file_util::text_file;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::ParsedCertificate;
use rustls::sign::CertifiedKey;
use rustls::{Error, RootCertStore};

/// A flag's name and the file that it names.
pub type FlagFile<'a> = (&'a str, &'a Path);

fn read((flag, path): FlagFile<'_>) -> Result<String> {
    text_file::read(path).with_context(|| format!("--{flag}: cannot read {} as PEM", path.display()))
}

fn chain((flag, path): FlagFile<'_>, text: &str) -> Result<Vec<CertificateDer<'static>>> {
    match CertificateDer::pem_slice_iter(text.as_bytes()).collect::<Result<Vec<_>, _>>() {
        Ok(chain) if !chain.is_empty() => Ok(chain),
        _ => bail!(
            "--{flag}: {} contains no complete certificate; one begins with -----BEGIN CERTIFICATE-----",
            path.display()
        ),
    }
}

/// Reads and validates a file of CA certificates, and returns its PEM text.
pub fn authorities(file: FlagFile<'_>) -> Result<String> {
    let text = read(file)?;
    let (_, damaged) = RootCertStore::empty().add_parsable_certificates(chain(file, &text)?);
    ensure!(damaged == 0, "--{}: a certificate in {} is damaged", file.0, file.1.display());
    Ok(text)
}

/// Reads and validates a certificate and its key, and returns their PEM texts.
pub fn identity(certificate: FlagFile<'_>, key: FlagFile<'_>) -> Result<(String, String)> {
    let texts = (read(certificate)?, read(key)?);
    let chain = chain(certificate, &texts.0)?;
    let wrong = |(flag, path): FlagFile<'_>, why: &str| anyhow!("--{flag}: {} {why}", path.display());
    ParsedCertificate::try_from(&chain[0])
        .map_err(|_| wrong(certificate, "is damaged, or not an X.509 version 3 certificate"))?;
    let secret = PrivateKeyDer::from_pem_slice(texts.1.as_bytes()).map_err(|_| {
        if texts.1.contains("ENCRYPTED") {
            wrong(key, "has a password: remove it with `openssl pkey`")
        } else {
            wrong(key, "contains no private key")
        }
    })?;
    match CertifiedKey::from_der(chain, secret, &rustls::crypto::aws_lc_rs::default_provider()) {
        Ok(_) => Ok(texts),
        Err(Error::InconsistentKeys(_)) => Err(wrong(key, &format!("is not the key of --{}", certificate.0))),
        Err(_) => Err(wrong(key, "is not an RSA (2048 bits or more), ECDSA or Ed25519 key")),
    }
}
