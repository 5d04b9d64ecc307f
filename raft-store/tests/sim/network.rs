//! The simulated TCP network between members. The bytes of one connection keep their order, but are delayed, are held up by partitions, and
//! are lost when the connection breaks.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use bytes::Bytes;
use raft_store::{PeerListener, PeerNetwork, PeerStream};
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::mpsc;

pub const MILLI: u64 = 1_000_000;
/// The maximum number of bytes that one direction of a simulated connection buffers.
const PIPE_BYTES: usize = 256 * 1024;
const PACKET_BYTES: usize = 1_460;

/// One direction of a connection.
struct Pipe {
    from: usize,
    to: usize,
    /// The chunks in transit, each with its arrival time.
    pieces: VecDeque<(u64, Bytes)>,
    bytes: usize,
    /// The arrival time of the last chunk that was written to this simulated connection. No later chunk may arrive before it, so the bytes
    /// stay in order.
    last: u64,
    /// The time at which a simulated slow link will have finished transmitting everything that has been written to this connection.
    sent: u64,
    /// The time at which the end of the stream arrives, once it is closed.
    closed: Option<u64>,
    reset: bool,
    /// Whether one end of this simulated connection has vanished without closing it.
    dead: bool,
    reader: Option<Waker>,
    writer: Option<Waker>,
}

/// The parameters that degrade the simulated network.
#[derive(Clone, Copy, Debug)]
pub struct Quality {
    pub latency_micros: (u64, u64),
    /// How often connections are reset: one in this many writes resets its connection.
    pub reset_ratio: u32,
}

impl Quality {
    pub const GOOD: Self = Self { latency_micros: (50, 2_000), reset_ratio: 20_000 };
}

struct Listening {
    host: usize,
    accept: mpsc::UnboundedSender<Box<dyn PeerStream>>,
}

pub struct State {
    /// Nanoseconds since the simulation began.
    pub now: u64,
    random: StdRng,
    pub quality: Quality,
    /// The ordered pairs of hosts between which no traffic gets through.
    pub blocked: BTreeSet<(usize, usize)>,
    /// The ordered pairs of hosts between which a firewall refuses new connections.
    pub refused: BTreeSet<(usize, usize)>,
    /// The ordered pairs of hosts between which large packets are lost, as with a wrong MTU. A connection is stuck from its first one on.
    pub loses_large: BTreeSet<(usize, usize)>,
    /// The round-trip time in nanoseconds to each simulated host that is far from all others, by the host's index.
    pub distant: BTreeMap<usize, u64>,
    /// The host, if any, whose link is throttled to 1 Mbit/s with 2 % packet loss.
    pub throttled: Option<usize>,
    listening: BTreeMap<String, Listening>,
    pipes: BTreeMap<u64, Pipe>,
    next_pipe: u64,
    /// Whether a simulated host is losing power right now. Its connections then vanish without their peers seeing them close.
    pub silent: bool,
    /// The hosts at which network events have arrived.
    poked: BTreeSet<usize>,
    /// A digest of everything that the network has delivered.
    pub trace: u64,
}

impl State {
    fn round_trip(&self, from: usize, to: usize) -> u64 {
        let longer = self.distant.get(&from).max(self.distant.get(&to));
        longer.filter(|_| from != to).copied().unwrap_or(0)
    }

    fn is_throttled(&self, id: u64) -> bool {
        self.pipes.get(&id).zip(self.throttled).is_some_and(|(pipe, host)| pipe.from == host || pipe.to == host)
    }

    fn arrival(&mut self, id: u64, bytes: usize) -> u64 {
        let (least, most) = self.quality.latency_micros;
        let round_trip = self.round_trip(self.pipes[&id].from, self.pipes[&id].to);
        let mut delay = self.random.random_range(least..=most) * 1_000 + round_trip / 2;
        let is_throttled = self.is_throttled(id);
        let pipe = self.pipes.get_mut(&id).expect("a stream's pipes exist");
        pipe.sent = pipe.sent.max(self.now);
        if bytes > PACKET_BYTES && self.loses_large.contains(&(pipe.from, pipe.to)) {
            pipe.last = u64::MAX;
        }
        if is_throttled {
            pipe.sent += bytes as u64 * 8_000;
            // TCP sends a lost packet again after its timeout, and what follows waits for it.
            while self.random.random_ratio(1, 50) {
                delay += round_trip + 200 * MILLI;
            }
        }
        pipe.last = pipe.last.max(pipe.sent + delay);
        pipe.last
    }

    fn pipe(&mut self, from: usize, to: usize) -> u64 {
        self.next_pipe += 1;
        let pipe = Pipe {
            from,
            to,
            pieces: VecDeque::new(),
            bytes: 0,
            last: self.now,
            sent: self.now,
            closed: None,
            reset: false,
            dead: false,
            reader: None,
            writer: None,
        };
        self.pipes.insert(self.next_pipe, pipe);
        self.next_pipe
    }

    fn note(&mut self, what: &[u64]) {
        for word in what {
            self.trace = (self.trace.rotate_left(5) ^ word).wrapping_mul(0x517c_c1b7_2722_0a95);
        }
    }
}

impl Pipe {
    fn break_now(&mut self, wakers: &mut Vec<Waker>, poked: &mut BTreeSet<usize>) {
        poked.extend([self.from, self.to]);
        self.reset = true;
        self.pieces.clear();
        wakers.extend(self.reader.take());
        wakers.extend(self.writer.take());
    }
}

/// The simulated network between all hosts.
#[derive(Clone)]
pub struct Net(Arc<Mutex<State>>);

impl Net {
    pub fn new(seed: u64) -> Self {
        Self(Arc::new(Mutex::new(State {
            now: 0,
            random: StdRng::seed_from_u64(seed),
            quality: Quality::GOOD,
            blocked: BTreeSet::new(),
            refused: BTreeSet::new(),
            loses_large: BTreeSet::new(),
            distant: BTreeMap::new(),
            throttled: None,
            listening: BTreeMap::new(),
            pipes: BTreeMap::new(),
            next_pipe: 0,
            silent: false,
            poked: BTreeSet::new(),
            trace: 0,
        })))
    }

    pub fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().expect("nobody panicked with it")
    }

    pub fn now(&self) -> u64 {
        self.lock().now
    }

    pub fn note(&self, what: &[u64]) {
        self.lock().note(what);
    }

    /// Advances the network's time, and wakes the tasks for which data has arrived.
    pub fn advance(&self, nanos: u64) {
        let mut state = self.lock();
        state.now += nanos;
        let State { now, blocked, pipes, poked, .. } = &mut *state;
        let mut wakers = Vec::new();
        for pipe in pipes.values_mut() {
            let arrived = pipe.pieces.front().map(|(at, _)| *at).or(pipe.closed);
            if arrived.is_some_and(|at| at <= *now) && !blocked.contains(&(pipe.from, pipe.to)) {
                wakers.extend(pipe.reader.take());
                poked.insert(pipe.to);
            }
        }
        drop(state);
        wakers.into_iter().for_each(Waker::wake);
    }

    /// Returns the hosts at which network events have arrived since the last call.
    pub fn take_poked(&self) -> BTreeSet<usize> {
        std::mem::take(&mut self.lock().poked)
    }

    /// Resets the connections between the pairs of hosts for which `of` holds, in a way that both ends notice.
    pub fn reset(&self, of: impl Fn(usize, usize) -> bool) {
        let mut state = self.lock();
        let State { pipes, poked, .. } = &mut *state;
        let mut wakers = Vec::new();
        for pipe in pipes.values_mut() {
            if of(pipe.from, pipe.to) {
                pipe.break_now(&mut wakers, poked);
            }
        }
        drop(state);
        wakers.into_iter().for_each(Waker::wake);
    }

    /// Ends the loss of large packets, and resets the connections that it may have stuck.
    pub fn carry_large_packets(&self) {
        let lossy = std::mem::take(&mut self.lock().loses_large);
        self.reset(|from, to| lossy.contains(&(from, to)) || lossy.contains(&(to, from)));
    }

    /// Heals all network partitions. If `keep` is set, the data that a partition held up is delivered late. Otherwise the connections
    /// across the partitions are reset.
    pub fn heal(&self, keep: bool) {
        self.carry_large_packets();
        let blocked = std::mem::take(&mut self.lock().blocked);
        if !keep {
            self.reset(|from, to| blocked.contains(&(from, to)) || blocked.contains(&(to, from)));
        }
    }

    pub fn of_host(&self, host: usize) -> Arc<dyn PeerNetwork> {
        Arc::new(HostNet { net: self.clone(), host })
    }
}

/// One host's handle to the simulated network. It implements `PeerNetwork` for the member on that host.
struct HostNet {
    net: Net,
    host: usize,
}

#[async_trait::async_trait]
impl PeerNetwork for HostNet {
    async fn dial(&self, url: &str) -> io::Result<Box<dyn PeerStream>> {
        let micros = {
            let mut state = self.net.lock();
            let (least, most) = state.quality.latency_micros;
            let there = state.listening.get(url).map_or(self.host, |listening| listening.host);
            // The handshakes of TCP and TLS.
            state.random.random_range(least..=most) * 2 + 2 * state.round_trip(self.host, there) / 1_000
        };
        tokio::time::sleep(Duration::from_micros(micros)).await;
        let (stream, blocked) = {
            let mut state = self.net.lock();
            let Some(listening) = state.listening.get(url) else {
                return Err(io::ErrorKind::ConnectionRefused.into());
            };
            let (there, accept) = (listening.host, listening.accept.clone());
            if state.refused.contains(&(self.host, there)) {
                return Err(io::ErrorKind::ConnectionRefused.into());
            }
            let blocked = state.blocked.contains(&(self.host, there)) || state.blocked.contains(&(there, self.host));
            if blocked {
                (None, true)
            } else {
                state.poked.insert(there);
                let (out, back) = (state.pipe(self.host, there), state.pipe(there, self.host));
                let end = |read, write| Stream { net: self.net.clone(), read, write };
                drop(state);
                let accepted = accept.send(Box::new(end(out, back)));
                accepted.map_err(|_| io::Error::from(io::ErrorKind::ConnectionRefused))?;
                (Some(end(back, out)), false)
            }
        };
        if blocked {
            // Nobody answers.
            std::future::pending::<()>().await;
        }
        Ok(Box::new(stream.expect("it is not blocked")))
    }

    async fn listen(&self, url: &str) -> io::Result<Box<dyn PeerListener>> {
        let (accept, accepted) = mpsc::unbounded_channel();
        let listening = Listening { host: self.host, accept };
        self.net.lock().listening.insert(url.to_owned(), listening);
        Ok(Box::new(Listener { accepted, net: self.net.clone(), url: url.to_owned() }))
    }
}

struct Listener {
    accepted: mpsc::UnboundedReceiver<Box<dyn PeerStream>>,
    net: Net,
    url: String,
}

#[async_trait::async_trait]
impl PeerListener for Listener {
    async fn accept(&mut self) -> io::Result<Box<dyn PeerStream>> {
        Ok(self.accepted.recv().await.expect("the network goes on"))
    }
}

impl Drop for Listener {
    fn drop(&mut self) {
        self.net.lock().listening.remove(&self.url);
    }
}

/// One end of a connection.
struct Stream {
    net: Net,
    read: u64,
    write: u64,
}

impl AsyncRead for Stream {
    fn poll_read(self: Pin<&mut Self>, context: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let mut state = self.net.lock();
        let State { now, blocked, pipes, poked, .. } = &mut *state;
        let Some(pipe) = pipes.get_mut(&self.read) else {
            return Poll::Ready(Err(io::ErrorKind::ConnectionReset.into()));
        };
        if pipe.reset {
            return Poll::Ready(Err(io::ErrorKind::ConnectionReset.into()));
        }
        let passes = !blocked.contains(&(pipe.from, pipe.to));
        match pipe.pieces.front_mut() {
            Some((at, piece)) if *at <= *now && passes => {
                let len = piece.len().min(buffer.remaining());
                buffer.put_slice(&piece.split_to(len));
                if piece.is_empty() {
                    pipe.pieces.pop_front();
                }
                pipe.bytes -= len;
                let writer = pipe.writer.take();
                if writer.is_some() {
                    poked.insert(pipe.from);
                }
                let what = [*now, self.read, len as u64];
                state.note(&what);
                drop(state);
                writer.into_iter().for_each(Waker::wake);
                Poll::Ready(Ok(()))
            }
            None if pipe.closed.is_some_and(|at| at <= *now) && passes => Poll::Ready(Ok(())),
            _ => {
                pipe.reader = Some(context.waker().clone());
                Poll::Pending
            }
        }
    }
}

impl AsyncWrite for Stream {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let mut state = self.net.lock();
        let ratio = state.quality.reset_ratio;
        let breaks = state.random.random_ratio(1, ratio);
        let mut wakers = Vec::new();
        if breaks {
            let State { pipes, poked, .. } = &mut *state;
            for id in [self.read, self.write] {
                if let Some(pipe) = pipes.get_mut(&id) {
                    pipe.break_now(&mut wakers, poked);
                }
            }
        }
        let bytes = if state.is_throttled(self.write) { &bytes[..bytes.len().min(PACKET_BYTES)] } else { bytes };
        let at = match state.pipes.get_mut(&self.write) {
            Some(pipe) if !pipe.reset && pipe.bytes >= PIPE_BYTES => {
                pipe.writer = Some(context.waker().clone());
                return Poll::Pending;
            }
            Some(pipe) if !pipe.reset => state.arrival(self.write, bytes.len()),
            _ => {
                drop(state);
                wakers.into_iter().for_each(Waker::wake);
                return Poll::Ready(Err(io::ErrorKind::BrokenPipe.into()));
            }
        };
        let pipe = state.pipes.get_mut(&self.write).expect("looked at above");
        pipe.bytes += bytes.len();
        pipe.pieces.push_back((at, Bytes::copy_from_slice(bytes)));
        Poll::Ready(Ok(bytes.len()))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut state = self.net.lock();
        if state.pipes.contains_key(&self.write) {
            let at = state.arrival(self.write, 0);
            let pipe = state.pipes.get_mut(&self.write).expect("looked at above");
            pipe.closed = Some(at);
        }
        Poll::Ready(Ok(()))
    }
}

impl Drop for Stream {
    fn drop(&mut self) {
        let mut state = self.net.lock();
        let silent = state.silent;
        let mut wakers = Vec::new();
        if state.pipes.contains_key(&self.write) {
            let at = state.arrival(self.write, 0);
            let pipe = state.pipes.get_mut(&self.write).expect("looked at above");
            // Whichever end goes last takes the pipe with it.
            if pipe.dead {
                state.pipes.remove(&self.write);
            } else if !silent {
                pipe.closed = Some(at);
            }
        }
        let State { pipes, poked, .. } = &mut *state;
        for id in [self.read, self.write] {
            let Some(pipe) = pipes.get_mut(&id) else {
                continue;
            };
            if pipe.dead {
                pipes.remove(&id);
                continue;
            }
            pipe.dead = true;
            if id == self.read && !silent {
                pipe.break_now(&mut wakers, poked);
            }
        }
        drop(state);
        wakers.into_iter().for_each(Waker::wake);
    }
}
