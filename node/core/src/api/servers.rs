//! The API servers that are known, which of them is in use, and failover to another.

use std::net::{Shutdown, TcpStream};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Weak};

use parking_lot::{Mutex, RwLock};
use tokio::sync::watch;

use crate::error::AgentError;

/// An API server's host and port.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Server {
    pub(super) host: String,
    pub(super) port: u16,
}

impl Server {
    fn parse(url: &str) -> Result<Self, AgentError> {
        let bad = || AgentError::ServerAddress(url.to_string());
        let uri: http::Uri = url.parse().map_err(|_| bad())?;
        if uri.scheme_str() != Some("https") {
            return Err(bad());
        }
        let host = uri.host().ok_or_else(bad)?;
        let host = host.trim_start_matches('[').trim_end_matches(']').to_string();
        Ok(Server { host, port: uri.port_u16().unwrap_or(443) })
    }

    pub(super) fn url(&self) -> String {
        if self.host.contains(':') {
            format!("https://[{}]:{}", self.host, self.port)
        } else {
            format!("https://{}:{}", self.host, self.port)
        }
    }
}

/// The currently known API servers. The list is shared, so that it can follow changes in the cluster.
#[derive(Clone)]
pub struct Servers {
    configured: Arc<Vec<Server>>,
    list: Arc<RwLock<Vec<Server>>>,
    current: Arc<AtomicUsize>,
    changes: watch::Sender<()>,
    switches: watch::Sender<()>,
    open: Arc<Mutex<OpenConnections>>,
}

#[derive(Default)]
struct OpenConnections {
    server: Option<Server>,
    sockets: Vec<Weak<TcpStream>>,
}

impl OpenConnections {
    fn close(&mut self) {
        for socket in self.sockets.drain(..).filter_map(|socket| socket.upgrade()) {
            // It may have ended already.
            let _ = socket.shutdown(Shutdown::Both);
        }
    }
}

impl Servers {
    pub fn parse(urls: &[String]) -> Result<Self, AgentError> {
        let list = urls.iter().map(|url| Server::parse(url)).collect::<Result<Vec<_>, _>>()?;
        if list.is_empty() {
            return Err(AgentError::ServerAddress(String::new()));
        }
        Ok(Servers::of(list))
    }

    pub(super) fn of(list: Vec<Server>) -> Self {
        Servers {
            configured: Arc::new(list.clone()),
            list: Arc::new(RwLock::new(list)),
            current: Arc::default(),
            changes: watch::Sender::new(()),
            switches: watch::Sender::new(()),
            open: Arc::default(),
        }
    }

    /// Replaces the list of known API servers with `found`, the addresses that were learned from the cluster. The configured servers are
    /// appended as a last resort. Returns whether the list changed.
    pub fn learn(&self, found: Vec<(std::net::IpAddr, u16)>) -> bool {
        let server = |(ip, port): (std::net::IpAddr, u16)| Server { host: ip.to_string(), port };
        let mut next: Vec<Server> = found.into_iter().map(server).collect();
        let missing = self.configured.iter().filter(|s| !next.contains(s));
        next.extend(missing.cloned().collect::<Vec<_>>());
        let mut list = self.list.write();
        if *list == next {
            return false;
        }
        let current = list[self.current.load(Ordering::Relaxed) % list.len()].clone();
        let index = next.iter().position(|s| *s == current).unwrap_or(0);
        tracing::debug!(servers = ?next, "the list of API servers changed");
        *list = next;
        self.current.store(index, Ordering::Relaxed);
        drop(list);
        self.changes.send_replace(());
        true
    }

    /// Returns a receiver that is notified when the list of API servers changes.
    pub fn changes(&self) -> watch::Receiver<()> {
        self.changes.subscribe()
    }

    /// Returns a receiver that is notified when the agent has connected to another server than before.
    pub(super) fn switches(&self) -> watch::Receiver<()> {
        self.switches.subscribe()
    }

    /// Returns a separate list of the configured servers, which does not follow the cluster.
    pub(super) fn only_configured(&self) -> Self {
        Servers::of(Vec::clone(&self.configured))
    }

    /// Returns the URLs of the known API servers.
    pub fn urls(&self) -> Vec<String> {
        self.list.read().iter().map(Server::url).collect()
    }

    /// Returns the URL of the server that is in use, or that is tried first.
    pub fn current_url(&self) -> String {
        let list = self.list.read();
        list[self.current.load(Ordering::Relaxed) % list.len()].url()
    }

    /// Records a new connection to the API server `server`, and closes the connections to all other API servers. Heartbeats and watches
    /// must use the same server, because otherwise a successful heartbeat would not show that the watches work.
    pub(super) fn connected(&self, server: Server, socket: &Arc<TcpStream>) {
        let mut open = self.open.lock();
        self.make_current(&mut open, server);
        open.sockets.retain(|socket| socket.strong_count() > 0);
        open.sockets.push(Arc::downgrade(socket));
    }

    /// Makes `server` the one in use, and closes the connections to all others.
    pub(super) fn switch_to(&self, server: Server) {
        self.make_current(&mut self.open.lock(), server);
    }

    fn make_current(&self, open: &mut OpenConnections, server: Server) {
        if let Some(index) = self.list.read().iter().position(|known| *known == server) {
            self.current.store(index, Ordering::Relaxed);
        }
        if open.server.as_ref() != Some(&server) {
            open.close();
            self.switches.send_replace(());
        }
        open.server = Some(server);
    }

    /// Closes all connections to the API server, so that requests reconnect with the client certificate that is then on disk.
    pub fn reconnect(&self) {
        self.open.lock().close();
    }

    /// Switches to the next API server and reconnects, if a new connection could help with `error`. Call it after repeated failures.
    pub fn fail_over(&self, error: &kube::Error) {
        let helps = match super::code(error) {
            Some(401) => true,
            None | Some(500..) => self.list.read().len() > 1,
            Some(_) => false,
        };
        if helps {
            self.current.fetch_add(1, Ordering::Relaxed);
            self.reconnect();
        }
    }

    /// Returns the servers in the order in which to try them, beginning with the one that responded last.
    pub(super) fn in_failover_order(&self) -> Vec<Server> {
        let list = self.list.read();
        let start = self.current.load(Ordering::Relaxed) % list.len();
        (0..list.len()).map(|i| list[(start + i) % list.len()].clone()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn server_urls_are_parsed_and_must_be_https() {
        let server = Server::parse("https://[::1]:6443").expect("valid");
        assert_eq!(server, Server { host: "::1".into(), port: 6443 });
        for url in ["https://[::1]:6443", "https://master-1:443"] {
            assert_eq!(Server::parse(url).expect("valid").url(), url);
        }
        assert!(Server::parse("http://a:1").is_err());
        assert!(Servers::parse(&[]).is_err());
    }

    #[test]
    fn server_that_answered_last_is_tried_first() {
        let servers = Servers::parse(&["https://a:1".into(), "https://b:2".into()]).expect("valid");
        servers.current.store(1, Ordering::Relaxed);
        let hosts: Vec<String> = servers.in_failover_order().into_iter().map(|s| s.host).collect();
        assert_eq!(hosts, ["b", "a"]);
    }

    #[test]
    fn updating_the_discovered_api_servers_keeps_the_current_server_and_the_configured_ones() {
        let servers = Servers::parse(&["https://10.0.0.2:6443".into()]).expect("valid");
        servers.learn(vec![([10, 0, 0, 1].into(), 6443), ([10, 0, 0, 2].into(), 6443)]);
        let hosts: Vec<String> = servers.in_failover_order().into_iter().map(|s| s.host).collect();
        assert_eq!(hosts, ["10.0.0.2", "10.0.0.1"]);
        servers.learn(vec![([10, 0, 0, 3].into(), 6443)]);
        let hosts: Vec<String> = servers.in_failover_order().into_iter().map(|s| s.host).collect();
        assert_eq!(hosts, ["10.0.0.2", "10.0.0.3"]);
    }

    #[test]
    fn failover_switches_to_the_next_server_and_closes_the_connection_to_the_failing_one() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let socket = Arc::new(TcpStream::connect(listener.local_addr().unwrap()).unwrap());
        let servers = Servers::parse(&["https://a:1".into(), "https://b:2".into()]).expect("valid");
        servers.connected(servers.in_failover_order().remove(0), &socket);
        servers.fail_over(&kube::Error::Service("no response".into()));
        assert_eq!(servers.in_failover_order()[0].host, "b");
        assert!(std::io::Write::write(&mut &*socket, b"x").is_err());
    }

    #[test]
    fn connecting_to_another_api_server_closes_the_connections_to_the_previous_one() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let servers = Servers::parse(&["https://a:1".into(), "https://b:2".into()]).expect("valid");
        let known = servers.in_failover_order();
        let sockets = [0, 0, 1, 1].map(|index| {
            let socket = Arc::new(TcpStream::connect(listener.local_addr().unwrap()).unwrap());
            servers.connected(known[index].clone(), &socket);
            socket
        });
        let is_open = sockets.map(|socket| std::io::Write::write(&mut &*socket, b"x").is_ok());
        assert_eq!(is_open, [false, false, true, true]);
        assert_eq!(servers.current_url(), "https://b:2");
    }

    #[test]
    fn masters_on_the_same_ip_address_with_different_ports_are_distinct_servers() {
        let servers = Servers::parse(&["https://10.0.0.1:6444".into()]).expect("valid");
        let ip = std::net::IpAddr::from([10, 0, 0, 1]);
        servers.learn(vec![(ip, 6443), (ip, 6444), (ip, 6445)]);
        let ports: Vec<u16> = servers.in_failover_order().into_iter().map(|s| s.port).collect();
        assert_eq!(ports, [6444, 6445, 6443]);
    }
}
