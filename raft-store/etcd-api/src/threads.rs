//! Chooses the threads that serve client connections: the store's own thread, or dedicated threads.
//!
//! Each connection stays on one thread with all its streams, so the tasks that a request wakes run next, on the same core. On the store's
//! own thread a write wakes no other thread, which is most of the cost of a single write apart from the disk. With spare cores, clients get
//! dedicated threads, so that they and Raft run in parallel.

use std::io;
use std::num::NonZero;
use std::sync::Arc;
use std::thread;

use tokio::net::TcpStream;
use tokio::runtime;
use tokio::sync::{mpsc, oneshot};
use tokio_util::task::TaskTracker;

use crate::serve::{Endpoints, Service, serve_one};

/// The number of CPU cores up to which clients are served on the store's own thread, and not on dedicated threads. With two cores, that
/// leaves the second one to the clients themselves or to disk I/O.
const CORES_SHARED: usize = 2;
/// The maximum number of threads that serve clients, however many cores there are. This many threads already saturate Raft's single thread.
const MAX_THREADS: usize = 8;
/// The maximum number of accepted connections that are queued for a thread.
const QUEUED_CONNECTIONS: usize = 64;

/// A thread that serves clients.
pub(crate) struct Thread {
    pub connections: mpsc::Sender<std::net::TcpStream>,
    pub ended: oneshot::Receiver<()>,
}

/// Starts the threads that serve the connections of one listener.
pub(crate) fn start(service: &Arc<Service>) -> io::Result<Vec<Thread>> {
    let cores = thread::available_parallelism().map_or(1, NonZero::get);
    match own_threads(service.offer, cores) {
        0 => Ok(vec![Thread::of_store(service.clone())]),
        count => (0..count).map(|_| Thread::start(service.clone())).collect(),
    }
}

/// Returns the number of threads that are dedicated to serving clients on a machine with `cores` cores. `offer` says whether the whole API
/// is served, or only the metrics and health endpoints.
fn own_threads(offer: Endpoints, cores: usize) -> usize {
    match offer {
        Endpoints::Everything if cores <= CORES_SHARED => 0,
        // One core is Raft's.
        Endpoints::Everything => (cores - 1).min(MAX_THREADS),
        Endpoints::Metrics => 1,
    }
}

impl Thread {
    fn of_store(service: Arc<Service>) -> Self {
        let (connections, receiver) = mpsc::channel(QUEUED_CONNECTIONS);
        let (done, ended) = oneshot::channel();
        service.front.store.runtime().spawn(async move {
            serve_all(service, receiver).await;
            // Whoever asked may have gone.
            let _ = done.send(());
        });
        Self { connections, ended }
    }

    fn start(service: Arc<Service>) -> io::Result<Self> {
        let (connections, receiver) = mpsc::channel(QUEUED_CONNECTIONS);
        let (done, ended) = oneshot::channel();
        let runtime = runtime::Builder::new_current_thread().enable_all().build()?;
        let body = move || {
            runtime.block_on(serve_all(service, receiver));
            // What is left in it holds the store, which nobody may hold once this has ended.
            drop(runtime);
            // Whoever asked may have gone.
            let _ = done.send(());
        };
        thread::Builder::new().name("clients".to_owned()).spawn(body)?;
        Ok(Self { connections, ended })
    }
}

async fn serve_all(service: Arc<Service>, mut connections: mpsc::Receiver<std::net::TcpStream>) {
    let tasks = TaskTracker::new();
    while let Some(stream) = connections.recv().await {
        match TcpStream::from_std(stream) {
            Ok(stream) => drop(tasks.spawn(serve_one(stream, service.clone()))),
            Err(error) => tracing::debug!(%error, "a client disconnected immediately"),
        }
    }
    tasks.close();
    tasks.wait().await;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn etcd_api_serves_clients_on_dedicated_threads_only_if_raft_leaves_spare_cpu_cores() {
        let check = |offer, cores, expect| assert_eq!(own_threads(offer, cores), expect);
        check(Endpoints::Everything, 1, 0);
        check(Endpoints::Everything, 2, 0);
        check(Endpoints::Everything, 4, 3);
        check(Endpoints::Everything, 64, 8);
        check(Endpoints::Metrics, 2, 1);
    }
}
