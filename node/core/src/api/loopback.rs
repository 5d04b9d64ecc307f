//! Offers the API on a loopback port, for programs that need it before Services work, such as a CNI provider.
//!
//! Connections are forwarded unchanged, so clients verify the master and authenticate themselves. They follow the agent's choice of a
//! server and never affect it, because an accepted TCP connection does not show that a server works.
//!
//! Upstream: k3s' `pkg/agent/loadbalancer`.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use net_util::{connect, relay};
use node_io::connections::{self, ListenError};
use tokio::net::TcpStream;
use tokio_util::sync::CancellationToken;

use super::connector::first_to_connect;
use super::servers::{Server, Servers};
use crate::config::AgentConfig;
use crate::tasks::Tasks;

/// Starts to forward the connections at `--lb-server-port` to one of `servers`, or on a master to its own API.
pub fn serve_on_loopback(config: &AgentConfig, servers: &Servers, tasks: &Tasks) {
    let port = config.lb_server_port;
    if port == 0 || is_api_port(servers, config.node_ip, port) {
        return;
    }
    let is_master = config.settings.is_some();
    let servers = if is_master { servers.only_configured() } else { servers.clone() };
    let fix = "stop the program that uses the port, or set --lb-server-port to another port or to 0";
    for address in listen_addresses(config) {
        let name = if address.is_ipv4() { "api-on-loopback" } else { "api-on-ipv6-loopback" };
        let (servers, stop) = (servers.clone(), tasks.stop.clone());
        let start = move || serve(address, servers.clone(), stop.clone());
        tasks.tracker.spawn(config.health.check(name, fix).supervise(tasks.stop.clone(), start));
    }
}

/// Returns `127.0.0.1`, and also `::1` where k3s uses it: its agents follow their first address, and its servers the first Service CIDR.
fn listen_addresses(config: &AgentConfig) -> Vec<SocketAddr> {
    let mut addresses = vec![SocketAddr::from((Ipv4Addr::LOCALHOST, config.lb_server_port))];
    if config.node_ip.is_ipv6() || config.service_cidrs.first().is_some_and(|cidr| cidr.addr().is_ipv6()) {
        addresses.push(SocketAddr::from((Ipv6Addr::LOCALHOST, config.lb_server_port)));
    }
    addresses
}

/// Returns whether the agent itself reaches the API at this port of its own machine. A listener there would keep that server from
/// starting, and could forward to itself.
fn is_api_port(servers: &Servers, node_ip: IpAddr, port: u16) -> bool {
    let is_local =
        |host: &str| host == "localhost" || host.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback() || ip == node_ip);
    servers.in_failover_order().iter().any(|server| server.port == port && is_local(&server.host))
}

async fn serve(address: SocketAddr, servers: Servers, stop: CancellationToken) -> Result<(), ListenError> {
    let listener = connections::bind(address).await?;
    let serve_one = move |client: TcpStream| {
        let forwarded = forward(client, servers.clone());
        async move {
            if let Err(error) = forwarded.await {
                tracing::debug!(%error, "failed to forward a connection from loopback to the API");
            }
        }
    };
    connections::accept(listener, stop, serve_one).await;
    Ok(())
}

/// Relays one connection until it ends, or until the agent switches to another server. A frozen master would never close it.
async fn forward(client: TcpStream, servers: Servers) -> io::Result<()> {
    let mut switches = servers.switches();
    let (server, upstream) = first_to_connect(servers.in_failover_order(), open).await?;
    upstream.set_nodelay(true)?;
    let abandoned = async {
        while switches.changed().await.is_ok() {
            if servers.current_url() != server.url() {
                break;
            }
        }
    };
    tokio::select! {
        () = relay::join(client, upstream) => {}
        () = abandoned => {}
    }
    Ok(())
}

async fn open(server: Server) -> io::Result<TcpStream> {
    connect::tcp(&server.host, server.port).await
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::{TcpListener, TcpSocket};

    use super::*;
    use crate::config::{Identity, Pem};

    fn agent_config(node_ip: IpAddr, port: u16) -> AgentConfig {
        let pem = || Pem::Inline(String::new());
        let identity = || Identity { cert: pem(), key: pem() };
        let mut config = AgentConfig::new("https://127.0.0.1:1", pem(), identity(), identity(), "a", node_ip, "");
        config.lb_server_port = port;
        config
    }

    #[test]
    fn api_is_also_on_the_ipv6_loopback_if_the_node_or_the_cluster_prefers_ipv6() {
        for (node_ip, service_cidrs, expected) in [
            ("192.0.2.1", "10.43.0.0/16,fd00:43::/112", "[127.0.0.1:6444]"),
            ("192.0.2.1", "fd00:43::/112,10.43.0.0/16", "[127.0.0.1:6444, [::1]:6444]"),
            ("2001:db8::1", "10.43.0.0/16,fd00:43::/112", "[127.0.0.1:6444, [::1]:6444]"),
        ] {
            let mut config = agent_config(node_ip.parse().unwrap(), 6444);
            config.service_cidrs = service_cidrs.split(',').map(|cidr| cidr.parse().unwrap()).collect();
            assert_eq!(format!("{:?}", listen_addresses(&config)), expected);
        }
    }

    #[tokio::test]
    async fn taken_loopback_port_fails_a_health_check_and_does_not_end_the_agent() -> io::Result<()> {
        let other = TcpListener::bind("127.0.0.1:0").await?;
        let address = other.local_addr()?;
        let config = agent_config(address.ip(), address.port());
        let (tasks, mut ended) = Tasks::new(config.health.clone(), CancellationToken::new());
        serve_on_loopback(&config, &Servers::parse(&config.servers).unwrap(), &tasks);
        config.health.changed_from(&[]).await;
        let problem = config.health.problems()[0].to_string();
        assert!(problem.contains(&address.to_string()) && problem.contains("--lb-server-port"), "{problem}");
        assert!(ended.try_recv().is_err());
        Ok(())
    }

    #[tokio::test]
    async fn taken_port_on_the_ipv6_loopback_leaves_the_ipv4_loopback_open() -> io::Result<()> {
        let other = TcpListener::bind("[::1]:0").await?;
        let address = other.local_addr()?;
        let config = agent_config(address.ip(), address.port());
        let (tasks, _ended) = Tasks::new(config.health.clone(), CancellationToken::new());
        serve_on_loopback(&config, &Servers::parse(&config.servers).unwrap(), &tasks);
        config.health.changed_from(&[]).await;
        TcpStream::connect((Ipv4Addr::LOCALHOST, address.port())).await.map(drop)
    }

    #[tokio::test]
    async fn connection_on_loopback_skips_a_dead_master_and_ends_when_the_agent_leaves_its_master() -> io::Result<()> {
        let dead = TcpSocket::new_v4()?;
        dead.bind(SocketAddr::from((Ipv4Addr::LOCALHOST, 0)))?;
        let live = TcpListener::bind("127.0.0.1:0").await?;
        let urls = [dead.local_addr()?, live.local_addr()?].map(|address| format!("https://{address}"));
        let servers = Servers::parse(&urls).unwrap();
        let known = servers.in_failover_order();
        let local = TcpListener::bind("127.0.0.1:0").await?;
        let mut client = TcpStream::connect(local.local_addr()?).await?;
        tokio::spawn(forward(local.accept().await?.0, servers.clone()));
        let (mut master, _) = live.accept().await?;
        client.write_u8(1).await?;
        assert_eq!(master.read_u8().await?, 1);
        assert_eq!(servers.current_url(), urls[0]);

        servers.switch_to(known[1].clone());
        master.write_u8(2).await?;
        assert_eq!(client.read_u8().await?, 2);

        servers.switch_to(known[0].clone());
        assert_eq!(client.read_u8().await.unwrap_err().kind(), io::ErrorKind::UnexpectedEof);
        Ok(())
    }

    #[test]
    fn loopback_port_is_left_to_an_api_server_on_the_same_machine() {
        for (address, expected) in [
            ("127.0.0.1:6444", true),
            ("[::1]:6444", true),
            ("localhost:6444", true),
            ("192.0.2.1:6444", true),
            ("192.0.2.2:6444", false),
            ("127.0.0.1:6443", false),
        ] {
            let servers = Servers::parse(&[format!("https://{address}")]).unwrap();
            assert_eq!(is_api_port(&servers, IpAddr::from([192, 0, 2, 1]), 6444), expected, "{address}");
        }
    }
}
