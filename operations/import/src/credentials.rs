//! The old cluster's CAs and service-account keys, from kubeadm's or k3s' directory, under the names that Xebec gives them.

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use aws_lc_rs::signature::{ECDSA_P256_SHA256_ASN1_SIGNING, EcdsaKeyPair};
use file_util::text_file;
use rcgen::{KeyPair, PublicKeyData};
use x509_parser::extensions::GeneralName;
use x509_parser::pem::Pem;

/// The reason why the directory with the source cluster's certificates and keys cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum CredentialsError {
    #[error(
        "{} is missing: give a copy of /etc/kubernetes/pki or /var/lib/rancher/k3s/server/tls, with its private keys", .0.display()
    )]
    Missing(PathBuf),
    #[error("cannot read {}", .0.display())]
    Read(PathBuf, #[source] std::io::Error),
    #[error("{} {}", .0.display(), .1)]
    Unusable(PathBuf, &'static str),
}

/// The old cluster's CAs and keys, which keep its kubeconfigs, tokens and kubelets valid.
#[derive(Default)]
pub struct Credentials {
    /// The name and content of each of the old cluster's certificate and key files that the import writes to `DATA_DIR/server/tls`. The CA
    /// comes first.
    pub files: Vec<(&'static str, String)>,
    pub is_k3s: bool,
    /// The names in the old API server's certificate.
    names: BTreeSet<String>,
    /// The number of service account keys that the old cluster trusted and the new one does not.
    pub(crate) dropped_keys: usize,
}

impl Credentials {
    /// Returns the subject alternative names of the old API server's certificate, except the standard ones that every cluster has, such as
    /// `kubernetes` and `localhost`.
    pub fn tls_sans(&self) -> impl Iterator<Item = &str> {
        self.names.iter().map(String::as_str).filter(|name| {
            !["kubernetes", "localhost", "127.0.0.1", "::1"].contains(name) && !name.starts_with("kubernetes.default")
        })
    }

    pub fn read(dir: &Path) -> Result<Self, CredentialsError> {
        let is_k3s = dir.join("client-ca.crt").exists();
        let [ca, front_proxy, token_key, serving] = if is_k3s {
            ["server-ca", "request-header-ca", "service.key", "serving-kube-apiserver.crt"]
        } else {
            ["ca", "front-proxy-ca", "sa.key", "apiserver.crt"]
        };
        let (mut trusted, key) = authority(dir, ca)?;
        if is_k3s {
            // What follows the first is its chain, whose root also signed the CAs of etcd.
            trusted.truncate(1);
            trusted.push(authority(dir, "client-ca")?.0.remove(0));
        }
        let mut files = vec![("ca.crt", trusted.concat()), ("ca.key", key)];
        if dir.join(format!("{front_proxy}.crt")).exists() {
            let (mut chain, key) = authority(dir, front_proxy)?;
            // With one CA for both, every client would count as a front proxy. The first start then makes another.
            if !trusted.contains(&chain[0]) {
                files.extend([("front-proxy-ca.crt", chain.remove(0)), ("front-proxy-ca.key", key)]);
            }
        }
        let keys = token_keys(&dir.join(token_key))?;
        let public = blocks(&read(&dir.join("sa.pub")).unwrap_or_default()).count();
        let dropped_keys = public.max(keys.len()) - keys.len().min(2);
        files.extend(["sa.key", "sa-former.key"].into_iter().zip(keys));
        let names = read(&dir.join(serving)).ok().and_then(|pem| names(&pem));
        Ok(Self { files, is_k3s, names: names.unwrap_or_default(), dropped_keys })
    }

    /// Returns whether a certificate in the PEM `bundle` has the public key of one of the cluster's CAs.
    pub(crate) fn is_trusted_by(&self, bundle: &str) -> bool {
        let keys = |pem: &str| -> BTreeSet<Vec<u8>> {
            blocks(pem).filter_map(|block| Some(block.parse_x509().ok()?.public_key().raw.to_vec())).collect()
        };
        self.files.first().is_some_and(|(_, ca)| !keys(ca).is_disjoint(&keys(bundle)))
    }
}

fn read(path: &Path) -> Result<String, CredentialsError> {
    text_file::read(path).map_err(|error| match error.kind() {
        ErrorKind::NotFound => CredentialsError::Missing(path.to_owned()),
        _ => CredentialsError::Read(path.to_owned(), error),
    })
}

fn blocks(pem: &str) -> impl Iterator<Item = Pem> {
    Pem::iter_from_buffer(pem.as_bytes()).map_while(Result::ok)
}

/// Reads all private keys of a PEM file. It is an error if the file has none.
fn private_keys(path: &Path) -> Result<Vec<KeyPair>, CredentialsError> {
    let text = read(path)?;
    let keys = blocks(&text).filter(|block| block.label.ends_with("PRIVATE KEY"));
    let keys: Option<Vec<_>> = keys.map(|block| KeyPair::try_from(pkcs8(block.contents)).ok()).collect();
    let why = "has no private key in PEM that is RSA or ECDSA and without a password";
    keys.filter(|keys| !keys.is_empty()).ok_or_else(|| CredentialsError::Unusable(path.to_owned(), why))
}

/// Converts a private key to PKCS #8, since Go writes keys as PKCS #1 and SEC 1.
fn pkcs8(der: Vec<u8>) -> Vec<u8> {
    use aws_lc_rs::encoding::AsDer;
    use aws_lc_rs::signature::{ECDSA_P384_SHA384_ASN1_SIGNING, RsaKeyPair};
    let ec = |curve| Some(EcdsaKeyPair::from_private_key_der(curve, &der).ok()?.to_pkcs8v1().ok()?.as_ref().to_vec());
    let rsa = || Some(RsaKeyPair::from_der(&der).ok()?.as_der().ok()?.as_ref().to_vec());
    let curves = [&ECDSA_P256_SHA256_ASN1_SIGNING, &ECDSA_P384_SHA384_ASN1_SIGNING];
    curves.into_iter().find_map(ec).or_else(rsa).unwrap_or(der)
}

/// Reads the CA `name` from `dir`. Returns the certificates of `NAME.crt`, with the one that matches the private key first, and that key in
/// PEM.
fn authority(dir: &Path, name: &str) -> Result<(Vec<String>, String), CredentialsError> {
    let path = dir.join(format!("{name}.crt"));
    let mut certificates = pki::certificates(&read(&path)?);
    let key = private_keys(&path.with_extension("key"))?.remove(0);
    let public = key.subject_public_key_info();
    let is_own = |block: Pem| block.parse_x509().is_ok_and(|ca| ca.is_ca() && ca.public_key().raw == public);
    let own = certificates.iter().position(|pem| blocks(pem).any(is_own));
    let why = "has no certificate of a CA that belongs to the key beside it";
    certificates.swap(0, own.ok_or(CredentialsError::Unusable(path, why))?);
    Ok((certificates, key.serialize_pem()))
}

fn token_keys(path: &Path) -> Result<Vec<String>, CredentialsError> {
    let keys: Vec<_> = private_keys(path)?.iter().map(KeyPair::serialize_pem).collect();
    match pki::TokenKeys::from_pems(&keys) {
        Ok(_) => Ok(keys),
        Err(_) => Err(CredentialsError::Unusable(path.to_owned(), "has a key that is neither RSA nor ECDSA P-256")),
    }
}

fn names(pem: &str) -> Option<BTreeSet<String>> {
    let block = blocks(pem).next()?;
    let certificate = block.parse_x509().ok()?;
    let names = &certificate.subject_alternative_name().ok()??.value.general_names;
    let text = |name: &GeneralName<'_>| match *name {
        GeneralName::DNSName(name) => Some(name.to_owned()),
        GeneralName::IPAddress(&[a, b, c, d]) => Some(IpAddr::from([a, b, c, d]).to_string()),
        GeneralName::IPAddress(v6) => Some(IpAddr::from(<[u8; 16]>::try_from(v6).ok()?).to_string()),
        _ => None,
    };
    Some(names.iter().filter_map(text).collect())
}
