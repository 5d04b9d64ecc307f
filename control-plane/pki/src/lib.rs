//! pki: the cluster's certificates and keys, as files under `DATA_DIR/server/tls`. They are created at the first start and loaded at later
//! ones, and reissued when a third of their lifetime is left or their required contents have changed.
//!
//! One cluster CA signs serving and client certificates (as kubeadm does), and a second CA signs the front proxy's. File names are
//! kubeadm's, so that its tools read them. This crate knows nothing of requests, users' permissions or the store.
//!
//! Upstream: `cmd/kubeadm/app/phases/certs`.

mod authority;
pub mod claims;
mod client_trust;
mod external;
pub mod files;
mod key_file;
mod kubeconfig;
mod profile;
mod rotation;
mod rotation_status;
pub mod shared_keys;
mod signer;
mod store_pki;
mod tls;
mod token_keys;
mod witness;

use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::SystemTime;

use arc_swap::ArcSwap;
use health::{ClockSteps, Health};
use jiff::Timestamp;
use parking_lot::Mutex;
use rustls::pki_types::CertificateDer;
use tls_verify::ReloadableCaVerifier;
use tokio::sync::watch;

use authority::Authority;
use profile::Profile;
use store_pki::StorePki;

pub use client_trust::{ClientCertificate, ClientTrust, PeerCertificate};
pub use files::{KubeconfigFile, make_private, record_shared_kubeconfig};
pub use key_file::keys_in_pem;
pub use kubeconfig::{cluster_info, kubeconfig, with_ca};
pub use rotation::{
    ROTATED_FILES, Rotated, RotatedFiles, RotationError, RotationStep, certificates, fingerprint, retired_token_keys,
    rotate,
};
pub use rotation_status::RotationStatus;
pub use signer::{CsrSummary, parse_csr};
pub use store_pki::StoreTls;
pub use tls::TlsVersion;
pub use token_keys::{KeyError, TokenKeys};
pub use witness::{WitnessKey, not_after};

/// The names and addresses of this server that go into its certificates.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PkiConfig {
    /// The node's name, also a DNS name of the serving certificate.
    pub node_name: String,
    /// The address that is advertised to clients.
    pub advertise_address: IpAddr,
    /// ClusterIP of `default/kubernetes`: the first address of the service CIDR.
    pub service_address: IpAddr,
    /// The cluster's DNS domain, `cluster.local` by default.
    pub cluster_domain: String,
    /// Further names or addresses of the serving certificate.
    pub tls_sans: Vec<String>,
}

impl PkiConfig {
    /// Returns the DNS names and IP addresses in the API server's serving certificate.
    pub fn api_names(&self) -> Vec<String> {
        Profile::apiserver(self).sans
    }
}

/// Why the certificates cannot be made or loaded.
#[derive(Debug, thiserror::Error)]
pub enum PkiError {
    #[error("cannot {action} {}: {source}", path.display())]
    File { action: &'static str, path: PathBuf, source: std::io::Error },
    #[error("{} is not usable: {reason}", path.display())]
    Unusable { path: PathBuf, reason: String },
    #[error("cannot issue the certificate {name}: {source}")]
    Issue { name: String, source: rcgen::Error },
    #[error("the cluster's CA is valid from {from} until {until}, but this machine's clock shows {now}")]
    CaNotValid { from: Timestamp, until: Timestamp, now: Timestamp },
    #[error("the certificate request is not valid: {0}")]
    Request(String),
    #[error("TLS configuration: {0}")]
    Tls(#[from] rustls::Error),
    #[error(transparent)]
    TokenKey(#[from] KeyError),
}

/// A certificate and its key in PEM.
#[derive(Clone, PartialEq, Eq)]
pub struct KeyPairPem {
    pub certificate: String,
    pub key: String,
}

/// The files of a certificate and its key. They are replaced when the certificate is renewed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyPairFiles {
    pub certificate: PathBuf,
    pub key: PathBuf,
}

impl KeyPairFiles {
    /// Reads the current certificate and key from their files.
    ///
    /// # Errors
    ///
    /// Fails if a file cannot be read.
    pub fn read(&self) -> Result<KeyPairPem, PkiError> {
        Ok(KeyPairPem { certificate: files::read(&self.certificate)?, key: files::read(&self.key)? })
    }
}

/// The certificates with which the node agent on this machine connects to the API server and serves its own port.
#[derive(Clone, Debug)]
pub struct NodeIdentity {
    /// The node's client certificate and key, for `CN=system:node:NAME`, `O=system:nodes`.
    pub client: KeyPairFiles,
    pub serving: KeyPairFiles,
    /// The path of the CA certificate that both the node agent and the API server trust.
    pub ca: PathBuf,
}

/// The cluster's certificates and keys, which are stored in the TLS directory. Cheap to clone.
#[derive(Clone)]
pub struct Pki(Arc<Shared>);

struct Shared {
    dir: PathBuf,
    config: PkiConfig,
    ca: ArcSwap<Authority>,
    front_proxy_ca: Authority,
    token_keys: TokenKeys,
    store: StorePki,
    serving: tls::LiveCertificate,
    kubelet_client: tls::LiveCertificate,
    front_proxy_client: tls::LiveCertificate,
    client_trust: ClientTrust,
    kubelet_roots: ReloadableCaVerifier,
    /// The number of times that the CA and the service-account keys have been reloaded from their files.
    reloads: watch::Sender<u64>,
    /// What has been issued on request, such as this machine's node certificates and the admin kubeconfigs, so that it is renewed together
    /// with the cluster's other certificates. The lock is held while issuing, so that a certificate always matches its key.
    issued: Mutex<Issued>,
    external: Mutex<external::External>,
}

#[derive(Default)]
struct Issued {
    /// The descriptions (subject, names and key usages) from which the client certificate and the serving certificate of this machine's
    /// node are issued.
    node: Option<[Profile; 2]>,
    /// The admin kubeconfig files, each with the API server URL that is written into it.
    kubeconfigs: Vec<(KubeconfigFile, String)>,
    /// The masters' virtual IP, which is an additional address in the API server's certificate.
    api_vip: Option<IpAddr>,
}

impl Pki {
    /// Loads the certificates and keys in `dir`, and creates those that are missing.
    pub fn load_or_create(dir: &Path, config: &PkiConfig) -> Result<Self, PkiError> {
        files::create_dir(dir)?;
        let ca = Authority::load_or_create(dir, "ca", "kubernetes")?;
        let front_proxy_ca = Authority::load_or_create(dir, "front-proxy-ca", "front-proxy-ca")?;
        files::key_or_create(dir, "sa")?;
        let token_keys = TokenKeys::from_pems(&read_token_keys(dir)?)?;
        let serving = ca.ensure(dir, &Profile::apiserver(config), SystemTime::now())?;
        let kubelet_client = ca.ensure(dir, &Profile::kubelet_client(), SystemTime::now())?;
        let front_proxy_client = front_proxy_ca.ensure(dir, &Profile::front_proxy_client(), SystemTime::now())?;
        let pki = Self(Arc::new(Shared {
            dir: dir.to_owned(),
            config: config.clone(),
            client_trust: ClientTrust::new(ca.trusted(), front_proxy_ca.trusted())?,
            kubelet_roots: ReloadableCaVerifier::new(ca.trusted())?,
            reloads: watch::Sender::new(0),
            ca: ArcSwap::from_pointee(ca),
            front_proxy_ca,
            token_keys,
            store: StorePki::load_or_create(dir, config)?,
            serving: tls::LiveCertificate::new(&serving)?,
            kubelet_client: tls::LiveCertificate::new(&kubelet_client)?,
            front_proxy_client: tls::LiveCertificate::new(&front_proxy_client)?,
            issued: Mutex::default(),
            external: Mutex::default(),
        }));
        pki.renew(SystemTime::now())?;
        Ok(pki)
    }

    /// Adds the masters' virtual IP to the API server's certificate, without a restart.
    pub fn set_api_vip(&self, vip: Option<IpAddr>) -> Result<(), PkiError> {
        self.0.issued.lock().api_vip = vip;
        self.renew(SystemTime::now()).map(drop)
    }

    /// Reissues the certificates that are due for renewal. Returns the time at which this function should be called again.
    pub fn renew(&self, now: SystemTime) -> Result<SystemTime, PkiError> {
        let Shared {
            dir, config, ca, front_proxy_ca, store, serving, kubelet_client, front_proxy_client, issued, ..
        } = &*self.0;
        let issued = issued.lock();
        let ca = ca.load();
        let mut with_vip = config.clone();
        with_vip.tls_sans.extend(issued.api_vip.map(|vip| vip.to_string()));
        serving.replace(&ca.ensure(dir, &Profile::apiserver(&with_vip), now)?)?;
        kubelet_client.replace(&ca.ensure(dir, &Profile::kubelet_client(), now)?)?;
        let admin = ca.ensure(dir, &Profile::admin(), now)?;
        for (file, url) in &issued.kubeconfigs {
            self.write_kubeconfig(file, url, &admin)?;
        }
        for profile in issued.node.iter().flatten() {
            ca.ensure(dir, profile, now)?;
        }
        let front_proxy = front_proxy_ca.ensure(dir, &Profile::front_proxy_client(), now)?;
        front_proxy_client.replace(&front_proxy)?;
        store.renew(config, now)?;
        Ok(now + profile::LEAF_LIFETIME / 30)
    }

    /// Reloads the CA and the service-account keys from their files without a restart, and reissues the certificates that the previous CA
    /// signed.
    ///
    /// # Errors
    ///
    /// Fails if a file cannot be used. Nothing changes then.
    pub fn reload(&self) -> Result<(), PkiError> {
        let shared = &*self.0;
        // Nothing may be made here: a CA that is missing is not replaced by a new one.
        files::read(&shared.dir.join("ca.crt"))?;
        let ca = Authority::load_or_create(&shared.dir, "ca", "kubernetes")?;
        shared.token_keys.replace(&read_token_keys(&shared.dir)?)?;
        shared.client_trust.replace(ca.trusted())?;
        shared.kubelet_roots.replace(ca.trusted())?;
        shared.ca.store(Arc::new(ca));
        self.renew(SystemTime::now())?;
        shared.reloads.send_modify(|count| *count += 1);
        Ok(())
    }

    /// Returns a receiver that is notified each time that [`reload`](Self::reload) has loaded changed files.
    pub fn reloads(&self) -> watch::Receiver<u64> {
        self.0.reloads.subscribe()
    }

    /// Reissues every certificate of this server with a new key. The CAs are unchanged.
    ///
    /// # Errors
    ///
    /// Fails if a certificate cannot be issued or written. The next renewal then creates what is missing.
    pub fn issue_again(&self) -> Result<(), PkiError> {
        {
            let _one = self.0.issued.lock();
            for dir in [self.0.dir.clone(), self.0.dir.join("etcd")] {
                files::remove_leaves(&dir)?;
            }
        }
        self.renew(SystemTime::now()).map(drop)
    }

    /// Returns the rotation status: the CAs and the service account keys that this server currently trusts.
    pub fn rotation(&self) -> RotationStatus {
        rotation_status::of(self)
    }

    /// Like [`renew`](Self::renew), but also fails if a certificate was due and could not be written.
    fn renew_all(&self, now: SystemTime) -> Result<SystemTime, PkiError> {
        let next = self.renew(now)?;
        let (ca, [peer, server]) = (self.0.ca.load_full(), self.0.store.authorities());
        let postponed = [&*ca, &self.0.front_proxy_ca, peer, server].map(Authority::take_postponed);
        postponed.into_iter().flatten().next().map_or(Ok(next), Err)
    }

    /// Renews the certificates until the future is dropped, even if the clock jumps. Failures are reported in `health`.
    pub async fn keep_renewed(self, health: Health) {
        let check = health.check("certificates", "make the directory writable, or free space on its disk");
        let mut steps = ClockSteps::new();
        loop {
            let now = SystemTime::now();
            let renewed = self.renew_all(now);
            let wait = match (renewed, self.0.ca.load().check_validity(now)) {
                (Ok(next), Ok(())) => {
                    check.pass();
                    next.duration_since(now).unwrap_or_default()
                }
                (Err(error), _) => {
                    check.fail(error);
                    profile::RETRY_AFTER
                }
                (_, Err(error)) => {
                    let fix =
                        "set the clock (`timedatectl set-ntp true`); if it is right, run `xebec certificate rotate-ca`";
                    check.fail_with_fix(error, fix);
                    profile::RETRY_AFTER
                }
            };
            // Either ends the wait.
            let _ = tokio::time::timeout(wait, steps.next()).await;
        }
    }

    /// Returns the TLS configuration of the API server's port: HTTP/2 and HTTP/1.1, with client certificates requested but not required.
    /// [`client_trust`](Self::client_trust) decides whether a client's certificate is valid, so that an invalid one is answered with 401.
    pub fn server_tls_config(&self, min_version: TlsVersion) -> Result<Arc<rustls::ServerConfig>, PkiError> {
        let external = self.0.external.lock();
        let mut hints = vec![self.0.ca.load().subject(), self.0.front_proxy_ca.subject()];
        hints.extend_from_slice(&external.client_ca_subjects);
        let serving = external.serving.as_ref().unwrap_or(&self.0.serving);
        tls::server_config(serving, hints, min_version)
    }

    /// Returns the verifier of client certificates.
    pub fn client_trust(&self) -> Result<ClientTrust, PkiError> {
        Ok(self.0.client_trust.clone())
    }

    /// Returns the CAs with which clients verify the API server, in PEM (`kube-root-ca.crt`). The signing CA comes first.
    pub fn ca_pem(&self) -> String {
        self.0.ca.load().pem().to_owned()
    }

    /// Returns the current CA's certificate as cross-signed by the previous CA, in PEM. It is appended to each certificate that the current
    /// CA issues, so that clients that trust only the previous CA accept that certificate.
    pub fn ca_cross_pem(&self) -> String {
        self.0.ca.load().cross().to_owned()
    }

    /// Returns the certificate of the CA that currently signs, in DER.
    pub fn ca_der(&self) -> CertificateDer<'static> {
        self.0.ca.load().der().clone()
    }

    /// The CA of front proxies' client certificates, in PEM.
    pub fn front_proxy_ca_pem(&self) -> &str {
        self.0.front_proxy_ca.pem()
    }

    /// Returns a shared handle to the keys that sign and verify service-account tokens. A [`reload`](Self::reload) replaces the keys in
    /// every such handle.
    pub fn token_keys(&self) -> TokenKeys {
        self.0.token_keys.clone()
    }

    /// Returns the store's TLS settings, for connections between members and for clients of etcd's API.
    pub fn store_tls(&self) -> Result<StoreTls, PkiError> {
        self.0.store.tls()
    }

    /// Returns the TLS configuration with which the API server connects to kubelets. Their serving certificates must be from the cluster
    /// CA.
    pub fn kubelet_tls_config(&self) -> Result<Arc<rustls::ClientConfig>, PkiError> {
        tls::client_config(&self.0.kubelet_roots, &self.0.kubelet_client)
    }

    /// The client certificate that the API server presents to aggregated API servers.
    pub fn front_proxy_client(&self) -> Result<KeyPairPem, PkiError> {
        self.issue(&self.0.front_proxy_ca, &Profile::front_proxy_client())
    }

    /// Returns a resolver that supplies the current front-proxy client certificate for each connection.
    pub fn front_proxy_identity(&self) -> Arc<dyn rustls::client::ResolvesClientCert> {
        Arc::new(self.0.front_proxy_client.clone())
    }

    /// Returns the administrator's client certificate and key, for `CN=kubernetes-admin`, `O=system:masters`.
    pub fn admin(&self) -> Result<KeyPairPem, PkiError> {
        self.issue(&self.0.ca.load(), &Profile::admin())
    }

    /// Returns the certificate files of the node `name` that runs on this machine, and issues the certificates if necessary. The serving
    /// certificate is valid for `addresses` as well as for the name.
    pub fn node_identity(&self, name: &str, addresses: &[IpAddr]) -> Result<NodeIdentity, PkiError> {
        let profiles = [Profile::node_client(name), Profile::node_serving(name, addresses)];
        let mut issued = self.0.issued.lock();
        for profile in &profiles {
            let ca = self.0.ca.load();
            ca.ensure(&self.0.dir, profile, SystemTime::now())?;
        }
        let [client, serving] = &profiles;
        let identity =
            NodeIdentity { client: self.files(client), serving: self.files(serving), ca: self.0.dir.join("ca.crt") };
        issued.node = Some(profiles);
        Ok(identity)
    }

    fn files(&self, profile: &Profile) -> KeyPairFiles {
        let file = |ending: &str| self.0.dir.join(format!("{}.{ending}", profile.file));
        KeyPairFiles { certificate: file("crt"), key: file("key") }
    }

    /// Writes the administrator's kubeconfig (mode 600) for the server at `url`. The file is rewritten whenever its certificate is renewed.
    pub fn write_admin_kubeconfig(&self, path: &Path, url: &str) -> Result<(), PkiError> {
        self.keep_admin_kubeconfig(KubeconfigFile { path: path.to_owned(), mode: None, group: None, server: None }, url)
    }

    /// Writes the administrator's kubeconfig with the mode and group given in `file`, and again when its certificate is renewed.
    pub fn keep_admin_kubeconfig(&self, file: KubeconfigFile, url: &str) -> Result<(), PkiError> {
        self.write_kubeconfig(&file, url, &self.admin()?)?;
        self.0.issued.lock().kubeconfigs.push((file, url.to_owned()));
        Ok(())
    }

    fn write_kubeconfig(&self, file: &KubeconfigFile, url: &str, admin: &KeyPairPem) -> Result<(), PkiError> {
        let (cluster, user) = ("xebec", "kubernetes-admin");
        let url = file.server.as_deref().unwrap_or(url);
        let mut text = kubeconfig(cluster, url, &self.ca_pem(), user, admin);
        if file.path.ends_with("k3s.yaml") {
            text = kubeconfig::with_default_context(&text, cluster, user);
        }
        file.write(&text)
    }

    fn issue(&self, authority: &Authority, profile: &Profile) -> Result<KeyPairPem, PkiError> {
        let _one = self.0.issued.lock();
        authority.ensure(&self.0.dir, profile, SystemTime::now())
    }
}

/// Reads the private keys of service-account tokens in PEM: the signing key, then the previous key while it is still trusted.
fn read_token_keys(dir: &Path) -> Result<Vec<String>, PkiError> {
    let former = files::read_if_there(&dir.join(rotation::TOKEN_FORMER_KEY))?;
    let current = files::read(&dir.join("sa.key"))?;
    Ok([Some(current), former].into_iter().flatten().collect())
}

#[cfg(test)]
mod tests;
