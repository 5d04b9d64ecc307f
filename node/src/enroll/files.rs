//! The node's certificates and keys on disk. Only root can read the keys, and a certificate is always replaced atomically together with its
//! key.

use std::fs;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use file_util::atomic_file;
use x509_parser::extensions::{GeneralName, ParsedExtension};
use x509_parser::prelude::{FromDer, X509Certificate};

use super::request::{Pair, Purpose};
use super::{CertificateError, ClusterSettings, EnrollConfig, EnrollError};

/// The tolerated clock skew: a certificate that becomes valid within this time counts as valid, since a node without NTP may be hours
/// behind its masters.
const CLOCK_SKEW: Duration = Duration::from_secs(24 * 3600);
/// The file with the client certificate from before the last renewal. It is kept because all clocks may have been ahead during the renewal,
/// in which case the new certificate is not yet valid once they are corrected.
const PREVIOUS_CLIENT: &str = "client-previous.pem";
const SETTINGS: &str = "settings.json";

/// The directory with the node's certificates.
#[derive(Debug, Clone)]
pub(super) struct Files {
    directory: PathBuf,
}

/// The fields of a certificate that enrollment needs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Certificate {
    common_name: String,
    names: Vec<String>,
    addresses: Vec<IpAddr>,
    pub(super) self_signed: bool,
    /// The identifier of the key that signed the certificate, if the certificate names it.
    signed_by: Option<Vec<u8>>,
    key: Option<Vec<u8>>,
    pub(super) not_before: SystemTime,
    pub(super) not_after: SystemTime,
}

impl Certificate {
    pub(super) fn parse(pem: &[u8]) -> Result<Self, CertificateError> {
        parse(pem)
    }

    pub(super) fn is_valid_at(&self, now: SystemTime) -> bool {
        self.not_before <= now + CLOCK_SKEW && now < self.not_after
    }

    /// Returns the name of the node that the certificate is for.
    pub(super) fn node_name(&self) -> String {
        let name = self.common_name.strip_prefix("system:node:");
        name.unwrap_or(&self.common_name).to_owned()
    }

    /// Returns whether the certificate is known to be signed by a CA other than `ca`.
    pub(super) fn is_of_another(&self, ca: &Certificate) -> bool {
        let (by, key) = (self.signed_by.as_ref(), ca.key.as_ref());
        by.zip(key).is_some_and(|(by, key)| by != key)
    }

    /// Returns whether the certificate names this node and, for a serving certificate, all its addresses.
    pub(super) fn is_for(&self, config: &EnrollConfig, purpose: Purpose) -> bool {
        self.node_name() == config.node_name
            && (purpose == Purpose::Client
                || (self.names.contains(&config.node_name)
                    && config.addresses().all(|ip| self.addresses.contains(&ip))))
    }
}

impl Files {
    /// Returns a handle to the certificate files in `directory`, which is created with the first file.
    pub(super) fn at(directory: &Path) -> Self {
        Self { directory: directory.to_owned() }
    }

    pub(super) fn ca(&self) -> PathBuf {
        self.directory.join("ca.crt")
    }

    pub(super) fn servers(&self) -> PathBuf {
        self.directory.join("servers")
    }

    /// Removes what the node has learned from its cluster besides certificates: its masters and its settings.
    pub(super) fn forget_cluster(&self) -> Result<(), EnrollError> {
        [self.servers(), self.directory.join(SETTINGS)].into_iter().try_for_each(|path| {
            atomic_file::remove(&path).map_err(|error| EnrollError::File { path, source: error.source })
        })
    }

    /// Returns the paths of the client certificate and its key, which are the same file.
    pub(super) fn client_pair(&self) -> (PathBuf, PathBuf) {
        self.pair("client")
    }

    pub(super) fn serving_pair(&self) -> (PathBuf, PathBuf) {
        self.pair("serving")
    }

    /// Returns the paths of the node's certificate `name` and of its key, which are the same path. They share one file so that a crash
    /// never leaves a certificate with the wrong key.
    fn pair(&self, name: &str) -> (PathBuf, PathBuf) {
        let path = self.directory.join(format!("{name}.pem"));
        (path.clone(), path)
    }

    pub(super) fn has_serving(&self) -> bool {
        self.serving_pair().0.is_file()
    }

    pub(super) fn client_certificate(&self) -> Result<Option<Certificate>, EnrollError> {
        read(&self.client_pair().0)
    }

    pub(super) fn serving_certificate(&self) -> Result<Option<Certificate>, EnrollError> {
        read(&self.serving_pair().0)
    }

    /// Returns the certificate of the cluster CA that currently signs new certificates.
    pub(super) fn ca_certificate(&self) -> Result<Option<Certificate>, EnrollError> {
        read(&self.ca())
    }

    /// Returns the certificates of the CAs that the node trusts, in PEM.
    pub(super) fn read_ca(&self) -> Result<String, EnrollError> {
        fs::read_to_string(self.ca()).map_err(|source| EnrollError::File { path: self.ca(), source })
    }

    /// Returns the hashes of the CA certificates that the node trusts.
    pub(super) fn ca_hashes(&self) -> Result<Vec<[u8; 32]>, EnrollError> {
        let bad = |source| EnrollError::CertificateFile { path: self.ca(), source };
        let hashed = super::trust::hashed(&self.read_ca()?).map_err(bad)?;
        Ok(hashed.into_iter().map(|(hash, _)| hash).collect())
    }

    /// Writes `pem` to the CA file if it differs, and returns whether it did.
    pub(super) fn replace_ca(&self, pem: &str) -> Result<bool, EnrollError> {
        if self.read_ca()? == pem {
            return Ok(false);
        }
        self.write_ca(pem).map(|()| true)
    }

    pub(super) fn write_ca(&self, pem: &str) -> Result<(), EnrollError> {
        write(&self.ca(), pem)
    }

    pub(super) fn write_client(&self, pair: &Pair) -> Result<(), EnrollError> {
        let path = self.client_pair().0;
        if let Ok(previous) = fs::read_to_string(&path) {
            write(&self.directory.join(PREVIOUS_CLIENT), &previous)?;
        }
        write(&path, &format!("{}{}", pair.certificate, pair.key))
    }

    /// Returns whether the cluster should accept the certificate, assuming that this machine's clock is right.
    pub(super) fn is_usable(&self, certificate: &Certificate, now: SystemTime) -> bool {
        let ca = self.ca_certificate().ok().flatten();
        certificate.is_valid_at(now) && !certificate.self_signed && !ca.is_some_and(|ca| certificate.is_of_another(&ca))
    }

    pub(super) fn has_usable_client(&self, now: SystemTime) -> Result<bool, EnrollError> {
        let certificate = self.client_certificate()?;
        Ok(certificate.is_some_and(|certificate| self.is_usable(&certificate, now)))
    }

    /// Reverts to the node's previous client certificate and returns true. Returns false, and changes nothing, if that certificate is not
    /// usable, or is for a former name.
    pub(super) fn restore_client(&self, now: SystemTime) -> Result<bool, EnrollError> {
        let name = self.client_certificate()?.map(|current| current.node_name());
        let fits = |certificate: Certificate| {
            self.is_usable(&certificate, now) && name.is_none_or(|name| name == certificate.node_name())
        };
        let previous = fs::read_to_string(self.directory.join(PREVIOUS_CLIENT)).unwrap_or_default();
        if !parse(previous.as_bytes()).is_ok_and(fits) {
            return Ok(false);
        }
        tracing::info!("reverting to the node's previous client certificate");
        write(&self.client_pair().0, &previous).map(|()| true)
    }

    pub(super) fn write_serving(&self, pair: &Pair) -> Result<(), EnrollError> {
        write(&self.serving_pair().0, &format!("{}{}", pair.certificate, pair.key))
    }

    /// Returns the saved cluster settings, or `None` if they cannot be read.
    pub(super) fn settings(&self) -> Option<ClusterSettings> {
        serde_json::from_slice(&fs::read(self.directory.join(SETTINGS)).ok()?).ok()
    }

    pub(super) fn write_settings(&self, settings: &ClusterSettings) -> Result<(), EnrollError> {
        let text = serde_json::to_string(settings).expect("texts are JSON");
        write(&self.directory.join(SETTINGS), &text)
    }
}

fn write(path: &Path, text: &str) -> Result<(), EnrollError> {
    atomic_file::write_private(path, text).map_err(|error| EnrollError::File { path: error.path, source: error.source })
}

fn read(path: &Path) -> Result<Option<Certificate>, EnrollError> {
    let bytes = match fs::read(path) {
        Ok(bytes) => bytes,
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(None),
        Err(source) => {
            return Err(EnrollError::File { path: path.to_owned(), source });
        }
    };
    let bad = |source| EnrollError::CertificateFile { path: path.to_path_buf(), source };
    parse(&bytes).map(Some).map_err(bad)
}

fn parse(bytes: &[u8]) -> Result<Certificate, CertificateError> {
    let (_, pem) = x509_parser::pem::parse_x509_pem(bytes)?;
    let (_, x509) = X509Certificate::from_der(&pem.contents)?;
    let common_name =
        x509.subject().iter_common_name().next().and_then(|name| name.as_str().ok()).unwrap_or_default().to_owned();
    let (mut names, mut addresses) = (Vec::new(), Vec::new());
    let alternatives = x509.subject_alternative_name().ok().flatten();
    for name in alternatives.iter().flat_map(|a| &a.value.general_names) {
        match name {
            GeneralName::DNSName(name) => names.push((*name).to_owned()),
            GeneralName::IPAddress(bytes) => {
                let v4 = <[u8; 4]>::try_from(*bytes).map(IpAddr::from);
                addresses.extend(v4.or_else(|_| <[u8; 16]>::try_from(*bytes).map(IpAddr::from)));
            }
            _ => {}
        }
    }
    let time = |time: x509_parser::time::ASN1Time| {
        UNIX_EPOCH + Duration::from_secs(u64::try_from(time.timestamp()).unwrap_or(0))
    };
    Ok(Certificate {
        common_name,
        names,
        addresses,
        self_signed: x509.subject() == x509.issuer(),
        signed_by: key_identifier(&x509, |found| match found {
            ParsedExtension::AuthorityKeyIdentifier(by) => by.key_identifier.as_ref().map(|id| id.0.to_vec()),
            _ => None,
        }),
        key: key_identifier(&x509, |found| match found {
            ParsedExtension::SubjectKeyIdentifier(id) => Some(id.0.to_vec()),
            _ => None,
        }),
        not_before: time(x509.validity().not_before),
        not_after: time(x509.validity().not_after),
    })
}

fn key_identifier(
    x509: &X509Certificate<'_>,
    pick: impl Fn(&ParsedExtension<'_>) -> Option<Vec<u8>>,
) -> Option<Vec<u8>> {
    x509.extensions().iter().find_map(|extension| pick(extension.parsed_extension()))
}

#[cfg(test)]
mod tests {
    use super::super::request::{Subject, self_signed};
    use super::*;

    fn year(year: i32) -> SystemTime {
        rcgen::date_time_ymd(year, 6, 1).into()
    }

    /// Returns a certificate and key that are valid during `year`.
    fn issued(year: i32) -> Pair {
        issued_to("n1", year)
    }

    fn issued_to(name: &str, year: i32) -> Pair {
        let [key, ca_key] = [(); 2].map(|()| rcgen::KeyPair::generate().unwrap());
        let ca = rcgen::Issuer::new(rcgen::CertificateParams::default(), ca_key);
        let mut params = rcgen::CertificateParams::default();
        params.distinguished_name.push(rcgen::DnType::CommonName, name);
        params.not_before = rcgen::date_time_ymd(year, 1, 1);
        params.not_after = rcgen::date_time_ymd(year + 1, 1, 1);
        Pair { certificate: params.signed_by(&key, &ca).unwrap().pem(), key: key.serialize_pem() }
    }

    #[test]
    fn renewal_to_a_certificate_that_is_not_yet_valid_can_be_undone() {
        let directory = tempfile::tempdir().unwrap();
        let files = Files::at(directory.path());
        files.write_client(&issued(2030)).unwrap();
        files.write_client(&issued(2031)).unwrap();
        assert!(!files.has_usable_client(year(2030)).unwrap());
        assert!(!files.restore_client(year(2035)).unwrap());
        assert!(files.has_usable_client(year(2031)).unwrap());
        assert!(files.restore_client(year(2030)).unwrap());
        assert!(files.has_usable_client(year(2030)).unwrap());
    }

    #[test]
    fn renamed_node_never_reverts_to_the_certificate_of_its_former_name() {
        let directory = tempfile::tempdir().unwrap();
        let files = Files::at(directory.path());
        files.write_client(&issued(2030)).unwrap();
        files.write_client(&issued_to("n2", 2031)).unwrap();
        assert!(!files.restore_client(year(2030)).unwrap());
    }

    #[test]
    fn saved_node_serving_certificate_is_read_back_with_its_node_name_and_addresses() {
        let directory = tempfile::tempdir().expect("a directory");
        let files = Files::at(directory.path());
        assert_eq!(files.client_certificate().expect("no error"), None);
        let config = EnrollConfig {
            server: "https://a:1".into(),
            token: None,
            node_name: "n1".into(),
            node_ip: [192, 0, 2, 1].into(),
            further_ips: vec![[0xfd00, 0, 0, 0, 0, 0, 0, 1].into()],
            agent_dir: directory.path().to_owned(),
            health: health::Health::default(),
        };
        let pair = self_signed(&Subject::of(&config, Purpose::Serving)).expect("a pair");
        files.write_serving(&pair).expect("written");
        let read = files.serving_certificate().expect("readable").expect("there");
        assert!(read.self_signed && read.is_for(&config, Purpose::Serving));
        let moved = EnrollConfig { node_ip: [192, 0, 2, 2].into(), ..config };
        assert!(!read.is_for(&moved, Purpose::Serving));
        assert!(read.is_for(&moved, Purpose::Client));
        fs::write(files.client_pair().0, "no PEM").expect("written");
        assert!(files.client_certificate().is_err());
    }
}
