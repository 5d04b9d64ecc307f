//! The health check `api-from-pods`. It connects to the Service `kubernetes` as a pod does, from a network namespace on the bridge.
//!
//! Inspecting firewall rules can give a wrong result, and a firewall drops packets silently, so the check makes a real connection. It fails
//! only while the agent reaches a master, because another check reports when it does not.

use std::fs::File;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::fd::AsRawFd;
use std::time::Duration;

use health::Check;
use ipnet::IpNet;
use nix::sched::{CloneFlags, setns, unshare};
use rtnetlink::packet_route::link::{InfoData, InfoVeth};
use rtnetlink::{Handle, LinkUnspec, LinkVeth, RouteMessageBuilder};
use tokio::net::TcpSocket;
use tokio::time::{Instant, sleep, timeout};

use super::plan::{Plan, Subnet, nth_address};
use super::{BRIDGE, DnsProbe, NetworkConfig, cni};
use crate::error::NetworkError;
use crate::family::IpFamily;
use crate::kernel::netlink::{Address, Observed, connect, step};

/// The name of the host's end of the link to the probe's network namespace. The link is removed with that namespace, which happens when the
/// agent's process ends.
pub(super) const DEVICE: &str = "xebec-probe";
const INNER_DEVICE: &str = "eth0";
const HTTPS_PORT: u16 = 443;
const DNS_PORT: u16 = 53;
const PERIOD: Duration = Duration::from_secs(20);
/// The pause before the first test of whether pods can reach the API server, and after each failed test.
const RETRY: Duration = Duration::from_secs(2);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// The number of failed probes after which the health check `api-from-pods` fails. One failed probe is not enough, because it may have gone
/// to a master that has just died.
const FAILURE_THRESHOLD: u32 = 5;
/// The number of connections that a probe of the API opens if the previous probe has failed. Several are needed because the connections are
/// spread over the masters, and a firewall may block only the master that runs on this node's machine.
const CONNECTIONS_AFTER_FAILURE: u32 = 12;
/// How long the node itself must have failed to connect to the Service before that is reported. The Service keeps a master that has died
/// for a while.
const ENDPOINTS_TIMEOUT: Duration = Duration::from_secs(20);

/// The probes that have failed in a row.
#[derive(Default)]
struct Failures {
    count: u32,
    /// How many of the latest ones failed although the node itself could connect.
    of_pods_alone: u32,
    since: Option<Instant>,
}

/// Why pods do not reach the API.
#[derive(Debug, PartialEq, Eq)]
enum Verdict {
    PodNetwork,
    Endpoints,
}

impl Failures {
    /// Returns the number of connections that the next probe opens.
    fn connections(&self) -> u32 {
        if self.count == 0 { 1 } else { CONNECTIONS_AFTER_FAILURE }
    }

    /// Counts a failed probe, and returns the cause once it is not a passing one.
    fn add(&mut self, node_connects: bool, now: Instant) -> Option<Verdict> {
        self.count = self.count.saturating_add(1);
        self.of_pods_alone = if node_connects { self.of_pods_alone.saturating_add(1) } else { 0 };
        let since = *self.since.get_or_insert(now);
        if self.of_pods_alone >= FAILURE_THRESHOLD {
            Some(Verdict::PodNetwork)
        } else if self.count >= FAILURE_THRESHOLD && now - since >= ENDPOINTS_TIMEOUT {
            Some(Verdict::Endpoints)
        } else {
            None
        }
    }
}

impl Verdict {
    fn cause_and_fix(&self, target: SocketAddr, subnet: &Subnet, error: &io::Error) -> (String, String) {
        match self {
            Self::PodNetwork => (
                format!("pods cannot connect to the Service kubernetes at {target}, although the node can: {error}"),
                format!(
                    "let the host's firewall accept packets from {} on {BRIDGE}; `xebec check` prints the commands for a firewall \
                     that drops by default, and `nft list ruleset` shows single rules that drop",
                    subnet.cluster_cidr
                ),
            ),
            Self::Endpoints => (
                format!("neither pods nor the node can connect to the Service kubernetes at {target}: {error}"),
                "let this node reach every address that `kubectl get endpoints kubernetes` lists, or correct the masters' \
                 --advertise-address; check that a service proxy runs"
                    .to_owned(),
            ),
        }
    }
}

/// Keeps testing whether the API server can be reached from the pod network, and reports the result to the health check `check`. When that
/// check begins to fail, `on_failure` is called with the cause and the advice for fixing it. Never returns.
pub(crate) async fn run(
    config: &NetworkConfig,
    check: &Check,
    mut dns: DnsProbe,
    reaches_master: impl Fn() -> bool,
    on_failure: impl Fn(String),
) {
    check.pass();
    let Some((index, subnet, target)) = target(config) else {
        return std::future::pending().await;
    };
    let mut sandbox = None;
    let mut failures = Failures::default();
    let mut pause = RETRY;
    loop {
        sleep(pause).await;
        pause = PERIOD;
        let Some(source) = cni::spare_address(&config.agent_dir, index, subnet.pod_cidr) else {
            check.pass();
            dns.pass();
            continue;
        };
        let connections = failures.connections();
        let outcome = probe(&mut sandbox, &subnet, source, target, connections, &mut dns).await;
        if dns.is_failing() {
            pause = RETRY;
        }
        match outcome {
            Ok(Err(error)) if reaches_master() => {
                pause = RETRY;
                let from_node = async { connect_all(sockets(target, connections)?, target).await };
                if let Some(verdict) = failures.add(from_node.await.is_ok(), Instant::now()) {
                    let (cause, fix) = verdict.cause_and_fix(target, &subnet, &error);
                    if check.passes() {
                        on_failure(format!("{cause}. Fix: {fix}"));
                    }
                    check.fail_with_fix(cause, fix);
                }
            }
            outcome => {
                if let Err(error) = outcome {
                    tracing::debug!(%error, "failed to set up the probe of the pod network");
                    sandbox = None;
                    dns.pass();
                }
                failures = Failures::default();
                check.pass();
            }
        }
    }
}

/// Returns what is needed to test that pods can reach the API: the index and the subnet of the podCIDR to connect from, and the address of
/// the Service `kubernetes`. That is the first address of the first Service range, and the podCIDR has the same IP family.
fn target(config: &NetworkConfig) -> Option<(usize, Subnet, SocketAddr)> {
    let address = nth_address(*config.service_cidrs.first()?, 1);
    let mut subnets = Plan::new(config).ok()?.subnets.into_iter().enumerate();
    let (index, subnet) = subnets.find(|(_, subnet)| subnet.family == IpFamily::of(address))?;
    Some((index, subnet, SocketAddr::new(address, HTTPS_PORT)))
}

fn sockets(target: SocketAddr, count: u32) -> io::Result<Vec<TcpSocket>> {
    let socket = |_| match target {
        SocketAddr::V4(_) => TcpSocket::new_v4(),
        SocketAddr::V6(_) => TcpSocket::new_v6(),
    };
    (0..count).map(socket).collect()
}

/// Connects one socket after the other, and fails with the first that cannot connect.
async fn connect_all(sockets: Vec<TcpSocket>, target: SocketAddr) -> io::Result<()> {
    for socket in sockets {
        let outcome = timeout(CONNECT_TIMEOUT, socket.connect(target)).await;
        outcome.map_err(|_| io::ErrorKind::TimedOut)??;
    }
    Ok(())
}

/// Opens `connections` connections to `target` from the address `source` in the probe's network namespace. An outer error means that the
/// probe could not be set up, so nothing was sent. The inner result says whether all connections succeeded.
async fn probe(
    sandbox: &mut Option<Sandbox>,
    subnet: &Subnet,
    source: IpAddr,
    target: SocketAddr,
    connections: u32,
    dns: &mut DnsProbe,
) -> Result<io::Result<()>, NetworkError> {
    let sandbox = match sandbox {
        Some(sandbox) => sandbox,
        None => sandbox.insert(Sandbox::new().await?),
    };
    sandbox.attach().await?;
    let address = Address { device: sandbox.device, address: IpNet::new_assert(source, subnet.pod_cidr.prefix_len()) };
    let (inner, action) = (&sandbox.inner, "configure the probe of the pod network");
    address.add(inner).await.map_err(step(action))?;
    let route = match subnet.gateway {
        IpAddr::V4(gateway) => RouteMessageBuilder::<Ipv4Addr>::new().gateway(gateway).build(),
        IpAddr::V6(gateway) => RouteMessageBuilder::<Ipv6Addr>::new().gateway(gateway).build(),
    };
    let routed = inner.route().add(route).replace().execute().await;
    routed.map_err(step(action))?;
    let sockets = inside(&sandbox.namespace, || sockets(target, connections))?;
    let connecting = connect_all(sockets.map_err(namespace_error)?, target);
    let outcome = if let Some(server) = subnet.cluster_dns {
        let socket = inside(&sandbox.namespace, || std::net::UdpSocket::bind((source, 0)))?;
        let asking = dns.run(socket.map_err(namespace_error)?, SocketAddr::new(server, DNS_PORT));
        // Where both time out, one after the other would delay the report.
        tokio::join!(connecting, asking).0
    } else {
        connecting.await
    };
    // The connection has to be closed while the address is still there.
    sleep(Duration::from_millis(200)).await;
    address.remove(inner).await.map_err(step(action))?;
    Ok(outcome)
}

/// A network namespace, connected to the pod bridge, from which the node checks that a pod can reach the API. It has an IP address only
/// while such a probe runs.
struct Sandbox {
    namespace: File,
    host: Handle,
    inner: Handle,
    /// The interface index of the network device [`INNER_DEVICE`].
    device: u32,
}

impl Sandbox {
    async fn new() -> Result<Sandbox, NetworkError> {
        let (host, action) = (connect()?, "create the probe of the pod network");
        let observed = Observed::read(&host).await?;
        let missing = || step(action)(rtnetlink::Error::RequestFailed);
        let mtu = observed.named(BRIDGE).ok_or_else(missing)?.mtu;
        if let Some(former) = observed.named(DEVICE) {
            // Its namespace is on its way out.
            let _ = host.link().del(former.index).execute().await;
        }
        let namespace = on_thread(|| {
            unshare(CloneFlags::CLONE_NEWNET)?;
            File::open("/proc/thread-self/ns/net")
        })?;
        let peer = LinkUnspec::new_with_name(INNER_DEVICE).setns_by_fd(namespace.as_raw_fd());
        let peer = InfoData::Veth(InfoVeth::Peer(peer.mtu(mtu).build()));
        let link = LinkVeth::new(DEVICE, INNER_DEVICE).set_info_data(peer).mtu(mtu);
        host.link().add(link.build()).execute().await.map_err(step(action))?;
        let inner = inside(&namespace, connect)??;
        let observed = Observed::read(&inner).await?;
        let device = observed.named(INNER_DEVICE).ok_or_else(missing)?.index;
        let up = LinkUnspec::new_with_index(device).up().build();
        inner.link().set(up).execute().await.map_err(step(action))?;
        Ok(Sandbox { namespace, host, inner, device })
    }

    /// Attaches the network interface of the probe's network namespace to the pod bridge, unless it is already attached and up. This also
    /// reattaches it after another program has replaced the bridge.
    async fn attach(&self) -> Result<(), NetworkError> {
        let action = "attach the probe of the pod network";
        let observed = Observed::read(&self.host).await?;
        let links = observed.named(DEVICE).zip(observed.named(BRIDGE));
        let (own, bridge) = links.ok_or_else(|| step(action)(rtnetlink::Error::RequestFailed))?;
        if own.up && own.bridge == Some(bridge.index) {
            return Ok(());
        }
        let change = LinkUnspec::new_with_index(own.index).controller(bridge.index).up();
        self.host.link().set(change.build()).execute().await.map_err(step(action))
    }
}

/// Runs `open` inside a network namespace. Sockets stay in the namespace in which they were opened.
fn inside<T: Send>(namespace: &File, open: impl FnOnce() -> T + Send) -> Result<T, NetworkError> {
    let runtime = tokio::runtime::Handle::current();
    on_thread(|| {
        let _runtime = runtime.enter();
        setns(namespace, CloneFlags::CLONE_NEWNET)?;
        Ok(open())
    })
}

/// Runs `work` on a thread that ends afterwards, so that no other work ever runs in a namespace that it enters.
fn on_thread<T: Send>(work: impl FnOnce() -> io::Result<T> + Send) -> Result<T, NetworkError> {
    let outcome = std::thread::scope(|scope| {
        let thread = std::thread::Builder::new().spawn_scoped(scope, work)?;
        thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    });
    outcome.map_err(namespace_error)
}

fn namespace_error(source: io::Error) -> NetworkError {
    NetworkError::File { action: "cannot use", path: "network namespace".into(), source }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn firewall_that_blocks_one_of_several_masters_is_reported() {
        for masters in [2, 3, 5] {
            // The Service gives each connection to the next master, and the first master is blocked.
            let mut connects = (0..masters).cycle().map(|master| master != 0);
            let mut failures = Failures::default();
            let verdict = (0..FAILURE_THRESHOLD).find_map(|_| {
                let passes = (0..failures.connections()).all(|_| connects.next() == Some(true));
                assert!(!passes, "a probe has missed the blocked one of {masters} masters, which resets the count");
                failures.add(true, Instant::now())
            });
            assert_eq!(verdict, Some(Verdict::PodNetwork));
        }
    }

    #[test]
    fn lasting_failure_of_pods_is_reported_also_if_the_node_cannot_connect_either() {
        for (node_connects, first_reported, expected) in
            [(true, 4, Verdict::PodNetwork), (false, 10, Verdict::Endpoints)]
        {
            let mut failures = Failures::default();
            let start = Instant::now();
            let mut verdicts =
                (0..30).filter_map(|round| Some((round, failures.add(node_connects, start + RETRY * round)?)));
            assert_eq!(verdicts.next(), Some((first_reported, expected)));
        }
    }
}
