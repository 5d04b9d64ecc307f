//! Keeps a running master's keys and those in the store the same, and changes them for all masters at once.

use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use api_server::{ENCRYPTION_KEY_FILE, RootKeys, StoreError};
use dyn_async::dyn_async;
use health::{Check, Health};
use pki::Pki;
use raft_store::{KeyRange, Store, WatchRequest};
use tokio::sync::Mutex;
use tokio_util::sync::CancellationToken;

use super::bundle::SettingsFile;
use super::decide::{Facts, Occasion, Source, decide};
use super::own::{Own, Saved};
use super::stored::{self, Beside, Entry, KEY};
use super::{Bundle, Credential, rotation, stopped};
use crate::deleted_tokens;
use crate::join_token::JoinToken;
use crate::pre_shared::record as pre_shared;

/// The maximum number of attempts for a write that conflicts with concurrent writes.
const ATTEMPTS: u32 = 8;
/// How soon the keys are compared again after a failure, or while the stored ones cannot be decrypted.
const RETRY: Duration = Duration::from_secs(2);
const CONFLICTS: &str = "too many conflicting updates of the cluster keys; try again";
const UNREADABLE: &str =
    "this master's server token does not decrypt the cluster's keys, so it cannot follow their rotations";
const TOKEN_FIX: &str = "copy DATA_DIR/server/token from another master or from your backup; if no copy is left, run \
    `xebec token rotate-server` on this master";
const UNFINISHED: &str =
    "a rotation of the root key or the server token is unfinished, so former keys may still open new Secrets";
const ROTATION_FIX: &str =
    "if it was interrupted, run `xebec secrets-encrypt rotate-root-key` or `xebec token rotate-server` again";

/// The keys of a running master. Cheap to clone.
#[derive(Clone)]
pub struct Keys(Arc<Shared>);

struct Shared {
    store: Store,
    server: PathBuf,
    pki: Pki,
    state: Mutex<State>,
    token_check: Check,
    retired_check: Check,
    files_check: Check,
    rotation_check: Check,
    restart: CancellationToken,
}

struct State {
    /// The keys that this master has decided on.
    own: Saved,
    /// The keys that were last saved, if any were.
    saved: Option<Saved>,
    /// The keys that the files had when the certificates were last loaded.
    loaded: Bundle,
    /// The settings in the stored bundle, while that is the one at the position of `own`.
    stored_settings: Option<SettingsFile>,
}

/// The cluster's keys at one revision of the store.
pub(crate) struct Current {
    pub keys: Source,
    /// The revision of the stored bundle, or 0 if there is none yet.
    pub revision: i64,
    /// Whether the store has these keys. Otherwise they are only this master's.
    pub is_stored: bool,
}

impl Keys {
    /// Compares this master's keys with the store's, and loads the result. The store must have a quorum.
    pub async fn open(store: Store, server: PathBuf, pki: Pki, health: &Health) -> Result<Self> {
        let Own { saved, files, .. } = Own::load(&server)?;
        let own = saved.clone().unwrap_or_else(|| Saved { keys: files.clone(), replaces: None });
        let keys = Self(Arc::new(Shared {
            store,
            server,
            pki,
            state: Mutex::new(State { own, saved, loaded: files.bundle, stored_settings: None }),
            token_check: health.check("server-token", TOKEN_FIX),
            retired_check: health.check("retired-keys", ""),
            files_check: health.check("key-files", "make DATA_DIR/server writable, or free space on its disk"),
            rotation_check: health.check("key-rotation", ROTATION_FIX),
            restart: CancellationToken::new(),
        }));
        keys.follow().await?;
        Ok(keys)
    }

    /// Waits until the master must restart to load a CA.
    pub async fn restart_due(&self) {
        self.0.restart.cancelled().await;
    }

    pub fn is_restart_due(&self) -> bool {
        self.0.restart.is_cancelled()
    }

    pub(crate) fn store(&self) -> &Store {
        &self.0.store
    }

    pub(crate) fn server(&self) -> &Path {
        &self.0.server
    }

    /// Stores the keys of a new cluster, and this master's `cluster.json` with the keys of any cluster. A start calls it before the API
    /// serves, so that every snapshot has both.
    pub async fn publish(&self) -> Result<()> {
        let settings = SettingsFile::read(self.server())?;
        for _ in 0..ATTEMPTS {
            let current = self.current().await?;
            let is_due = self.0.state.lock().await.stored_settings.as_ref().is_some_and(|stored| *stored != settings);
            if !is_due && current.revision != 0 {
                return Ok(());
            }
            self.put(&current.keys, current.revision, None).await?;
        }
        bail!(CONFLICTS)
    }

    /// Returns the cluster's keys, after this master has compared its own with them.
    pub(crate) async fn current(&self) -> Result<Current> {
        let mut state = self.0.state.lock().await;
        let current = self.compare(&mut state).await?;
        self.0.token_check.record_causes((!current.is_stored && current.revision != 0).then_some(UNREADABLE));
        let retired = current.keys.with_retired_key();
        self.0
            .retired_check
            .fail_each(retired.map(|what| (format!("{what} has a retired key again"), what.how_to_rotate())));
        self.0
            .rotation_check
            .record_causes(rotation::may_have_begun(self.server(), current.revision).then_some(UNFINISHED));
        let loaded = self.load(&mut state, current.is_stored);
        self.0.files_check.record(&loaded.map_err(|error| format!("cannot load the cluster's keys: {error:#}")));
        Ok(current)
    }

    /// Works like [`Self::current`], but fails unless the store and this master's files have the keys.
    pub(crate) async fn settled(&self) -> Result<Current> {
        let current = self.current().await?;
        anyhow::ensure!(current.is_stored, "{UNREADABLE}: {TOKEN_FIX}");
        anyhow::ensure!(self.0.files_check.passes(), "this master cannot write its key files: see `xebec status`");
        Ok(current)
    }

    pub(crate) async fn server_token(&self) -> Result<JoinToken> {
        self.current().await?.keys.bundle.token().context(UNREADABLE)
    }

    /// Returns the keys for a master that joins with the token's `secret`.
    pub(crate) async fn encrypted_for_join(&self, secret: &str) -> Result<Vec<u8>> {
        self.settled().await?.keys.bundle.encrypt(&SettingsFile::read(self.server())?, secret)
    }

    /// Replaces the keys of all masters, unless the stored ones have changed since `revision`. Returns whether it did.
    pub(crate) async fn put(&self, keys: &Source, revision: i64, beside: Option<Beside>) -> Result<bool> {
        let mut keys = keys.clone();
        keys.retired.extend(keys.bundle.retired());
        stored::put(self.store(), &keys, &SettingsFile::read(self.server())?, revision, beside).await
    }

    async fn compare(&self, state: &mut State) -> Result<Current> {
        for _ in 0..ATTEMPTS {
            let Some(entry) = Entry::read(self.store()).await? else {
                self.found(state)?;
                return Ok(Current { keys: state.own.keys.clone(), revision: 0, is_stored: false });
            };
            let revision = entry.position.revision;
            if state.stored_settings.is_some() && state.own.keys.position == Some(entry.position) {
                return Ok(Current { keys: state.own.keys.clone(), revision, is_stored: true });
            }
            state.stored_settings = None;
            let (files, is_decided) = (Bundle::read(self.server())?, state.own.replaces == Some(entry.digest()));
            let tokens = [state.own.keys.bundle.token(), files.token()].into_iter().flatten();
            let opened = entry.open(tokens.chain(rotation::pending_tokens(self.server())))?;
            let mut keys = state.own.keys.clone();
            if !is_decided {
                let Some(opened) = &opened else {
                    keys.retired.extend(entry.retired);
                    return Ok(Current { keys, revision, is_stored: false });
                };
                let (saved, files, store) = (Some(&keys), &Source::default(), Some(&opened.keys));
                let plan = decide(&Facts { saved, files, are_files_newer: false, store, occasion: Occasion::Keep })?;
                stopped::report(&plan);
                keys = plan.keys;
            }
            keys.position = Some(entry.position);
            match opened {
                Some(opened) if opened.keys == keys => state.stored_settings = Some(opened.settings),
                _ => {
                    tracing::warn!("this master has newer keys than the store: writing them to the store");
                    self.put(&keys, revision, None).await?;
                    continue;
                }
            }
            state.own = Saved { keys: keys.clone(), replaces: None };
            return Ok(Current { keys, revision, is_stored: true });
        }
        bail!(CONFLICTS)
    }

    /// Creates the root key and the server token of a new cluster. The certificates have made the other credentials.
    fn found(&self, state: &mut State) -> Result<()> {
        let mut own = state.own.clone();
        for credential in [Credential::RootKey, Credential::ServerToken] {
            if own.keys.bundle.lacks(credential) {
                stopped::create(credential, &mut own.keys.bundle)?;
            }
        }
        if own != state.own {
            own.apply(self.server())?;
            state.own = own;
        }
        Ok(())
    }

    /// Brings the saved keys, the key files and the loaded certificates up to date. Keys that the store lacks are not saved, so that the
    /// operator can still correct their files.
    fn load(&self, state: &mut State, is_stored: bool) -> Result<()> {
        let (own, server) = (&state.own, self.server());
        let changed =
            Vec::from_iter(Credential::ALL.into_iter().filter(|what| !own.keys.bundle.agrees_on(*what, &state.loaded)));
        if !is_stored || (changed.is_empty() && state.saved.as_ref() == Some(own)) {
            return Ok(());
        }
        if changed.is_empty() {
            own.note(server);
        } else {
            own.apply(server)?;
        }
        if changed.iter().any(|what| what.is_rotated_live()) {
            tracing::info!("the cluster's CA or service-account key has changed: reloading them");
            self.0.pki.reload()?;
        }
        if let Some(ca) = changed.iter().find(|what| what.is_internal_ca()) {
            tracing::warn!("{ca} has changed: restarting to load it");
            self.0.restart.cancel();
        }
        (state.loaded, state.saved) = (own.keys.bundle.clone(), Some(own.clone()));
        Ok(())
    }

    /// Follows the store's keys and tokens once. Returns whether nothing is left to retry.
    async fn follow(&self) -> Result<bool> {
        let is_stored = self.current().await?.is_stored;
        pre_shared::keep_newest(self.store(), self.server()).await?;
        deleted_tokens::keep_deleted(self.store(), self.server()).await?;
        Ok(is_stored && self.0.files_check.passes())
    }

    /// Follows every change of the store's keys and tokens, for as long as the store runs.
    pub async fn keep_watching(self) {
        while let Err(error) = self.watch().await {
            if matches!(error.downcast_ref(), Some(raft_store::Error::Stopped)) {
                return;
            }
            tracing::warn!(error = format!("{error:#}"), "failed to watch the cluster keys; retrying");
            tokio::time::sleep(RETRY).await;
        }
    }

    async fn watch(&self) -> Result<()> {
        let watch = |range| self.store().watch(WatchRequest { range, ..WatchRequest::default() });
        let mut keys = watch(KeyRange::single(KEY))?;
        let mut tokens = watch(KeyRange::single(pre_shared::KEY))?;
        let mut join_tokens = watch(deleted_tokens::range())?;
        loop {
            // Read after the watch has begun, so that no change is missed.
            let is_settled = self.follow().await?;
            let has_ended = tokio::select! {
                change = keys.next() => change.is_err(),
                change = tokens.next() => change.is_err(),
                change = join_tokens.next() => change.is_err(),
                () = tokio::time::sleep(RETRY), if !is_settled => false,
            };
            if has_ended {
                // The store has stopped or has compacted the watch away. A read says which.
                self.follow().await?;
                bail!("the watch on the cluster keys ended");
            }
        }
    }
}

#[dyn_async]
impl RootKeys for Keys {
    async fn read(&self) -> Result<String, StoreError> {
        let current = self.current().await.map_err(|error| StoreError::Unavailable(format!("{error:#}")))?;
        Ok(current.keys.bundle.get(ENCRYPTION_KEY_FILE).unwrap_or_default().to_owned())
    }
}

impl fmt::Debug for Keys {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Keys").finish_non_exhaustive()
    }
}
