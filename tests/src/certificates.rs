//! A CA and certificates signed by it, as files, for stores that use TLS.

use std::path::{Path, PathBuf};

use anyhow::Result;

/// The name of each certificate, and the host names and addresses for which it is valid.
const SUBJECTS: [(&str, &[&str]); 3] = [
    ("server", &["localhost", "127.0.0.1", "127.0.0.2"]),
    ("peer", &["localhost", "127.0.0.1"]),
    ("client", &["client.example"]),
];

/// A folder of test certificates: `ca.crt`, and a `.crt` and a `.key` for each subject.
pub struct Certificates {
    folder: PathBuf,
}

impl Certificates {
    /// Creates the CA and the certificates in `folder`.
    pub fn write(folder: &Path) -> Result<Self> {
        let write = |name: &str, text: String| std::fs::write(folder.join(name), text);
        let key = rcgen::KeyPair::generate()?;
        let mut params = rcgen::CertificateParams::default();
        params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
        write("ca.crt", params.self_signed(&key)?.pem())?;
        let issuer = rcgen::Issuer::new(params, key);
        for (name, names) in SUBJECTS {
            let key = rcgen::KeyPair::generate()?;
            let names: Vec<String> = names.iter().map(|name| (*name).to_owned()).collect();
            let mut params = rcgen::CertificateParams::new(names)?;
            params.distinguished_name.push(rcgen::DnType::CommonName, name);
            let certificate = params.signed_by(&key, &issuer)?;
            write(&format!("{name}.crt"), certificate.pem())?;
            write(&format!("{name}.key"), key.serialize_pem())?;
        }
        Ok(Self { folder: folder.to_owned() })
    }

    /// Returns the path of the certificate or key file `name`.
    pub fn path(&self, name: &str) -> String {
        self.folder.join(name).display().to_string()
    }

    /// Returns the etcdctl flag that makes it trust the CA.
    pub fn trust(&self) -> String {
        format!("--cacert={}", self.path("ca.crt"))
    }

    /// Returns the etcdctl flags that make it trust the CA and also present a client certificate.
    pub fn own(&self) -> String {
        let (cert, key) = (self.path("client.crt"), self.path("client.key"));
        format!("{} --cert={cert} --key={key}", self.trust())
    }
}
