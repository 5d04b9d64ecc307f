//! Certificates of the store: one CA for its members among themselves, a second one for clients of etcd's API, so that a
//! client's certificate gives no access to Raft. File names are k3s'.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::SystemTime;

use rustls::ServerConfig;

use super::authority::Authority;
use super::profile::Profile;
use super::tls::LiveCertificate;
use super::{PkiConfig, PkiError, files, tls};

/// The store's TLS settings. The files are replaced before they expire, and members read them again for every connection.
#[derive(Clone, Debug)]
pub struct StoreTls {
    /// The certificate that both sides of a connection between store members present.
    pub peer_certificate: PathBuf,
    pub peer_key: PathBuf,
    /// The CA that must have issued the members' certificates.
    pub peer_ca: PathBuf,
    /// The TLS configuration for serving etcd's API. Clients must present a certificate from that API's own CA, not from the members' CA.
    pub server: Arc<ServerConfig>,
}

pub(super) struct StorePki {
    dir: PathBuf,
    peer_ca: Authority,
    server_ca: Authority,
    serving: LiveCertificate,
}

impl StorePki {
    pub(super) fn load_or_create(tls: &Path, config: &PkiConfig) -> Result<Self, PkiError> {
        let dir = tls.join("etcd");
        files::create_dir(&dir)?;
        let server_ca = Authority::load_or_create(&dir, "server-ca", "etcd-server-ca")?;
        let serving = server_ca.ensure(&dir, &Profile::store_server(config), SystemTime::now())?;
        Ok(Self {
            peer_ca: Authority::load_or_create(&dir, "peer-ca", "etcd-peer-ca")?,
            server_ca,
            serving: LiveCertificate::new(&serving)?,
            dir,
        })
    }

    /// Issues the store's certificates that are missing, due for renewal, or have outdated contents.
    pub(super) fn renew(&self, config: &PkiConfig, now: SystemTime) -> Result<(), PkiError> {
        let Self { dir, peer_ca, server_ca, serving } = self;
        peer_ca.ensure(dir, &Profile::store_peer(config), now)?;
        serving.replace(&server_ca.ensure(dir, &Profile::store_server(config), now)?)?;
        server_ca.ensure(dir, &Profile::store_client(), now)?;
        Ok(())
    }

    pub(super) fn authorities(&self) -> [&Authority; 2] {
        [&self.peer_ca, &self.server_ca]
    }

    pub(super) fn tls(&self) -> Result<StoreTls, PkiError> {
        let peer = |name: &str| self.dir.join(name);
        Ok(StoreTls {
            peer_certificate: peer("peer-server-client.crt"),
            peer_key: peer("peer-server-client.key"),
            peer_ca: peer("peer-ca.crt"),
            server: tls::mutual_server_config(&self.serving, self.server_ca.der())?,
        })
    }
}
