//! `chaos slow-disk`: runs a store under load, increases the delay of every member's fsync step by step, and then removes the delay.
//!
//! The test fails if a put is rejected or the leader changes at a delay of 50 or 200 ms, if an acknowledged put is lost at any delay, if
//! reads stop, or if the store does not accept writes soon after the delay is removed.

use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::path::PathBuf;
use std::rc::Rc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use bench::{Client, Server, Start};
use clap::Args;
use testbed::Preload;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};
use xebec_proto::etcdserverpb as pb;

/// The steps of the test, each with its fsync delay in milliseconds and whether the store must keep working normally.
const STEPS: &[(u64, bool)] = &[(0, true), (50, true), (200, true), (1000, false)];
const RETURN_TIMEOUT: Duration = Duration::from_secs(5);
/// The longest time that a serializable read may take. Such a read needs no disk, so the delay must not affect it.
const READ_LIMIT: Duration = Duration::from_secs(1);

#[derive(Args, Clone)]
pub struct SlowDiskArgs {
    /// The datastore to start and test, as NAME=PROGRAM.
    #[arg(long, value_name = "NAME=PROGRAM", default_value = "xebec")]
    start: Start,
    /// The number of members in the cluster.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..))]
    members: u16,
    /// The library that delays fsync (package slow-fsync).
    #[arg(long, value_name = "FILE", default_value = "target/release/libslow_fsync.so")]
    shim: PathBuf,
    #[arg(long, value_name = "DIR", default_value = "slow-disk")]
    data_dir: PathBuf,
    /// How long the test runs at each fsync delay, in seconds.
    #[arg(long, default_value_t = 10.0)]
    seconds: f64,
    #[arg(long, default_value_t = 50)]
    clients: usize,
}

/// The counts and latencies that all clients record together.
#[derive(Default)]
struct Seen {
    stopping: Cell<bool>,
    acknowledged: Cell<u64>,
    refused: RefCell<HashMap<String, u64>>,
    reads: Cell<u64>,
    slowest_read: Cell<Duration>,
    linearizable_reads: Cell<u64>,
    slowest_linearizable: Cell<Duration>,
    /// The last acknowledged value of each client, by the client's index. Each client writes increasing numbers to its own key.
    newest: RefCell<HashMap<usize, u64>>,
}

pub fn run(args: SlowDiskArgs) -> Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    tokio::task::LocalSet::new().block_on(&runtime, prove(&args))
}

async fn prove(args: &SlowDiskArgs) -> Result<()> {
    std::fs::create_dir_all(&args.data_dir)?;
    let disks = Preload::of(&std::path::absolute(&args.data_dir)?);
    let shim = args.shim.canonicalize();
    let shim = shim.with_context(|| format!("{}: build the package slow-fsync", args.shim.display()))?;
    let environment = disks.environment(Some(&shim), None)?;
    let server = args.start.start(&args.data_dir, args.members, &[], &environment).await?;
    let seen = Rc::new(Seen::default());
    let mut tasks = JoinSet::new();
    let clients = server.connect(usize::from(args.members) * 2).await?;
    for number in 0..args.clients {
        let client = clients[number % clients.len()].clone();
        tasks.spawn_local(write(number, client, seen.clone()));
    }
    for serializable in [true, false] {
        tasks.spawn_local(read(clients[0].clone(), seen.clone(), serializable));
    }
    let mut failures = Vec::new();
    for &(millis, calm) in STEPS {
        disks.set_fsync_delay(Duration::from_millis(millis))?;
        let step = step(&server, &seen, args.seconds).await?;
        println!("fsync + {millis} ms: {step}");
        if calm && (step.refused > 0 || step.elections != 0) {
            failures.push(format!("{millis} ms: {step}"));
        }
        if step.reads == 0 || step.slowest_read > READ_LIMIT {
            failures.push(format!("{millis} ms: reads stopped: {step}"));
        }
    }
    disks.reset()?;
    let back = back(&server).await?;
    println!("a put is answered {back:?} after the disk has recovered");
    if back > RETURN_TIMEOUT {
        failures.push(format!("back only after {back:?}"));
    }
    seen.stopping.set(true);
    while let Some(done) = tasks.join_next().await {
        done??;
    }
    for (text, count) in seen.refused.borrow().iter() {
        println!("refused or unknown {count} times: {text}");
    }
    check_all(&server, &seen).await?;
    ensure!(failures.is_empty(), "{}", failures.join("\n"));
    Ok(())
}

struct Step {
    acknowledged: u64,
    refused: u64,
    reads: u64,
    slowest_read: Duration,
    linearizable_reads: u64,
    slowest_linearizable: Duration,
    elections: u64,
}

impl std::fmt::Display for Step {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(
            f,
            "{} puts, {} refused or unknown, {} reads (slowest {:?}), {} linearizable (slowest {:?}), {} elections",
            self.acknowledged,
            self.refused,
            self.reads,
            self.slowest_read,
            self.linearizable_reads,
            self.slowest_linearizable,
            self.elections
        )
    }
}

async fn term(server: &Server) -> Result<u64> {
    let client = &server.connect(1).await?[0];
    Ok(client.status().await?.raft_term)
}

async fn step(server: &Server, seen: &Seen, seconds: f64) -> Result<Step> {
    let refused = || seen.refused.borrow().values().sum::<u64>();
    let before =
        (seen.acknowledged.get(), refused(), seen.reads.get(), seen.linearizable_reads.get(), term(server).await?);
    seen.slowest_read.set(Duration::ZERO);
    seen.slowest_linearizable.set(Duration::ZERO);
    sleep_until(Instant::now() + Duration::from_secs_f64(seconds)).await;
    Ok(Step {
        acknowledged: seen.acknowledged.get() - before.0,
        refused: refused() - before.1,
        reads: seen.reads.get() - before.2,
        slowest_read: seen.slowest_read.get(),
        linearizable_reads: seen.linearizable_reads.get() - before.3,
        slowest_linearizable: seen.slowest_linearizable.get(),
        elections: term(server).await? - before.4,
    })
}

/// Retries a put until it succeeds, and returns how long that took.
async fn back(server: &Server) -> Result<Duration> {
    let start = Instant::now();
    let client = &server.connect(1).await?[0];
    loop {
        let request = put("back", 0);
        match client.put(&request).await {
            Ok(_) => return Ok(start.elapsed()),
            Err(error) => ensure!(start.elapsed() < 4 * RETURN_TIMEOUT, "not back: {error:#}"),
        }
    }
}

fn put(key: &str, number: u64) -> pb::PutRequest {
    pb::PutRequest { key: key.to_owned().into(), value: format!("{number:020}").into(), ..Default::default() }
}

fn key(client: usize) -> String {
    format!("/slow/{client:04}")
}

async fn write(number: usize, client: Client, seen: Rc<Seen>) -> Result<()> {
    for value in 1.. {
        if seen.stopping.get() {
            break;
        }
        match client.put(&put(&key(number), value)).await {
            Ok(_) => {
                seen.acknowledged.set(seen.acknowledged.get() + 1);
                seen.newest.borrow_mut().insert(number, value);
            }
            Err(error) => {
                *seen.refused.borrow_mut().entry(format!("{error:#}")).or_default() += 1;
            }
        }
    }
    Ok(())
}

async fn read(client: Client, seen: Rc<Seen>, serializable: bool) -> Result<()> {
    let request = pb::RangeRequest { key: key(0).into(), serializable, ..Default::default() };
    let (count, slowest) = if serializable {
        (&seen.reads, &seen.slowest_read)
    } else {
        (&seen.linearizable_reads, &seen.slowest_linearizable)
    };
    while !seen.stopping.get() {
        let start = Instant::now();
        match client.range(&request).await {
            Ok(_) => count.set(count.get() + 1),
            // It needs a majority: where there is none for long, the server says so.
            Err(_) if !serializable => {}
            Err(error) => return Err(error),
        }
        slowest.set(slowest.get().max(start.elapsed()));
        // One reader that never rests would be a load of its own.
        sleep_until(start + Duration::from_millis(5)).await;
    }
    Ok(())
}

/// Checks that the store has the newest acknowledged put of each client, or a later one.
async fn check_all(server: &Server, seen: &Seen) -> Result<()> {
    let client = &server.connect(1).await?[0];
    let newest = seen.newest.borrow().clone();
    for (number, expect) in newest {
        let request = pb::RangeRequest { key: key(number).into(), ..Default::default() };
        let reply = client.range(&request).await?;
        let kv = reply.kvs.first().context("an acknowledged put is lost")?;
        let found: u64 = std::str::from_utf8(&kv.value)?.parse()?;
        ensure!(found >= expect, "{}: {found} is older than the acknowledged {expect}", key(number));
    }
    Ok(())
}
