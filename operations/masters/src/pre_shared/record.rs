//! Keeps the pre-shared tokens in the store. They are stored under a key of their own and not in the masters' bundle of keys, because
//! versions before 0.4 reject unknown files in that bundle.

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use raft_store::{StoppedMember, Store};
use serde::{Deserialize, Serialize};

use super::handshake::Scope;
use super::{PreSharedToken, WEAKNESS_FIX};
use crate::encryption::{decrypt_text, encrypt_text};
use crate::join_token::{JoinToken, Token};
use crate::keys::{self, Keys};
use crate::known_tokens::Known;
use crate::{Options, json_key};

pub const KEY: Bytes = Bytes::from_static(b"/xebec/pre-shared-tokens");

#[derive(Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Record {
    /// The pre-shared tokens by scope, each encrypted with the server token. `None` marks a token that was disabled.
    tokens: BTreeMap<Scope, Option<String>>,
    /// The server token, encrypted with the pre-shared token of [`Scope::Server`].
    server_token: Option<String>,
    /// An empty text encrypted with each token that a rotation of the server token has replaced. Whoever had the former server token knows
    /// those, so they must not protect the new one.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    retired: Vec<String>,
}

impl Record {
    /// Reads the record of the cluster's pre-shared join tokens from the store, and returns it with the revision of its last change.
    pub(crate) async fn read(store: &Store) -> Result<(i64, Self)> {
        Ok(json_key::get(store, KEY).await?.unwrap_or_default())
    }

    pub(super) fn token(&self, scope: Scope, own: &JoinToken) -> Option<PreSharedToken> {
        decrypt_text(&own.bootstrap.secret, self.tokens.get(&scope)?.as_ref()?).map(PreSharedToken)
    }

    pub(super) fn set(&mut self, scope: Scope, token: Option<&PreSharedToken>, own: &JoinToken) -> Result<()> {
        let encrypted = token.map(|token| encrypt_text(&own.bootstrap.secret, &token.0));
        self.tokens.insert(scope, encrypted.transpose()?);
        if scope == Scope::Server {
            self.server_token = token.map(|token| encrypt_text(&token.0, &own.to_string())).transpose()?;
        }
        Ok(())
    }

    pub(super) fn has_retired(&self, token: &PreSharedToken) -> bool {
        self.retired.iter().any(|mark| decrypt_text(&token.0, mark).is_some())
    }

    /// Replaces each token that is not disabled with one for the `new` server token, and returns their scopes.
    pub(crate) fn replace_all(&mut self, former: Option<&JoinToken>, new: &JoinToken) -> Result<Vec<Scope>> {
        let scopes = Vec::from_iter(self.tokens.iter().filter(|(_, token)| token.is_some()).map(|(scope, _)| *scope));
        for &scope in &scopes {
            if let Some(token) = former.and_then(|former| self.token(scope, former)) {
                self.retired.push(encrypt_text(&token.0, "")?);
            }
            self.set(scope, Some(&PreSharedToken::after_rotation(new, scope)), new)?;
        }
        Ok(scopes)
    }
}

/// Stores the pre-shared tokens that this master's flags specify, but only at the first start of a new or imported cluster. Logs a warning
/// for each of these flags that has no effect.
///
/// A later start stores no token, because the flag may be one that an older version ignored, or may hold a token that has been revoked.
pub async fn adopt_flags(keys: &Keys, options: &Options) -> Result<()> {
    let store = keys.store();
    // The first start stores the cluster's keys after this, so an interrupted one counts as the first again.
    let tokens = options.pre_shared_tokens()?;
    let is_new = !tokens.is_empty() && !keys::is_stored(store).await?;
    for (scope, flag, token) in tokens {
        // The check `server-token` reports a master that has none.
        let Ok(own) = keys.server_token().await else { break };
        let (revision, mut record) = Record::read(store).await?;
        if is_new {
            record.set(scope, Some(&token), &own)?;
            let is_stored = json_key::put(store, KEY, revision, &record).await?;
            ensure!(is_stored, "{flag}: the tokens were changed at the same time; start again");
        }
        if record.token(scope, &own).as_ref() != Some(&token) {
            tracing::warn!(
                "{flag} has no effect, and restores no snapshot: the cluster has another pre-shared token, or none; `xebec token rotate` sets it"
            );
        } else if let Some(weakness) = token.weakness() {
            tracing::warn!(fix = WEAKNESS_FIX, "{flag}: {weakness}");
        }
    }
    Ok(())
}

/// Keeps a copy of the stored tokens on this master, and writes that copy back if the store has older tokens, as after a restore.
pub async fn keep_newest(store: &Store, server: &Path) -> Result<()> {
    loop {
        let (revision, stored) = json_key::get::<serde_json::Value>(store, KEY).await?.unwrap_or_default();
        let known = Known::read_or_start_over(server)?;
        if revision < known.tokens_revision && stored != known.tokens {
            tracing::warn!("the store has older pre-shared tokens than this master: replacing them in the store");
            json_key::put(store, KEY, revision, &known.tokens).await?;
            continue;
        }
        Known::update(server, |known| known.see_tokens(revision, stored));
        return Ok(());
    }
}

/// Returns the server token that decrypts the cluster's keys in this member's store. If `given` is a generated token, that is `given`
/// itself. If it is a pre-shared token, it is used to decrypt the server token that the store holds.
pub fn server_token_of(member: &StoppedMember, given: &Token) -> Result<JoinToken> {
    let token = match given {
        Token::Generated(token) => return Ok(token.clone()),
        Token::PreShared(token) => token,
    };
    let fix = "the server token, which was in DATA_DIR/server/token";
    let record = member.get(&KEY)?.map(|json| serde_json::from_slice::<Record>(&json));
    let encrypted = record.transpose()?.and_then(|record| record.server_token);
    let encrypted =
        encrypted.with_context(|| format!("the snapshot's cluster had no pre-shared token: --token must be {fix}"))?;
    let plain = decrypt_text(&token.0, &encrypted).with_context(|| {
        format!("cannot decrypt the cluster keys: --token must be the pre-shared token at the time of the snapshot, or {fix}")
    })?;
    Ok(plain.parse()?)
}
