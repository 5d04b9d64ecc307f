//! How a server bootstraps: from its existing data directory, as the first master of a new cluster, or by joining a cluster.
//!
//! A joining master verifies the cluster against the hash in its token before it sends any secret. It receives the masters' keys, encrypted
//! with the token's secret, and becomes a member of the store. An interrupted join is repeated from the beginning.
//!
//! Upstream: `cmd/kubeadm/app/cmd/phases/join`.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail, ensure};
use file_util::atomic_file::write_private;
use raft_store::Bootstrap;
use serde::{Deserialize, Serialize};

use super::join_client::{MASTER, ask};
use super::member::{Member, peer_url};
use super::reset::restore;
use super::{keys, peers, rejoin, staging};
use crate::Options;
use crate::join_token::{JoinToken, Token};
use crate::known_tokens::Known;
use crate::kubernetes_version::JOINING_VERSION;
use crate::settings::LastStart;

/// The name of the file in `DATA_DIR/server` that a master has after joining a cluster. The file lists the other members of the store. The
/// master's store member asks them for its own member identity.
pub const FILE: &str = "joined.json";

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

#[derive(Debug, Serialize, Deserialize)]
pub struct Joined {
    /// Whether the joining master has written all the files, such as CAs and keys, that it received from the cluster.
    complete: bool,
    members: Vec<(String, String)>,
}

/// Decides how this server bootstraps, joins the cluster if necessary, and returns the bootstrap mode of its store member.
pub async fn begin(options: &Options, server: &Path, member: &Member<'_>) -> Result<Bootstrap> {
    staging::finish(server)?;
    if let Some(joined) = rejoin::carry_out(options, server, member).await? {
        return Ok(joined.bootstrap());
    }
    let token = Token::from_flag(options.token.as_deref()).context("--token")?;
    if let Some(Token::Generated(token)) = &token {
        check_cluster(server, token)?;
    }

    let has_store = crate::data_dir::has_store(server);
    match decide(options, server, token.clone(), has_store)? {
        Start::Open(Bootstrap::Alone) if !has_store => Ok(Bootstrap::Alone),
        Start::Open(bootstrap) => {
            let (server, own) = (server.to_owned(), member.to_store_member());
            tokio::task::spawn_blocking(move || prepare_store(&server, own, token.as_ref())).await??;
            Ok(bootstrap)
        }
        Start::Join(first, token) => {
            LastStart::Joined.write(server)?;
            let joined = join(options, &first, &token, server, server, member).await?;
            keys::Decision::complete(server)?;
            Ok(joined.bootstrap())
        }
    }
}

/// Makes the key files whole, and completes a restore.
fn prepare_store(server: &Path, own: raft_store::Member, token: Option<&Token>) -> Result<()> {
    let restored = restore::open_pending(server)?;
    keys::prepare_start(server, restored.as_ref(), token)?;
    restored.map_or(Ok(()), |restored| restore::complete(server, restored, own))
}

/// What a master does when it starts: open its own store, or first join an existing cluster.
pub(crate) enum Start {
    Open(Bootstrap),
    /// This master must join an existing cluster. The values are the URL of one of that cluster's masters, and the token.
    Join(String, Token),
}

/// Decides whether this master must join a cluster, from its flags and from the files in the directory `server`. It changes nothing.
pub(crate) fn decide(options: &Options, server: &Path, token: Option<Token>, has_store: bool) -> Result<Start> {
    let bootstrap = match (has_store, &options.join, Joined::read(server)?) {
        (true, _, Some(joined)) => joined.bootstrap(),
        (true, _, None) => Bootstrap::Alone,
        (false, Some(_), Some(joined)) if joined.complete && token.is_none() => joined.bootstrap(),
        (false, Some(first), _) => {
            let token = token
                .context("--join needs --token: create one with `xebec token create --role server` on a master")?;
            return Ok(Start::Join(first.clone(), token));
        }
        (false, None, Some(joined)) if joined.complete => joined.bootstrap(),
        (false, None, Some(_)) => {
            bail!("this master's join was interrupted: pass --join and --token again, or remove {}", server.display())
        }
        (false, None, None) => {
            peers::refuse_second_cluster(server)?;
            if let Some(Token::Generated(_)) = token {
                bail!("--token needs --join: add --join https://MASTER:6443");
            }
            Bootstrap::Alone
        }
    };
    Ok(Start::Open(bootstrap))
}

pub(crate) fn check_peer_port(port: u16) -> Result<()> {
    ensure!(port != 0, "--store-peer-port cannot be 0 on a joining master: the other masters must connect to it");
    Ok(())
}

impl Joined {
    fn path(server: &Path) -> PathBuf {
        server.join(FILE)
    }

    fn read(server: &Path) -> Result<Option<Self>> {
        let path = Self::path(server);
        match std::fs::read(&path) {
            Ok(bytes) => {
                serde_json::from_slice(&bytes).map(Some).with_context(|| format!("{} is damaged", path.display()))
            }
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error).with_context(|| format!("cannot read {}", path.display())),
        }
    }

    fn write(&self, server: &Path) -> Result<()> {
        let path = Self::path(server);
        let text = serde_json::to_vec(self).expect("texts are JSON");
        Ok(write_private(&path, &text)?)
    }

    fn bootstrap(self) -> Bootstrap {
        Bootstrap::Existing { members: self.members }
    }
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
) -> Result<Joined> {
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
    joined.write(folder)?;
    // Revisions can be compared only with those of a successor of this master's cluster.
    if server.join(crate::fencing::FILE).exists() {
        Known::keep_if_valid(server, &keys)?;
    } else {
        Known::forget(server)?;
    }
    keys.commit(server, folder)?;
    joined.complete = true;
    joined.write(folder)?;
    tracing::info!(cluster = first, "joining as an additional master");
    Ok(joined)
}
