//! A test harness that runs store members in one process, connected over loopback. A simulated network switch can cut members off from the
//! others.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use raft_store::*;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::watch;

pub const LIMIT: Duration = Duration::from_secs(60);

/// A simulated network switch that cuts members off, and counts the bytes sent to them.
#[derive(Clone)]
pub struct Switch(Arc<watch::Sender<Wires>>);

#[derive(Default)]
struct Wires {
    /// The URLs of the members that are cut off in both directions.
    cut: BTreeSet<String>,
    /// The pairs of URLs between which nothing passes.
    cut_links: BTreeSet<[String; 2]>,
    /// The number of bytes that other members have sent to each URL.
    sent: BTreeMap<String, u64>,
    /// For each member's URL, the total number of bytes sent to it after which the member is cut off automatically.
    limits: BTreeMap<String, u64>,
}

impl Default for Switch {
    fn default() -> Self {
        Self(Arc::new(watch::Sender::new(Wires::default())))
    }
}

impl Switch {
    pub fn cut(&self, url: &str) {
        self.0.send_modify(|wires| {
            wires.cut.insert(url.to_owned());
        });
    }

    pub fn cut_link(&self, one: String, other: String) {
        self.0.send_modify(|wires| wires.cut_links.extend([[one.clone(), other.clone()], [other, one]]));
    }

    pub fn heal(&self, url: &str) {
        self.0.send_modify(|wires| {
            wires.cut.remove(url);
        });
    }

    /// Cuts the network link to the member at `url` once `bytes` more bytes have been sent to that member.
    pub fn cut_after(&self, url: &str, bytes: u64) {
        let limit = self.sent(url) + bytes;
        self.0.send_modify(|wires| {
            wires.limits.insert(url.to_owned(), limit);
        });
    }

    /// Waits until this simulated network switch has cut off the member with the peer URL `url` from the other members.
    pub async fn until_cut(&self, url: &str) {
        let mut wires = self.0.subscribe();
        within(wires.wait_for(|wires| wires.cut.contains(url))).await.unwrap();
    }

    /// Returns the number of bytes sent so far to the member at `url`.
    pub fn sent(&self, url: &str) -> u64 {
        self.0.borrow().sent.get(url).copied().unwrap_or(0)
    }

    fn count(&self, url: &str, bytes: usize) {
        self.0.send_modify(|wires| {
            let sent = wires.sent.entry(url.to_owned()).or_default();
            *sent += bytes as u64;
            if wires.limits.get(url).is_some_and(|limit| *sent >= *limit) {
                wires.limits.remove(url);
                wires.cut.insert(url.to_owned());
            }
        });
    }

    fn is_cut(&self, urls: &[String; 2]) -> bool {
        let wires = self.0.borrow();
        wires.cut_links.contains(urls) || urls.iter().any(|url| wires.cut.contains(url))
    }
}

/// The network through which a member reaches its peers in a test. Its TCP connections go through a [`Switch`], with which the test can cut
/// the member off from the others.
struct Switched {
    tcp: Tcp,
    own: String,
    switch: Switch,
}

#[async_trait::async_trait]
impl PeerNetwork for Switched {
    async fn dial(&self, url: &str) -> io::Result<Box<dyn PeerStream>> {
        let ends = [self.own.clone(), url.to_owned()];
        if self.switch.is_cut(&ends) {
            return Err(io::ErrorKind::HostUnreachable.into());
        }
        let stream = self.tcp.dial(url).await?;
        let switch = self.switch.clone();
        Ok(Box::new(Stream { stream, ends, switch }))
    }

    async fn listen(&self, url: &str) -> io::Result<Box<dyn PeerListener>> {
        self.tcp.listen(url).await
    }
}

struct Stream {
    stream: Box<dyn PeerStream>,
    ends: [String; 2],
    switch: Switch,
}

impl Stream {
    fn check(&self) -> io::Result<()> {
        if self.switch.is_cut(&self.ends) {
            return Err(io::ErrorKind::ConnectionReset.into());
        }
        Ok(())
    }
}

impl AsyncRead for Stream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.check()?;
        Pin::new(&mut self.stream).poll_read(context, buffer)
    }
}

impl AsyncWrite for Stream {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.check()?;
        let written = ready!(Pin::new(&mut self.stream).poll_write(context, bytes))?;
        let [_, to] = &self.ends;
        self.switch.count(to, written);
        Poll::Ready(Ok(written))
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

/// A test cluster of store members in this process, each of which may be down.
pub struct Cluster {
    _dir: tempfile::TempDir,
    pub configs: Vec<Config>,
    pub members: Vec<Option<Store>>,
    pub switch: Switch,
}

pub fn free_url() -> String {
    format!("http://127.0.0.1:{}", testbed_core::free_port().unwrap())
}

impl Cluster {
    /// Bootstraps a cluster of `size` members and waits until all know each other.
    pub async fn bootstrap(size: usize) -> Self {
        Self::bootstrap_with(size, |_| {}).await
    }

    /// Creates a cluster like [`Self::bootstrap`], with each member's configuration changed by `tune`.
    pub async fn bootstrap_with(size: usize, tune: impl Fn(&mut Config)) -> Self {
        let filter = tracing_subscriber::EnvFilter::from_default_env();
        // Only the first test of a process sets it.
        let _ = tracing_subscriber::fmt().with_env_filter(filter).try_init();
        let dir = tempfile::tempdir().unwrap();
        let named = |at: usize| (format!("m{at}"), free_url());
        let list: Vec<(String, String)> = (0..size).map(named).collect();
        let mut cluster = Self { configs: Vec::new(), members: Vec::new(), switch: Switch::default(), _dir: dir };
        for (name, url) in &list {
            let bootstrap = Bootstrap::Static { members: list.clone(), token: "test".to_owned() };
            let at = cluster.add_config(name, url, bootstrap);
            tune(&mut cluster.configs[at]);
        }
        for at in 0..size {
            cluster.start(at).await;
        }
        for member in cluster.members.iter().flatten() {
            within(member.ready()).await.unwrap();
        }
        cluster
    }

    pub fn add_config(&mut self, name: &str, url: &str, bootstrap: Bootstrap) -> usize {
        let mut config = Config::new(self.dir(name));
        config.name = name.to_owned();
        config.peer_urls = vec![url.to_owned()];
        config.listen_peer_urls = vec![url.to_owned()];
        config.client_urls = vec![format!("http://{name}:2379")];
        config.bootstrap = bootstrap;
        config.peer_network =
            Some(Arc::new(Switched { tcp: Tcp::default(), own: url.to_owned(), switch: self.switch.clone() }));
        self.configs.push(config);
        self.members.push(None);
        self.configs.len() - 1
    }

    pub fn dir(&self, name: &str) -> PathBuf {
        self._dir.path().join(name)
    }

    pub fn url(&self, at: usize) -> String {
        self.configs[at].peer_urls[0].clone()
    }

    pub async fn start(&mut self, at: usize) {
        self.members[at] = Some(open(&self.configs[at]).await);
    }

    /// Stops the member abruptly, as if it were killed.
    pub async fn abort(&mut self, at: usize) {
        let store = self.members[at].take().expect("it runs");
        drop(store);
        await_closed(&self.configs[at].data_dir).await;
    }

    /// Stops all members, so that none is still running when the process ends.
    pub async fn close(mut self) {
        for store in self.members.drain(..).flatten() {
            within(store.shutdown()).await;
        }
    }

    pub async fn shutdown(&mut self, at: usize) {
        let store = self.members[at].take().expect("it runs");
        within(store.shutdown()).await;
        drop(store);
        await_closed(&self.configs[at].data_dir).await;
    }

    pub fn member(&self, at: usize) -> &Store {
        self.members[at].as_ref().expect("it runs")
    }

    pub fn running(&self) -> Vec<usize> {
        let running = |at: &usize| self.members[*at].is_some();
        (0..self.members.len()).filter(running).collect()
    }

    /// Waits until a running member other than `not` leads.
    pub async fn leader(&self, not: Option<usize>) -> usize {
        let led = self.running().into_iter().map(|at| {
            let mut leadership = self.member(at).leadership();
            Box::pin(async move {
                match leadership.wait_for(|now| now.is_leader).await {
                    Ok(_) => at,
                    Err(_) => std::future::pending().await,
                }
            })
        });
        let candidates: Vec<_> =
            led.zip(self.running()).filter(|(_, at)| Some(*at) != not).map(|(leads, _)| leads).collect();
        within(futures::future::select_all(candidates)).await.0
    }

    /// Waits until all running members have applied the newest revision that any of them has, and asserts that their hashes are equal.
    pub async fn check_equal(&self) {
        let running = self.running();
        let newest = running.iter().map(|at| self.member(*at).revision()).max();
        let newest = newest.unwrap();
        let mut hashes = BTreeSet::new();
        for at in running {
            let mut applied = self.member(at).applied();
            within(applied.wait_for(|revision| *revision >= newest)).await.unwrap();
            let hash = self.member(at).hash_kv(newest).await.unwrap();
            hashes.insert((hash.hash, hash.compact_revision));
        }
        assert_eq!(hashes.len(), 1, "the members differ");
    }
}

/// Waits until the lock of a data directory is free.
pub async fn await_closed(data_dir: &Path) {
    let file = std::fs::File::open(data_dir.join("LOCK")).unwrap();
    let closed = tokio::task::spawn_blocking(move || file.lock());
    within(closed).await.unwrap().unwrap();
}

/// Opens a member's store, once an earlier store on the same directory has closed.
pub async fn open(config: &Config) -> Store {
    if config.data_dir.join("LOCK").exists() {
        await_closed(&config.data_dir).await;
    }
    within(Store::open(config.clone())).await.expect("the member opens")
}

pub async fn within<T>(work: impl Future<Output = T>) -> T {
    tokio::time::timeout(LIMIT, work).await.expect("it takes less time")
}

pub async fn try_put(store: &Store, key: &str, value: &str) -> Result<i64, Error> {
    let request =
        PutRequest { key: Bytes::from(key.to_owned()), value: Bytes::from(value.to_owned()), ..Default::default() };
    store.put(request).await.map(|response| response.revision)
}

pub async fn put(store: &Store, key: &str, value: &str) -> i64 {
    within(try_put(store, key, value)).await.expect("the put succeeds")
}

pub async fn get(store: &Store, key: &str) -> Option<(String, i64)> {
    let request = RangeRequest { range: KeyRange::single(Bytes::from(key.to_owned())), ..Default::default() };
    let response = within(store.range(request)).await.expect("the range succeeds");
    let kv = response.kvs.into_iter().next()?;
    Some((String::from_utf8(kv.value.to_vec()).unwrap(), kv.version))
}
