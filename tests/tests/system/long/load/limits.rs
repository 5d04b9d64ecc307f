//! Tests that no request takes the server down or blocks other clients. It sends every kind of small request that could cause a lot of work
//! to one server, and measures latency and memory.

mod kinds;
mod measure;
mod store;

use std::fmt::Write;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use http::Method;
use kinds::{KINDS, Kind};
use measure::{Memory, Neighbour, limit};
use tests::{Cluster, eventually_async};
use tokio::time::timeout;

use crate::raw_client::Client;

/// How long the latency of small requests is measured on an idle server, as the baseline for the measurements under load.
const UNLOADED: Duration = Duration::from_secs(2);
const WAIT_TIMEOUT: Duration = Duration::from_secs(30);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_request_takes_the_server_down_or_holds_up_others() -> Result<()> {
    let mut server = Server::start().await?;
    let neighbour = Neighbour::start(server.client.clone());
    tokio::time::sleep(UNLOADED).await;
    let allowed = limit(neighbour.waited()?);
    let mut table = String::new();
    let mut failed = 0;
    for kind in KINDS {
        let verdict = match check_kind(kind, &server, allowed).await {
            Ok(verdict) => verdict,
            Err(error) => {
                // What it left behind is not the next one's fault.
                failed += 1;
                server = Server::start().await?;
                format!("FAILED: {error:#}")
            }
        };
        writeln!(table, "{:50} {verdict}", kind.name)?;
        eprintln!("{:50} {verdict}", kind.name);
    }
    ensure!(failed == 0, "{failed} failed; others may wait {allowed:?}\n{table}");
    Ok(())
}

/// A client that only holds connections open must not use up the file descriptors that the store needs to keep running.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn idle_connections_leave_file_descriptors_for_the_store() -> Result<()> {
    const FILES: u32 = 1024;
    let cluster = Cluster::with_open_files(FILES)?;
    let client = Client::of(&cluster).await?;
    let neighbour = Neighbour::start(client.clone());
    // Connections beyond the limit wait in the backlog.
    let connections = (0..FILES + 100).map(|_| timeout(UNLOADED, client.connect("http/1.1")));
    let idle = futures::future::join_all(connections).await;
    let open = idle.iter().filter(|one| matches!(one, Ok(Ok(_)))).count();
    ensure!(open > 500, "{open} connections");
    tokio::time::sleep(UNLOADED).await;
    neighbour.waited().context("the neighbour goes on")?;
    drop(idle);
    eventually_async("there is place again", WAIT_TIMEOUT, || async {
        let response = client.call(Method::GET, "/readyz", &[], "").await?;
        ensure!(response.status == 200);
        Ok(())
    })
    .await
}

/// A control plane that is loaded with the objects that the test's requests need, together with a client for it and its process id.
struct Server {
    client: Client,
    pid: u32,
    _cluster: Cluster,
}

impl Server {
    async fn start() -> Result<Self> {
        let cluster = Cluster::control_plane()?;
        let client = Client::of(&cluster).await?;
        kinds::prepare(&client).await?;
        Ok(Self { client, pid: cluster.pid().context("it runs")?, _cluster: cluster })
    }
}

async fn check_kind(kind: &Kind, server: &Server, allowed: Duration) -> Result<String> {
    let memory = Memory::watch(server.pid)?;
    let neighbour = Neighbour::start(server.client.clone());
    let outcome = (kind.ask)(&server.client).await;
    let (waited, added) = (neighbour.waited(), memory.added());
    // A server that has ended explains all the rest.
    let added = added?;
    outcome?;
    let waited = waited?;
    ensure!(waited <= allowed, "others waited {waited:?}");
    ensure!(added <= kind.megabytes, "it took {added} MB");
    memory.is_given_back()?;
    Ok(format!("others waited {waited:?}, it took {added} MB"))
}
