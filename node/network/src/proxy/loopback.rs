//! Relays the TCP connections to NodePorts at `::1`, from where the kernel routes no packet to a pod. Each goes to its Service's cluster IP,
//! so the kernel's rules choose the endpoint. The relays end with the agent.
//!
//! Upstream: `pkg/proxy/localnodeportproxy`.

use std::collections::BTreeMap;
use std::net::{Ipv6Addr, SocketAddr};

use node_io::connections::{self, ListenError};
use tokio::net::TcpStream;
use tokio::task::JoinHandle;
use tokio_util::sync::{CancellationToken, DropGuard};

use super::plan::{Plan, PlannedPort};
use crate::agent::NodeAgent;
use crate::family::IpFamily;
use crate::services::Protocol;

/// A NodePort, and the cluster IP and port that it leads to.
type Route = (u16, SocketAddr);

/// The relayed NodePorts. One that another program holds has `None`.
#[derive(Default)]
pub(super) struct Relays(BTreeMap<Route, Option<Relay>>);

struct Relay {
    server: JoinHandle<()>,
    stop: DropGuard,
}

fn route(PlannedPort { service, port, .. }: &PlannedPort) -> Option<Route> {
    let target = SocketAddr::new(IpFamily::V6.address(&service.cluster_ips)?, port.port);
    (port.protocol == Protocol::Tcp && port.node_port != 0).then_some((port.node_port, target))
}

impl Relays {
    /// Opens and closes relays to match the plan. A port that is in use causes one Event, and the next call tries it again.
    pub(super) async fn sync(&mut self, plan: &Plan, agent: &dyn NodeAgent) {
        let ports = plan.services.values().flatten();
        let desired: BTreeMap<Route, _> = ports.filter_map(|port| Some((route(port)?, &port.service))).collect();
        let gone = Vec::from_iter(self.0.keys().filter(|route| !desired.contains_key(route)).copied());
        for Relay { server, stop } in gone.iter().filter_map(|route| self.0.remove(route)?) {
            // Its port may be the next one's.
            drop(stop);
            server.abort();
            let _ = server.await;
        }
        for (route, service) in desired {
            if self.0.get(&route).is_some_and(Option::is_some) {
                continue;
            }
            let opened = open(route).await;
            if let Err(error) = &opened
                && !self.0.contains_key(&route)
            {
                agent.record_warning(service.reference(), "FailedToRelayNodePort", error.to_string());
            }
            self.0.insert(route, opened.ok());
        }
    }
}

async fn open((port, target): Route) -> Result<Relay, ListenError> {
    let listener = connections::bind((Ipv6Addr::LOCALHOST, port).into()).await?;
    let stop = CancellationToken::new();
    let server = connections::accept(listener, stop.clone(), move |client| relay(client, target));
    Ok(Relay { server: tokio::spawn(server), stop: stop.drop_guard() })
}

async fn relay(client: TcpStream, target: SocketAddr) {
    match net_util::connect::tcp(&target.ip().to_string(), target.port()).await {
        Ok(service) => {
            let _ = service.set_nodelay(true);
            net_util::relay::join(client, service).await;
        }
        Err(error) => tracing::debug!(%error, %target, "failed to relay a connection to a NodePort"),
    }
}
