//! Gathers the facts for [`decide`] while the store is stopped: before a start, and in a restore, a reset or a join.

use std::path::Path;

use anyhow::{Context, Result, anyhow};
use pki::shared_keys;
use raft_store::StoppedMember;

use super::bundle::SettingsFile;
use super::decide::{Facts, Occasion, Plan, Rejection, Source, decide};
use super::own::{Own, Saved};
use super::stored::{Entry, NO_KEYS, Opened};
use super::{Bundle, Credential, rotation};
use crate::directory::STORE;
use crate::join_token::{JoinToken, Token};
use crate::pre_shared::record::server_token_of;
use crate::{copy, reset, settings};

const WRONG_TOKEN: &str = "cannot decrypt the cluster keys: --token must be the server token of that time, which was in DATA_DIR/server/token";

/// The keys that a master is to have.
pub struct Decision {
    saved: Saved,
    settings: SettingsFile,
    /// Whether `settings` replace the master's own.
    takes_settings: bool,
    /// Whether the master had keys of this cluster before.
    pub is_same_cluster: bool,
    /// Whether the master also had the same server token, with which its pre-shared tokens are encrypted.
    pub has_same_token: bool,
}

/// The decrypted keys of a snapshot.
pub struct Snapshot {
    opened: Opened,
    digest: String,
}

/// A master's own keys, with those of its stopped store.
struct Held {
    own: Own,
    entry: Option<Entry>,
    /// The keys of `entry`, unless no token opens them.
    opened: Option<Opened>,
}

impl Snapshot {
    /// Decrypts the keys of `member` with the token that the operator has `given`, or else with that of the master in `server`.
    pub fn open(member: &StoppedMember, server: Option<&Path>, given: Option<&Token>) -> Result<Self> {
        let entry = Entry::of(member)?.context(NO_KEYS)?;
        let mut own = Vec::new();
        if let Some(server) = server {
            own.extend([super::bundle_on(server)?, Bundle::read(server)?].iter().filter_map(Bundle::token));
        }
        let opened = match (entry.open(own)?, given) {
            (Some(opened), _) => opened,
            (None, Some(given)) => entry.open([server_token_of(member, given)?])?.context(WRONG_TOKEN)?,
            (None, None) => anyhow::bail!(
                "this machine does not have the server token that the cluster had at the time of the snapshot: give it with --token \
                 (it was in DATA_DIR/server/token)"
            ),
        };
        Ok(Self { opened, digest: entry.digest() })
    }

    pub fn bundle(&self) -> &Bundle {
        &self.opened.keys.bundle
    }

    /// Returns whether the master in `server` has keys of this snapshot's cluster. It changes nothing, so the master may be running.
    pub fn is_of(&self, server: &Path) -> Result<bool> {
        let Own { saved, files, .. } = Own::read(server)?;
        Ok(saved.map(|saved| saved.keys).iter().chain([&files]).any(|own| own.is_of_same_cluster(&self.opened.keys)))
    }
}

impl Held {
    fn read(server: &Path, mut own: Own, member: Option<&StoppedMember>, given: Option<JoinToken>) -> Result<Self> {
        // A damaged store is one source less.
        let entry = member.and_then(|member| Entry::of(member).ok().flatten());
        let mut tokens = Vec::from_iter(own.saved.iter().filter_map(|saved| saved.keys.bundle.token()));
        tokens.extend(own.files.bundle.token().into_iter().chain(rotation::pending_tokens(server)).chain(given));
        let opened = entry.as_ref().map(|entry| entry.open(tokens)).transpose()?.flatten();
        // The list of retired keys needs no token.
        own.files.retired.extend(entry.iter().filter(|_| opened.is_none()).flat_map(|entry| entry.retired.clone()));
        Ok(Self { own, entry, opened })
    }

    fn none() -> Self {
        Self { own: Own::default(), entry: None, opened: None }
    }

    /// Returns whether the saved keys were decided with the stored ones, and have yet to replace them.
    fn is_decided(&self) -> bool {
        let replaces = self.own.saved.as_ref().and_then(|saved| saved.replaces.as_ref());
        replaces.zip(self.entry.as_ref()).is_some_and(|(digest, entry)| *digest == entry.digest())
    }

    fn store(&self) -> Option<&Source> {
        self.opened.as_ref().filter(|_| !self.is_decided()).map(|opened| &opened.keys)
    }

    fn decide(&self, store: Option<&Source>, occasion: Occasion<'_>) -> Result<Plan, Rejection> {
        let saved = self.own.saved.as_ref().map(|saved| &saved.keys);
        decide(&Facts { saved, files: &self.own.files, are_files_newer: self.own.are_files_newer, store, occasion })
    }

    /// Returns the digest of the stored keys, if they were among the facts.
    fn compared(&self) -> Option<String> {
        self.entry.as_ref().filter(|_| self.opened.is_some() || self.is_decided()).map(Entry::digest)
    }

    fn decision(&self, plan: Plan, replaces: Option<String>, settings: SettingsFile) -> Decision {
        report(&plan);
        let held =
            self.own.saved.as_ref().filter(|_| !self.own.are_files_newer).map_or(&self.own.files, |saved| &saved.keys);
        let token = held.bundle.token().or_else(|| self.store()?.bundle.token());
        Decision {
            has_same_token: plan.is_same_cluster && token.is_none_or(|token| plan.keys.bundle.token() == Some(token)),
            is_same_cluster: plan.is_same_cluster,
            takes_settings: !plan.is_same_cluster,
            saved: Saved { keys: plan.keys, replaces },
            settings,
        }
    }

    fn settings(&self) -> SettingsFile {
        self.opened.as_ref().map(|opened| opened.settings.clone()).unwrap_or_default()
    }
}

impl Decision {
    pub fn bundle(&self) -> &Bundle {
        &self.saved.keys.bundle
    }

    /// Commits the keys in `folder`, which is `server` or its staging directory. Only a join and another cluster replace `cluster.json`.
    pub fn commit(&self, server: &Path, folder: &Path) -> Result<()> {
        if self.takes_settings || !server.join(settings::FILE).exists() {
            self.settings.write(folder)?;
        }
        self.saved.commit(folder)
    }

    /// Writes the key files of the keys that were last committed.
    pub fn complete(server: &Path) -> Result<()> {
        Own::load(server).map(drop)
    }

    pub fn apply(&self, server: &Path) -> Result<()> {
        self.commit(server, server)?;
        Self::complete(server)
    }
}

pub(super) fn report(plan: &Plan) {
    for credential in &plan.overruled {
        tracing::warn!("this master had another version of {credential} than its cluster, and takes the cluster's");
    }
}

/// Makes the key files of the master in `server` whole before its store opens. `given` is the value of `--token`.
pub fn prepare_start(server: &Path, given: Option<&Token>) -> Result<()> {
    let own = Own::load(server)?;
    let are_whole = match &own.saved {
        // Another token may be that of a rotation which this master has missed. Only the running store can tell.
        Some(saved) if own.files.bundle.token().is_some() && !own.are_files_newer => Credential::ALL
            .into_iter()
            .all(|what| what == Credential::ServerToken || saved.keys.bundle.agrees_on(what, &own.files.bundle)),
        Some(saved) => saved.keys.bundle == own.files.bundle,
        None => Credential::ALL.iter().all(|credential| credential.keys(&own.files.bundle).is_some()),
    };
    // Reading a stopped store needs time and disk space. The running one is compared before the master serves.
    if are_whole && server.join(settings::FILE).exists() {
        return Ok(());
    }
    let opened = StoppedMember::open_accepting_loss(&server.join(STORE)).ok();
    let member = opened.as_ref();
    if own.saved.is_none() && member.is_some_and(|member| matches!(Entry::of(member), Ok(None))) {
        // The first start of a new or imported cluster takes its keys from the files.
        return Ok(());
    }
    let token = member.zip(given).map(|(member, given)| server_token_of(member, given));
    let held = Held::read(server, own, member, token.as_ref().and_then(|token| token.as_ref().ok()).cloned())?;
    let is_alone = member.is_some_and(|member| member.members().len() == 1);
    let plan = held.decide(held.store(), Occasion::Start { is_alone });
    let mut plan = plan.map_err(|lost| match token {
        _ if held.entry.is_none() || held.opened.is_some() => anyhow!(
            "{lost}, and the store has no copy that can be read: copy the file from another master, or restore a snapshot"
        ),
        Some(Err(error)) => error,
        Some(Ok(_)) => anyhow!(WRONG_TOKEN),
        None => anyhow!(
            "{lost}. The store has a copy that is encrypted with the server token, so pass that with --token (it was in \
             DATA_DIR/server/token)"
        ),
    })?;
    if let Some(member) = member.filter(|_| plan.create.contains(&Credential::PeerCa))
        && let Some(former) = held.own.saved.as_ref().map(|saved| &saved.keys).or(held.store())
    {
        reset::refuse_new_peer_ca(server, member, &former.bundle)?;
    }
    for credential in std::mem::take(&mut plan.create) {
        tracing::warn!("this master is the only one, and makes a new version of {credential}");
        create(credential, &mut plan.keys.bundle)?;
    }
    // Other members may have a newer store than this one.
    let replaces = held.compared().filter(|_| is_alone);
    held.decision(plan, replaces, held.settings()).apply(server)
}

/// Adds a new version of `credential` to `bundle`.
pub(super) fn create(credential: Credential, bundle: &mut Bundle) -> Result<()> {
    let authority = |name| shared_keys::new_authority(name).map(|ca| vec![ca.certificate, ca.key]);
    let texts = match credential {
        Credential::Ca => authority("kubernetes")?,
        Credential::FrontProxyCa => authority("front-proxy-ca")?,
        Credential::PeerCa => authority("etcd-peer-ca")?,
        Credential::StoreCa => authority("etcd-server-ca")?,
        Credential::ServiceAccountKey => shared_keys::new_token_key()?.into(),
        Credential::RootKey => vec![api_server::new_root_key(&bundle.root_keys()) + "\n"],
        Credential::ServerToken => {
            let ca_hash = *bundle.ca_hashes().first().context("the cluster has no CA")?;
            vec![format!("{}\n", JoinToken { ca_hash, bootstrap: crate::join_token::BootstrapToken::random() })]
        }
    };
    credential.files().iter().zip(texts).for_each(|(name, text)| bundle.set(name, Some(&text)));
    Ok(())
}

/// Decides the keys of the master in `server`, whose stopped store is `member`, for a reset.
pub fn for_reset(server: &Path, member: &StoppedMember) -> Result<Decision> {
    let held = Held::read(server, Own::load(server)?, Some(member), None)?;
    let plan = held
        .decide(held.store(), Occasion::Keep)
        .map_err(|lost| anyhow!("{lost}: copy it or the file `token` from another master, or restore a snapshot"))?;
    Ok(held.decision(plan, held.compared(), held.settings()))
}

/// Decides the keys of the master in `server` for a restore. `current` is the store that the snapshot replaces, if that can be read.
pub fn for_restore(
    server: &Path,
    current: Option<&StoppedMember>,
    snapshot: &Snapshot,
    is_of_copy: bool,
) -> Result<Decision> {
    let own = Own::load(server)?;
    // A rotation in a test copy says nothing about the original's keys.
    let is_new_test = copy::is_copy(server) && !is_of_copy;
    let held = if is_new_test { Held::none() } else { Held::read(server, own, current, snapshot.bundle().token())? };
    let plan = held.decide(held.store(), Occasion::Restore(&snapshot.opened.keys)).map_err(|rejection| {
        anyhow!(
            "{rejection}. Restore on another master. To take all keys from the snapshot instead, stop all masters, \
             move {} away, restore again with the server token as --token, and repeat every rotation since the snapshot. The moved \
             directory has the file `token`, and by default your snapshots and manifests",
            server.display()
        )
    })?;
    Ok(held.decision(plan, Some(snapshot.digest.clone()), snapshot.opened.settings.clone()))
}

/// Decides the keys of the master in `server` when it joins a cluster, which has sent its keys `encrypted` with the join token.
pub fn for_join(server: &Path, encrypted: &[u8], token: &JoinToken) -> Result<Decision> {
    let received = Bundle::decrypt(encrypted, &token.bootstrap.secret)?;
    let (bundle, settings) = received.context("the cluster's keys are not encrypted with the join token")?;
    anyhow::ensure!(bundle.ca_hashes().contains(&token.ca_hash), "the master has sent the keys of another cluster");
    let cluster = Source { retired: bundle.retired(), bundle, position: None };
    let own = Own::load(server)?;
    let held = if copy::is_copy(server) { Held::none() } else { Held::read(server, own, None, None)? };
    let mut plan = held.decide(None, Occasion::Join(&cluster))?;
    // These keys have not been compared with the cluster's store, whatever an earlier membership has left.
    plan.keys.position = None;
    Ok(Decision { takes_settings: true, ..held.decision(plan, None, settings) })
}
