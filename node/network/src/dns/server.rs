//! The server of the cluster DNS, which receives queries and sends responses over UDP and TCP.
//!
//! This module must not depend on how names are looked up.

use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use hickory_proto::op::{Edns, Message, Query, ResponseCode};
use hickory_proto::rr::Name;
use parking_lot::RwLock;
use tokio::net::{TcpListener, TcpStream, UdpSocket};

use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::custom::Custom;
use super::feed::{Settings, Update};
use super::forward::Forwarder;
use super::metrics::{Metric, SERVER, code_label, type_label};
use super::node_names::NodeNames;
use super::resolv_conf::ResolvConf;
use super::response::{Chase, Cluster, Decision, MAX_UDP_BYTES, Transport, decide, encode, failure, fit, is_probe};
use super::slots::Slots;
use super::socket::Sockets;
use super::stream::{read_message, write_message};
use super::{DnsError, wire, zone};
use crate::services::ServiceState;

/// The maximum number of DNS queries that wait for upstream resolvers at a time. Further queries are answered with a failure.
const MAX_FORWARDED: usize = 1024;
/// The most TCP connections at a time; further ones are closed.
const MAX_CONNECTIONS: usize = 512;
/// How long a TCP connection may be idle.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);
/// The size of the buffer for one UDP query, in bytes.
const MAX_QUERY_BYTES: usize = 4096;
/// How long queries in flight may continue after the server is stopped.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) struct Server {
    /// The Services, and whether they are known yet.
    services: RwLock<(ServiceState, bool)>,
    zone: Name,
    address: IpAddr,
    /// All addresses of the cluster DNS.
    own: Vec<IpAddr>,
    custom: RwLock<Custom>,
    nodes: RwLock<NodeNames>,
    pub(super) resolv_conf: ResolvConf,
    host: Forwarder,
    forwarded: Arc<Slots>,
    /// The tasks of forwarded queries and of TCP connections.
    tasks: TaskTracker,
    /// Whether a TCP connection was closed for lack of a slot since the last report to the agent.
    pub(super) was_full: AtomicBool,
}

/// A DNS query as it was received.
struct Request {
    message: Message,
    bytes: Vec<u8>,
    transport: Transport,
    received: Instant,
}

impl Request {
    /// Decodes a query. If that fails, the error holds the response to send, if any.
    fn parse(bytes: Vec<u8>, transport: Transport) -> Result<Request, Option<Vec<u8>>> {
        let (message, bytes) = match Message::from_vec(&bytes) {
            Ok(message) => (message, bytes),
            Err(_) => wire::without_options(&bytes)
                .and_then(|plain| Some((Message::from_vec(&plain).ok()?, plain)))
                .ok_or_else(|| wire::format_error(&bytes))?,
        };
        Ok(Request { received: Instant::now(), message, bytes, transport })
    }

    fn encode(&self, reply: &Message) -> Option<Vec<u8>> {
        encode(reply, &self.message, self.transport)
    }

    fn failure(&self) -> Option<Vec<u8>> {
        self.encode(&failure(&self.message, ResponseCode::ServFail))
    }
}

async fn serve_udp(server: &Arc<Server>, socket: Arc<UdpSocket>, stop: &CancellationToken) {
    let mut buffer = vec![0; MAX_QUERY_BYTES];
    while let Some(received) = stop.run_until_cancelled(socket.recv_from(&mut buffer)).await {
        // Errors are those of earlier responses that could not be delivered.
        let Ok((length, client)) = received else {
            continue;
        };
        let request = match Request::parse(buffer[..length].to_vec(), Transport::Udp) {
            Ok(request) => request,
            Err(response) => {
                send(&socket, response, client).await;
                continue;
            }
        };
        let response = match server.decide(&request.message) {
            Decision::Reply(reply) => request.encode(&reply),
            Decision::Silence => continue,
            Decision::Forward { to, chase } => match server.forwarded.take(client.ip()) {
                Some(permit) => {
                    let (server, socket) = (server.clone(), socket.clone());
                    server.tasks.clone().spawn(async move {
                        let response = server.forward(&request, to, chase).await;
                        send(&socket, server.counted(&request, response), client).await;
                        drop(permit);
                    });
                    continue;
                }
                None => {
                    let to = chase.is_none().then(|| to.as_deref().unwrap_or(&server.host));
                    let cached = to.and_then(|to| to.cached(&request.bytes, Transport::Udp));
                    let cached = cached.and_then(|found| fit(found, &request.message, Transport::Udp));
                    cached.or_else(|| {
                        Metric::ForwardRejects.count(&[]);
                        request.failure()
                    })
                }
            },
        };
        send(&socket, server.counted(&request, response), client).await;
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
    let connections = Slots::new(MAX_CONNECTIONS);
    loop {
        match net_util::accept::tcp(&listener).await {
            Ok((stream, client)) => {
                let Some(permit) = connections.take(client.ip()) else {
                    server.was_full.store(true, Ordering::Relaxed);
                    continue;
                };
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
    pub(super) fn new(domain: &str, address: IpAddr, settings: Settings) -> Result<Server, DnsError> {
        Ok(Server {
            services: RwLock::default(),
            zone: zone(domain)?,
            address,
            resolv_conf: ResolvConf::new(settings.resolv_conf, settings.addresses.clone()),
            own: settings.addresses,
            custom: RwLock::new(Custom::unknown()),
            nodes: RwLock::default(),
            host: Forwarder::host(),
            forwarded: Slots::new(MAX_FORWARDED),
            tasks: TaskTracker::new(),
            was_full: AtomicBool::new(false),
        })
    }

    pub(super) fn update(&self, update: Update) {
        match update {
            Update::Change(change) => self.services.write().0.apply(change),
            Update::Custom(files) => *self.custom.write() = Custom::read(&files, &self.own).0,
            Update::Nodes(nodes) => *self.nodes.write() = NodeNames::new(&nodes),
            Update::Serve { known } => self.services.write().1 = known,
        }
    }

    /// Serves queries until `stop`, and then finishes those in flight. Unread queries stay in the sockets for the next process.
    pub(super) async fn serve(self: Arc<Self>, sockets: Sockets, stop: &CancellationToken) -> std::io::Result<()> {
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
            custom: &self.custom.read(),
            nodes: &self.nodes.read(),
        };
        decide(request, &cluster)
    }

    /// Serves DNS queries on one TCP connection until the client is idle or sends an invalid message.
    async fn serve_connection(&self, mut stream: TcpStream) {
        while let Ok(Ok(query)) = tokio::time::timeout(IDLE_TIMEOUT, read_message(&mut stream)).await {
            let request = match Request::parse(query, Transport::Tcp) {
                Ok(request) => request,
                Err(None) => return,
                Err(Some(response)) => {
                    let sending = write_message(&mut stream, &response);
                    return drop(tokio::time::timeout(IDLE_TIMEOUT, sending).await);
                }
            };
            let response = match self.decide(&request.message) {
                Decision::Reply(reply) => request.encode(&reply),
                Decision::Silence => return,
                Decision::Forward { to, chase } => self.forward(&request, to, chase).await,
            };
            let Some(bytes) = self.counted(&request, response) else {
                return;
            };
            if !matches!(tokio::time::timeout(IDLE_TIMEOUT, write_message(&mut stream, &bytes)).await, Ok(Ok(()))) {
                return;
            }
        }
    }

    /// Forwards a query to upstream resolvers: the query itself, or a query for the name that an alias or rewrite has led to.
    async fn forward(
        &self,
        request: &Request,
        to: Option<Arc<Forwarder>>,
        chase: Option<Box<Chase>>,
    ) -> Option<Vec<u8>> {
        let (to, transport) = (to.as_deref().unwrap_or(&self.host), request.transport);
        let response = match chase {
            Some(chase) => {
                let found = self.resolve(to, &chase, transport).await;
                found.and_then(|found| request.encode(&chase.finish(found)))
            }
            None => {
                let found = to.ask(&request.bytes, transport, &self.resolv_conf).await;
                found.and_then(|found| fit(found, &request.message, transport))
            }
        };
        response.or_else(|| request.failure())
    }

    /// Asks the upstream resolvers for the name that is needed to complete the partial response `chase`, such as the target of a CNAME. If
    /// their response is truncated, this server repeats the query over TCP itself, because its own client may not support TCP.
    async fn resolve(&self, to: &Forwarder, chase: &Chase, transport: Transport) -> Option<Message> {
        let (mut query, mut edns) = (Message::query(), Edns::new());
        query.metadata.recursion_desired = true;
        query.add_query(Query::query(chase.target.clone(), chase.kind));
        edns.set_max_payload(MAX_UDP_BYTES);
        query.set_edns(edns);
        let query = &query.to_vec().ok()?;
        let ask =
            |transport| async move { Message::from_vec(&to.ask(query, transport, &self.resolv_conf).await?).ok() };
        let response = ask(transport).await?;
        if response.metadata.truncation && transport == Transport::Udp {
            return ask(Transport::Tcp).await.or(Some(response));
        }
        Some(response)
    }

    /// Counts a query and its response in the metrics, and returns the response unchanged. Probes and queries without a response are not
    /// counted.
    fn counted(&self, request: &Request, response: Option<Vec<u8>>) -> Option<Vec<u8>> {
        let response = response?;
        if is_probe(&request.message, &self.zone) {
            return Some(response);
        }
        let (query, custom) = (request.message.queries.first(), self.custom.read());
        let block = query.and_then(|query| custom.block_of(query.name(), &self.zone));
        let zone = block.map_or_else(|| ".".to_owned(), |(zone, _)| zone.to_ascii());
        let proto = match request.transport {
            Transport::Udp => "udp",
            Transport::Tcp => "tcp",
        };
        let family = if self.address.is_ipv4() { "1" } else { "2" };
        let kind = type_label(query.map(Query::query_type));
        Metric::Requests.count(&[SERVER, &zone, proto, family, kind]);
        Metric::Responses.count(&[SERVER, &zone, code_label(&response)]);
        Metric::RequestSize.observe(&[SERVER, &zone, proto], request.bytes.len() as f64);
        Metric::ResponseSize.observe(&[SERVER, &zone, proto], response.len() as f64);
        Metric::RequestDuration.observe(&[SERVER, &zone], request.received.elapsed().as_secs_f64());
        Some(response)
    }
}

#[cfg(test)]
mod tests;
