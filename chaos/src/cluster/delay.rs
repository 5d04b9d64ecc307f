//! Delays the packets between members without netem, which many kernels lack. Two members that are apart route to each other
//! through a pair of TUN devices, and a thread holds each packet back. Clients and nodes stay close to every member.

use std::collections::VecDeque;
use std::collections::btree_map::Entry;
use std::fs::File;
use std::io::{Read, Write};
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

use super::{Cluster, Network};
use crate::random::Random;

const TUN: &str = "/dev/net/tun";
/// What the fault `delay` adds to the round trip.
const FAULT_ROUND_TRIP: Duration = Duration::from_millis(200);
/// Each packet's delay differs from the mean by up to this much.
const JITTER_PERCENT: u64 = 10;
/// Packets in flight in one direction. The kernel drops further ones, as a router does.
const MAX_PACKETS: usize = 10_000;
const MTU: usize = 1500;

/// Whether this machine can delay packets.
pub fn can_delay() -> bool {
    File::open(TUN).is_ok()
}

impl Cluster {
    /// Gives all members the round trip of the setting, and the `delayed` ones a longer one.
    pub fn set_round_trips(&mut self, delayed: &[usize]) -> Result<()> {
        for a in 0..self.members.len() {
            for b in 0..a {
                let is_delayed = delayed.contains(&a) || delayed.contains(&b);
                let round_trip = self.setting.round_trip + FAULT_ROUND_TRIP * is_delayed.into();
                match self.delayed_links.entry([a, b]) {
                    Entry::Vacant(_) if round_trip.is_zero() => {}
                    Entry::Occupied(link) if round_trip.is_zero() => drop(link.remove()),
                    Entry::Occupied(link) => link.get().round_trip.send(round_trip)?,
                    Entry::Vacant(link) => {
                        link.insert(DelayedLink::new(&self.network, [a, b], round_trip)?);
                    }
                }
            }
        }
        Ok(())
    }
}

/// The path between two hosts. Dropping it removes its devices, and with them their routes.
pub struct DelayedLink {
    round_trip: watch::Sender<Duration>,
    stop: CancellationToken,
    thread: Option<JoinHandle<()>>,
}

impl DelayedLink {
    fn new(network: &Network, [a, b]: [usize; 2], round_trip: Duration) -> Result<Self> {
        let (a, b) = (divert(network, a, b)?, divert(network, b, a)?);
        let (round_trip, current) = watch::channel(round_trip);
        let stop = CancellationToken::new();
        let relay = stop.clone().run_until_cancelled_owned(async move {
            let (a, b) = (register(a)?, register(b)?);
            tokio::try_join!(forward(&a, &b, &current), forward(&b, &a, &current))
        });
        // The run's own thread blocks on commands, which would add to the delay.
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()?;
        let thread = std::thread::spawn(move || {
            if let Some(Err(error)) = runtime.block_on(relay) {
                eprintln!("packets are no longer delayed: {error}");
            }
        });
        Ok(Self {
            round_trip,
            stop,
            thread: Some(thread),
        })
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

/// Routes what `host` sends to `peer` into a new TUN device.
fn divert(network: &Network, host: usize, peer: usize) -> Result<File> {
    ensure!(can_delay(), "delaying packets needs {TUN}");
    let namespace = network.namespace(host);
    let namespace = namespace.context("delaying packets needs network namespaces (root)")?;
    let name = format!("delay{peer}");
    let opened = std::thread::scope(|scope| scope.spawn(|| open_tun(&namespace, &name)).join());
    let device = opened.map_err(|_| anyhow!("opening {TUN} panicked"))??;
    let (from, to) = (network.address(host), network.address(peer));
    network.ip(host, &format!("link set {name} mtu {MTU} up"))?;
    network.ip(host, &format!("route add {to} dev {name} src {from}"))?;
    Ok(device)
}

/// Leaves the calling thread in the namespace.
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
