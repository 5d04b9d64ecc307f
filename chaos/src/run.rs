//! `chaos run`: starts a cluster and a workload, injects faults on a seeded schedule, and checks everything that was recorded.

pub mod end;
mod text;

use std::cell::RefCell;
use std::path::PathBuf;
use std::rc::Rc;
use std::time::{Duration, SystemTime};

use anyhow::{Context, Result, bail, ensure};
use clap::Args;
use testbed::{CLOCK_OFFSET, Random, SLOW_FSYNC, beside, can_delay, sandbox};
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::check::{self, Verdict};
use crate::cluster::{Cluster, Level, Setting};
use crate::faults::{Kind, Needs, Nemesis, heal, schedule};
use crate::history::History;
use crate::kube;
use crate::load::{self, Pace, Shared};
use crate::observe::{Observed, watch_leader};
use crate::report;
use crate::{addresses, operations, probe, upgrade, volumes};

/// The length from which a run has the probe. In a shorter one, nothing could fail for long enough.
const PROBE_MINUTES: f64 = 2.0;

#[derive(Args, Clone)]
pub struct RunArgs {
    /// How long faults are injected, in minutes.
    #[arg(long, default_value_t = 3.0)]
    pub minutes: f64,
    /// The components that the test cluster runs. They also decide which workload the clients run.
    #[arg(long, value_enum, default_value_t = Level::Store)]
    pub level: Level,
    /// The faults to inject: names separated by commas, in which `mixed` stands for all that this machine can inject, except
    /// `followers-down` and `vanish`.
    #[arg(long, value_name = "LIST", value_delimiter = ',', default_value = "mixed")]
    pub faults: Vec<String>,
    /// At the level `operations`, perform these procedures in this order, instead of random procedures for the duration of --minutes.
    #[arg(long, value_enum, value_name = "LIST", value_delimiter = ',')]
    pub procedures: Vec<operations::Procedure>,
    /// The seed of the fault schedule. Without it, a new seed is chosen.
    #[arg(long)]
    pub seed: Option<u64>,
    /// The server program to test, which must accept etcd's flags [default: `xebec` beside this program].
    #[arg(long, value_name = "FILE")]
    pub program: Option<PathBuf>,
    /// A newer server binary. At the level `cluster`, masters and real nodes are upgraded to it and rolled back while leaders are killed,
    /// which needs root. At other levels, or with a list of faults, each member runs it from its first rolling restart on.
    #[arg(long, value_name = "FILE")]
    pub upgrade_to: Option<PathBuf>,
    /// The longest time that a client may go without a response during an upgrade test, in seconds.
    #[arg(long, default_value_t = 3.0)]
    pub leader_change_seconds: f64,
    #[arg(long, default_value_t = 3)]
    pub members: usize,
    /// Run two masters and a witness. This needs `--level cluster`.
    #[arg(long, conflicts_with = "upgrade_to")]
    pub witness: bool,
    /// The number of nodes that run real containers, in addition to the masters. It applies at the levels `nodes` and `operations`, and in
    /// an upgrade.
    #[arg(long, default_value_t = 2)]
    pub nodes: usize,
    /// The folder for the members' data and logs, and for the history of a failed run. Its former content is removed.
    #[arg(long, value_name = "DIR", default_value = "chaos-run")]
    pub data_dir: PathBuf,
    /// Run the members on loopback, without network faults, even if this process is permitted to create network namespaces.
    #[arg(long)]
    pub loopback: bool,
    /// The network round-trip time between any two members for the whole run, in milliseconds. This needs root.
    #[arg(long, default_value_t = 0, conflicts_with = "loopback")]
    pub round_trip_ms: u64,
    /// A variable for the members' environment: NAME=VALUE. May be repeated.
    #[arg(long, value_name = "NAME=VALUE", value_parser = variable)]
    pub environment: Vec<(String, String)>,
    /// Write a report of the run to this file, as one self-contained HTML page.
    #[arg(long, value_name = "FILE")]
    pub report: Option<PathBuf>,
    /// The number of clients that read and write the test's registers, lists and pairs of keys.
    #[arg(long, default_value_t = 10)]
    pub clients: u32,
    /// The maximum number of calls per second, for all clients together.
    #[arg(long, default_value_t = 300.0)]
    pub rate: f64,
}

fn variable(text: &str) -> Result<(String, String)> {
    let (name, value) = text.split_once('=').context("NAME=VALUE is wanted")?;
    Ok((name.to_owned(), value.to_owned()))
}

/// The results of a finished chaos run.
pub struct Run {
    pub seed: u64,
    pub members: usize,
    pub left_out: Vec<String>,
    pub observed: Observed,
    pub history: History,
    pub verdicts: Vec<Verdict>,
    pub length: Duration,
}

impl Run {
    pub fn holds(&self) -> bool {
        self.verdicts.iter().all(|verdict| verdict.violations.is_empty())
    }
}

pub fn run(args: &RunArgs) -> Result<()> {
    in_one_thread(run_and_verify(args))
}

/// Runs `work` using only the calling thread, until it is done or interrupted.
pub fn in_one_thread(work: impl Future<Output = Result<()>>) -> Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let all = async {
        tokio::select! {
            done = work => done,
            // The members that were started end with this.
            stop = tokio::signal::ctrl_c() => stop.map_err(Into::into),
        }
    };
    tokio::task::LocalSet::new().block_on(&runtime, all)
}

async fn run_and_verify(args: &RunArgs) -> Result<()> {
    let seed = args.seed.unwrap_or_else(fresh_seed);
    println!("seed {seed}");
    if args.level == Level::Operations {
        ensure!(
            args.faults == ["mixed"] && args.report.is_none() && args.nodes > 0,
            "--level operations needs a node, and takes neither --faults nor --report"
        );
        let (setting, ..) = prepare(args)?;
        return operations::run(&setting, &args.procedures, args.length(), seed).await;
    }
    ensure!(args.procedures.is_empty(), "--procedures needs --level operations");
    let run = perform(args, seed).await?;
    text::print(&run);
    if let Some(file) = &args.report {
        std::fs::write(file, report::page(&run, &args.command(seed)))?;
        println!("the report is in {}", file.display());
    }
    if !run.holds() {
        let file = args.data_dir.join("history.jsonl");
        end::save(&run.history, &file)?;
        let again = args.command(seed);
        bail!("what was promised does not hold; the history is in {}; again: {again}", file.display());
    }
    Ok(())
}

fn fresh_seed() -> u64 {
    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH);
    // Short enough to be typed.
    now.map_or(1, |now| now.as_nanos() as u64 % 1_000_000_007)
}

impl Default for RunArgs {
    /// Returns the arguments of `chaos run` without any flags.
    fn default() -> Self {
        #[derive(clap::Parser)]
        struct Line {
            #[command(flatten)]
            args: RunArgs,
        }
        <Line as clap::Parser>::parse_from(["run"]).args
    }
}

impl RunArgs {
    /// Returns the command line that runs the test again with the fault schedule that `seed` produces.
    fn command(&self, seed: u64) -> String {
        let (minutes, faults) = (self.minutes, self.faults.join(","));
        let level = match self.level {
            Level::Store => "store",
            Level::Cluster => "cluster",
            Level::Nodes => "nodes",
            Level::Operations => "operations",
        };
        let programs = [("program", &self.program), ("upgrade-to", &self.upgrade_to)];
        let programs = programs.map(|(flag, file)| file.as_ref().map(|file| format!(" --{flag} {}", file.display())));
        let witness = if self.witness { " --witness" } else { "" };
        let distance = match self.round_trip_ms {
            0 => String::new(),
            millis => format!(" --round-trip-ms {millis}"),
        };
        let programs: String = programs.into_iter().flatten().collect();
        format!(
            "cargo run --release -p chaos -- run --level {level} --minutes {minutes} --faults {faults} --seed {seed}{programs}{witness}{distance}"
        )
    }

    fn length(&self) -> Duration {
        Duration::from_secs_f64(self.minutes * 60.0)
    }

    fn program(&self) -> Result<PathBuf> {
        let program = match &self.program {
            Some(program) => program.clone(),
            None => beside("xebec")?,
        };
        let found = program.canonicalize();
        found.with_context(|| format!("{}: build it first, or name another by --program", program.display()))
    }

    /// How many nodes run real containers.
    pub fn agents(&self) -> usize {
        match self.level {
            Level::Nodes | Level::Operations => self.nodes,
            Level::Cluster if self.is_upgrade() => self.nodes,
            _ => 0,
        }
    }

    fn has_probe(&self) -> bool {
        let is_needed = self.faults.iter().any(|name| name.parse().is_ok_and(Kind::is_of_surroundings));
        matches!(self.level, Level::Cluster | Level::Nodes) && (is_needed || self.minutes >= PROBE_MINUTES)
    }

    fn is_upgrade(&self) -> bool {
        self.upgrade_to.is_some() && self.level == Level::Cluster && self.faults == ["mixed"]
    }

    fn upgrade_to(&self) -> Result<Option<PathBuf>> {
        let newer = self.upgrade_to.as_ref();
        let newer = newer.map(|newer| {
            let found = newer.canonicalize();
            found.with_context(|| format!("--upgrade-to {}", newer.display()))
        });
        newer.transpose()
    }

    /// Returns the requested faults that this machine can inject, and the reasons why it cannot inject the others.
    fn kinds(&self, has: Needs) -> Result<(Vec<Kind>, Vec<String>)> {
        let named = self.faults.iter().filter(|name| *name != "mixed").map(|name| name.parse());
        let named: Vec<Kind> = named.collect::<Result<_>>()?;
        let is_mixed = named.len() < self.faults.len() && !self.is_upgrade() && self.level != Level::Operations;
        let wanted = Kind::mixed().filter(|kind| is_mixed && !named.contains(kind)).chain(named.iter().copied());
        let mut kinds = Vec::new();
        let mut left_out = Vec::new();
        for kind in wanted {
            match kind.missing(has) {
                None => kinds.push(kind),
                Some(why) if !named.contains(&kind) => left_out.push(format!("{kind}: {why}")),
                Some(why) => bail!("{kind}: {why}"),
            }
        }
        Ok((kinds, left_out))
    }
}

/// The running workload of a chaos run. Its kind depends on which components the cluster runs.
enum Load {
    Store(JoinSet<()>, JoinSet<()>),
    Cluster(Rc<kube::Kube>, kube::Working),
    Nodes(volumes::Working),
}

impl Load {
    async fn start(level: Level, cluster: &Cluster, shared: &Rc<Shared>, pace: Pace, seed: u64) -> Result<Self> {
        let random = Random::new(seed);
        match level {
            Level::Store => {
                let (clients, watchers) = load::start(shared, pace, &random);
                Ok(Self::Store(clients, watchers))
            }
            Level::Cluster => {
                let kube = Rc::new(kube::Kube::new(shared.clone(), cluster)?);
                let working = kube::start(&kube, pace, &random).await?;
                Ok(Self::Cluster(kube, working))
            }
            Level::Nodes => volumes::start(cluster, &random).await.map(Self::Nodes),
            Level::Operations => bail!("the level `operations` has procedures, not faults"),
        }
    }

    async fn end(self, cluster: &mut Cluster, shared: &Rc<Shared>) -> Result<History> {
        match self {
            Self::Store(clients, watchers) => end::collect(cluster, shared, clients, watchers).await,
            Self::Cluster(kube, working) => kube::collect(cluster, &kube, working).await,
            Self::Nodes(working) => volumes::collect(cluster, working).await,
        }
    }
}

/// The size of a disk that a fault can fill, in bytes. It is large enough for the disk space that the store reserves.
const DISK_BYTES: u64 = 320 << 20;
/// The size of a master's disk, in bytes. It also holds the audit logs, and the stores that restores have replaced.
const MASTER_DISK_BYTES: u64 = 1 << 30;

/// Returns the settings of the run's cluster, the faults to inject, and the reasons why other faults are left out.
fn prepare(args: &RunArgs) -> Result<(Setting, Vec<Kind>, Vec<String>)> {
    let root = sandbox::is_root();
    let slow_fsync = beside(SLOW_FSYNC)?;
    let clock_offset = beside(CLOCK_OFFSET)?;
    let has = Needs {
        links: root && !args.loopback,
        slow_fsync: slow_fsync.is_file(),
        clock_offset: clock_offset.is_file(),
        small_disk: root,
        delay: root && !args.loopback && can_delay(),
        fuse: std::fs::File::open("/dev/fuse").is_ok(),
        nodes: args.level == Level::Nodes,
        witness: args.witness,
        probe: args.has_probe(),
    };
    let (kinds, left_out) = args.kinds(has)?;
    let either = |one, other| kinds.contains(&one) || kinds.contains(&other);
    let setting = Setting {
        level: args.level,
        program: args.program()?,
        upgrade_to: args.upgrade_to()?,
        members: args.members,
        witness: args.witness,
        agents: args.agents(),
        folder: args.data_dir.clone(),
        loopback: args.loopback,
        round_trip: Duration::from_millis(args.round_trip_ms),
        slow_fsync: kinds.contains(&Kind::SlowFsync).then_some(slow_fsync),
        clock_offset: either(Kind::Clock, Kind::NodeClock).then_some(clock_offset),
        disk_bytes: either(Kind::FullDisk, Kind::FullInodes).then_some(match args.level {
            Level::Store => DISK_BYTES,
            _ => MASTER_DISK_BYTES,
        }),
        environment: args.environment.clone(),
    };
    Ok((setting, kinds, left_out))
}

/// Performs one chaos run with the given seed, and checks its history.
pub async fn perform(args: &RunArgs, seed: u64) -> Result<Run> {
    let (setting, kinds, left_out) = prepare(args)?;
    let length = args.length();
    let mut cluster = Cluster::start(&setting).await?;
    let containers =
        if args.is_upgrade() && args.nodes > 0 { Some(upgrade::Containers::start(&cluster).await?) } else { None };
    let shared = Rc::new(Shared::new(cluster.urls()));
    let observed = Rc::new(RefCell::new(Observed::default()));
    let begun = Instant::now();
    let pace = Pace { clients: args.clients, rate: args.rate };
    let load = Load::start(args.level, &cluster, &shared, pace, seed).await?;
    // The first pods of nodes take a while to start. Other clients' calls are timed from their own start.
    let start = match args.level {
        Level::Nodes => Instant::now(),
        _ => begun,
    };
    let observer = watch_leader(&cluster, start, observed.clone())?;
    let addresses = addresses::Observer::start(&cluster).await?;
    let program = setting.upgrade_to.as_ref().unwrap_or(&setting.program);
    let prober = args.has_probe().then(|| probe::start(&cluster, program)).transpose()?;
    let nemesis = Nemesis { observed: observed.clone(), start, prober };
    if args.is_upgrade() {
        upgrade::there_and_back(&nemesis, &mut cluster, length, seed).await?;
        nemesis.settles(&mut cluster).await?;
        tokio::time::sleep_until(start + length).await;
    } else {
        nemesis.run(&mut cluster, &schedule(seed, length, &kinds), length).await?;
    }
    heal(&mut cluster).await?;
    let probes = match nemesis.prober {
        Some(prober) => tokio::task::spawn_blocking(|| prober.end()).await??,
        None => Vec::new(),
    };
    let mut history = History { probes, ..load.end(&mut cluster, &shared).await? };
    observer.abort();
    if let Some(addresses) = addresses {
        history.holders = addresses.end().await?;
    }
    let mut observed = observed.take();
    history.symptoms = std::mem::take(&mut observed.symptoms);
    history.recoveries = std::mem::take(&mut observed.recoveries);
    history.exhaustions = std::mem::take(&mut observed.exhaustions);
    history.partial_failures = std::mem::take(&mut observed.partial_failures);
    let of_containers = match containers {
        Some(containers) => Some(containers.end(&cluster).await?),
        None => None,
    };
    cluster.stop().await?;
    let mut verdicts = check::all(args.level, &history);
    verdicts.extend(of_containers);
    if args.is_upgrade() {
        let limit = Duration::from_secs_f64(args.leader_change_seconds);
        verdicts.push(check::available::verdict(&history, limit));
    }
    Ok(Run { seed, members: args.members, left_out, observed, history, verdicts, length: start.elapsed() })
}
