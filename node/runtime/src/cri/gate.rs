//! Delays the creation of sandboxes and containers while the runtime responds but is not ready to create them, for example because it does
//! not list all existing containers yet. All other calls go through, so pods can still be deleted.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use k8s_cri::v1 as cri;
use tokio::sync::{RwLock, RwLockReadGuard, watch};
use tonic::Status;

/// How long the creation of a sandbox or container waits while the runtime responds but is not ready to create it, for example because the
/// pause image may be missing. After that time the creation fails, and the error says why it was delayed.
const CREATE_WAIT_TIMEOUT: Duration = Duration::from_secs(30);

/// A reason why no sandbox or container may be created yet.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Hold {
    /// The runtime's CRI service may not list all existing containers yet, so the agent could create a container a second time.
    Containers,
    /// No sandbox or container may be created, because image layers may be damaged or the pause image may be missing.
    Images,
}

/// One of a client's connections to its runtime. Behind the next one may be a runtime that has forgotten its pods.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Connection(u64);

#[derive(Debug, Default)]
struct Connections {
    current: Connection,
    /// The last one over which the runtime was found to know all pods, or `None` if nobody has looked.
    trusted: Option<Connection>,
}

impl Connections {
    fn knows_all_pods(&self) -> bool {
        self.trusted.is_none_or(|trusted| trusted == self.current)
    }
}

/// A gate that delays the creation of sandboxes and containers while the container runtime is not ready to create them. The gate is open
/// initially. Clones share the same state.
#[derive(Debug, Clone, Default)]
pub struct Gate {
    holds: watch::Sender<BTreeSet<Hold>>,
    connections: watch::Sender<Connections>,
    /// A lock that is held for reading while a sandbox is being created. A failed attempt to lock it for writing shows that a creation is
    /// in progress.
    sandboxes: Arc<RwLock<()>>,
    /// Why the network plugin was not ready in the runtime's last status.
    network_error: watch::Sender<Option<String>>,
}

impl Gate {
    pub fn hold(&self, hold: Hold) {
        self.holds.send_if_modified(|holds| holds.insert(hold));
    }

    pub fn release(&self, hold: Hold) {
        self.holds.send_if_modified(|holds| holds.remove(&hold));
    }

    /// Returns whether CRI's lists are complete, so that a container that it does not list is really gone.
    pub fn lists_are_complete(&self) -> bool {
        !self.holds.borrow().contains(&Hold::Containers)
    }

    pub fn connection(&self) -> Connection {
        self.connections.borrow().current
    }

    /// Notes a new connection, before any response arrives over it.
    pub(super) fn note_connection(&self) {
        self.connections.send_modify(|connections| connections.current.0 += 1);
    }

    /// Records that the runtime behind `connection` knows every pod that runs. From now on, each new connection holds back sandboxes until
    /// it is trusted too.
    pub fn trust(&self, connection: Connection) {
        self.connections.send_modify(|connections| connections.trusted = Some(connection));
    }

    /// Returns false from a new connection until it is trusted. Meanwhile a pod may run although the runtime does not list it.
    pub fn knows_all_pods(&self) -> bool {
        self.connections.borrow().knows_all_pods()
    }

    /// Waits until there is a connection that is not trusted.
    pub async fn reconnected(&self) {
        drop(self.connections.subscribe().wait_for(|connections| !connections.knows_all_pods()).await);
    }

    /// Returns whether a sandbox is being created. Such a sandbox has its address before CRI lists it.
    pub(crate) fn is_creating_sandbox(&self) -> bool {
        self.sandboxes.try_write().is_err()
    }

    pub(super) fn note_network(&self, response: &cri::StatusResponse) {
        let mut conditions = response.status.iter().flat_map(|status| &status.conditions);
        let failed = conditions.find(|c| c.r#type == "NetworkReady" && !c.status);
        self.network_error.send_replace(failed.map(|c| {
            format!("container runtime network not ready: NetworkReady=false reason:{} message:{}", c.reason, c.message)
        }));
    }

    pub(super) fn network_error(&self) -> Option<String> {
        self.network_error.borrow().clone()
    }

    /// Waits until the runtime is fit to create sandboxes and containers. If it is not within `CREATE_WAIT_TIMEOUT`, this fails with an
    /// `Unavailable` error that gives the reason.
    pub async fn pass(&self) -> Result<(), Status> {
        let mut holds = self.holds.subscribe();
        let open = async { holds.wait_for(BTreeSet::is_empty).await.map(drop) };
        let _ = tokio::time::timeout(CREATE_WAIT_TIMEOUT, open).await;
        let reason = match self.holds.borrow().first() {
            None => return Ok(()),
            Some(Hold::Containers) => "containerd has not loaded its containers yet",
            Some(Hold::Images) => "the node's images are not ready yet",
        };
        Err(Status::unavailable(reason))
    }

    /// Waits like [`Self::pass`], and then as long again until the runtime knows all pods.
    pub async fn ready_for_sandbox(&self) -> Result<(), Status> {
        self.pass().await?;
        let mut connections = self.connections.subscribe();
        let trusted = async { connections.wait_for(Connections::knows_all_pods).await.is_ok() };
        match tokio::time::timeout(CREATE_WAIT_TIMEOUT, trusted).await {
            Ok(true) => Ok(()),
            _ => Err(Status::unavailable("pods that the container runtime does not know may still run on this node")),
        }
    }

    pub(super) async fn pass_sandbox(&self) -> Result<RwLockReadGuard<'_, ()>, Status> {
        self.ready_for_sandbox().await?;
        Ok(self.sandboxes.read().await)
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use crate::cri::Cri;

    #[tokio::test(start_paused = true)]
    async fn new_connection_holds_back_sandboxes_but_no_containers_until_it_is_trusted() {
        let directory = tempfile::tempdir().unwrap();
        let socket = directory.path().join("runtime.sock");
        let listener = tokio::net::UnixListener::bind(&socket).unwrap();
        let cri = Cri::new(&socket.to_string_lossy());
        let (gate, first) = (cri.gate(), cri.gate().connection());
        gate.trust(first);
        assert!(gate.ready_for_sandbox().await.is_ok() && gate.reconnected().now_or_never().is_none());

        let (response, ()) = tokio::join!(cri.version(), listener.accept().map(drop));
        assert!(response.is_err() && gate.reconnected().now_or_never().is_some());
        // A look that began before the new connection says nothing about it.
        gate.trust(first);
        let rejection = cri.run_sandbox(Default::default(), String::new()).await.unwrap_err();
        assert!(rejection.message().contains("does not know"), "{rejection}");
        assert!(gate.pass().await.is_ok());

        gate.trust(gate.connection());
        assert!(gate.ready_for_sandbox().await.is_ok());
    }
}
