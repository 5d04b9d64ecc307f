//! A probe pod: a network namespace that is attached to the bridge, and has addresses and routes as a pod does. It has no process, and
//! ends when it is dropped, or with the agent.

use std::fs::File;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::os::fd::AsRawFd;
use std::time::Duration;

use cluster_settings::ports::PROBES as PORT;
use ipnet::IpNet;
use nix::sched::{CloneFlags, setns, unshare};
use rtnetlink::packet_route::link::{InfoData, InfoVeth};
use rtnetlink::{Handle, LinkUnspec, LinkVeth, RouteMessageBuilder};
use tokio::net::TcpSocket;
use tokio::time::timeout;

use super::BRIDGE;
use super::plan::Plan;
use crate::error::NetworkError;
use crate::kernel::netlink::{Address, Observed, connect, step};

/// The host's ends of the links to the two probe pods.
pub(super) const DEVICES: [&str; 2] = ["xebec-probe", "xebec-probe2"];
const INNER_DEVICE: &str = "eth0";
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

pub(super) struct ProbePod {
    namespace: File,
    device: &'static str,
}

impl ProbePod {
    /// Creates a probe pod with one of `addresses` in each subnet of `plan`.
    pub(super) async fn new(
        host: &Handle,
        device: &'static str,
        plan: &Plan,
        addresses: &[IpAddr],
    ) -> Result<ProbePod, NetworkError> {
        let (observed, action) = (Observed::read(host).await?, "create a probe pod");
        let missing = || step(action)(rtnetlink::Error::RequestFailed);
        let mtu = observed.named(BRIDGE).ok_or_else(missing)?.mtu;
        if let Some(former) = observed.named(device) {
            // Its namespace is on its way out.
            let _ = host.link().del(former.index).execute().await;
        }
        let namespace = on_thread(|| {
            unshare(CloneFlags::CLONE_NEWNET)?;
            File::open("/proc/thread-self/ns/net")
        })?;
        let peer = LinkUnspec::new_with_name(INNER_DEVICE).setns_by_fd(namespace.as_raw_fd());
        let peer = InfoData::Veth(InfoVeth::Peer(peer.mtu(mtu).build()));
        let link = LinkVeth::new(device, INNER_DEVICE).set_info_data(peer).mtu(mtu);
        host.link().add(link.build()).execute().await.map_err(step(action))?;
        let pod = ProbePod { namespace, device };
        let inner = pod.inside(connect)??;
        let index = Observed::read(&inner).await?.named(INNER_DEVICE).ok_or_else(missing)?.index;
        inner.link().set(LinkUnspec::new_with_index(index).up().build()).execute().await.map_err(step(action))?;
        pod.attach(host, &Observed::read(host).await?).await?;
        for (subnet, own) in plan.subnets.iter().zip(addresses) {
            let address = IpNet::new_assert(*own, subnet.pod_cidr.prefix_len());
            Address { device: index, address }.add(&inner).await.map_err(step(action))?;
            let route = match subnet.gateway {
                IpAddr::V4(gateway) => RouteMessageBuilder::<Ipv4Addr>::new().gateway(gateway).build(),
                IpAddr::V6(gateway) => RouteMessageBuilder::<Ipv6Addr>::new().gateway(gateway).build(),
            };
            inner.route().add(route).replace().execute().await.map_err(step(action))?;
            // Asking for the gateway makes the host forget the MAC address of an earlier owner of the address.
            let _ = pod.inside(|| UdpSocket::bind((*own, 0))?.send_to(&[], (subnet.gateway, PORT)))?;
        }
        Ok(pod)
    }

    /// Attaches the pod to the bridge, unless it is attached and up. Another program may have replaced the bridge.
    pub(super) async fn attach(&self, host: &Handle, observed: &Observed) -> Result<(), NetworkError> {
        let action = "attach a probe pod";
        let links = observed.named(self.device).zip(observed.named(BRIDGE));
        let (own, bridge) = links.ok_or_else(|| step(action)(rtnetlink::Error::RequestFailed))?;
        if own.up && own.bridge == Some(bridge.index) {
            return Ok(());
        }
        let change = LinkUnspec::new_with_index(own.index).controller(bridge.index).up();
        host.link().set(change.build()).execute().await.map_err(step(action))
    }

    /// Runs `open` in the pod's network namespace. Sockets stay in the namespace in which they were opened.
    pub(super) fn inside<T: Send>(&self, open: impl FnOnce() -> T + Send) -> Result<T, NetworkError> {
        let runtime = tokio::runtime::Handle::current();
        on_thread(|| {
            let _runtime = runtime.enter();
            setns(&self.namespace, CloneFlags::CLONE_NEWNET)?;
            Ok(open())
        })
    }
}

/// Opens a socket with which `target` can be reached.
pub(super) fn socket(target: SocketAddr) -> io::Result<TcpSocket> {
    if target.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }
}

/// Opens a connection, and closes it again.
pub(super) async fn try_connection(socket: TcpSocket, target: SocketAddr) -> io::Result<()> {
    timeout(CONNECT_TIMEOUT, socket.connect(target)).await.map_err(|_| io::ErrorKind::TimedOut)?.map(drop)
}

/// Runs `work` on a thread that ends afterwards, so that no other work ever runs in a namespace that it enters.
fn on_thread<T: Send>(work: impl FnOnce() -> io::Result<T> + Send) -> Result<T, NetworkError> {
    let outcome = std::thread::scope(|scope| {
        let thread = std::thread::Builder::new().spawn_scoped(scope, work)?;
        thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    });
    outcome.map_err(namespace_error)
}

pub(super) fn namespace_error(source: io::Error) -> NetworkError {
    NetworkError::File { action: "cannot use", path: "network namespace".into(), source }
}
