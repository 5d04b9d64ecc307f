//! The masters' keys in the store, encrypted with the server token. They are written when they change, and extracted again when only the
//! store was restored. A rotation of the CA or of keys is committed to the store in one transaction, which every master then applies.
//!
//! Upstream: `cmd/kubeadm/app/phases/copycerts`.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use bytes::Bytes;
use file_util::atomic_file::write_private;
use pki::{Pki, RotatedFiles};
use raft_store::{
    Compare, CompareOp, CompareTarget, KeyRange, KeyValue, PutRequest, RangeRequest, RequestOp, StoppedMember, Store,
    TxnRequest, WatchRequest,
};

use super::bundle::{Bundle, lost_authorities};
use super::known_keys::Known;
use super::staging::Staging;
use super::{deleted_tokens, encryption, has_recorded_peers, server_token};
use crate::join_token::{JoinToken, Token};
use crate::pre_shared::record::{self as tokens, server_token_of};

/// The store key of the encrypted bundle of CAs and keys that all masters share. It is outside the key prefix of Kubernetes objects.
pub const KEY: &[u8] = b"/xebec/masters-bundle";
pub const NO_KEYS: &str = "the store contains no cluster keys";
/// The maximum number of attempts for a write that conflicts with concurrent writes.
const ATTEMPTS: u32 = 8;
/// The delay before a failed store call is retried.
const RETRY: Duration = Duration::from_millis(500);

/// The masters' CAs and keys as they were read from the store.
struct StoredKeys {
    /// The decrypted keys, or `None` if they are encrypted with a different server token than this master's.
    bundle: Option<Bundle>,
    revision: i64,
}

/// Copies the rotated CAs and keys from the store to this master's files in `server`. If the store has older keys or pre-shared tokens
/// than this master has seen, as after a restore, the master's are written to the store instead. It must run before the master uses its
/// certificates. Returns whether any file changed.
pub async fn adopt(store: &Store, server: &Path) -> Result<bool> {
    tokens::keep_newest(store, server).await?;
    deleted_tokens::keep_deleted(store, server).await?;
    let has_new_key = replace_lost_token_key(store, server).await?;
    for _ in 0..ATTEMPTS {
        let Some(StoredKeys { bundle, revision }) = kept(store, server).await? else {
            return Ok(has_new_key);
        };
        let Some(stored) = bundle else {
            tracing::warn!("the cluster keys in the store are encrypted with another server token");
            return Ok(has_new_key);
        };
        let is_own_later = revision < Known::read(server).bundle_revision;
        let newest = stored.newest(&Bundle::read(server)?.rotated()?, is_own_later, server)?;
        if newest == stored.rotated()? {
            let has_changed = stored.write_rotated(server)?;
            Known::update(server, |known| known.bundle_revision = revision);
            return Ok(has_changed || has_new_key);
        }
        tracing::warn!(
            "the store has an older CA or service-account key than this master: replacing them in the store"
        );
        put(store, server, &stored.with_rotated(&newest), revision).await?;
    }
    bail!("too many conflicting updates of the cluster keys; try again")
}

/// Creates a service-account key if this master has lost its own, and the store has none or one that may be revoked. Returns whether it did.
async fn replace_lost_token_key(store: &Store, server: &Path) -> Result<bool> {
    if server.join("tls/sa.key").exists() {
        return Ok(false);
    }
    if let Some(stored) = kept(store, server).await?.and_then(|kept| kept.bundle)
        && stored.conflict_with(&Bundle::read(server)?, server)?.is_none()
    {
        return Ok(false);
    }
    pki::files::key_or_create(&server.join("tls"), "sa")?;
    Ok(true)
}

/// Writes the cluster's cryptographic keys from this master's files to the store, unless the store already has the same keys.
pub async fn keep_bundle(store: &Store, server: &Path) -> Result<()> {
    for _ in 0..ATTEMPTS {
        let kept = kept(store, server).await?;
        // The token is part of the bundle, and a new cluster has none yet.
        server_token::read_or_create(server)?;
        let revision = kept.as_ref().map_or(0, |kept| kept.revision);
        let held = kept.and_then(|kept| kept.bundle);
        let mut bundle = Bundle::read(server)?;
        if let Some(held) = held {
            bundle = bundle.with_rotated(&held.rotated()?);
            if bundle == held {
                return Ok(());
            }
        }
        if put(store, server, &bundle, revision).await? {
            return Ok(());
        }
    }
    bail!("too many conflicting updates of the cluster keys; try again")
}

/// Rotates the CA or a key on all masters at once, by updating the cluster's key files in the store. `change` gets the current files and
/// returns new ones, which replace the files of the same name. The inner error is that of `change`.
pub async fn replace<E>(
    store: &Store,
    server: &Path,
    change: impl Fn(&RotatedFiles) -> Result<RotatedFiles, E>,
) -> Result<Result<(), E>> {
    for _ in 0..ATTEMPTS {
        let kept = kept(store, server).await?;
        let kept = kept.context("the store contains no cluster keys yet")?;
        let (bundle, revision) = (kept.bundle, kept.revision);
        let bundle = bundle.context("the cluster keys are encrypted with another server token")?;
        let files = match change(&bundle.rotated()?) {
            Ok(files) => files,
            Err(error) => return Ok(Err(error)),
        };
        if put(store, server, &bundle.with_rotated(&files), revision).await? {
            return Ok(Ok(()));
        }
    }
    bail!("too many conflicting updates of the cluster keys; try again")
}

/// Watches the masters' cryptographic keys in the store and applies every change to this master. Runs for as long as the store does.
pub async fn keep_watching(store: Store, server: std::path::PathBuf, pki: Pki) {
    // Files have changed that are not taken over yet.
    let mut due = false;
    loop {
        match watch_once(&store, &server, &pki, &mut due).await {
            Err(error) if is_over(&error) => return,
            Err(error) => tracing::warn!(error = format!("{error:#}"), "failed to watch the cluster keys; retrying"),
            Ok(()) => return,
        }
        tokio::time::sleep(RETRY).await;
    }
}

fn is_over(error: &anyhow::Error) -> bool {
    matches!(error.downcast_ref(), Some(raft_store::Error::Stopped))
}

async fn watch_once(store: &Store, server: &Path, pki: &Pki, due: &mut bool) -> Result<()> {
    let watch = |range| store.watch(WatchRequest { range, ..WatchRequest::default() });
    let mut key_changes = watch(KeyRange::single(KEY))?;
    let mut token_changes = watch(KeyRange::single(tokens::KEY))?;
    let mut join_token_changes = watch(deleted_tokens::range())?;
    loop {
        // Read after the watch has begun, so that none is missed.
        *due |= adopt(store, server).await?;
        if *due {
            tracing::info!("the cluster's CA or keys have changed: reloading them");
            pki.reload()?;
            *due = false;
        }
        let change = tokio::select! {
            change = key_changes.next() => change,
            change = token_changes.next() => change,
            change = join_token_changes.next() => change,
        };
        if change.is_err() {
            // Closed or compacted away: a read says which. What it finds new is due.
            *due |= adopt(store, server).await?;
            bail!("the watch on the cluster keys ended");
        }
    }
}

async fn kept(store: &Store, server: &Path) -> Result<Option<StoredKeys>> {
    let Some(kv) = read(store).await? else {
        return Ok(None);
    };
    // A new token would make every master's later snapshots useless with the token that the operator has saved.
    let may_create = server_token::read(server)?.is_none() && store.members(false).await?.len() == 1;
    let token = if may_create { server_token::read_or_create(server)? } else { server_token::require(server)? };
    let plain = encryption::decrypt(&token.bootstrap.secret, &kv.value).ok();
    let bundle = plain.as_deref().map(Bundle::from_json).transpose()?;
    if bundle.is_none()
        && let Err(error) = write_private(&server.join(server_token::CHANGED), "")
    {
        tracing::warn!(%error, "failed to record that the server token has changed");
    }
    Ok(Some(StoredKeys { bundle, revision: kv.mod_revision }))
}

/// Encrypts `bundle`, the masters' certificates and keys, and writes it to the store by compare-and-swap. Returns whether the write
/// succeeded. `revision` is the expected modification revision of the store entry, or 0 if the entry must not exist yet.
async fn put(store: &Store, server: &Path, bundle: &Bundle, revision: i64) -> Result<bool> {
    let range = KeyRange::single(Bytes::from_static(KEY));
    let compare = Compare { range, op: CompareOp::Equal, target: CompareTarget::ModRevision(revision) };
    let put = PutRequest { key: Bytes::from_static(KEY), value: encrypted(server, bundle)?, ..PutRequest::default() };
    let txn = TxnRequest { compare: vec![compare], success: vec![RequestOp::Put(put)], ..TxnRequest::default() };
    Ok(store.with_reserve().txn(txn).await?.succeeded)
}

/// Encrypts a bundle into the value that is stored under [`KEY`].
pub fn encrypted(server: &Path, bundle: &Bundle) -> Result<Bytes> {
    let token = server_token::read_or_create(server)?;
    Ok(encryption::encrypt(&token.bootstrap.secret, &bundle.to_json())?.into())
}

pub async fn read(store: &Store) -> Result<Option<KeyValue>> {
    let request = RangeRequest { range: KeyRange::single(Bytes::from_static(KEY)), ..RangeRequest::default() };
    let response = store.range(request).await?;
    Ok(response.kvs.into_iter().next())
}

/// Restores the masters' shared CAs and keys from their encrypted copy in the store below the directory `server`, by writing the key files
/// that are missing.
pub fn recover(server: &Path, token: &Token) -> Result<()> {
    let bundle = bundle_of(&StoppedMember::open_accepting_loss(&server.join("store"))?, token)?;
    ensure!(
        !bundle.has_retired_key(server)?,
        "tls/ca.crt is missing, and the store has a key that was revoked: copy the file from another master. To use the store's keys \
         anyway, move {} away, and repeat every rotation since the snapshot",
        server.join("tls").display()
    );
    // All or none: a CA without its key would keep this from being tried again.
    let staging = Staging::begin(server)?;
    bundle.write(&staging.path())?;
    staging.commit(&[]).map(drop)
}

/// Takes lost CAs of the store and the front proxy from the stopped master's store, unless it is the only member, which makes new ones.
/// The other masters would reject a new CA, and so also the notice that stops them after a restore or reset.
pub fn recover_authorities(server: &Path) -> Result<()> {
    let lost = lost_authorities(server);
    let Some(first) = lost.first() else {
        return Ok(());
    };
    let advice = || format!("{} and its key are missing: copy them from another master", server.join(first).display());
    let member = match StoppedMember::open_accepting_loss(&server.join("store")) {
        Ok(member) if member.members().len() > 1 => member,
        Err(error) if has_recorded_peers(server) => return Err(error).with_context(advice),
        _ => return Ok(()),
    };
    let bundle = open_bundle(member.get(KEY)?, &server_token::require(server)?).with_context(advice)?;
    tracing::warn!(files = ?lost, "taking lost CAs from the store, because only a sole master makes new ones");
    bundle.write_only(&lost, server)
}

/// Reads the encrypted bundle of the cluster's keys from a stopped member's store, and decrypts it. `token` is the server token or the
/// pre-shared token.
pub fn bundle_of(member: &StoppedMember, token: &Token) -> Result<Bundle> {
    open_bundle(member.get(KEY)?, &server_token_of(member, token)?)
}

/// Decrypts the bundle of the cluster's keys with the secret of `token`. `encrypted` is the value of the store key [`KEY`].
pub fn open_bundle(encrypted: Option<Bytes>, token: &JoinToken) -> Result<Bundle> {
    let plain = encryption::decrypt(&token.bootstrap.secret, &encrypted.context(NO_KEYS)?).context(
        "cannot decrypt the cluster keys: --token must be the server token, which was in DATA_DIR/server/token",
    )?;
    let bundle = Bundle::from_json(&plain)?;
    ensure!(
        bundle.had_ca(&token.ca_hash)?,
        "the store belongs to another cluster than the token: it never had a CA with the hash {}",
        hex::encode(token.ca_hash)
    );
    Ok(bundle)
}
