//! Measures the effect of one client's excessive requests on other clients: the latency of their small requests, and the server's memory.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use http::Method;
use serde_json::json;
use tests::eventually;

use crate::raw_client::{Client, read};

/// The maximum latency that other clients may see while one client sends excessive requests.
const MAX_LATENCY: Duration = Duration::from_millis(100);
/// The allowed latency, as a multiple of the latency that was measured without load. The limit is relative because a machine that is busy
/// with other work responds later, whatever the server does.
const TIMES_UNLOADED: u32 = 10;
/// The pause between the small requests of the second client, which measures latency while the server is under load.
const PAUSE: Duration = Duration::from_millis(5);
/// The minimum time for which a second client sends small requests to measure the latency under load. It is long enough that a brief
/// disturbance of the machine is not blamed on the server.
const WATCHED: Duration = Duration::from_secs(3);
/// The memory that the machine of the API server is assumed to have, in kilobytes. The test fails if the peak usage of the server reaches
/// it.
const MEMORY_KILOBYTES: u64 = 1 << 20;
/// How long the server may keep memory after it is no longer needed.
const MEMORY_RELEASE_TIMEOUT: Duration = Duration::from_secs(60);
const KEPT_KILOBYTES: u64 = 64 << 10;

/// A client that sends small requests on a thread of its own, to measure their latency while other requests put the server under load.
pub struct Neighbour {
    stop: Arc<AtomicBool>,
    thread: JoinHandle<Result<Vec<Duration>>>,
}

impl Neighbour {
    pub fn start(client: Client) -> Self {
        let stop = Arc::new(AtomicBool::new(false));
        let stopped = stop.clone();
        let thread = std::thread::spawn(move || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
            runtime.block_on(ask(&client, &stopped))
        });
        Self { stop, thread }
    }

    /// Stops the client, and returns the 90th percentile of its response times. The percentile is taken over moments in time and not over
    /// requests, so a long wait also counts for the requests that could have been sent during it.
    pub fn waited(self) -> Result<Duration> {
        self.stop.store(true, Ordering::Relaxed);
        let waits = self.thread.join();
        let waits = waits.map_err(|_| anyhow::anyhow!("the neighbour panicked"))??;
        // One who waits long asks only once in that time; others would have come after them.
        let mut moments: Vec<Duration> = waits.into_iter().flat_map(and_who_came_later).collect();
        moments.sort();
        moments.get(moments.len() * 9 / 10).copied().context("the neighbour was never answered")
    }
}

fn and_who_came_later(wait: Duration) -> impl Iterator<Item = Duration> {
    std::iter::successors(Some(wait), |wait| wait.checked_sub(PAUSE))
}

/// Writes and reads a small ConfigMap repeatedly until `stop` is set, but at least for the time `WATCHED`. Returns the latency of each
/// request.
async fn ask(client: &Client, stop: &AtomicBool) -> Result<Vec<Duration>> {
    let mut sender = client.http1().await?;
    let mut waits = Vec::new();
    let begun = Instant::now();
    let path = "/api/v1/namespaces/default/configmaps/neighbour";
    while !stop.load(Ordering::Relaxed) || begun.elapsed() < WATCHED {
        let data = waits.len().to_string();
        let map =
            json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "neighbour"}, "data": {"n": data}});
        let apply = [("content-type", "application/apply-patch+yaml")];
        let query = format!("{path}?fieldManager=neighbour");
        for request in [
            Client::request(Method::PATCH, &query, &apply, map.to_string())?,
            Client::request(Method::GET, path, &[], "")?,
        ] {
            let begin = Instant::now();
            sender.ready().await?;
            let response = read(sender.send_request(request).await?).await?;
            waits.push(begin.elapsed());
            ensure!(response.status.is_success(), "the neighbour got {response:?}");
        }
        tokio::time::sleep(PAUSE).await;
    }
    Ok(waits)
}

/// Tracks the memory usage of a server process relative to the start of a measurement, as the kernel reports it.
#[derive(Clone, Copy)]
pub struct Memory {
    pid: u32,
    before: u64,
}

impl Memory {
    /// Records the current memory usage of the process `pid`, and starts tracking its peak.
    pub fn watch(pid: u32) -> Result<Self> {
        // 5 resets the peak (proc(5)).
        std::fs::write(format!("/proc/{pid}/clear_refs"), "5")?;
        let before = kilobytes(pid, "VmRSS")?;
        Ok(Self { pid, before })
    }

    /// Returns by how many megabytes the process's peak memory usage has exceeded its usage at the start of the measurement.
    pub fn added(&self) -> Result<u64> {
        let peak = kilobytes(self.pid, "VmHWM")?;
        ensure!(peak < MEMORY_KILOBYTES, "the server took {} MB", peak >> 10);
        Ok(peak.saturating_sub(self.before) >> 10)
    }

    /// Waits until the server has released most of the memory that it gained since the measurement began.
    pub fn is_given_back(&self) -> Result<()> {
        eventually("memory is given back", MEMORY_RELEASE_TIMEOUT, || {
            let kept = kilobytes(self.pid, "VmRSS")?.saturating_sub(self.before);
            ensure!(kept < KEPT_KILOBYTES, "{} MB are kept", kept >> 10);
            Ok(())
        })
    }
}

fn kilobytes(pid: u32, field: &str) -> Result<u64> {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status"))?;
    let line = status.lines().find_map(|line| line.strip_prefix(field));
    let number = line.and_then(|line| line.split_whitespace().nth(1));
    Ok(number.context("the kernel tells")?.parse()?)
}

/// Returns the highest latency that the test accepts for a normal client while another client sends excessive requests. `unloaded` is the
/// latency that was measured on this machine without that load.
pub fn limit(unloaded: Duration) -> Duration {
    MAX_LATENCY.max(unloaded * TIMES_UNLOADED)
}
