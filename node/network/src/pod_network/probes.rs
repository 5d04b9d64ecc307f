//! Uses the network as pods do, from a probe pod, and reports what fails (ADR 0167). Reading the firewall's rules could give a wrong result,
//! so these are real connections. They change nothing.

use std::convert::Infallible;
use std::io;
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::time::Duration;

use cluster_settings::ports::PROBES as PORT;
use futures::future::join_all;
use health::{Check, FIRST_PROBE, Health};
use rtnetlink::Handle;
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};
use tokio_util::task::AbortOnDropHandle;

use super::api_probe::ApiProbe;
use super::dns_probe::DnsProbe;
use super::firewall::{FORWARD, INPUT, advice};
use super::plan::{Plan, nth_address};
use super::probe_leases::Leases;
use super::probe_pod::{DEVICES, ProbePod, namespace_error, socket, try_connection};
use super::traffic_probe::{Target, Traffic, Way};
use super::{NetworkConfig, sysctls};
use crate::agent::{HostPort, NodeAgent, reference};
use crate::config::Config;
use crate::error::NetworkError;
use crate::family::IpFamily;
use crate::kernel::netlink::{Observed, connect};
use crate::probe_directory::ProbeDirectory;
use crate::routes::{Balancing, Published};
use crate::services::Protocol;

const PERIOD: Duration = Duration::from_secs(20);
/// The pause before the first round, and after one with a new failure.
pub(super) const RETRY: Duration = Duration::from_secs(2);
/// The number of failures in a row after which a check fails. One is not enough, because a master or a node may just have died.
pub(super) const FAILURE_THRESHOLD: u32 = 5;
const HTTPS_PORT: u16 = 443;
const DNS_PORT: u16 = 53;

/// The check that fails if this node itself is known not to forward packets.
pub(crate) const FORWARDING: &str = "forwarding";

const FIRST_FIX: &str =
    "wait; if this lasts, let the firewalls between the nodes pass UDP port 8472, or 51820 with WireGuard";
const TRAFFIC_FIXES: &str = "The other nodes need them too. Otherwise, look for routing rules of a VPN (`ip rule`); \
     with plain routes, try `xebec cluster settings --set network-backend=vxlan`";

/// What the probes need from the node.
pub(crate) struct Probes<'a> {
    pub(crate) config: &'a Config,
    pub(crate) network: &'a NetworkConfig,
    pub(crate) health: &'a Health,
    pub(crate) agent: &'a dyn NodeAgent,
    pub(crate) directory: &'a ProbeDirectory,
    /// Tells whether the paths to the other nodes have been probed.
    pub(crate) routes: watch::Receiver<Option<Published>>,
    /// Publishes whether this node is not probed.
    pub(crate) balancing: &'a watch::Sender<Balancing>,
}

/// The probe pod that connects, and the one that accepts. Other nodes and the service proxy know the latter while this lives.
struct Pods<'a> {
    probes: &'a Probes<'a>,
    host: Handle,
    client: ProbePod,
    server: ProbePod,
    _accepting: Vec<AbortOnDropHandle<Infallible>>,
    leases: Leases,
}

struct Checks {
    api: ApiProbe,
    dns: DnsProbe,
    traffic: Traffic,
    forwarding: Check,
}

impl Probes<'_> {
    /// Never returns.
    pub(crate) async fn run(&self) {
        let (Ok(plan), Some(services)) = (Plan::new(self.network), self.network.service_cidrs.first()) else {
            return std::future::pending().await;
        };
        let api = SocketAddr::new(nth_address(*services, 1), HTTPS_PORT);
        let cidrs = &self.network.cluster_cidrs;
        let first = self.health.check(FIRST_PROBE, FIRST_FIX);
        first.pending("the probes of the pod network are pending");
        let mut checks = Checks {
            api: ApiProbe::new(self.health.check("api-from-pods", ""), api),
            dns: DnsProbe::new(
                self.health.check("dns-from-pods", ""),
                &self.config.cluster_domain,
                &advice(INPUT, cidrs),
            ),
            traffic: Traffic::new(&self.config.node_name),
            forwarding: self.health.check(FORWARDING, ""),
        };
        let traffic = self.health.check("pod-traffic", "");
        traffic.pass();
        let traffic_fix = format!("{}. {TRAFFIC_FIXES}", advice(FORWARD, cidrs));
        let (mut pods, mut errors, mut pause) = (None, 0_u32, RETRY);
        loop {
            sleep(pause).await;
            // The other nodes name their probe pods in their answers.
            let knows_paths = self.routes.borrow().as_ref().is_some_and(|routes| routes.is_settled);
            let outcome = self.round(&plan, api.ip(), &mut pods, &mut checks).await;
            let is_unprobed = outcome.is_ok() && pods.is_none();
            self.balancing.send_if_modified(|own| std::mem::replace(&mut own.is_unprobed, is_unprobed) != is_unprobed);
            if outcome.is_err() || is_unprobed {
                pods = None;
                checks.api.pass();
                checks.dns.pass();
                checks.forwarding.pass();
                checks.traffic = Traffic::new(&self.config.node_name);
            }
            errors = if outcome.is_err() { errors.saturating_add(1) } else { 0 };
            match outcome {
                Err(error) if errors >= FAILURE_THRESHOLD => traffic.fail_with_fix(
                    format_args!("the pod network is not being probed: {error}"),
                    "see the checks pod-network and disk",
                ),
                _ => traffic.fail_each(checks.traffic.cause().map(|cause| (cause, &traffic_fix))),
            }
            let is_failing = checks.api.is_failing() || checks.dns.is_failing();
            let has_passed = knows_paths && errors == 0 && !is_failing && !checks.traffic.is_failing();
            if has_passed || self.fails(&["api-from-pods", "dns-from-pods", "pod-traffic"]) {
                first.pass();
            }
            let is_awaited = !first.passes() && self.reaches_master();
            let is_undecided = checks.traffic.is_undecided() || (1..FAILURE_THRESHOLD).contains(&errors);
            pause = if is_failing || is_awaited || is_undecided { RETRY } else { PERIOD };
        }
    }

    fn fails(&self, checks: &[&str]) -> bool {
        self.health.problems().iter().any(|problem| checks.contains(&problem.check.as_str()))
    }

    /// Returns why this node forwards nothing, with the fix. The probes alone miss a closed interface, because they do not arrive on it.
    fn forwarding_problem(&self, observed: &Observed, traffic: &Traffic) -> Option<(String, String)> {
        let own = IpFamily::V4.address(&self.config.node_ips);
        let assigned = observed.addresses.iter().find(|one| Some(one.address.addr()) == own);
        if let Some(link) = assigned.and_then(|assigned| observed.link(assigned.device))
            && IpFamily::V4.cidr(&self.network.pod_cidrs).is_some()
            && sysctls::is_not_forwarding(&link.name)
        {
            let fix =
                format!("run `sysctl net/ipv4/conf/{}/forwarding=1`, and correct what has turned it off", link.name);
            return Some((format!("forwarding is off on {}, so nothing reaches pods through it", link.name), fix));
        }
        let cause = "this node forwards nothing between its pods, so it leaves pool addresses to other nodes";
        traffic.fails_locally().then(|| (cause.to_owned(), "see the check pod-traffic".to_owned()))
    }

    fn reaches_master(&self) -> bool {
        !self.fails(&["api-server"])
    }

    /// Returns the address at which the service proxy leads to the probe pod. No Service gets the first one of a range.
    fn service_address(&self, family: IpFamily) -> Option<IpAddr> {
        let range = family.cidr(&self.network.service_cidrs)?;
        (self.config.service_proxy && !self.config.cluster_dns.is_empty()).then(|| range.network())
    }

    fn local_targets(&self, server: &[IpAddr]) -> Vec<Target> {
        let direct = server.iter().map(|address| Target { way: Way::SameNode, address: *address });
        // Without a master, the proxy may leave the rules of the former agent as they are.
        let translated = server.iter().filter(|_| self.reaches_master());
        let translated = translated.filter_map(|address| self.service_address(IpFamily::of(*address)));
        direct.chain(translated.map(|address| Target { way: Way::Service, address })).collect()
    }

    /// Runs each probe once, unless the node has too few free addresses. An error means that nothing was sent.
    async fn round<'a>(
        &'a self,
        plan: &Plan,
        api: IpAddr,
        pods: &mut Option<Pods<'a>>,
        checks: &mut Checks,
    ) -> Result<(), NetworkError> {
        pods.take_if(|pods| !pods.leases.may_stay());
        if pods.is_none() {
            *pods = Pods::start(self, plan).await?;
        }
        let Some(pods) = pods else { return Ok(()) };
        let observed = Observed::read(&pods.host).await?;
        pods.client.attach(&pods.host, &observed).await?;
        pods.server.attach(&pods.host, &observed).await?;
        let [client, server] = &pods.leases.addresses;
        let targets = checks.traffic.next_round(self.local_targets(server), &self.directory.others.lock());
        let family = IpFamily::of(api);
        let subnet = plan.subnet(family);
        let dns_server = subnet.and_then(|subnet| subnet.cluster_dns);
        let (from_host, from_pod): (Vec<_>, Vec<_>) =
            targets.into_iter().partition(|one| matches!(one.way, Way::HostToNode(_)));
        let open_for =
            |all: &[Target]| all.iter().map(|one| socket((one.address, PORT).into())).collect::<io::Result<Vec<_>>>();
        let open = || {
            let of_dns = family.address(client).map(|source| UdpSocket::bind((source, 0))).transpose()?;
            io::Result::Ok((open_for(&from_pod)?, checks.api.sockets()?, of_dns))
        };
        let (mut sockets, api_sockets, dns_socket) = pods.client.inside(open)?.map_err(namespace_error)?;
        sockets.extend(open_for(&from_host).map_err(namespace_error)?);
        let targets = [from_pod, from_host].concat();
        let connections = targets.iter().zip(sockets);
        let (outcomes, message, ()) = tokio::join!(
            join_all(connections.map(|(target, socket)| try_connection(socket, (target.address, PORT).into()))),
            async { checks.api.run(api_sockets, subnet?, || self.reaches_master()).await },
            async {
                if let Some((socket, server)) = dns_socket.zip(dns_server) {
                    checks.dns.run(socket, SocketAddr::new(server, DNS_PORT)).await;
                }
            },
        );
        for (target, outcome) in targets.into_iter().zip(outcomes) {
            checks.traffic.record(target, outcome.is_ok(), Instant::now());
        }
        checks.forwarding.fail_each(self.forwarding_problem(&observed, &checks.traffic));
        if let Some(message) = message {
            // As in the kubelet's Events, the name stands for the uid.
            let mut node = reference("Node", "", &self.config.node_name, &self.config.node_name);
            node.namespace = None;
            self.agent.record_warning(node, "PodsCannotReachAPI", message);
        }
        Ok(())
    }

    /// Tells other nodes and the service proxy the addresses of the probe pod that accepts connections.
    fn announce(&self, server: &[IpAddr]) {
        *self.directory.own.lock() = server.to_vec();
        let redirects = server.iter().filter_map(|&pod_ip| {
            let host_ip = Some(self.service_address(IpFamily::of(pod_ip))?);
            Some(HostPort { host_ip, host_port: PORT, protocol: Protocol::Tcp, pod_ip, container_port: PORT })
        });
        self.agent.set_redirects("probe pod", redirects.collect());
    }
}

impl<'a> Pods<'a> {
    async fn start(probes: &'a Probes<'a>, plan: &Plan) -> Result<Option<Pods<'a>>, NetworkError> {
        let NetworkConfig { agent_dir, pod_cidrs, .. } = probes.network;
        let failed =
            |source| NetworkError::File { action: "cannot lease addresses in", path: agent_dir.clone(), source };
        let Some(leases) = Leases::take(agent_dir, pod_cidrs).map_err(failed)? else {
            return Ok(None);
        };
        let host = connect()?;
        let client = ProbePod::new(&host, DEVICES[0], plan, &leases.addresses[0]).await?;
        let server = ProbePod::new(&host, DEVICES[1], plan, &leases.addresses[1]).await?;
        let listen = |address: &IpAddr| {
            let socket = socket((*address, PORT).into())?;
            socket.bind((*address, PORT).into())?;
            socket.listen(1024)
        };
        let listeners = server.inside(|| leases.addresses[1].iter().map(listen).collect::<io::Result<Vec<_>>>())?;
        let tasks = listeners.map_err(namespace_error)?.into_iter().map(|listener| tokio::spawn(accept(listener)));
        probes.announce(&leases.addresses[1]);
        Ok(Some(Pods { probes, host, client, server, _accepting: tasks.map(AbortOnDropHandle::new).collect(), leases }))
    }
}

impl Drop for Pods<'_> {
    fn drop(&mut self) {
        self.probes.announce(&[]);
    }
}

/// Closes each connection at once: the handshake has shown that packets pass both ways.
async fn accept(listener: TcpListener) -> Infallible {
    loop {
        if net_util::accept::tcp(&listener).await.is_err() {
            sleep(RETRY).await;
        }
    }
}
