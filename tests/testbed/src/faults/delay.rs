//! Delays the packets between test hosts without using netem, which many kernels lack. Two hosts with a delay between them route their
//! packets to each other through a pair of TUN devices, and a thread holds each packet back.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, VecDeque};
use std::fs::File;
use std::io::{Read, Write};
use std::net::Ipv4Addr;
use std::os::fd::AsRawFd;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::thread::JoinHandle;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, ensure};
use nix::errno::Errno;
use nix::libc;
use nix::sched::{CloneFlags, setns};
use tokio::io::{Interest, unix::AsyncFd};
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};
use tokio_util::sync::CancellationToken;

use crate::host::Host;
use crate::random::Random;

const TUN: &str = "/dev/net/tun";
/// The maximum deviation of a packet's delay from the mean, in percent.
const JITTER_PERCENT: u64 = 10;
/// The maximum number of packets in flight in one direction. The kernel drops further ones, as a router does.
const MAX_PACKETS: usize = 10_000;
const MTU: usize = 1500;

/// Whether this machine can delay packets.
pub fn can_delay() -> bool {
    File::open(TUN).is_ok()
}

/// The delayed network paths between hosts. The delays end when this value is dropped.
#[derive(Default)]
pub struct Delays(BTreeMap<[Ipv4Addr; 2], DelayedLink>);

impl Delays {
    /// Sets the round-trip time between each pair of `hosts` to what `round_trip` returns for their indexes. Zero removes the delay.
    pub fn set(&mut self, hosts: &[&Host], round_trip: impl Fn(usize, usize) -> Duration) -> Result<()> {
        for a in 0..hosts.len() {
            for b in 0..a {
                let (ends, round_trip) = ([hosts[a], hosts[b]], round_trip(a, b));
                match self.0.entry(ends.map(|host| host.address)) {
                    Entry::Vacant(_) if round_trip.is_zero() => {}
                    Entry::Occupied(link) if round_trip.is_zero() => drop(link.remove()),
                    Entry::Occupied(link) => link.get().round_trip.send(round_trip)?,
                    Entry::Vacant(link) => {
                        link.insert(DelayedLink::new(ends, round_trip)?);
                    }
                }
            }
        }
        Ok(())
    }
}

/// A link between two hosts that delays their packets. Dropping it removes its network devices, and with them their routes.
struct DelayedLink {
    round_trip: watch::Sender<Duration>,
    stop: CancellationToken,
    thread: Option<JoinHandle<()>>,
}

impl DelayedLink {
    fn new([a, b]: [&Host; 2], round_trip: Duration) -> Result<Self> {
        let (a, b) = (divert(a, b)?, divert(b, a)?);
        let (round_trip, current) = watch::channel(round_trip);
        let stop = CancellationToken::new();
        let relay = stop.clone().run_until_cancelled_owned(async move {
            let (a, b) = (register(a)?, register(b)?);
            tokio::try_join!(forward(&a, &b, &current), forward(&b, &a, &current))
        });
        // The caller's thread blocks on commands, which would add to the delay.
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let thread = std::thread::spawn(move || {
            if let Some(Err(error)) = runtime.block_on(relay) {
                eprintln!("packets are no longer delayed: {error}");
            }
        });
        Ok(Self { round_trip, stop, thread: Some(thread) })
    }
}

impl Drop for DelayedLink {
    fn drop(&mut self) {
        self.stop.cancel();
        drop(self.thread.take().map(JoinHandle::join));
    }
}

#[expect(unsafe_code, reason = "tokio has no safe way to poll a device")]
fn register(device: File) -> std::io::Result<AsyncFd<File>> {
    // SAFETY: a `File` keeps its descriptor open, and nothing here replaces it.
    Ok(unsafe { AsyncFd::register(device) }?)
}

async fn forward(
    from: &AsyncFd<File>,
    to: &AsyncFd<File>,
    round_trip: &watch::Receiver<Duration>,
) -> std::io::Result<()> {
    let mut in_flight = VecDeque::<(Instant, Vec<u8>)>::new();
    let (mut random, mut buffer) = (Random::new(0), [0; MTU]);
    loop {
        let due = in_flight.front().map(|(due, _)| *due);
        tokio::select! {
            read = from.async_io(Interest::READABLE, |mut file| file.read(&mut buffer)), if in_flight.len() < MAX_PACKETS => {
                let percent = random.between(100 - JITTER_PERCENT, 100 + JITTER_PERCENT);
                let one_way = round_trip.borrow().mul_f64(percent as f64 / 200.0);
                in_flight.push_back((Instant::now() + one_way, buffer[..read?].to_vec()));
            }
            () = sleep_until(due.unwrap_or_else(Instant::now)), if due.is_some() => {
                if let Some((_, packet)) = in_flight.pop_front() {
                    to.get_ref().write_all(&packet)?;
                }
            }
        }
    }
}

/// Creates a TUN device on `host`, and routes the packets that `host` sends to `peer` into it. Returns the device, from which those packets
/// can be read.
fn divert(host: &Host, peer: &Host) -> Result<File> {
    ensure!(can_delay(), "delaying packets needs {TUN}");
    let namespace = host.namespace();
    let namespace = namespace.context("delaying packets needs network namespaces (root)")?;
    let name = format!("delay{}", peer.address.octets()[3]);
    let opened = std::thread::scope(|scope| scope.spawn(|| open_tun(&namespace, &name)).join());
    let device = opened.map_err(|_| anyhow!("opening {TUN} panicked"))??;
    let (from, to) = (host.address, peer.address);
    host.ip(&format!("link set {name} mtu {MTU} up"))?;
    host.ip(&format!("route add {to} dev {name} src {from}"))?;
    Ok(device)
}

/// Opens a TUN device in the network namespace. The calling thread stays in that namespace.
#[expect(unsafe_code, reason = "a TUN device is created by an ioctl")]
fn open_tun(namespace: &Path, name: &str) -> Result<File> {
    setns(File::open(namespace)?, CloneFlags::CLONE_NEWNET)?;
    let mut options = File::options();
    options.read(true).write(true);
    let file = options.custom_flags(libc::O_NONBLOCK).open(TUN)?;
    let mut request = [0_u8; size_of::<libc::ifreq>()];
    let flags = libc::c_short::try_from(libc::IFF_TUN | libc::IFF_NO_PI)?;
    request[..name.len()].copy_from_slice(name.as_bytes());
    request[libc::IFNAMSIZ..][..2].copy_from_slice(&flags.to_ne_bytes());
    // SAFETY: the kernel copies one `ifreq` from and to `request`, which has that size.
    let result = unsafe { libc::ioctl(file.as_raw_fd(), libc::TUNSETIFF, request.as_mut_ptr()) };
    Errno::result(result).context("failed to create a TUN device")?;
    Ok(file)
}
