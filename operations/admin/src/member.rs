//! `xebec member`: manages the members of the store's cluster, through the API of any master.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use comfy_table::Table;
use comfy_table::presets::NOTHING;
use futures::future::select_ok;
use http::Request;
use kube::Client;
use masters::PATH;
use serde::Deserialize;

use crate::cluster::ClusterAccess;

/// How long a master with two addresses may take to respond at one of them.
const PROBE_TIMEOUT: Duration = Duration::from_secs(10);

/// A master's response that lists all members of the store.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Members {
    pub members: Vec<Member>,
    /// The information about the master that sent the response.
    #[serde(rename = "self")]
    pub own: Own,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Member {
    pub id: String,
    /// The member's name, which is empty until the member has started.
    pub name: String,
    #[serde(rename = "peerURLs")]
    pub peer_urls: Vec<String>,
    #[serde(rename = "clientURLs")]
    pub client_urls: Vec<String>,
    /// The URL of the member's API server, if the member is alive.
    #[serde(rename = "apiURL")]
    pub api_url: Option<String>,
    /// The member's Xebec version. Masters of the first release report none.
    pub version: Option<String>,
    pub votes: bool,
    pub leads: bool,
    #[serde(default)]
    pub witness: bool,
    /// The health problems that a witness reports; `None` if it has no heartbeat.
    pub problems: Option<Vec<health::Problem>>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Own {
    pub id: String,
    pub revision: i64,
    pub raft_term: u64,
    pub db_size_bytes: u64,
    /// The quota in effect, if it is above `--quota-backend-bytes`.
    pub quota_allowance_bytes: Option<u64>,
    /// The digests of the settings that all masters must share, keyed by flag name.
    pub settings: Option<BTreeMap<String, String>>,
    pub snapshots: Option<masters::backups::Report>,
    /// The cluster's redundancy as this master sees it.
    pub redundancy: Option<masters::redundancy::Redundancy>,
}

impl Members {
    pub fn has_witness(&self) -> bool {
        self.members.iter().any(|member| member.witness)
    }
}

impl Member {
    pub fn role(&self) -> &'static str {
        match (self.leads, self.votes, self.name.is_empty()) {
            (true, ..) if self.witness => "witness, leader",
            (_, true, _) if self.witness => "witness",
            (true, ..) => "leader",
            (_, true, _) => "voter",
            (_, _, true) => "unstarted",
            _ => "learner",
        }
    }

    /// Returns a client for the API of this master at `url`. If that is not at the master's own address, as behind NAT, the client uses
    /// whichever of the two responds first as this member.
    pub async fn client(&self, cluster: &ClusterAccess, url: &str) -> Result<Client> {
        let own = self.peer_urls.iter().chain(&self.client_urls).next().and_then(|own| own.rsplit_once(':'));
        let own = own.zip(url.rsplit_once(':')).map(|((host, _), (_, port))| format!("{host}:{port}"));
        let Some(own) = own.filter(|own| own != url) else {
            return cluster.client_of(url).await;
        };
        let probes = [url, &own].map(|url| {
            Box::pin(async move {
                let client = cluster.client_of(url).await?;
                ensure!(list(&client).await?.own.id == self.id, "another master has its address");
                Ok(client)
            })
        });
        let first = tokio::time::timeout(PROBE_TIMEOUT, select_ok(probes)).await.context("timed out")?;
        Ok(first?.0)
    }

    /// Returns the URL of the member's API server, for display.
    pub fn api(&self) -> &str {
        self.api_url.as_deref().unwrap_or("<none>")
    }
}

/// Lists all members of the store, as the responding master knows them.
pub async fn list(client: &Client) -> Result<Members> {
    ask(client, Request::get(PATH).body(Vec::new())?).await
}

/// Removes a member by its id or name, and returns the remaining members.
pub async fn remove(client: &Client, member: &str) -> Result<Members> {
    ask(client, Request::delete(format!("{PATH}/{member}")).body(Vec::new())?).await
}

/// Promotes a learner to a voting member, and returns all members.
pub async fn promote(client: &Client, member: &str) -> Result<Members> {
    let request = Request::post(format!("{PATH}/{member}/promote")).body(Vec::new())?;
    ask(client, request).await
}

async fn ask(client: &Client, request: Request<Vec<u8>>) -> Result<Members> {
    match client.request(request).await {
        Ok(members) => Ok(members),
        Err(error) if node::is_unavailable(&error) => bail!(error),
        Err(kube::Error::Api(status)) if matches!(status.code, 403 | 404) => bail!(kube::Error::Api(status)),
        Err(kube::Error::Api(status)) => bail!("{}", status.message),
        Err(error) => Err(error).context("the API does not respond"),
    }
}

pub fn table(members: &Members) -> Table {
    let mut table = Table::new();
    table.load_preset(NOTHING).set_header(["ID", "NAME", "ROLE", "API", "PEER ADDRS", "CLIENT ADDRS"]);
    for member in &members.members {
        table.add_row([
            member.id.clone(),
            member.name.clone(),
            member.role().to_owned(),
            member.api().to_owned(),
            member.peer_urls.join(","),
            member.client_urls.join(","),
        ]);
    }
    table
}
