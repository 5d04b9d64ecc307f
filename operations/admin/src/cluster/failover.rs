//! Chooses a master that is ready. The choice is made before a command sends its requests, so that no write is sent twice (docs/adr/0111).

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Result;
use aws_lc_rs::digest::{SHA256, digest};
use control_plane::LivingMasters;
use file_util::atomic_file;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use k8s_openapi::api::discovery::v1::EndpointSlice;
use kube::{Api, Client, Config};
use tokio::time::timeout;

use super::ClusterAccess;

/// The file in the data directory that holds the API addresses of the masters, as a JSON array.
const RECORD: &str = "server/api-addresses.json";
const PROBE_TIMEOUT: Duration = Duration::from_secs(3);
/// The interval at which a master rewrites its file of API addresses if the file is missing or outdated.
const REPAIR_INTERVAL: Duration = Duration::from_secs(60);

type Addresses = BTreeSet<SocketAddr>;

/// The readiness of a master, ordered from worst to best.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum State {
    Down,
    NotReady,
    Ready,
}

/// A client of one master, and the addresses of the others.
pub struct Connection {
    pub client: Client,
    /// The host and port of the master that the client is connected to.
    pub server: String,
    /// If the connection has failed over to another master, the reason why the master in the kubeconfig is not used.
    pub detour: Option<String>,
    config: Config,
    masters: Addresses,
    /// The file in which the masters' addresses are cached for later commands. It is `None` if no cache is needed, as when a master on this
    /// machine already records those addresses in its data directory.
    cache: Option<PathBuf>,
}

impl Connection {
    pub async fn open(cluster: &ClusterAccess) -> Result<Self> {
        let config = cluster.config().await?;
        let mut connection = Self {
            client: super::connect(config.clone())?,
            server: config.cluster_url.authority().map(ToString::to_string).unwrap_or_default(),
            detour: None,
            masters: recorded_masters(&cluster.data_dir()),
            cache: None,
            config,
        };
        let is_recorded = connection.server.parse().is_ok_and(|named| connection.masters.contains(&named));
        if !is_recorded && !cluster.is_local() {
            connection.cache = cache_of(&connection.config);
            connection.masters = connection.cache.as_deref().map(read).unwrap_or_default();
        }
        if !cluster.is_pinned {
            connection.refresh().await;
        }
        Ok(connection)
    }

    /// Switches this connection to another master if the current master is not ready. Returns whether it has switched.
    pub async fn refresh(&mut self) -> bool {
        // Credentials go only to servers that prove that they belong to this cluster.
        if self.config.accept_invalid_certs || self.config.root_cert.is_none() {
            return false;
        }
        let before = probe(&self.client).await;
        let others = self.masters.iter().map(ToString::to_string).filter(|other| *other != self.server);
        let mut probes = FuturesUnordered::from_iter(others.map(|server| probe_at(self.config.clone(), server)));
        let mut best = before;
        while best < State::Ready
            && let Some(probed) = probes.next().await
        {
            if let Some((state, client, server)) = probed.filter(|(state, ..)| *state > best) {
                let trouble = if before == State::Down { "does not respond" } else { "is not ready" };
                self.detour.get_or_insert(format!("{} {trouble}", self.server));
                (best, self.client, self.server) = (state, client, server);
            }
        }
        if best == State::Ready
            && let Some(masters) = living_masters(&self.client).await
        {
            if let Some(cache) = self.cache.as_ref().filter(|cache| masters.len() > 1 || cache.exists()) {
                write(cache, &masters);
            }
            self.masters = masters;
        }
        best > before
    }
}

async fn probe_at(mut config: Config, server: String) -> Option<(State, Client, String)> {
    config.cluster_url = format!("https://{server}").parse().ok()?;
    let client = super::connect(config).ok()?;
    Some((probe(&client).await, client, server))
}

/// Probes a master's readiness. A master that rejects the credentials counts as ready, because the others would reject them too.
async fn probe(client: &Client) -> State {
    let request = http::Request::get("/readyz").body(Vec::new().into()).expect("the path is valid");
    match timeout(PROBE_TIMEOUT, client.send(request)).await {
        Ok(Ok(response)) if response.status().is_server_error() => State::NotReady,
        Ok(Ok(_)) => State::Ready,
        _ => State::Down,
    }
}

/// Returns the addresses of the live masters from the endpoints of the Service `kubernetes`, which agents use too.
async fn living_masters(client: &Client) -> Option<Addresses> {
    let slices = Api::<EndpointSlice>::namespaced(client.clone(), "default");
    let slice = timeout(PROBE_TIMEOUT, slices.get("kubernetes")).await.ok()?.ok()?;
    let port = slice.ports?.first()?.port?.try_into().ok()?;
    let addresses = slice.endpoints?.into_iter().flat_map(|endpoint| endpoint.addresses);
    addresses.map(|address| Some(SocketAddr::new(address.parse().ok()?, port))).collect()
}

/// Returns the path of the file that caches the masters' addresses for the server URL and the CA in `config`. The file is in kubectl's
/// cache directory.
fn cache_of(config: &Config) -> Option<PathBuf> {
    let named = std::env::var_os("KUBECACHEDIR").filter(|folder| !folder.is_empty());
    let folder = named.map(PathBuf::from).or_else(|| Some(std::env::home_dir()?.join(".kube/cache")))?;
    let key = [config.cluster_url.to_string().into_bytes(), config.root_cert.as_ref()?.concat()].concat();
    Some(folder.join(format!("xebec/{:.32}.json", hex::encode(digest(&SHA256, &key)))))
}

/// Returns the API addresses of the masters that the master in `data_dir` last saw running, including its own.
fn recorded_masters(data_dir: &Path) -> Addresses {
    read(&data_dir.join(RECORD))
}

fn read(file: &Path) -> Addresses {
    serde_json::from_slice(&std::fs::read(file).unwrap_or_default()).unwrap_or_default()
}

fn write(file: &Path, masters: &Addresses) {
    if !masters.is_empty()
        && read(file) != *masters
        && let Err(error) = atomic_file::write_private(file, serde_json::json!(masters).to_string())
    {
        tracing::warn!(%error, "cannot record the masters' addresses, which commands use while this master is down");
    }
}

/// Keeps the file of the live masters' addresses up to date. It runs in a master, so that commands on its machine find the other masters
/// when it is down.
pub async fn record_masters(data_dir: PathBuf, mut living: LivingMasters) {
    loop {
        let (file, masters) = (data_dir.join(RECORD), living.borrow_and_update().values().copied().collect());
        let _ = tokio::task::spawn_blocking(move || write(&file, &masters)).await;
        if let Ok(Err(_)) = timeout(REPAIR_INTERVAL, living.changed()).await {
            return;
        }
    }
}
