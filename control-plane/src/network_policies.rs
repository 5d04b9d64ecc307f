//! The HTTP route that streams NetworkPolicies to nodes, together with the labels and addresses of the pods that the policies select.
//!
//! Nodes may not read other nodes' pods, so each master sends its nodes pod records that have no spec. All nodes that are connected to a
//! master share one set of watches, and each change is encoded only once. The watches run only while at least one node is connected.

mod source;

use std::collections::VecDeque;
use std::sync::Arc;

use api_client::{Backend, ObjectReader};
use api_machinery::Status;
use api_server::{Extension, ExtensionRequest};
use bytes::Bytes;
use dyn_async::dyn_async;
use futures::stream::BoxStream;
use futures::{Stream, StreamExt};
use network_policy::{HEARTBEAT_INTERVAL, Message, PATH, State, Update};
use serde_json::Value;
use tokio::sync::{Mutex, broadcast, mpsc, oneshot};
use tokio::time::{Instant, MissedTickBehavior, interval_at, timeout};

use source::{Change, Source};

/// The number of batches of NetworkPolicy updates by which a node's stream may fall behind before the node is disconnected. The node gets a
/// full snapshot when it reconnects.
const BACKLOG: usize = 4096;
/// The number of bytes by which a node may fall behind the NetworkPolicy stream before it is disconnected. The limit is in bytes, since a
/// single batch of updates can have megabytes.
const BACKLOG_BYTES: usize = 64 << 20;

/// A node's subscription request: the channel on which it receives its stream of NetworkPolicy updates.
type Subscriber = oneshot::Sender<Result<BoxStream<'static, Bytes>, Status>>;

/// The handler of the route that streams NetworkPolicies to nodes. It serves nothing unless [`Self::run`] is running.
pub(crate) struct NetworkPolicies {
    subscribe: mpsc::Sender<Subscriber>,
    subscribers: Mutex<mpsc::Receiver<Subscriber>>,
}

#[dyn_async]
impl Extension for NetworkPolicies {
    fn path(&self) -> &'static str {
        PATH
    }

    async fn call(&self, _: ExtensionRequest<'_>) -> Result<Value, Status> {
        Err(Status::bad_request("only GET with watch=true is supported"))
    }

    async fn watch(&self) -> Result<BoxStream<'static, Bytes>, Status> {
        let (subscriber, stream) = oneshot::channel();
        // If it is dropped, the next line reports that.
        let _ = self.subscribe.send(subscriber).await;
        let ended = |_| Status::service_unavailable("the watch of NetworkPolicies has restarted");
        stream.await.map_err(ended)?
    }
}

impl NetworkPolicies {
    pub(crate) fn new() -> Arc<Self> {
        let (subscribe, subscribers) = mpsc::channel(BACKLOG);
        Arc::new(Self { subscribe, subscribers: Mutex::new(subscribers) })
    }

    /// Streams NetworkPolicy updates to the subscribed nodes until the future is dropped.
    pub(crate) async fn run(&self, backend: Arc<dyn Backend>, reader: Arc<dyn ObjectReader>) {
        let mut subscribers = self.subscribers.lock().await;
        while let Some(first) = subscribers.recv().await {
            if let Err(status) = serve(first, &mut subscribers, &backend, &*reader).await {
                tracing::warn!(%status, "closed the nodes' watches of NetworkPolicies");
            }
        }
    }
}

/// Streams updates to the subscribed nodes until none is left, or until this master cannot confirm that it is up to date. Its nodes must
/// then ask another master.
async fn serve(
    first: Subscriber,
    subscribers: &mut mpsc::Receiver<Subscriber>,
    backend: &Arc<dyn Backend>,
    reader: &dyn ObjectReader,
) -> Result<(), Status> {
    let mut feed = Feed {
        source: Source::new(backend.clone()),
        lines: broadcast::Sender::new(BACKLOG),
        sizes: VecDeque::new(),
        snapshot: None,
    };
    feed.admit(first, subscribers, reader).await?;
    let mut heartbeats = interval_at(Instant::now() + HEARTBEAT_INTERVAL, HEARTBEAT_INTERVAL);
    heartbeats.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        tokio::select! {
            () = feed.source.ready() => feed.publish().await?,
            Some(next) = subscribers.recv() => feed.admit(next, subscribers, reader).await?,
            _ = heartbeats.tick() => {
                if !feed.send(encode([Message::Heartbeat])?) {
                    return Ok(());
                }
                catch_up(reader).await?;
            }
        }
    }
}

struct Feed {
    source: Source,
    lines: broadcast::Sender<Bytes>,
    /// The size of each batch of NetworkPolicy updates that at least one node has not read yet, the newest batch first.
    sizes: VecDeque<usize>,
    /// The cached encoding of the full NetworkPolicy state, which a node gets when it subscribes. It is cleared when the state changes.
    snapshot: Option<Bytes>,
}

impl Feed {
    /// Starts the NetworkPolicy stream for the node `first` and for all nodes that wait in `others`. Each stream begins with a snapshot
    /// that includes every write that was acknowledged before the node subscribed.
    async fn admit(
        &mut self,
        first: Subscriber,
        others: &mut mpsc::Receiver<Subscriber>,
        reader: &dyn ObjectReader,
    ) -> Result<(), Status> {
        let mut waiting = vec![first];
        waiting.extend(std::iter::from_fn(|| others.try_recv().ok()));
        let current = async {
            catch_up(reader).await?;
            self.publish().await?;
            self.snapshot()
        };
        let snapshot = current.await;
        for subscriber in waiting {
            let stream = |snapshot| stream(snapshot, self.lines.subscribe()).boxed();
            // The node may have given up.
            let _ = subscriber.send(snapshot.clone().map(stream));
        }
        snapshot.map(drop)
    }

    /// Reads the changes that affect NetworkPolicies from the watch caches, and sends them to the connected nodes.
    async fn publish(&mut self) -> Result<(), Status> {
        let lines = match self.source.drain().await? {
            Change::Updates(updates) if updates.is_empty() => return Ok(()),
            Change::Updates(updates) => {
                self.snapshot = None;
                encode(updates.into_iter().map(Message::Update))?
            }
            Change::Everything => {
                self.snapshot = None;
                self.snapshot()?
            }
        };
        // The next heartbeat notices that nobody listens.
        self.send(lines);
        Ok(())
    }

    /// Broadcasts a batch of `lines` to the nodes that subscribe to this feed. Returns whether any node subscribes.
    fn send(&mut self, lines: Bytes) -> bool {
        self.sizes.truncate(self.lines.len());
        if self.sizes.iter().sum::<usize>() > BACKLOG_BYTES {
            // A channel cannot drop one receiver. All streams end, and the nodes that still read reconnect.
            self.lines = broadcast::Sender::new(BACKLOG);
        }
        self.sizes.push_front(lines.len());
        self.lines.send(lines).is_ok()
    }

    fn snapshot(&mut self) -> Result<Bytes, Status> {
        if let Some(snapshot) = &self.snapshot {
            return Ok(snapshot.clone());
        }
        let snapshot = encode(snapshot(self.source.state()))?;
        Ok(self.snapshot.insert(snapshot).clone())
    }
}

fn snapshot(state: &State) -> impl Iterator<Item = Message> {
    let namespaces = state.namespaces.values().cloned().map(Update::Namespace);
    let pods = state.pods.values().cloned().map(Update::Pod);
    let policies = state.policies.values().cloned().map(Update::Policy);
    let updates = namespaces.chain(pods).chain(policies).map(Message::Update);
    ([Message::Snapshot].into_iter().chain(updates)).chain([Message::Synced])
}

fn stream(snapshot: Bytes, changes: broadcast::Receiver<Bytes>) -> impl Stream<Item = Bytes> {
    let changes =
        futures::stream::unfold(changes, |mut changes| async move { Some((changes.recv().await.ok()?, changes)) });
    futures::stream::iter([snapshot]).chain(changes)
}

fn encode(messages: impl IntoIterator<Item = Message>) -> Result<Bytes, Status> {
    let mut lines = Vec::new();
    for message in messages {
        serde_json::to_writer(&mut lines, &message).map_err(Status::internal_error)?;
        lines.push(b'\n');
    }
    Ok(lines.into())
}

/// Waits until the caches contain every acknowledged write. This requires a quorum of the store.
async fn catch_up(reader: &dyn ObjectReader) -> Result<(), Status> {
    let read = reader.get_latest("", "namespaces", "", "default");
    let late = |_| Status::service_unavailable("this master cannot reach a quorum");
    let read = timeout(HEARTBEAT_INTERVAL, read).await.map_err(late)?;
    read.map(drop)
}
