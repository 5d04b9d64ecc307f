//! Detects what `xebec snapshot save` needs on a master: the store's address, the certificates, and the file name.

use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::Duration;

use admin::cluster::ClusterAccess;
use admin::member;
use anyhow::{Context, Result, ensure};
use file_util::atomic_file;
use jiff::Timestamp;
use kube::config::Kubeconfig;
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::DEFAULT_ENDPOINT;
use crate::cli::snapshot::{ClientTlsArgs, SaveArgs};
use crate::commands::local_master::LocalMaster;

const API_TIMEOUT: Duration = Duration::from_secs(5);
const DEFAULT_CLIENT_PORT: u16 = 2379;

/// Fills in the endpoint, TLS and file flags for saving a snapshot from the master on this machine. Returns `args` unchanged if they
/// already specify a store member.
pub async fn fill_in(args: SaveArgs) -> Result<SaveArgs> {
    if args.endpoints.is_some() {
        return Ok(args);
    }
    // With a file alone it also saves from an `xebec store` at its default address.
    let may_be_store = args.file.is_some() && args.data_dir.is_none();
    let (master, endpoint) = match find(args.data_dir.as_deref()).await {
        Err(_) if may_be_store && store_listens().await => return Ok(args),
        found => found?,
    };
    if may_be_store && !endpoint.ends_with(DEFAULT_ENDPOINT) && store_listens().await {
        return Ok(args);
    }
    Ok(SaveArgs {
        file: Some(args.file.map_or_else(|| new_file(&master), Ok)?),
        data_dir: None,
        endpoints: Some(endpoint),
        tls: tls(&master),
        // A master's datastore has no users.
        user: None,
        ..args
    })
}

/// Saves a snapshot of the master in `data_dir`.
pub async fn save_local(data_dir: &Path, file: &Path) -> Result<()> {
    let (master, endpoint) = find(Some(data_dir)).await?;
    super::download(&endpoint, &tls(&master), None, file).await.map(drop)
}

fn tls(master: &LocalMaster) -> ClientTlsArgs {
    let tls = master.server().join("tls/etcd");
    ClientTlsArgs {
        cacert: Some(tls.join("server-ca.crt")),
        cert: Some(tls.join("client.crt")),
        key: Some(tls.join("client.key")),
    }
}

async fn store_listens() -> bool {
    TcpStream::connect(DEFAULT_ENDPOINT).await.is_ok()
}

/// Finds the master on this machine, and returns it with the URL of its store.
async fn find(data_dir: Option<&Path>) -> Result<(LocalMaster, String)> {
    let master = LocalMaster::find(data_dir)?;
    let cluster = ClusterAccess::at(&master.data_dir);
    let kubeconfig = Kubeconfig::read_from(cluster.path()).ok().with_context(|| {
        format!(
            "cannot read {}, and --endpoints is not set: run this as root on a master, or pass its --data-dir",
            cluster.path().display()
        )
    })?;
    let endpoint = match timeout(API_TIMEOUT, client_url(&cluster)).await {
        Ok(Ok(url)) => url,
        // A master that waits for a majority serves its store, but no API.
        _ => {
            let installed = master.installed.as_ref();
            let port = installed.map_or(DEFAULT_CLIENT_PORT, |args| args.store_client_port);
            let address = address(&kubeconfig).context("the admin kubeconfig has no server address")?;
            (port != 0).then(|| format!("https://{}", SocketAddr::new(address, port)))
        }
    };
    ensure!(
        endpoint.is_some(),
        "this master runs with --store-client-port 0: give it a port, or use one of its scheduled snapshots"
    );
    Ok((master, endpoint.unwrap_or_default()))
}

async fn client_url(cluster: &ClusterAccess) -> Result<Option<String>> {
    let all = member::list(&cluster.client().await?).await?;
    let own = all.members.into_iter().find(|member| member.id == all.own.id);
    Ok(own.context("this master is not a member of the store")?.client_urls.pop())
}

fn address(kubeconfig: &Kubeconfig) -> Option<IpAddr> {
    let url = kubeconfig.clusters.first()?.cluster.as_ref()?.server.as_ref()?;
    let api: SocketAddr = url.strip_prefix("https://")?.parse().ok()?;
    Some(api.ip())
}

/// Returns the path for a new on-demand snapshot, with a name that the retention of scheduled snapshots ignores.
fn new_file(master: &LocalMaster) -> Result<PathBuf> {
    let folder = master.snapshot_dir();
    atomic_file::private_folder(&folder)?;
    let name = Timestamp::now().strftime(masters::backups::ON_DEMAND_NAME);
    Ok(folder.join(name.to_string()))
}
