//! One run of a load on one control plane: its connections, its informers, and the measurement of each step.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Context, Result};
use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use hdrhistogram::Histogram;
use hyper::body::Incoming;
use hyper::{Method, Response};
use parking_lot::Mutex;
use serde_json::json;
use testbed::until;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until};

use super::client::send;
use super::report::{Role, Step};
use super::{Informer, Program, Size, instructions};
use crate::connection::PROTOBUF;
use crate::measure::timed;
use crate::{Connection, Kubeconfig, cpu};

pub const NAMESPACE: &str = "load";
/// The maximum number of concurrent requests.
const CLIENTS: usize = 8;
/// The number of informers that share a connection, because servers limit the streams of a connection.
const INFORMERS_PER_CONNECTION: usize = 50;
/// A step is over when no informer has had an event for this long.
const QUIET: Duration = Duration::from_millis(200);
/// The path of a watch that gets no events. Each connection holds one open, because servers close a connection that has had no stream for a
/// while.
const KEEP_ALIVE: &str = "/api/v1/namespaces/default/limitranges?watch=true&resourceVersion=0&timeoutSeconds=36000";
const WAIT_LIMIT: Duration = Duration::from_secs(300);

pub struct Session {
    pub masters: Vec<Kubeconfig>,
    pub size: Size,
    pids: Vec<u32>,
    counts_instructions: bool,
    /// The connections to the masters. Connection `n` goes to master `n` modulo the number of masters.
    connections: Vec<Connection>,
    _keep_alive: Vec<Response<Incoming>>,
    latency: Mutex<Histogram<u64>>,
    informers: Mutex<JoinSet<Result<()>>>,
    events: Arc<AtomicU64>,
    steps: Mutex<Vec<Step>>,
}

impl Session {
    pub(super) async fn open(
        masters: Vec<Kubeconfig>,
        pids: Vec<u32>,
        size: Size,
        counts_instructions: bool,
    ) -> Result<Self> {
        let (mut connections, mut keep_alive) = (Vec::new(), Vec::new());
        for master in masters.iter().cycle().take(masters.len().max(4)) {
            let connection = Connection::open(master).await?;
            keep_alive.push(send(&connection, Method::GET, KEEP_ALIVE, "", Bytes::new()).await?);
            connections.push(connection);
        }
        Ok(Self {
            masters,
            size,
            pids,
            counts_instructions,
            connections,
            _keep_alive: keep_alive,
            latency: Mutex::new(Histogram::new(3)?),
            informers: Mutex::default(),
            events: Arc::default(),
            steps: Mutex::default(),
        })
    }

    pub(super) fn into_steps(self) -> Vec<Step> {
        self.steps.into_inner()
    }

    pub fn connection(&self, number: usize) -> &Connection {
        &self.connections[number % self.connections.len()]
    }

    /// Returns a simulated client program that requests JSON, as clients of custom resources do. `number` selects the connection that it
    /// uses.
    pub fn dynamic(&self, name: &'static str, number: usize) -> Program<'_> {
        self.program(self.connection(number).named(name))
    }

    /// Returns a simulated client program called `name` that uses the connection `number`. It requests protobuf responses, as typed clients
    /// of built-in kinds do.
    pub fn typed(&self, name: &'static str, number: usize) -> Program<'_> {
        self.program(self.connection(number).named(name).accepting(PROTOBUF))
    }

    /// Returns a simulated client program that uses `connection`.
    pub fn program(&self, connection: Connection) -> Program<'_> {
        Program { connection, latency: &self.latency }
    }

    /// Creates the benchmark's namespace, and waits until it has the default ServiceAccount, which pods need.
    pub async fn create_namespace(&self) -> Result<()> {
        let namespace = json!({"metadata": {"name": NAMESPACE}});
        self.typed("kubectl", 0).create("/api/v1/namespaces", &namespace).await?;
        self.wait_until_served(&format!("/api/v1/namespaces/{NAMESPACE}/serviceaccounts/default")).await
    }

    /// Waits until a read of the path succeeds on every master.
    pub async fn wait_until_served(&self, path: &str) -> Result<()> {
        for connection in &self.connections[..self.masters.len()] {
            until(WAIT_LIMIT, async || connection.get(path).await).await?;
        }
        Ok(())
    }

    /// Starts informers that run until the load ends. A later step fails if the server has ended one of their watches.
    pub async fn inform(&self, informers: Vec<Informer>) -> Result<()> {
        println!("  {} informers start", informers.len());
        let count = informers.len().div_ceil(INFORMERS_PER_CONNECTION).max(self.masters.len());
        let mut connections = Vec::new();
        for master in self.masters.iter().cycle().take(count) {
            connections.push(Connection::open(master).await?);
        }
        for (informer, connection) in informers.into_iter().zip(connections.iter().cycle()) {
            let task = informer.start(connection, self.events.clone()).await?;
            self.informers.lock().spawn(task);
        }
        Ok(())
    }

    /// Waits until the server has finished the work of the setup, so that the next step does not pay for it.
    pub async fn settle(&self) -> Result<()> {
        cpu::at_rest(&self.pids).await
    }

    /// Runs `work` for each number below `count`, as fast as the clients can.
    pub async fn each(&self, count: usize, work: impl AsyncFn(usize) -> Result<()>) -> Result<()> {
        self.paced(count, f64::INFINITY, work).await
    }

    /// Calls `work` with each number in `0..count`, starting `per_second` calls per second. Calls overlap only if the server is too slow
    /// for that rate, and at most eight consecutive calls run at a time.
    pub async fn paced(&self, count: usize, per_second: f64, work: impl AsyncFn(usize) -> Result<()>) -> Result<()> {
        // No pace is slow enough for valgrind, and requests that overlap share work.
        let clients = if self.counts_instructions { 1 } else { CLIENTS };
        self.drive(clients, count, per_second, work).await
    }

    /// Calls `work` like [`Session::paced`], but the calls never overlap, so no two of their writes share a disk sync.
    pub async fn alone(&self, count: usize, per_second: f64, work: impl AsyncFn(usize) -> Result<()>) -> Result<()> {
        self.drive(1, count, per_second, work).await
    }

    async fn drive(
        &self,
        clients: usize,
        count: usize,
        per_second: f64,
        work: impl AsyncFn(usize) -> Result<()>,
    ) -> Result<()> {
        let (start, work) = (Instant::now(), &work);
        let all = stream::iter(0..count).map(|number| async move {
            sleep_until(start + Duration::from_secs_f64(number as f64 / (per_second * self.size.pace))).await;
            work(number).await
        });
        all.buffered(clients).try_collect().await
    }

    /// Runs and measures a benchmark step in which all clients are idle for `seconds`.
    pub async fn idle(&self, seconds: usize) -> Result<()> {
        let wait = async {
            sleep(Duration::from_secs(seconds as u64)).await;
            Ok(())
        };
        self.step_as(Role::Idle, "idle", wait).await
    }

    pub async fn step(&self, name: &str, work: impl Future<Output = Result<()>>) -> Result<()> {
        self.step_as(Role::Plain, name, work).await
    }

    /// Runs `work` as the benchmark step `name`, and measures it until the watch events that it causes have been delivered.
    pub async fn step_as(&self, role: Role, name: &str, work: impl Future<Output = Result<()>>) -> Result<()> {
        self.latency.lock().reset();
        let events = self.events.load(Ordering::Relaxed);
        let (instructions, wakeups) = (self.instructions().await?, cpu::wakeups(&self.pids)?);
        let work = async {
            work.await?;
            self.deliver_events().await
        };
        let ((), elapsed, used) = timed(&self.pids, work).await.with_context(|| name.to_owned())?;
        let step = Step {
            name: name.into(),
            role,
            seconds: elapsed.as_secs_f64(),
            cpu_seconds: used.unwrap_or_default().cpu.as_secs_f64(),
            written_mb: used.unwrap_or_default().written as f64 / 1e6,
            anonymous_mb: cpu::anonymous(&self.pids)? as f64 / 1e6,
            million_instructions: self.instructions().await?.saturating_sub(instructions) as f64 / 1e6,
        };
        println!(
            "  {name}: {elapsed:.1?}, {} wake-ups{}",
            cpu::wakeups(&self.pids)?.saturating_sub(wakeups),
            self.traffic(self.events.load(Ordering::Relaxed) - events)
        );
        self.steps.lock().push(step);
        Ok(())
    }

    fn traffic(&self, events: u64) -> String {
        let latency = self.latency.lock();
        if latency.is_empty() {
            return String::new();
        }
        let [p50, p99, most] = [0.5, 0.99, 1.0].map(|quantile| latency.value_at_quantile(quantile) as f64 / 1e3);
        format!(", {events} events, {} requests, p50 {p50:.1} ms, p99 {p99:.1} ms, slowest {most:.1} ms", latency.len())
    }

    async fn deliver_events(&self) -> Result<()> {
        loop {
            let before = self.events.load(Ordering::Relaxed);
            sleep(QUIET).await;
            if self.events.load(Ordering::Relaxed) == before {
                break;
            }
        }
        let ended = self.informers.lock().try_join_next();
        ended.map_or(Ok(()), |informer| informer?)
    }

    async fn instructions(&self) -> Result<u64> {
        match self.pids.first() {
            Some(&pid) if self.counts_instructions => {
                // What controllers do about a step counts for it.
                self.settle().await?;
                instructions::count(pid).await
            }
            _ => Ok(0),
        }
    }
}
