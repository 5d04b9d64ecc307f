//! `chaos failover`: repeatedly kills the leader of three masters, and measures the time until the API accepts writes and until the next
//! pod is bound. With `--level store`, it measures the failover of standalone store members (`store.rs`).

pub mod node;
mod store;

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use clap::{Args, ValueEnum};
use hyper::Method;
use nix::sys::signal::Signal;
use serde_json::{Value as Json, json};
use testbed::{SLOW_FSYNC, beside};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use crate::cluster::{Api, Cluster, Level, Setting, leader};
use crate::run::in_one_thread;

pub const CONFIG_MAPS: &str = "/api/v1/namespaces/default/configmaps";
pub const PODS: &str = "/api/v1/namespaces/default/pods";
/// The timeout of one request during a failover.
///
/// After a failed request, the client pauses for `RETRY` before it sends the next.
const ATTEMPT: Duration = Duration::from_millis(400);
const RETRY: Duration = Duration::from_millis(20);
/// The time that a step of a failover may take before the measurement fails.
pub const LIMIT: Duration = Duration::from_secs(60);
/// The cluster is left alone this long before the next kill.
const SETTLE: Duration = Duration::from_secs(3);

#[derive(Args, Clone)]
pub struct FailoverArgs {
    /// The components to run. At the level `store`, writers, readers and watchers use the members throughout, and everything that they saw
    /// is checked.
    #[arg(long, value_enum, default_value_t = Level::Cluster)]
    level: Level,
    #[arg(long, default_value_t = 20)]
    runs: usize,
    #[arg(long, visible_alias = "members", default_value_t = 3)]
    masters: usize,
    /// Run one of the three members as a witness.
    #[arg(long)]
    witness: bool,
    /// How the leader is lost.
    #[arg(long, value_enum, default_value_t = Fault::Kill)]
    fault: Fault,
    /// The server binary. At the level `store`, it may be any program that takes etcd's flags [default: `xebec` beside this program].
    #[arg(long, value_name = "FILE")]
    program: Option<PathBuf>,
    #[arg(long, value_name = "DIR", default_value = "chaos-run")]
    data_dir: PathBuf,
    /// The delay in milliseconds that is added to every member's fsync once the cluster has started. Build the package `slow-fsync` first.
    #[arg(long, value_name = "MILLIS", default_value_t = 0)]
    fsync_delay: u64,
    /// Fail if, in any run, writes are not accepted within this many seconds of the leader's loss; 0 for no limit.
    #[arg(long, default_value_t = 2.0)]
    write_limit: f64,
    /// Fail if, in any run, no pod is bound to a node within this many seconds of the leader's loss; 0 for no limit.
    #[arg(long, default_value_t = 3.0)]
    bind_limit: f64,
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Fault {
    /// The leader is killed with SIGKILL, so its kernel closes its connections.
    Kill,
    /// The leader's machine disappears from the network, and sends no more packets. This needs root.
    Vanish,
}

impl Fault {
    async fn strike(self, cluster: &mut Cluster, member: usize) -> Result<()> {
        if self == Self::Vanish {
            // It is silent from this moment on, however long `ip` takes.
            cluster.members[member].signal(Signal::SIGSTOP)?;
            cluster.network.hosts[member].ip("link set eth0 down").context("--fault vanish needs root")?;
        }
        cluster.members[member].kill().await
    }

    async fn heal(self, cluster: &mut Cluster, member: usize) -> Result<()> {
        if self == Self::Vanish {
            cluster.network.hosts[member].link_up()?;
        }
        cluster.start_member(member)?;
        cluster.await_response(member, LIMIT).await
    }
}

pub fn run(args: &FailoverArgs) -> Result<()> {
    match args.level {
        Level::Cluster => in_one_thread(measure(args)),
        Level::Store => in_one_thread(store::measure(args)),
        Level::Nodes | Level::Operations => bail!("`chaos rollout` kills masters under real nodes"),
    }
}

impl FailoverArgs {
    fn setting(&self) -> Result<Setting> {
        let program = match &self.program {
            Some(program) => program.clone(),
            None => beside("xebec")?,
        };
        Ok(Setting {
            level: self.level,
            program: program.canonicalize().with_context(|| program.display().to_string())?,
            members: self.masters,
            witness: self.witness,
            agents: 0,
            folder: self.data_dir.clone(),
            loopback: self.level == Level::Store && self.fault == Fault::Kill,
            round_trip: Duration::ZERO,
            upgrade_to: None,
            slow_fsync: match self.fsync_delay {
                0 => None,
                _ => Some(beside(SLOW_FSYNC)?),
            },
            clock_offset: None,
            disk_bytes: None,
            environment: Vec::new(),
        })
    }
}

/// Starts the cluster under test, and applies `--fsync-delay` to each member.
async fn cluster(args: &FailoverArgs) -> Result<Cluster> {
    let cluster = Cluster::start(&args.setting()?).await?;
    if args.fsync_delay > 0 {
        for member in &cluster.members {
            member.preload().set_fsync_delay(Duration::from_millis(args.fsync_delay))?;
        }
    }
    Ok(cluster)
}

async fn measure(args: &FailoverArgs) -> Result<()> {
    let mut cluster = cluster(args).await?;
    node::make(&mut cluster.api(0)?, "fake-1").await?;
    let (mut writes, mut binds) = (Vec::new(), Vec::new());
    for number in 0..args.runs {
        sleep(SETTLE).await;
        let leading = leading(&cluster).await?;
        let killed = Instant::now();
        args.fault.strike(&mut cluster, leading).await?;
        let left: Vec<usize> = cluster.serving().filter(|other| *other != leading).collect();
        let name = format!("failover-{number}");
        let write = written(&cluster, &left, &name).await?;
        let bound = bound(&cluster, &left, &node::pod(&name, &json!({}))).await?;
        let (write, bound) = (write - killed, bound - killed);
        println!("{:3}: master {leading} killed, writes after {write:.2?}, a pod bound after {bound:.2?}", number + 1);
        writes.push(write);
        binds.push(bound);
        args.fault.heal(&mut cluster, leading).await?;
    }
    cluster.stop().await?;
    // All results are printed before one of them is found too high.
    let write = summary("writes", &mut writes, args.write_limit);
    summary("a pod bound", &mut binds, args.bind_limit).and(write)
}

/// Prints the median and the worst of `times`. Fails if the worst exceeds `limit` seconds, unless `limit` is 0.
pub fn summary(what: &str, times: &mut [Duration], limit: f64) -> Result<()> {
    times.sort_unstable();
    let worst = *times.last().context("no runs")?;
    println!("{what}: median {:.2?}, worst {worst:.2?}, {} runs", times[times.len() / 2], times.len());
    let holds = limit == 0.0 || worst.as_secs_f64() <= limit;
    ensure!(holds, "{what} after {worst:.2?}, the limit is {limit} s");
    Ok(())
}

pub async fn leading(cluster: &Cluster) -> Result<usize> {
    let deadline = Instant::now() + LIMIT;
    loop {
        let (_, name) = leader(&mut cluster.api(0)?, ATTEMPT).await.unwrap_or_default();
        let found = cluster.serving().find(|at| Some(&cluster.members[*at].name) == name.as_ref());
        if let Some(found) = found {
            return Ok(found);
        }
        ensure!(Instant::now() < deadline, "nobody leads");
        sleep(RETRY).await;
    }
}

/// Sends the object to all `masters` at once, as many clients would, and returns the time at which the first one accepts it.
async fn first(cluster: &Cluster, masters: &[usize], path: &'static str, body: &str) -> Result<Instant> {
    let mut attempts = JoinSet::new();
    for master in masters {
        let (mut api, body) = (cluster.api(*master)?, body.to_owned());
        attempts.spawn_local(async move {
            loop {
                match api.call(Method::POST, path, &body, ATTEMPT).await {
                    // An attempt without a response, or that at another master, has made it.
                    Ok((200..300 | 409, _)) => return Instant::now(),
                    _ => sleep(RETRY).await,
                }
            }
        });
    }
    let accepted = tokio::time::timeout(LIMIT, attempts.join_next()).await;
    Ok(accepted.context("no write was accepted")?.context("no masters")??)
}

/// Creates the ConfigMap `name`, and returns the time at which one of the masters first accepts that write.
pub async fn written(cluster: &Cluster, masters: &[usize], name: &str) -> Result<Instant> {
    let object = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name}});
    first(cluster, masters, CONFIG_MAPS, &object.to_string()).await
}

/// Creates `pod`, and returns the time at which it is seen bound to a node.
pub async fn bound(cluster: &Cluster, masters: &[usize], pod: &Json) -> Result<Instant> {
    first(cluster, masters, PODS, &pod.to_string()).await?;
    let name = pod["metadata"]["name"].as_str().context("a name")?;
    let path = format!("{PODS}/{name}");
    let deadline = Instant::now() + LIMIT;
    let mut apis: Vec<Api> = masters.iter().map(|master| cluster.api(*master)).collect::<Result<_>>()?;
    loop {
        for api in &mut apis {
            let Ok(found) = api.get(&path, ATTEMPT).await else {
                continue;
            };
            let pod: Json = serde_json::from_slice(&found)?;
            if pod["spec"]["nodeName"].is_string() {
                return Ok(Instant::now());
            }
        }
        ensure!(Instant::now() < deadline, "{path} was not bound");
        sleep(RETRY).await;
    }
}
