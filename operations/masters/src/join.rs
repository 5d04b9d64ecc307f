//! How a server bootstraps: from its existing data directory, as the first master of a new cluster, or by joining a cluster.
//!
//! A joining master verifies the cluster against the hash in its token before it sends any secret. It receives the masters' keys, encrypted
//! with the token's secret, and becomes a member of the store. An interrupted join is repeated from the beginning.
//!
//! Upstream: `cmd/kubeadm/app/cmd/phases/join`.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail, ensure};
use file_util::atomic_file::write_private;
use pki::CA_RETIRED;
use raft_store::Bootstrap;
use serde::{Deserialize, Serialize};

use super::bundle::{Bundle, knows_ca, read_rotated};
use super::join_client::{MASTER, ask};
use super::member::{Member, peer_url};
use super::{encryption, rejoin, reset, server_token, staging, stored_keys};
use crate::Options;
use crate::join_token::{JoinToken, Token};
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

/// A join request that is only validated. The request is wrapped in a field, so that a master older than version 0.5 rejects it as
/// malformed instead of adding a member.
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

    let has_store = server.join("store/store.json").exists();
    if has_store && !server.join("tls/ca.crt").exists() {
        let token = token.as_ref().with_context(|| {
            format!(
                "{} has a store, but not its keys: they are in the store, encrypted with the server token, so pass that with \
                 --token (it was in DATA_DIR/server/token)",
                server.display()
            )
        })?;
        stored_keys::recover(server, token)?;
    }
    if has_store {
        super::bundle::check_authorities(server)?;
        stored_keys::recover_authorities(server)?;
    }
    let (directory, own) = (server.to_owned(), member.to_store_member());
    tokio::task::spawn_blocking(move || reset::adopt_restored(&directory, own)).await??;
    match decide(options, server, token, has_store)? {
        Start::Open(bootstrap) => Ok(bootstrap),
        Start::Join(first, token) => {
            LastStart::Joined.write(server)?;
            let joined = join(options, &first, &token, server, member).await?;
            Ok(joined.bootstrap())
        }
    }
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
    let read = |name: &str| std::fs::read_to_string(server.join("tls").join(name));
    let Ok(ca) = read("ca.crt") else {
        return Ok(());
    };
    let found = node::pem_key_hash(ca.as_bytes())?;
    // Tokens that are kept forever name the cluster by the CA that it had then.
    let all = ca + &read(CA_RETIRED).unwrap_or_default();
    ensure!(
        knows_ca(&all, &token.ca_hash),
        "{} belongs to another cluster than the token: its CA has the hash {}, the token says {}; use another --data-dir, or \
         move this one away",
        server.display(),
        hex::encode(found),
        hex::encode(token.ca_hash)
    );
    Ok(())
}

/// Joins the cluster through the master at the URL `first`, and writes the cluster's files into the directory `server`.
pub async fn join(options: &Options, first: &str, token: &Token, server: &Path, member: &Member<'_>) -> Result<Joined> {
    check_peer_port(member.peer_port)?;
    let first = first.trim_end_matches('/');
    let url = peer_url(member.advertise_address, member.peer_port);
    let request = JoinRequest::new(options, member.name, url);
    let node_key = (!options.disable_agent).then(|| node::NodeKey::open(&options.data_dir.join("agent")));
    let node_key = node_key.transpose()?.map(|key| key.public());
    let (response, token): (JoinResponse, _) = ask(&MASTER, first, token, &request, node_key, member.health).await?;
    let encrypted = hex::decode(&response.encrypted).context("the join response is malformed")?;
    let bundle = Bundle::from_json(&encryption::decrypt(&token.bootstrap.secret, &encrypted)?)?;
    ensure!(bundle.had_ca(&token.ca_hash)?, "{first} returned the keys of another cluster");
    let mut joined = Joined { complete: false, members: response.members };
    joined.write(server)?;
    move_other_keys_aside(server, &bundle)?;
    bundle.write(server)?;
    joined.complete = true;
    joined.write(server)?;
    tracing::info!(cluster = first, "joining as an additional master");
    Ok(joined)
}

/// Moves the keys in `server` to `replaced/` if they differ from those in `bundle`, so that a join overwrites none. A master has such keys
/// if it has lost its store.
fn move_other_keys_aside(server: &Path, bundle: &Bundle) -> Result<()> {
    let held = read_rotated(server)?;
    if held.is_empty() || held == bundle.rotated()? {
        return Ok(());
    }
    let names = ["tls", api_server::ENCRYPTION_KEY_FILE, server_token::FILE];
    if let Some(aside) = staging::Staging::begin(server)?.commit(&names)? {
        tracing::info!(folder = %aside.display(), "moved this master's former keys aside");
    }
    Ok(())
}
