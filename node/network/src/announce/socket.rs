//! Packet sockets. Each can send on any interface, and receives the frames of one EtherType from all interfaces.

use std::io;
use std::net::{Ipv6Addr, UdpSocket};
use std::os::fd::{AsRawFd, OwnedFd};

use nix::sys::socket::{
    AddressFamily, LinkAddr, MsgFlags, SockFlag, SockType, SockaddrLike, bind, recvfrom, sendto, socket,
};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

use super::packets::{self, Mac, Packet};

/// The maximum number of queued packets that are read in one call, which is more than a socket's buffer holds.
const MAX_WAITING: usize = 1024;

/// A packet that has come in.
pub(super) struct Received {
    pub(super) link: u32,
    pub(super) from: Mac,
    pub(super) payload: Vec<u8>,
}

pub(super) struct PacketSocket(AsyncFd<OwnedFd>);

impl PacketSocket {
    /// Opens a packet socket for one EtherType. For IPv6 it receives only neighbour solicitations and advertisements.
    #[expect(unsafe_code, reason = "`tokio` registers a descriptor in no other way")]
    pub(super) fn open(ether_type: u16) -> io::Result<PacketSocket> {
        let socket = datagram_socket(AddressFamily::Packet)?;
        if ether_type == packets::IPV6 {
            accept_only_ndp(&socket)?;
        }
        bind(socket.as_raw_fd(), &link_address(0, ether_type, [0; 6]))?;
        // SAFETY: an `OwnedFd` keeps its descriptor open, and nothing here replaces it.
        let registered = unsafe { AsyncFd::register_with_interest(socket, Interest::READABLE) };
        Ok(PacketSocket(registered?))
    }

    /// Waits for the next packet. Cancel safe.
    pub(super) async fn receive(&self) -> io::Result<Received> {
        self.0.async_io(Interest::READABLE, |_| self.read()).await
    }

    /// Returns the packets that are already queued, up to a limit so that a flood cannot block the caller.
    pub(super) fn waiting(&self) -> Vec<Received> {
        std::iter::from_fn(|| self.read().ok()).take(MAX_WAITING).collect()
    }

    fn read(&self) -> io::Result<Received> {
        let mut buffer = [0; 1500];
        loop {
            let (length, sender) = recvfrom::<LinkAddr>(self.0.as_raw_fd(), &mut buffer)?;
            // The others are for another host, or of a VLAN that this machine is not in.
            if let Some(sender) = sender.filter(|s| s.pkttype() <= libc::PACKET_MULTICAST)
                && let Some(from) = sender.addr()
            {
                return Ok(Received { link: sender.ifindex() as u32, from, payload: buffer[..length].to_vec() });
            }
        }
    }

    /// Sends a packet on a link. A send error is treated as packet loss, since all packets are repeated.
    pub(super) fn send(&self, link: u32, packet: &Packet) {
        let to = link_address(link, packet.ether_type, packet.to);
        if let Err(error) = sendto(self.0.as_raw_fd(), &packet.payload, &to, MsgFlags::empty()) {
            tracing::debug!(%error, link, "failed to send a packet");
        }
    }
}

fn datagram_socket(family: AddressFamily) -> nix::Result<OwnedFd> {
    let flags = SockFlag::SOCK_CLOEXEC | SockFlag::SOCK_NONBLOCK;
    socket(family, SockType::Datagram, flags, None)
}

#[expect(unsafe_code, reason = "`nix` has no constructor for it")]
fn link_address(link: u32, ether_type: u16, [a, b, c, d, e, f]: Mac) -> LinkAddr {
    let address = libc::sockaddr_ll {
        sll_family: libc::AF_PACKET as u16,
        sll_protocol: ether_type.to_be(),
        sll_ifindex: link as i32,
        sll_hatype: 0,
        sll_pkttype: 0,
        sll_halen: 6,
        sll_addr: [a, b, c, d, e, f, 0, 0],
    };
    // SAFETY: it points to a whole `sockaddr_ll`, which is copied.
    let address = unsafe { LinkAddr::from_raw((&raw const address).cast(), None) };
    address.expect("the family is AF_PACKET")
}

/// Attaches a filter that passes only NDP packets to the socket, so that all other IPv6 traffic stays in the kernel.
#[expect(unsafe_code, reason = "`nix` does not attach socket filters")]
fn accept_only_ndp(socket: &OwnedFd) -> io::Result<()> {
    let instruction = |code: u32, jf: u8, k: u32| libc::sock_filter { code: code as u16, jt: 0, jf, k };
    let load = |offset| instruction(libc::BPF_LD | libc::BPF_B | libc::BPF_ABS, 0, offset);
    let skip_unless = |byte: u8, n| instruction(libc::BPF_JMP | libc::BPF_JEQ, n, byte.into());
    let mut filter = [
        load(6),
        skip_unless(packets::ICMPV6, 4),
        load(40),
        libc::sock_filter { jt: 1, ..skip_unless(packets::NEIGHBOUR_ADVERTISEMENT, 0) },
        skip_unless(packets::NEIGHBOUR_SOLICITATION, 1),
        instruction(libc::BPF_RET, 0, u32::MAX),
        instruction(libc::BPF_RET, 0, 0),
    ];
    let program = libc::sock_fprog { len: filter.len() as u16, filter: filter.as_mut_ptr() };
    let (value, size) = ((&raw const program).cast(), size_of_val(&program) as u32);
    let (socket, option) = (socket.as_raw_fd(), libc::SO_ATTACH_FILTER);
    // SAFETY: the kernel copies the program and its instructions, which outlive the call.
    match unsafe { libc::setsockopt(socket, libc::SOL_SOCKET, option, value, size) } {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}

/// Joins the solicited-node multicast group of `address`, so that switches and the network card deliver its solicitations while the
/// returned socket is open. The socket has no port.
pub(super) fn join_solicited_node_group(address: Ipv6Addr, link: u32) -> io::Result<UdpSocket> {
    let socket = UdpSocket::from(datagram_socket(AddressFamily::Inet6)?);
    socket.join_multicast_v6(&packets::solicited_node_group(address), link)?;
    Ok(socket)
}
