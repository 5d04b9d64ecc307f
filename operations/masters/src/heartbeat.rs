//! Master leases: each master keeps a key with its API address under a lease, and all masters watch these keys.
//!
//! A new leader resets every lease to its full TTL, so the lease of a previous leader that has failed would last too long. The new leader
//! therefore probes each master once, and keeps probing those that did not respond for as long as their key exists.
//!
//! A master keeps no key while it cannot read or its disk hangs, so that clients go to the other masters. The same holds while it is low on
//! disk space, as long as the others can serve without it.
//!
//! Upstream: `pkg/controlplane/reconcilers/lease.go`.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::io::ErrorKind;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use bytes::Bytes;
use control_plane::LivingMasters;
use futures::future::{join_all, select_ok};
use health::{Check, Health};
use raft_store::{
    DiskStatus, Error, EventKind, KeyRange, LeaseGrantRequest, PutRequest, RangeRequest, RequestOp, Store, TxnRequest,
    WatchRequest, Watcher,
};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

/// The prefix of the heartbeat keys. Each master's key is this prefix followed by its name.
pub(super) const PREFIX: &str = "/xebec/masters/";
/// The TTL of the lease of a master's heartbeat key, as a multiple of the election timeout. The TTL therefore grows with the network
/// latency between masters, as that timeout does.
const TTL_ELECTIONS: f64 = 2.0;
const RENEW_EVERY: Duration = Duration::from_millis(500);
/// The timeout of a probe of whether a master's process responds. A master that does not accept the connection in time is not counted as
/// alive for now.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);
/// The bytes that are sent to a master to probe whether its process responds. They are just enough for a live TLS server to see that they
/// are not TLS, and to reject them.
const NO_TLS: &[u8] = b"\r\n\r\n\r\n";
/// The delay before a failed store call is retried.
const RETRY: Duration = Duration::from_millis(500);

/// Keeps this master's heartbeat key alive until `stop` is cancelled. It then revokes the lease, so that nobody waits for it to expire.
/// `reads` is the readiness check of the store.
pub async fn keep_heartbeat(store: Store, name: String, api: SocketAddr, reads: Check, stop: CancellationToken) {
    let (store, mut lease) = (store.with_reserve().unhurried(), 0);
    let keeping = async {
        loop {
            let Err(error) = keep_one(&store, &name, api, &reads, &mut lease).await;
            tracing::debug!(%error, "master lease lost; acquiring a new one");
            tokio::time::sleep(RETRY).await;
        }
    };
    stop.run_until_cancelled(keeping).await;
    if lease != 0 && tokio::time::timeout(RESPONSE_TIMEOUT, store.lease_revoke(lease)).await.is_err() {
        tracing::debug!("failed to revoke the master lease; it will expire");
    }
}

/// Returns whether clients should avoid this master. The lease cannot show that, because a renewal needs only the leader. Nor can reads
/// alone: a follower with a hung disk can still serve them for a while.
fn must_withdraw(disk: &DiskStatus, can_read: bool) -> bool {
    !can_read || crate::disk::is_unfit(disk)
}

/// Creates this master's heartbeat key, and renews the key's lease until the lease is lost. The lease is left to expire while this
/// master withdraws from serving.
async fn keep_one(
    store: &Store,
    name: &str,
    api: SocketAddr,
    reads: &Check,
    lease: &mut i64,
) -> Result<Infallible, Error> {
    let withdraws = || must_withdraw(&store.disk_status(), reads.passes());
    if withdraws() {
        store.put(super::versions::record(name)).await?;
        while withdraws() {
            tokio::time::sleep(RENEW_EVERY).await;
        }
    }
    let ttl = (store.health().election_timeout.as_secs_f64() * TTL_ELECTIONS).ceil() as i64;
    *lease = store.lease_grant(LeaseGrantRequest { id: 0, ttl }).await?.id;
    let key = Bytes::from(format!("{PREFIX}{name}"));
    let own = RangeRequest { range: KeyRange::single(key.clone()), ..RangeRequest::default() };
    let put = PutRequest { key, value: Bytes::from(api.to_string()), lease: *lease, ..PutRequest::default() };
    let with_version = TxnRequest {
        success: [put, super::versions::record(name)].map(RequestOp::Put).into(),
        ..TxnRequest::default()
    };
    store.txn(with_version).await?;
    loop {
        health::tick(RENEW_EVERY).await;
        if withdraws() {
            continue;
        }
        // A master that ran under the same name by mistake has taken the key along with its own lease.
        let is_gone = || store.range_serializable(&own).is_ok_and(|found| found.kvs.is_empty());
        if store.lease_keep_alive(*lease).await?.ttl <= 0 || is_gone() {
            return Err(Error::LeaseNotFound);
        }
    }
}

/// Watches which masters are alive, and provides their API addresses by name. The watch runs as long as the store does.
pub fn keep_watching(store: Store, health: &Health) -> LivingMasters {
    let (sender, living) = watch::channel(BTreeMap::new());
    let task = health.check("master-endpoints", api_server::TASK_FIX);
    tokio::spawn(async move {
        let done = CancellationToken::new();
        let keep_watching = || async {
            while !sender.is_closed() {
                match watch_once(&store, &sender).await {
                    Ok(()) | Err(Error::Stopped) => break,
                    Err(error) => {
                        tracing::debug!(%error, "failed to watch master leases; retrying")
                    }
                }
                tokio::time::sleep(RETRY).await;
            }
            done.cancel();
        };
        task.keep_running(done.clone(), keep_watching).await;
    });
    living
}

/// The masters that have a heartbeat key, and those among them that did not respond to a probe.
#[derive(Default)]
struct Heartbeats {
    masters: BTreeMap<String, SocketAddr>,
    silent: BTreeSet<String>,
    /// The longest round-trip time from this master to another member of the store.
    round_trip: Duration,
    /// The address of each master's store member, by name. Probes also go there, because the address that a master advertises from behind NAT
    /// may be out of reach from inside.
    peers: BTreeMap<String, IpAddr>,
}

impl Heartbeats {
    fn put(&mut self, key: &[u8], value: &[u8]) {
        let name = name(key);
        // One that has just been made is a sign in itself.
        self.silent.remove(&name);
        let address = std::str::from_utf8(value).ok().and_then(|v| v.parse().ok());
        if let Some(address) = address {
            self.masters.insert(name, address);
        }
    }

    fn remove(&mut self, key: &[u8]) {
        let name = name(key);
        self.masters.remove(&name);
        self.silent.remove(&name);
    }

    fn living(&self) -> BTreeMap<String, SocketAddr> {
        let mut living = self.masters.clone();
        living.retain(|name, _| !self.silent.contains(name));
        living
    }

    /// Probes the named masters, and records which of them do not respond.
    async fn ask(&mut self, names: Vec<String>) {
        let limit = RESPONSE_TIMEOUT + 2 * self.round_trip;
        let asked = names.into_iter().filter_map(|name| {
            let advertised = *self.masters.get(&name)?;
            let peer = self.peers.get(&name).map(|peer| SocketAddr::new(*peer, advertised.port()));
            Some(async move {
                let addresses = BTreeSet::from_iter([advertised].into_iter().chain(peer));
                let probes = addresses.into_iter().map(|address| Box::pin(responds(address)));
                let responds = tokio::time::timeout(limit, select_ok(probes)).await;
                (name, matches!(responds, Ok(Ok(_))))
            })
        });
        for (name, responds) in join_all(asked).await {
            if responds {
                self.silent.remove(&name)
            } else {
                self.silent.insert(name)
            };
        }
    }
}

/// Probes the process at `address`. The kernel accepts connections even for a hung process, so the probe sends bytes that are not TLS,
/// which a live server rejects.
async fn responds(address: SocketAddr) -> std::io::Result<()> {
    let mut stream = TcpStream::connect(address).await?;
    stream.write_all(NO_TLS).await?;
    match stream.read(&mut [0]).await {
        Err(error) if error.kind() != ErrorKind::ConnectionReset => Err(error),
        _ => Ok(()),
    }
}

/// Returns the name of the master that a heartbeat key belongs to.
fn name(key: &[u8]) -> String {
    let name = key.strip_prefix(PREFIX.as_bytes()).unwrap_or(key);
    String::from_utf8_lossy(name).into_owned()
}

async fn watch_once(store: &Store, living: &watch::Sender<BTreeMap<String, SocketAddr>>) -> Result<(), Error> {
    let range = KeyRange::prefix(PREFIX);
    let request = RangeRequest { range: range.clone(), ..RangeRequest::default() };
    let response = store.range(request).await?;
    let mut heartbeats = Heartbeats::default();
    for kv in &response.kvs {
        heartbeats.put(&kv.key, &kv.value);
    }
    let mut watcher =
        store.watch(WatchRequest { range, start_revision: response.revision + 1, ..WatchRequest::default() })?;
    let mut leadership = store.leadership();
    let mut led = false;
    loop {
        let leads = leadership.borrow_and_update().is_leader;
        let members = store.health().members.into_iter();
        heartbeats.round_trip = members.filter_map(|member| member.round_trip).max().unwrap_or_default();
        heartbeats.peers = peer_addresses(store);
        if leads && !led {
            heartbeats.ask(heartbeats.masters.keys().cloned().collect()).await;
        }
        led = leads;
        let now = heartbeats.living();
        living.send_if_modified(|known| {
            let differs = *known != now;
            known.clone_from(&now);
            differs
        });
        tokio::select! {
            taken = take_in(&mut watcher, &mut heartbeats) => taken?,
            changed = leadership.changed() => changed.map_err(|_| Error::Stopped)?,
            () = tokio::time::sleep(RETRY), if leads && !heartbeats.silent.is_empty() => {
                heartbeats.ask(heartbeats.silent.iter().cloned().collect()).await;
            }
        }
    }
}

fn peer_addresses(store: &Store) -> BTreeMap<String, IpAddr> {
    let members = store.status().members.into_iter();
    members.filter_map(|member| Some((member.name, crate::socket_address(member.peer_urls.first()?)?.ip()))).collect()
}

async fn take_in(watcher: &mut Watcher, heartbeats: &mut Heartbeats) -> Result<(), Error> {
    let batch = watcher.next().await.map_err(|_| Error::NoLeader)?;
    for event in &batch.events {
        match event.kind {
            EventKind::Put => heartbeats.put(&event.kv.key, &event.kv.value),
            EventKind::Delete => heartbeats.remove(&event.kv.key),
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn deleted_heartbeat_key_is_created_again() {
        let dir = tempfile::tempdir().unwrap();
        let store = Store::open(raft_store::Config::new(dir.path())).await.unwrap();
        let (api, stop) = (SocketAddr::from(([127, 0, 0, 1], 6443)), CancellationToken::new());
        let delete_twice = async {
            let request = || raft_store::DeleteRangeRequest { range: KeyRange::prefix(PREFIX), prev_kv: false };
            for _ in 0..2 {
                while store.delete_range(request()).await.unwrap().deleted == 0 {
                    tokio::time::sleep(RENEW_EVERY).await;
                }
            }
            stop.cancel();
        };
        let reads = api_server::quorum_check(&Health::default());
        let heartbeat = keep_heartbeat(store.clone(), "a".to_owned(), api, reads, stop.clone());
        let both = futures::future::join(heartbeat, delete_twice);
        tokio::time::timeout(Duration::from_secs(30), Box::pin(both)).await.unwrap();
        store.shutdown().await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn master_has_no_heartbeat_while_its_reads_fail() {
        let dir = tempfile::tempdir().unwrap();
        let store = Store::open(raft_store::Config::new(dir.path())).await.unwrap();
        let (api, stop) = (SocketAddr::from(([127, 0, 0, 1], 6443)), CancellationToken::new());
        let reads = api_server::quorum_check(&Health::default());
        let fail_and_recover = async {
            let keys = RangeRequest { range: KeyRange::prefix(PREFIX), ..RangeRequest::default() };
            for outcome in [Ok(()), Err("no quorum"), Ok(())] {
                reads.record(&outcome);
                while store.range_serializable(&keys).unwrap().kvs.is_empty() == outcome.is_ok() {
                    tokio::time::sleep(RENEW_EVERY).await;
                }
            }
            stop.cancel();
        };
        let heartbeat = keep_heartbeat(store.clone(), "a".to_owned(), api, reads.clone(), stop.clone());
        let both = futures::future::join(heartbeat, fail_and_recover);
        tokio::time::timeout(Duration::from_secs(30), Box::pin(both)).await.unwrap();
        store.shutdown().await;
    }

    #[test]
    fn master_with_a_hung_disk_withdraws_although_it_can_read() {
        let [healthy, mut hung, mut unmeasured] = <[DiskStatus; 3]>::default();
        hung.hung = Some(Duration::from_secs(6));
        unmeasured.age = Duration::from_secs(60);
        assert_eq!([healthy, hung, unmeasured].map(|disk| must_withdraw(&disk, true)), [false, true, true]);
    }

    #[tokio::test]
    async fn an_unresponsive_master_does_not_count_as_alive_until_its_next_heartbeat() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let here = listener.local_addr().unwrap();
        let hangs = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let hanging = hangs.local_addr().unwrap();
        // Closed at once, as a server does that is spoken to in no TLS.
        tokio::spawn(async move { while listener.accept().await.is_ok() {} });
        let gone = SocketAddr::from(([127, 0, 0, 1], testbed_core::free_port().expect("a port")));
        let mut heartbeats = Heartbeats::default();
        heartbeats.put(b"/xebec/masters/a", here.to_string().as_bytes());
        heartbeats.put(b"/xebec/masters/b", gone.to_string().as_bytes());
        let names = |heartbeats: &Heartbeats| heartbeats.living().into_keys().collect::<String>();
        assert_eq!(names(&heartbeats), "ab");
        heartbeats.ask(vec!["a".to_owned(), "b".to_owned()]).await;
        assert_eq!(names(&heartbeats), "a");
        heartbeats.put(b"/xebec/masters/b", gone.to_string().as_bytes());
        assert_eq!(names(&heartbeats), "ab", "it gave a sign");
        heartbeats.put(b"/xebec/masters/c", hanging.to_string().as_bytes());
        heartbeats.ask(vec!["c".to_owned()]).await;
        assert_eq!(names(&heartbeats), "ab", "the kernel takes the connection, nobody answers");
        heartbeats.put(b"/xebec/masters/d", format!("127.0.0.2:{}", here.port()).as_bytes());
        heartbeats.peers.insert("d".to_owned(), here.ip());
        heartbeats.ask(vec!["d".to_owned()]).await;
        assert_eq!(names(&heartbeats), "abd", "it responds at the address of its store member");
        heartbeats.remove(b"/xebec/masters/d");
        heartbeats.remove(b"/xebec/masters/a");
        assert_eq!(names(&heartbeats), "b");
    }
}
