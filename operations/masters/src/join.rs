//! How a master joins a cluster.
//!
//! A joining master verifies the cluster against the hash in its token before it sends any secret. It receives the masters' keys, encrypted
//! with the token's secret, and becomes a member of the store. An interrupted join is repeated from the beginning.
//!
//! Upstream: `cmd/kubeadm/app/cmd/phases/join`.

use std::path::Path;

use anyhow::{Context, Result, ensure};
use file_util::atomic_file::write_private;
use raft_store::Bootstrap;
use serde::{Deserialize, Serialize};

use super::join_client::{MASTER, ask};
use super::keys;
use super::member::{Member, peer_url};
use crate::Options;
use crate::directory::{JOINED, Joined, LEFT_OUT};
use crate::join_token::{JoinToken, Token};
use crate::known_tokens::Known;
use crate::kubernetes_version::JOINING_VERSION;

/// The request in which a joining master describes itself.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct JoinRequest {
    pub name: String,
    pub peer_url: String,
    /// The settings that the joining master requires the cluster to have.
    #[serde(default)]
    pub settings: cluster_settings::Values,
}

impl JoinRequest {
    pub(crate) fn new(options: &Options, name: &str, peer_url: String) -> Self {
        let mut settings = options.settings.clone();
        settings.insert(JOINING_VERSION.into(), crate::version::own().to_string());
        Self { name: name.to_owned(), peer_url, settings }
    }
}

/// A join request that is only validated. It is wrapped in a field, so that it can never be taken for a real one.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct DryRun<T> {
    pub dry_run: T,
}

/// The response to a master's join request.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct JoinResponse {
    /// The keys that all masters share, encrypted with the join token's secret and encoded in hexadecimal.
    #[serde(rename = "sealed")]
    pub encrypted: String,
    /// The name and the peer URL of every member of the cluster's store.
    pub members: Vec<(String, String)>,
    /// What the operator should know about the cluster's other members.
    pub warning: Option<String>,
}

pub(crate) fn check_peer_port(port: u16) -> Result<()> {
    ensure!(port != 0, "--store-peer-port cannot be 0 on a joining master: the other masters must connect to it");
    Ok(())
}

/// Rejects a data directory that belongs to a different cluster than the token does, and leaves it unchanged.
pub(crate) fn check_cluster(server: &Path, token: &JoinToken) -> Result<()> {
    // Tokens that are kept forever name the cluster by the CA that it had then.
    let hashes = keys::bundle_on(server)?.ca_hashes();
    let Some(found) = hashes.first() else {
        return Ok(());
    };
    ensure!(
        hashes.contains(&token.ca_hash),
        "{} belongs to another cluster than the token: its CA has the hash {}, the token says {}; use another --data-dir, or \
         move this one away",
        server.display(),
        hex::encode(found),
        hex::encode(token.ca_hash)
    );
    Ok(())
}

/// Joins the cluster through the master at the URL `first`. The cluster's files go into `folder`, which is `server` or its staging directory.
pub async fn join(
    options: &Options,
    first: &str,
    token: &Token,
    server: &Path,
    folder: &Path,
    member: &Member<'_>,
) -> Result<Bootstrap> {
    check_peer_port(member.peer_port)?;
    let first = first.trim_end_matches('/');
    let url = peer_url(member.advertise_address, member.peer_port);
    let request = JoinRequest::new(options, member.name, url);
    let node_key = (!options.disable_agent).then(|| node::NodeKey::open(&options.data_dir.join("agent")));
    let node_key = node_key.transpose()?.map(|key| key.public());
    let (response, token): (JoinResponse, _) = ask(&MASTER, first, token, &request, node_key, member.health).await?;
    response.warning.iter().for_each(|warning| tracing::warn!("{warning}"));
    let encrypted = hex::decode(&response.encrypted).context("the join response is malformed")?;
    let keys =
        keys::for_join(server, &encrypted, &token).with_context(|| format!("cannot use the response of {first}"))?;
    let mut joined = Joined { complete: false, members: response.members };
    write_private(&folder.join(JOINED), serde_json::to_vec(&joined)?)?;
    // Revisions can be compared only with those of a successor of this master's cluster.
    if server.join(LEFT_OUT).exists() {
        Known::keep_if_valid(server, &keys)?;
    } else {
        Known::forget(server)?;
    }
    keys.commit(server, folder)?;
    joined.complete = true;
    write_private(&folder.join(JOINED), serde_json::to_vec(&joined)?)?;
    tracing::info!(cluster = first, "joining as an additional master");
    Ok(Bootstrap::Existing { members: joined.members })
}
