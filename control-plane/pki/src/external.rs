//! Externally issued certificates, as kube-apiserver takes them with `--tls-cert-file` and `--client-ca-file`. They are neither renewed nor
//! reloaded, so only test clusters use them.

use std::path::Path;

use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use x509_parser::prelude::{FromDer, X509Certificate};

use super::tls::LiveCertificate;
use super::{KeyPairFiles, Pki, PkiError, files};

#[derive(Default)]
pub(super) struct External {
    pub serving: Option<LiveCertificate>,
    pub client_ca_pem: String,
    pub client_ca_subjects: Vec<Vec<u8>>,
}

impl Pki {
    /// Makes later calls of [`Self::server_tls_config`] serve this certificate.
    pub fn serve_with(&self, files: &KeyPairFiles) -> Result<(), PkiError> {
        read_certificates(&files.certificate)?;
        let serving = LiveCertificate::new(&files.read()?).map_err(|error| unusable(&files.key, error))?;
        self.0.external.lock().serving = Some(serving);
        Ok(())
    }

    /// Accepts the client certificates of the CAs in this file, beside those of the cluster's own CA.
    pub fn trust_clients_of(&self, file: &Path) -> Result<(), PkiError> {
        let cas = read_certificates(file)?;
        let all = [self.0.ca.load().trusted(), &cas[..]].concat();
        self.0.client_trust.replace(&all).map_err(|error| unusable(file, error))?;
        let parsed = cas.iter().filter_map(|ca| X509Certificate::from_der(ca).ok());
        let mut external = self.0.external.lock();
        external.client_ca_subjects = parsed.map(|(_, ca)| ca.subject().as_raw().to_vec()).collect();
        external.client_ca_pem = files::read(file)?;
        Ok(())
    }

    /// Returns all CAs that are trusted for client certificates, in PEM.
    pub fn client_ca_pem(&self) -> String {
        self.ca_pem() + self.0.external.lock().client_ca_pem.as_str()
    }
}

fn read_certificates(file: &Path) -> Result<Vec<CertificateDer<'static>>, PkiError> {
    let text = files::read(file)?;
    let found: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(text.as_bytes()).collect();
    found.ok().filter(|all| !all.is_empty()).ok_or_else(|| unusable(file, "it has no certificate in PEM"))
}

fn unusable(path: &Path, reason: impl ToString) -> PkiError {
    PkiError::Unusable { path: path.to_owned(), reason: reason.to_string() }
}
