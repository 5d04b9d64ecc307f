//! Observes which machines hold the masters' virtual IP address and a load balancer's address. It sends ARP requests, as any host on the
//! link would.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::os::fd::{AsRawFd, OwnedFd};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use hyper::Method;
use nix::libc;
use nix::sys::socket::{
    AddressFamily, LinkAddr, MsgFlags, SockFlag, SockType, SockaddrLike, bind, recv, sendto, socket,
};
use serde_json::json;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use crate::cluster::{Api, Cluster, NEIGHBOUR_MAC};
use crate::history::Holders;

/// The name of the test's LoadBalancer Service. It is also the `app` label of the pods that the Service selects.
pub const SERVICE: &str = "announced";
const ROUND: Duration = Duration::from_millis(200);
/// The time after the last fault within which the masters' virtual IP and the load balancer's address must each be held by some machine
/// again.
const SETTLE_LIMIT: Duration = Duration::from_secs(30);
/// The fixed start of an ARP packet: the types Ethernet and IPv4, the lengths of their addresses, and the first byte of the operation.
const ARP_HEADER: [u8; 7] = [0, 1, 8, 0, 6, 4, 0];

/// A background task that probes the announced addresses with ARP until it is stopped.
pub struct Observer {
    stop: CancellationToken,
    task: JoinHandle<Result<Vec<Holders>>>,
}

impl Observer {
    /// Starts the observer, or returns `None` if the cluster announces no addresses. If the cluster has nodes, this also creates a Service
    /// of type LoadBalancer.
    pub async fn start(cluster: &Cluster) -> Result<Option<Self>> {
        let Some(bridge) = cluster.network.bridge().filter(|_| cluster.announces) else {
            return Ok(None);
        };
        let mut addresses = vec![cluster.network.api_vip()];
        if !cluster.agents.is_empty() {
            create_service(&mut cluster.api(0)?).await?;
            addresses.push(cluster.network.pool_address());
        }
        let (arp, stop) = (Arp::open(bridge)?, CancellationToken::new());
        let task = tokio::spawn(observe(arp, addresses, stop.clone()));
        Ok(Some(Self { stop, task }))
    }

    pub async fn end(self) -> Result<Vec<Holders>> {
        self.stop.cancel();
        self.task.await?
    }
}

pub async fn create_service(api: &mut Api) -> Result<()> {
    let service = json!({
        "apiVersion": "v1", "kind": "Service", "metadata": {"name": SERVICE},
        "spec": {"type": "LoadBalancer", "selector": {"app": SERVICE}, "ports": [{"port": 80, "targetPort": 8080}]},
    });
    let path = "/api/v1/namespaces/kube-public/services";
    let body = service.to_string();
    let (status, said) = api.call(Method::POST, path, &body, SETTLE_LIMIT).await?;
    ensure!(status == 201, "{}", String::from_utf8_lossy(&said));
    Ok(())
}

async fn observe(arp: Arp, all: Vec<Ipv4Addr>, stop: CancellationToken) -> Result<Vec<Holders>> {
    let (start, mut rounds, mut stopped) = (Instant::now(), Vec::new(), None);
    loop {
        let at = start.elapsed();
        all.iter().try_for_each(|address| arp.ask(*address))?;
        sleep(ROUND).await;
        let mut replies = arp.replies();
        let is_settled = all.iter().all(|address| replies.contains_key(address));
        rounds.extend(all.iter().map(|address| Holders {
            at,
            address: *address,
            macs: replies.remove(address).unwrap_or_default(),
        }));
        if stop.is_cancelled() && (is_settled || at - *stopped.get_or_insert(at) > SETTLE_LIMIT) {
            return Ok(rounds);
        }
    }
}

/// A socket for ARP packets on the test network's bridge.
struct Arp {
    socket: OwnedFd,
    broadcast: LinkAddr,
    mac: [u8; 6],
}

impl Arp {
    #[expect(unsafe_code, reason = "`nix` has no constructor for a `LinkAddr`")]
    fn open(bridge: &str) -> Result<Self> {
        let mut all = nix::ifaddrs::getifaddrs()?.filter(|one| one.interface_name == bridge);
        let own = all.find_map(|one| one.address?.as_link_addr().copied());
        let own = own.context("the bridge is gone")?;
        let broadcast =
            libc::sockaddr_ll { sll_protocol: (libc::ETH_P_ARP as u16).to_be(), sll_addr: [0xff; 8], ..*own.as_ref() };
        // SAFETY: it points to a whole `sockaddr_ll`, which is copied.
        let broadcast = unsafe { LinkAddr::from_raw((&raw const broadcast).cast(), None) };
        let broadcast = broadcast.context("a link's address")?;
        let flags = SockFlag::SOCK_CLOEXEC | SockFlag::SOCK_NONBLOCK;
        let socket = socket(AddressFamily::Packet, SockType::Datagram, flags, None)?;
        bind(socket.as_raw_fd(), &broadcast)?;
        let mac = own.addr().context("the bridge has no MAC address")?;
        Ok(Self { socket, broadcast, mac })
    }

    /// Sends an ARP probe (RFC 5227) for the address. A probe has no sender address, so it changes no ARP cache.
    fn ask(&self, address: Ipv4Addr) -> Result<()> {
        let parts: [&[u8]; 5] = [&ARP_HEADER, &[1], &self.mac, &[0; 10], &address.octets()];
        let (socket, flags) = (self.socket.as_raw_fd(), MsgFlags::empty());
        sendto(socket, &parts.concat(), &self.broadcast, flags)?;
        Ok(())
    }

    /// Returns, for each IP address, the MAC addresses that have sent an ARP reply for it since the last call.
    fn replies(&self) -> BTreeMap<Ipv4Addr, BTreeSet<String>> {
        let (mut replies, mut packet) = (BTreeMap::<_, BTreeSet<_>>::new(), [0; 28]);
        while recv(self.socket.as_raw_fd(), &mut packet, MsgFlags::empty()).is_ok() {
            if packet.starts_with(&ARP_HEADER) && packet[7] == 2 {
                let address = Ipv4Addr::new(packet[14], packet[15], packet[16], packet[17]);
                let mac: Vec<_> = packet[8..14].iter().map(|b| format!("{b:02x}")).collect();
                let mac = mac.join(":");
                // The probe tells whether another cluster does harm.
                if mac != NEIGHBOUR_MAC {
                    replies.entry(address).or_default().insert(mac);
                }
            }
        }
        replies
    }
}
