//! The API under `/xebec/keys`, through which a command replaces the root key and the server token (docs/adr/0162). It is for
//! administrators, so no default role names its path. No route hands out a key or the server token.
//!
//! | Request | To | Effect |
//! |---|---|---|
//! | `GET` | every master | reports its [`Readiness`] |
//! | `PUT ID` | every master | saves the rotation, and the new server token if the body has one |
//! | `POST ID/begin` | one master | puts a new root key first, and changes the tokens |
//! | `POST ID/finish` | that master | drops the other root keys, once the data key has been rotated |
//! | `DELETE ID` | every master | loads the cluster's keys, and forgets the rotation |

use std::collections::BTreeSet;
use std::path::Path;

use anyhow::{Context, Result, ensure};
use api_machinery::Status;
use api_server::{Extension, ExtensionRequest, RING_KEY, new_root_key, opens_ring};
use dyn_async::dyn_async;
use file_util::atomic_file;
use http::Method;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::sync::Mutex;

use super::credential::fingerprints;
use super::stored::{self, Beside};
use super::{Bundle, Credential, Keys};
use crate::endpoint::refused;
use crate::join_token::JoinToken;
use crate::json_file;
use crate::pre_shared::Scope;
use crate::pre_shared::record::{self, Record};

pub const PATH: &str = "/xebec/keys";
/// The file in `DATA_DIR/server` that lists the rotations which this master has been told of. A rollback is refused while it exists.
pub const FILE: &str = "key-rotation";
const CHANGED: &str = "the cluster's keys or masters have changed meanwhile; run the command again";

/// A rotation that a master has been told of.
#[derive(Serialize, Deserialize)]
struct Pending {
    id: String,
    token: Option<String>,
    /// The revision of the stored bundle at that time. The rotation begins only while the bundle still has it.
    revision: i64,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Readiness {
    /// The id of the responding master's store member, in hexadecimal.
    pub member: String,
    /// The revision of the stored bundle.
    pub revision: i64,
    /// Whether this master can decrypt the stored bundle.
    pub has_stored_keys: bool,
    /// Whether an operator has put a new root key first in this master's file.
    pub has_own_root_key: bool,
}

#[derive(Serialize, Deserialize)]
pub struct Begin {
    /// The ids of the masters that have been told of the rotation.
    pub masters: BTreeSet<String>,
    /// The revision of the stored bundle before any of them was told.
    pub revision: i64,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Begun {
    /// The fingerprint of the new root key.
    pub root_key: String,
    /// The pre-shared tokens that were replaced.
    pub pre_shared_tokens: Vec<Scope>,
}

pub struct Api {
    keys: Keys,
    /// The lock of [`FILE`].
    file: Mutex<()>,
}

#[dyn_async]
impl Extension for Api {
    fn path(&self) -> &'static str {
        PATH
    }

    async fn call(&self, request: ExtensionRequest<'_>) -> Result<Value, Status> {
        let parts: Vec<&str> = request.rest.split('/').filter(|part| !part.is_empty()).collect();
        let outcome = match (request.method, parts.as_slice()) {
            (&Method::GET, []) => self.readiness().await,
            (&Method::PUT, [id]) => self.prepare(id, &request.body).await,
            (&Method::POST, [id, "begin"]) => self.begin(id, &request.body).await,
            (&Method::POST, [_, "finish"]) => self.finish(&request.body).await,
            (&Method::DELETE, [id]) => self.forget(id).await,
            (_, [] | [_] | [_, "begin" | "finish"]) => return Err(Status::method_not_allowed()),
            _ => return Err(Status::no_such_path()),
        };
        outcome.map_err(|error| refused(format!("{error:#}")))
    }
}

impl Api {
    pub fn new(keys: Keys) -> Self {
        Self { keys, file: Mutex::default() }
    }

    async fn readiness(&self) -> Result<Value> {
        let current = self.keys.current().await?;
        Ok(json!(Readiness {
            member: format!("{:x}", self.keys.store().status().member_id),
            revision: current.revision,
            has_stored_keys: current.is_stored,
            has_own_root_key: self.own_root_key(&current.keys)?.is_some(),
        }))
    }

    /// Returns the first root key in this master's file, if the file has all the cluster's keys after it and the cluster never had it.
    fn own_root_key(&self, cluster: &super::decide::Source) -> Result<Option<String>> {
        let files = Bundle::read(self.keys.server())?;
        let (own, stored) = (files.root_keys(), cluster.bundle.root_keys());
        let is_new = |line: &&&str| !stored.contains(line) && cluster.retired.is_disjoint(&fingerprints([line]));
        let has_all = stored.iter().all(|line| own.contains(line));
        Ok(own.first().filter(|line| has_all && is_new(line)).map(|line| (*line).to_owned()))
    }

    async fn prepare(&self, id: &str, body: &[u8]) -> Result<Value> {
        let token = str::from_utf8(body).ok().context("the token is not text")?;
        let token = (!token.is_empty()).then(|| token.parse::<JoinToken>()).transpose()?;
        let _locked = self.file.lock().await;
        // A new token also replaces one that is lost.
        let current = if token.is_some() { self.keys.current().await? } else { self.keys.settled().await? };
        let mut all = read(self.keys.server())?;
        all.push(Pending {
            id: id.to_owned(),
            token: token.map(|token| token.to_string()),
            revision: current.revision,
        });
        write(self.keys.server(), &all).map(|()| json!({}))
    }

    async fn begin(&self, id: &str, body: &[u8]) -> Result<Value> {
        let Begin { masters, revision } = serde_json::from_slice(body)?;
        let pending = read(self.keys.server())?.into_iter().find(|pending| pending.id == id).context(CHANGED)?;
        let (store, current) = (self.keys.store(), self.keys.current().await?);
        let members = store.members(true).await?.into_iter().filter(|member| !store.is_witness(member.id));
        let members = BTreeSet::from_iter(members.map(|member| format!("{:x}", member.id)));
        ensure!(members == masters && current.revision == revision, CHANGED);

        let (mut keys, former) = (current.keys.clone(), current.keys.bundle.root_keys());
        let ring = stored::get(store, RING_KEY.into()).await?.context("the store has no data keys")?;
        ensure!(opens_ring(&former.join("\n"), ring.value), "this master's root key does not decrypt the data keys");
        // The file may be known to whoever had the former token.
        let own = self.own_root_key(&keys)?.filter(|_| pending.token.is_none());
        let root_key = own.unwrap_or_else(|| new_root_key(&former));
        keys.bundle.set_root_keys(&[&[root_key.as_str()], &former[..]].concat());
        let mut begun = Begun { root_key: pki::fingerprint(root_key.as_bytes()), pre_shared_tokens: Vec::new() };
        let mut beside = None;
        if let Some(token) = pending.token {
            let (token, (revision, mut record)) = (token.parse()?, Record::read(store).await?);
            begun.pre_shared_tokens = record.replace_all(keys.bundle.token().as_ref(), &token)?;
            beside = Some(Beside { key: record::KEY, revision, value: serde_json::to_vec(&record)?.into() });
            keys.retired.extend(Credential::ServerToken.keys(&keys.bundle).into_iter().flatten());
            keys.bundle.set_token(&token);
        }
        ensure!(self.keys.put(&keys, revision, beside).await?, CHANGED);
        Ok(json!(begun))
    }

    /// Keeps only the root key whose fingerprint is the body.
    async fn finish(&self, body: &[u8]) -> Result<Value> {
        let current = self.keys.settled().await?;
        let lines = current.keys.bundle.root_keys();
        let (first, others) = lines.split_first().context("the cluster has no root key")?;
        ensure!(pki::fingerprint(first.as_bytes()).as_bytes() == body, "another rotation has begun meanwhile");
        let ring = stored::get(self.keys.store(), RING_KEY.into()).await?;
        ensure!(ring.is_some_and(|ring| opens_ring(first, ring.value)), "the data keys still need a former root key");
        // A snapshot has the store's history, in which the former token opens the bundle from before the rotation. That
        // may have been an earlier rotation, which was interrupted.
        if read(self.keys.server())?.iter().any(|pending| pending.token.is_some()) {
            match self.keys.store().compact(current.revision, true).await {
                Ok(_) | Err(raft_store::Error::Compacted { .. }) => {}
                Err(error) => return Err(error.into()),
            }
        }
        let mut keys = current.keys.clone();
        keys.retired.extend(fingerprints(others));
        keys.bundle.set_root_keys(&[first]);
        ensure!(self.keys.put(&keys, current.revision, None).await?, CHANGED);
        tracing::info!("rotated the root key");
        Ok(json!({}))
    }

    /// Forgets this rotation, and those that can no longer begin. Any of them that has begun is then in this master's files.
    async fn forget(&self, id: &str) -> Result<Value> {
        let _locked = self.file.lock().await;
        let current = self.keys.settled().await?;
        let mut all = read(self.keys.server())?;
        all.retain(|pending| pending.id != id && pending.revision >= current.revision);
        write(self.keys.server(), &all)?;
        self.keys.current().await.map(|_| json!({}))
    }
}

/// Returns the server tokens that a rotation may have given the store before this master could load them.
pub(super) fn pending_tokens(server: &Path) -> Vec<JoinToken> {
    // Without them the master may miss a new token, which the check `server-token` then reports.
    read(server).into_iter().flatten().rev().filter_map(|pending| pending.token?.parse().ok()).collect()
}

/// Returns whether the stored bundle, which has `revision`, has changed since this master was told of a rotation that has not ended.
pub(super) fn may_have_begun(server: &Path, revision: i64) -> bool {
    read(server).map_or(true, |all| all.iter().any(|pending| pending.revision < revision))
}

fn read(server: &Path) -> Result<Vec<Pending>> {
    // A rotation of the token also completes whatever an earlier rotation has left undone.
    Ok(json_file::read(&server.join(FILE), "delete it, and run `xebec token rotate-server`")?.unwrap_or_default())
}

fn write(server: &Path, all: &[Pending]) -> Result<()> {
    let path = server.join(FILE);
    if all.is_empty() {
        return Ok(atomic_file::remove(&path)?);
    }
    Ok(atomic_file::write_private(&path, serde_json::to_vec(all)?)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rotation_counts_as_unfinished_if_its_record_is_damaged() {
        let server = tempfile::tempdir().unwrap();
        assert!(!may_have_begun(server.path(), 1));
        std::fs::write(server.path().join(FILE), "[{").unwrap();
        assert!(may_have_begun(server.path(), 1));
    }
}
