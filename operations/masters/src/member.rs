//! This master's member of the store: how it is opened, when it may be used, and what happens when it stops.
//!
//! Upstream: `cmd/kubeadm/app/phases/etcd`.

use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Error, Result};
use health::Health;
use pki::StoreTls;
use raft_store::{Bootstrap, Config, OpenError, PeerTls, Store, Tcp};

use super::fencing::{Fenced, PeerPort};
use crate::directory::{MasterDirectory, STORE, command_line};

/// The time after which a store that is still opening fails a health check.
const SLOW_OPEN: Duration = Duration::from_secs(5);
/// How long a master whose start has failed on damaged data waits for the store to detect the damage and stop with its own explanation. The
/// store checks for damage every second.
const DAMAGE_NOTICED: Duration = Duration::from_secs(3);
const RECOVERY_ADVICE: &str = "If no majority of the masters has good data, run `xebec cluster reset` on a master that has, or else \
    `xebec cluster restore SNAPSHOT --replace` (docs/disaster-recovery.md)";
/// The timeout for connecting to a member, after which the member counts as not running.
pub(crate) const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// Returns the URL at which other masters reach this master's store member.
pub fn peer_url(address: IpAddr, port: u16) -> String {
    format!("https://{}", SocketAddr::new(address, port))
}

/// Returns the socket address in a peer URL.
pub fn socket_address(url: &str) -> Option<SocketAddr> {
    url.strip_prefix("https://")?.parse().ok()
}

/// Returns whether anything accepts connections at a peer URL.
async fn listens(url: &str) -> bool {
    let address = url.rsplit_once("://").map_or(url, |(_, rest)| rest);
    let connected = tokio::net::TcpStream::connect(address.trim_end_matches('/'));
    matches!(tokio::time::timeout(PROBE_TIMEOUT, connected).await, Ok(Ok(_)))
}

/// Returns the first of these peer URLs at which anything accepts connections.
pub(crate) async fn first_listening(urls: Vec<String>) -> Option<String> {
    for url in urls {
        if listens(&url).await {
            return Some(url);
        }
    }
    None
}

/// Returns whether anything accepts connections at the member's peer URL.
pub(crate) async fn runs(member: &raft_store::Member) -> bool {
    first_listening(member.peer_urls.clone()).await.is_some()
}

/// Fixed values of the Raft timers, set by flags. Without these flags, the timers adapt to the round-trip time between members.
#[derive(Clone, Copy)]
pub struct Timers {
    pub heartbeat: Duration,
    pub election_timeout: Duration,
}

/// Opens the store member of a master or witness, with hash checks enabled. `advice` tells the operator how to recover if the member's data
/// is wrong and no majority can repair it.
pub(crate) async fn open_verifying(
    mut config: Config,
    timers: Option<Timers>,
    advice: &str,
    known_peer_urls: Vec<String>,
    health: &Health,
) -> Result<Store, OpenError> {
    let mut options = raft_store::Options::default();
    options.hash_check_interval = Some(raft_store::limits::HASH_CHECK_INTERVAL);
    options.known_peer_urls = known_peer_urls;
    options.recovery_advice = advice.to_owned();
    if let Some(timers) = timers {
        options.fixed_timers = true;
        (config.heartbeat, config.election_timeout) = (timers.heartbeat, timers.election_timeout);
    }
    let check = health.check("store-open", "the log says what it waits for; a repair needs the other members running");
    let mut opened = Store::open_with(config, options);
    if let Ok(opened) = tokio::time::timeout(SLOW_OPEN, &mut opened).await {
        return opened;
    }
    check.fail("the datastore is not open yet: it replays its log, or waits for disk space or a repair");
    opened.await.inspect(|_| check.pass())
}

/// The settings of this master's store member, taken from the flags.
pub struct Member<'a> {
    pub name: &'a str,
    pub advertise_address: IpAddr,
    /// The port on which the store listens for its other members, or 0 for a master that no other master can join.
    pub peer_port: u16,
    /// The port for the store's clients, or 0 for none.
    pub client_port: u16,
    /// The store's size quota in bytes, or 0 for no quota.
    pub quota_bytes: u64,
    pub timers: Option<Timers>,
    pub fenced: &'a Fenced,
    pub health: &'a Health,
}

impl Member<'_> {
    /// Returns this member's name and peer URLs in the form in which the store lists them.
    pub(super) fn to_store_member(&self) -> raft_store::Member {
        let url = (self.peer_port != 0).then(|| peer_url(self.advertise_address, self.peer_port));
        raft_store::Member {
            name: self.name.to_owned(),
            peer_urls: url.into_iter().collect(),
            ..raft_store::Member::default()
        }
    }
}

pub(super) fn peer_tls(tls: &StoreTls) -> PeerTls {
    PeerTls {
        cert_file: Some(tls.peer_certificate.clone()),
        key_file: Some(tls.peer_key.clone()),
        trusted_ca_file: Some(tls.peer_ca.clone()),
        client_cert_auth: true,
    }
}

/// Opens the store member in the directory `server`, with mutual TLS between members.
pub async fn open(server: &Path, member: &Member<'_>, tls: &StoreTls, bootstrap: Bootstrap) -> Result<Store> {
    let mut config = Config::new(server.join(STORE));
    config.name = member.name.to_owned();
    config.bootstrap = bootstrap;
    config.quota_backend_bytes = member.quota_bytes;
    if member.peer_port != 0 {
        config.peer_urls = vec![peer_url(member.advertise_address, member.peer_port)];
        config.listen_peer_urls = config.peer_urls.clone();
        config.peer_urls_may_change = true;
    }
    if member.client_port != 0 {
        config.client_urls = vec![peer_url(member.advertise_address, member.client_port)];
    }
    config.peer_tls = peer_tls(tls);
    config.peer_network = Some(Arc::new(PeerPort {
        tcp: Tcp::new(peer_tls(tls)),
        server: server.to_owned(),
        fenced: member.fenced.clone(),
    }));
    let directory = MasterDirectory::read(server);
    // A member that waits for a repair must learn of a reset too, because no leader will ever come.
    if let Some(cluster) = directory.store.present() {
        member.fenced.admit(*cluster);
    }
    let opening = open_verifying(config, member.timers, RECOVERY_ADVICE, directory.peers().to_vec(), member.health);
    let store = tokio::select! {
        opened = opening => opened.map_err(|error| with_fix(server, error))?,
        error = member.fenced.wait(server) => return Err(error.into()),
    };
    let status = store.status();
    member.fenced.admit(status.cluster_id);
    // After a restore, the only member has a placeholder for its name and address until it has published its own.
    if matches!(&status.members[..], [only] if only.name == crate::reset::PLACEHOLDER) {
        store.ready().await?;
    }
    log_new_address(&store, &member.to_store_member().peer_urls);
    Ok(store)
}

/// Adds advice for the master's operator to an error from opening the store.
fn with_fix(server: &Path, error: OpenError) -> Error {
    let identity = raft_store::identity_file(&server.join(STORE));
    let lost_identity = |how: &str| {
        anyhow::anyhow!(
            "{} is {how}. If other masters serve, run `xebec member remove` for this one there, and then `{} --join \
             https://MASTER:6443` here. {RECOVERY_ADVICE}",
            identity.display(),
            command_line(server, "rejoin")
        )
    };
    match &error {
        OpenError::Removed { .. } | OpenError::AlreadyBootstrapped { .. } => removed(server, &error.to_string()),
        OpenError::Format { found, .. } if found.parse::<u64>().is_err() => lost_identity("damaged"),
        OpenError::NotAStore { entry, .. }
            if !identity.exists() && (entry.starts_with("log") || entry.starts_with("state")) =>
        {
            lost_identity("missing")
        }
        OpenError::Listen { .. } => Error::new(error)
            .context("--store-peer-port: is another master running on this address? With 0, no other master can join"),
        _ => error.into(),
    }
}

fn log_new_address(store: &Store, now: &[String]) {
    let status = store.status();
    let own = status.members.iter().find(|member| member.id == status.member_id);
    if let Some(own) = own.filter(|own| status.members.len() > 1 && own.peer_urls != now) {
        tracing::warn!(
            old = own.peer_urls.join(","),
            new = now.join(","),
            "this master's address has changed; the others learn it if a majority of them is still at their old addresses"
        );
    }
}

/// Implements `xebec server --cluster-reset`.
pub async fn reset(server: &Path) -> Result<()> {
    let server = server.to_owned();
    let recovered = tokio::task::spawn_blocking(move || super::reset::reset(&server, super::Assurance::default()))
        .await?
        .context("--cluster-reset, which is `xebec cluster reset` without its flags")?;
    if let Some(super::Recovered { aside, others }) = recovered {
        others.iter().for_each(|line| tracing::info!("{line}"));
        aside.iter().for_each(|aside| tracing::info!(folder = %aside.display(), "kept a copy of the old data"));
    }
    tracing::info!(
        "this master is a cluster of one now: start it again without --cluster-reset, then run `xebec cluster rejoin` on the others"
    );
    Ok(())
}

/// Logs a warning if the cluster has exactly two voters, because it then loses quorum when either one fails.
pub fn warn_about_two(store: &Store) {
    let status = store.status();
    let voters = status.members.iter().filter(|member| !member.is_learner);
    if voters.count() == 2 {
        if status.members.iter().any(|member| store.is_witness(member.id)) {
            tracing::warn!(
                "the cluster has one master and a witness: it loses quorum when either fails; add a second master"
            )
        } else {
            tracing::warn!(
                "the cluster has two masters: it loses quorum when either fails; add a third one, or a witness"
            )
        }
    }
}

/// Waits until this master cannot continue, and returns the error to exit with.
pub async fn ended(store: &Store, server: &Path, fenced: &Fenced) -> Error {
    tokio::select! {
        why = store.ended() => if store.is_excluded() { removed(server, &why) } else { Error::msg(why) },
        error = fenced.wait(server) => error.into(),
    }
}

/// Returns the error to report when a master's start has failed with `error`. If the store has not met damaged data, that is `error`
/// itself.
///
/// A start may fail on a damaged block before the store has reacted to the damage. The returned error must then still lead to a repair, or
/// tell the operator how to recover.
pub async fn failed_start(store: &Store, error: Error) -> Error {
    if !store.has_met_damage() {
        return error;
    }
    match tokio::time::timeout(DAMAGE_NOTICED, store.ended()).await {
        Ok(why) => anyhow::anyhow!(why),
        Err(_) => anyhow::anyhow!("the datastore is damaged: {error:#}. {RECOVERY_ADVICE}"),
    }
}

/// Waits until the only master has found that one of its current objects is unreadable, and returns the error to refuse its start with.
/// The API server could never load that object. A master that has peers keeps running instead, for its vote and its repair.
pub async fn cannot_start(store: &Store) -> Error {
    while store.damage().is_none() {
        tokio::time::sleep(raft_store::limits::DISK_LOOK_INTERVAL).await;
    }
    if store.status().members.len() == 1
        && let Err(raft_store::Error::Storage(why)) = read_objects(store).await
    {
        return anyhow::anyhow!(
            "the datastore is damaged, and an object is unreadable: {why}. No other master can repair this one: run \
             `xebec cluster restore SNAPSHOT --replace` with the newest snapshot (docs/disaster-recovery.md)"
        );
    }
    std::future::pending().await
}

/// Reads the current version of every object once.
async fn read_objects(store: &Store) -> Result<(), raft_store::Error> {
    let range = raft_store::KeyRange::prefix(api_machinery::STORAGE_ROOT);
    let request = raft_store::RangeRequest { range, ..Default::default() };
    let objects = store.long_range(&request).await?.expect("a range without sorting or filters is read in chunks");
    let read = tokio::task::spawn_blocking(move || {
        let mut next = objects.piece(None)?.1;
        while next.is_some() {
            next = objects.piece(next)?.1;
        }
        Ok(())
    });
    read.await.map_err(|_| raft_store::Error::Stopped)?
}

fn removed(server: &Path, why: &str) -> Error {
    anyhow::anyhow!(
        "{why}. To make this machine a master again, run `{} --join https://MASTER:6443` on it",
        command_line(server, "rejoin")
    )
}
