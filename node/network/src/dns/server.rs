//! The sockets of the cluster DNS: receive, decide, answer; over UDP and TCP.
//!
//! It must not know how names are found.

use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use hickory_proto::op::{Message, Query, ResponseCode};
use hickory_proto::rr::{Name, RecordType};
use parking_lot::RwLock;
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::feed::Update;
use super::forward::{Forwarder, read_message, write_message};
use super::response::{Cluster, Decision, Transport, add_chased, decide, encode, failure};
use super::socket::Sockets;
use super::{DnsError, zone};
use crate::services::ServiceState;

/// The most queries that wait for the host's resolvers at a time; further ones are answered with a failure.
const MAX_FORWARDED: usize = 1024;
/// The most TCP connections at a time; further ones wait in the kernel.
const MAX_CONNECTIONS: usize = 128;
/// How long a TCP connection may be silent.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);
/// The buffer for one UDP query, in bytes.
const MAX_QUERY_BYTES: usize = 4096;
/// How long queries that were taken may go on after the stop.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) struct Server {
    /// The Services, and whether they are known yet.
    services: RwLock<(ServiceState, bool)>,
    zone: Name,
    address: IpAddr,
    forwarder: Forwarder,
    forwarded: Arc<Semaphore>,
    /// Queries that wait for resolvers, and TCP connections.
    tasks: TaskTracker,
}

async fn serve_udp(server: &Arc<Server>, socket: Arc<UdpSocket>, stop: &CancellationToken) {
    let mut buffer = vec![0; MAX_QUERY_BYTES];
    while let Some(received) = stop
        .run_until_cancelled(socket.recv_from(&mut buffer))
        .await
    {
        // Errors are those of earlier responses that could not be delivered.
        let Ok((length, client)) = received else {
            continue;
        };
        let Ok(request) = Message::from_vec(&buffer[..length]) else {
            continue;
        };
        let reply = match server.decide(&request) {
            Decision::Reply(reply) => reply,
            Decision::Silence => continue,
            decision => {
                let Ok(permit) = server.forwarded.clone().try_acquire_owned() else {
                    let reply = failure(&request, ResponseCode::ServFail);
                    send(&socket, encode(&reply, &request, Transport::Udp), client).await;
                    continue;
                };
                let (server, socket) = (server.clone(), socket.clone());
                let query = buffer[..length].to_vec();
                server.tasks.clone().spawn(async move {
                    let bytes = server
                        .look_up(decision, &request, &query, Transport::Udp)
                        .await;
                    send(&socket, bytes, client).await;
                    drop(permit);
                });
                continue;
            }
        };
        send(&socket, encode(&reply, &request, Transport::Udp), client).await;
    }
}

async fn send(socket: &UdpSocket, bytes: Option<Vec<u8>>, client: std::net::SocketAddr) {
    if let Some(bytes) = bytes
        && let Err(error) = socket.send_to(&bytes, client).await
    {
        tracing::debug!(%client, %error, "failed to send a DNS response");
    }
}

async fn serve_tcp(server: &Arc<Server>, listener: TcpListener) {
    let connections = Arc::new(Semaphore::new(MAX_CONNECTIONS));
    loop {
        let Ok(permit) = connections.clone().acquire_owned().await else {
            return;
        };
        match listener.accept().await {
            Ok((stream, _)) => {
                let server = server.clone();
                server.tasks.clone().spawn(async move {
                    server.serve_connection(stream).await;
                    drop(permit);
                });
            }
            Err(error) => {
                // Mostly too many open files: others must end first.
                tracing::warn!(%error, "cluster DNS failed to accept a TCP connection");
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
        }
    }
}

impl Server {
    /// `resolv_conf` names the host's resolvers.
    pub(super) fn new(
        domain: &str,
        address: IpAddr,
        resolv_conf: PathBuf,
    ) -> Result<Server, DnsError> {
        Ok(Server {
            services: RwLock::default(),
            zone: zone(domain)?,
            address,
            forwarder: Forwarder::new(resolv_conf, address),
            forwarded: Arc::new(Semaphore::new(MAX_FORWARDED)),
            tasks: TaskTracker::new(),
        })
    }

    pub(super) fn update(&self, update: Update) {
        match update {
            Update::Change(change) => self.services.write().0.apply(change),
            Update::Serve { known } => self.services.write().1 = known,
        }
    }

    /// Takes queries until `stop`, and finishes those that it has taken. The rest stay in the sockets, for the next process.
    pub(super) async fn serve(
        self: Arc<Self>,
        sockets: Sockets,
        stop: &CancellationToken,
    ) -> std::io::Result<()> {
        let udp = Arc::new(UdpSocket::from_std(sockets.udp)?);
        let tcp = serve_tcp(&self, TcpListener::from_std(sockets.tcp)?);
        tokio::join!(serve_udp(&self, udp, stop), stop.run_until_cancelled(tcp));
        self.tasks.close();
        let _ = tokio::time::timeout(DRAIN_TIMEOUT, self.tasks.wait()).await;
        Ok(())
    }

    fn decide(&self, request: &Message) -> Decision {
        let (state, known) = &*self.services.read();
        let cluster = Cluster {
            zone: &self.zone,
            server: self.address,
            state: known.then_some(state),
        };
        decide(request, &cluster)
    }

    /// Serves one TCP connection until its client is silent or sends nonsense.
    async fn serve_connection(&self, mut stream: TcpStream) {
        while let Ok(Ok(query)) =
            tokio::time::timeout(IDLE_TIMEOUT, read_message(&mut stream)).await
        {
            let Ok(request) = Message::from_vec(&query) else {
                return;
            };
            let bytes = match self.decide(&request) {
                Decision::Reply(reply) => encode(&reply, &request, Transport::Tcp),
                Decision::Silence => return,
                decision => {
                    self.look_up(decision, &request, &query, Transport::Tcp)
                        .await
                }
            };
            let Some(bytes) = bytes else { return };
            if !matches!(
                tokio::time::timeout(IDLE_TIMEOUT, write_message(&mut stream, &bytes)).await,
                Ok(Ok(()))
            ) {
                return;
            }
        }
    }

    /// Asks the host's resolvers: for the query itself, or for the target of an alias.
    async fn look_up(
        &self,
        decision: Decision,
        request: &Message,
        query: &[u8],
        transport: Transport,
    ) -> Option<Vec<u8>> {
        let reply = match decision {
            Decision::Chase {
                mut reply,
                target,
                kind,
            } => {
                match self.resolve(&target, kind, transport).await {
                    Some(found) => add_chased(&mut reply, found),
                    None => *reply = failure(request, ResponseCode::ServFail),
                }
                *reply
            }
            _ => match self.forwarder.ask(query, transport).await {
                Some(answer) => return Some(answer),
                None => failure(request, ResponseCode::ServFail),
            },
        };
        encode(&reply, request, transport)
    }

    /// What the host's resolvers say of a name. A response that is truncated is asked for again over TCP: the client may have none.
    async fn resolve(
        &self,
        name: &Name,
        kind: RecordType,
        transport: Transport,
    ) -> Option<Message> {
        let mut query = Message::query();
        query.metadata.recursion_desired = true;
        query.add_query(Query::query(name.clone(), kind));
        let query = &query.to_vec().ok()?;
        let ask = |transport| async move {
            Message::from_vec(&self.forwarder.ask(query, transport).await?).ok()
        };
        let response = ask(transport).await?;
        if response.metadata.truncation && transport == Transport::Udp {
            return ask(Transport::Tcp).await.or(Some(response));
        }
        Some(response)
    }
}
