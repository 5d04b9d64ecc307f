//! Joins a witness to the cluster, and opens its member of the store. A join that was interrupted is repeated from the beginning.

use std::io::ErrorKind;
use std::net::{IpAddr, SocketAddr};
use std::path::Path;

use anyhow::{Context, Result, anyhow, ensure};
use file_util::atomic_file::write_private;

use pki::WitnessKey;
use raft_store::{Bootstrap, Config, OpenError, PeerTls, Store};
use serde::{Deserialize, Serialize};

use super::certificate;

use crate::join_token::Token;

use crate::join_client::{WITNESS, ask};
use crate::member::{Timers, open_verifying, peer_url};

/// The advice that is shown for a witness whose data is no longer usable.
pub const JOIN_AGAIN: &str = "replace this witness: `xebec member remove` it if it is listed, delete DATA_DIR/witness, and join with a new token";
/// The file in `DATA_DIR/witness` that records a completed join. It is written last.
const FILE: &str = "joined.json";
/// The size of the witness's block cache. It is small, because no client reads or watches on a witness.
const BLOCK_CACHE_BYTES: usize = 1 << 20;
const WATCH_RING_BYTES: usize = 64 << 10;

/// The flags of a witness.
pub struct Options {
    pub join: Option<String>,
    pub token: Option<String>,
    pub node_name: Option<String>,
    pub advertise_address: Option<IpAddr>,
    pub store_peer_port: u16,
}

#[derive(Serialize, Deserialize)]
pub struct JoinRequest {
    pub name: String,
    pub address: SocketAddr,
    /// The witness's certificate signing request, as PKCS#10 in PEM.
    pub request: String,
}

#[derive(Serialize, Deserialize)]
pub struct JoinResponse {
    pub certificate: String,
    /// The certificate of the store's peer CA.
    pub ca: String,
    /// The name and the peer URL of every member of the cluster's store.
    pub members: Vec<(String, String)>,
}

/// The identity with which the witness has joined.
#[derive(Serialize, Deserialize)]
pub struct Joined {
    pub name: String,
    address: SocketAddr,
    members: Vec<(String, String)>,
}

impl Joined {
    /// Joins the witness to the cluster, unless `folder` shows that it has already joined. `await_address` is called to get the witness's
    /// IP address. If it is given an address, it waits until the machine has that address. If it is given `None`, it detects one.
    pub async fn begin(
        options: &Options,
        name: String,
        folder: &Path,
        health: &health::Health,
        await_address: impl AsyncFn(Option<IpAddr>) -> IpAddr,
    ) -> Result<Self> {
        let token = options.token.as_deref().filter(|token| !token.is_empty());
        let has_store = crate::data_dir::has_store(folder);
        if let Some(joined) = Self::read(folder)?.filter(|_| has_store || token.is_none()) {
            joined.check_flags(options)?;
            await_address(Some(joined.address.ip())).await;
            return Ok(joined);
        }
        let (master, token) = options.join.as_deref().zip(token).context(
            "a new witness needs --join https://MASTER:6443 and --token: create one with `xebec token create --role witness` on a master",
        )?;
        let token: Token = token.parse().context("--token")?;
        let address = await_address(options.advertise_address).await;
        let address = SocketAddr::new(address, options.store_peer_port);
        // The port is tried before the cluster counts on it.
        std::net::TcpListener::bind(address)
            .with_context(|| format!("--store-peer-port: cannot listen on {address}"))?;
        let key = WitnessKey::generate()?;
        let request = JoinRequest { name, address, request: key.request.clone() };
        let (response, _): (JoinResponse, _) =
            ask(&WITNESS, master.trim_end_matches('/'), &token, &request, None, health).await?;
        let pem = key.with_certificate(&response.certificate).context("the join response is malformed")?;
        write_private(&folder.join(certificate::FILE), pem)?;
        write_private(&folder.join(certificate::CA_FILE), response.ca)?;
        let joined = Self { name: request.name, address, members: response.members };
        write_private(&folder.join(FILE), serde_json::to_vec(&joined)?)?;
        tracing::info!(cluster = master, "joining as a witness");
        Ok(joined)
    }

    fn read(folder: &Path) -> Result<Option<Self>> {
        let path = folder.join(FILE);
        let bytes = match std::fs::read(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            read => read.with_context(|| format!("cannot read {}", path.display()))?,
        };
        serde_json::from_slice(&bytes).with_context(|| format!("{} is damaged", path.display()))
    }

    /// Fails if the name, address or peer port in `options` differs from the one that the witness joined with. The address cannot change
    /// because it is in the witness's certificate, which can be renewed only while the masters can reach the witness.
    fn check_flags(&self, options: &Options) -> Result<()> {
        let Self { name, address, .. } = self;
        for (flag, is_same) in [
            ("--node-name", options.node_name.as_ref().is_none_or(|given| given == name)),
            ("--advertise-address", options.advertise_address.is_none_or(|given| given == address.ip())),
            ("--store-peer-port", options.store_peer_port == address.port()),
        ] {
            ensure!(is_same, "{flag}: this witness has joined as {name} at {address}; to change that, {JOIN_AGAIN}");
        }
        Ok(())
    }

    pub async fn open(&self, folder: &Path, timers: Option<Timers>, health: &health::Health) -> Result<Store> {
        let mut config = Config::new(folder.join("store"));
        config.name.clone_from(&self.name);
        // The masters enforce theirs, and the witness has no flag for it.
        config.quota_backend_bytes = 0;
        config.bootstrap = Bootstrap::Existing { members: self.members.clone() };
        config.peer_urls = vec![peer_url(self.address.ip(), self.address.port())];
        config.listen_peer_urls = config.peer_urls.clone();
        config.peer_tls = PeerTls {
            cert_file: Some(folder.join(certificate::FILE)),
            key_file: Some(folder.join(certificate::FILE)),
            trusted_ca_file: Some(folder.join(certificate::CA_FILE)),
            client_cert_auth: true,
        };
        config.block_cache_bytes = BLOCK_CACHE_BYTES;
        config.watch_ring_bytes = WATCH_RING_BYTES;
        let advice = format!("If the masters were restored or reset, {JOIN_AGAIN}");
        open_verifying(config, timers, &advice, Vec::new(), health).await.map_err(|error| match error {
            OpenError::Removed { .. } | OpenError::NotAdded { .. } => {
                anyhow!("{error}; {JOIN_AGAIN}")
            }
            error => error.into(),
        })
    }
}
