//! `chaos file-sweep`: removes, truncates, reverts and damages each file of a real data directory in turn. It tests a single-member store,
//! and one member of a cluster of three.
//!
//! After each fault, the member must either serve all acknowledged writes or refuse to start. If it refuses, putting the file back must
//! restore all data. The other members must serve throughout. Where a member runs with a damaged table or blob file, routine work
//! then reaches the damage.

mod files;
mod routine;

use std::collections::BTreeMap;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use bench::Client;
use bytes::Bytes;
use clap::Args;
use testbed::{Random, beside};
use tokio::time::{Instant, sleep, timeout};
use xebec_proto::etcdserverpb as pb;

use crate::cluster::{Cluster, Member, Setting, tail};
use crate::run::in_one_thread;
use files::Fault;

/// The timeout for a member's start, including a repair of its data.
const START_LIMIT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
const RESTARTS: usize = 2;
/// How long a member runs before it is killed again, which is long enough for it to open its files.
const OPEN_TIME: Duration = Duration::from_secs(1);
/// The size of the test's large values, which is large enough that RocksDB stores them in blob files.
const LARGE_BYTES: u64 = 256 << 10;
const LARGE_KEYS: u64 = 8;
/// The size of the test's small values. Each repeats one word, so that the store's log compresses it.
const SMALL_BYTES: u64 = 512;
const SMALL_WRITES: usize = 50;

#[derive(Args, Clone)]
pub struct FileSweepArgs {
    /// The number of members in each cluster to test.
    #[arg(long, value_delimiter = ',', default_value = "1,3")]
    members: Vec<usize>,
    /// The MiB to write in each of the store's two runs before files are damaged. With the default, the log no longer holds the first
    /// writes.
    #[arg(long, default_value_t = 60)]
    megabytes: u64,
    /// Damage only the files whose path contains one of these strings.
    #[arg(long, value_delimiter = ',', value_name = "TEXT")]
    files: Vec<String>,
    /// The maximum number of faults on each cluster. The seed decides which ones are injected.
    #[arg(long)]
    faults: Option<usize>,
    /// The seed that decides which data is written and which faults are chosen.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// The datastore program to test [default: `xebec` beside this program].
    #[arg(long, value_name = "FILE")]
    program: Option<PathBuf>,
    /// The folder for the members' data and logs. Its former content is removed.
    #[arg(long, value_name = "DIR", default_value = "file-sweep")]
    data_dir: PathBuf,
}

pub fn run(args: &FileSweepArgs) -> Result<()> {
    in_one_thread(async {
        let mut failures = 0;
        for members in &args.members {
            failures += Sweep::prepare(args, *members).await?.run(args).await?;
        }
        ensure!(failures == 0, "{failures} faults lost data");
        Ok(())
    })
}

struct Sweep {
    cluster: Cluster,
    random: Random,
    acknowledged: BTreeMap<Bytes, Bytes>,
}

impl Sweep {
    /// Prepares the data for the sweep: writes, stops the store, writes more and kills it, so that the last writes are only in the log. It
    /// saves the data directory at both moments.
    async fn prepare(args: &FileSweepArgs, members: usize) -> Result<Self> {
        let program = args.program.clone().map_or_else(|| beside("xebec"), Ok)?;
        let folder = args.data_dir.join(members.to_string());
        let setting = Setting::store_on_loopback(std::path::absolute(program)?, members, &folder)?;
        let mut sweep = Self {
            cluster: Cluster::start(&setting).await?,
            random: Random::new(args.seed),
            acknowledged: BTreeMap::new(),
        };
        for at in 0..members {
            sweep.cluster.await_compact_format(at).await?;
        }
        sweep.write(args.megabytes << 20).await?;
        for member in &mut sweep.cluster.members {
            member.stop(START_LIMIT).await?;
        }
        files::copy(&sweep.cluster.members[0].data(), &sweep.older())?;
        sweep.cluster.start_all()?;
        sweep.write(args.megabytes << 20).await?;
        // A member that is behind would be a second fault: with a reverted one it forms a majority without the last writes (ADR 0095).
        for at in 0..members {
            ensure!(sweep.serves(at).await?, "member {at} does not catch up");
        }
        sweep.kill_all().await?;
        sweep.cluster.await_compressed_record(0).await?;
        sweep.cluster.check_references(0).await?;
        for at in 0..members {
            files::copy(&sweep.cluster.members[at].data(), &sweep.saved(at))?;
        }
        Ok(sweep)
    }

    fn older(&self) -> PathBuf {
        self.cluster.folder().join("older")
    }

    fn saved(&self, member: usize) -> PathBuf {
        self.cluster.folder().join(format!("saved-{member}"))
    }

    async fn write(&mut self, bytes: u64) -> Result<()> {
        let url = self.cluster.urls().remove(0);
        Client::wait_ready(&url, START_LIMIT).await?;
        let client = Client::connect(&url).await?;
        let large = (0..bytes / LARGE_BYTES).map(|at| (format!("large/{}", at % LARGE_KEYS), LARGE_BYTES));
        let first = self.acknowledged.len();
        let small = (first..first + SMALL_WRITES).map(|at| (format!("small/{at}"), SMALL_BYTES));
        for (key, bytes) in large.chain(small) {
            let repeats = if bytes == SMALL_BYTES { bytes / 8 } else { 1 };
            let words = (0..bytes / 8 / repeats).flat_map(|_| self.random.next_u64().to_le_bytes());
            let put = pb::PutRequest {
                key: key.into(),
                value: Vec::from_iter(words).repeat(repeats as usize).into(),
                ..Default::default()
            };
            client.put(&put).await?;
            self.acknowledged.insert(put.key, put.value);
        }
        Ok(())
    }

    async fn kill_all(&mut self) -> Result<()> {
        for member in &mut self.cluster.members {
            member.kill().await?;
        }
        Ok(())
    }

    /// Returns the faults to inject, each paired with the file that it changes in the first member's data directory.
    fn faults(&mut self, args: &FileSweepArgs) -> Result<Vec<(PathBuf, Fault)>> {
        let (saved, older) = (self.saved(0), self.older());
        let mut all = files::list(&saved)?;
        let newest_segment = all
            .iter()
            .rfind(|file| file.extension().is_some_and(|end| end == "log") && file.starts_with("log"))
            .cloned();
        let is_wanted = |file: &Path| args.files.iter().any(|text| file.to_string_lossy().contains(text));
        all.retain(|file| args.files.is_empty() || is_wanted(file));
        let mut faults = Vec::new();
        for (file, fault) in all.iter().flat_map(|file| Fault::ALL.map(|fault| (file, fault))) {
            // Nothing tells that from a sole member whose last writes never happened (ADR 0095).
            let is_restore =
                self.cluster.members.len() == 1 && fault == Fault::Revert && Some(file) == newest_segment.as_ref();
            let lacks_peers = fault == Fault::FlipWhileRunning && self.cluster.members.len() < 3;
            if !is_restore && !lacks_peers && fault.changes(&saved.join(file), &older.join(file))? {
                faults.push((file.clone(), fault));
            }
        }
        while args.faults.is_some_and(|most| faults.len() > most) {
            faults.remove(self.random.below(faults.len() as u64) as usize);
        }
        Ok(faults)
    }

    /// Injects each fault in turn, prints its outcome, and returns the number of faults that the store did not handle correctly.
    async fn run(mut self, args: &FileSweepArgs) -> Result<usize> {
        let (faults, members) = (self.faults(args)?, self.cluster.members.len());
        let mut failures = 0;
        for (file, fault) in &faults {
            let outcome = self.attempt(file, *fault).await;
            failures += usize::from(outcome.is_err());
            let outcome = outcome.map_or_else(|error| format!("FAILED: {error:#}"), str::to_owned);
            println!("{fault:?} {} on one of {members}: {outcome}", file.display());
            self.kill_all().await?;
        }
        println!("{} of {} faults on one of {members} lost nothing", faults.len() - failures, faults.len());
        self.cluster.stop().await?;
        Ok(failures)
    }

    async fn attempt(&mut self, file: &Path, fault: Fault) -> Result<&'static str> {
        let members = self.cluster.members.len();
        for at in 0..members {
            files::copy(&self.saved(at), &self.cluster.members[at].data())?;
        }
        let target = self.cluster.members[0].data().join(file);
        fault.apply(&target, &self.older().join(file))?;
        if fault == Fault::FlipWhileRunning {
            return self.flip_while_needed(&target).await;
        }
        self.cluster.start_all()?;
        for other in 1..members {
            ensure!(self.serves(other).await?, "another member does not serve");
        }
        let serves = self.serves(0).await?;
        // Beside healthy members, a repair would come before the work.
        if members == 1 && files::is_immutable(file) && self.cluster.members[0].runs()? {
            self.work(0).await?;
            if serves {
                self.check_exit()?;
                self.cluster.members[0].kill().await?;
                self.require_recovery().await?;
                return Ok("it serves everything, also after routine work");
            }
        }
        if serves {
            return Ok("it serves everything");
        }
        self.cluster.members[0].kill().await?;
        // A service manager tries again. One failed start can prepare the loss that the next one completes.
        for _ in 0..RESTARTS {
            self.cluster.start_member(0)?;
            let _ = timeout(OPEN_TIME, sleep_while_running(&mut self.cluster.members[0])).await;
            self.cluster.members[0].kill().await?;
        }
        files::copy_file(&self.saved(0).join(file), &target)?;
        self.cluster.start_member(0)?;
        let log = self.cluster.members[0].log();
        ensure!(self.serves(0).await?, "it does not serve with the file put back:\n{}", tail(&log));
        Ok("it refuses, and serves everything with the file put back")
    }

    /// Flips a bit in the first member's file `target` while only a bare majority runs, so that routine work comes before a repair.
    async fn flip_while_needed(&mut self, target: &Path) -> Result<&'static str> {
        let members = self.cluster.members.len();
        let majority = members / 2 + 1;
        // A merge may remove the file at any time.
        let file = File::options().read(true).write(true).open(target)?;
        (0..majority).try_for_each(|at| self.cluster.start_member(at))?;
        Client::wait_ready(&self.cluster.urls()[0], START_LIMIT).await?;
        files::flip(&file)?;
        self.work(1).await?;
        self.check_exit()?;
        (majority..members).try_for_each(|at| self.cluster.start_member(at))?;
        for other in 1..members {
            ensure!(self.serves(other).await?, "another member does not serve");
        }
        self.require_recovery().await?;
        Ok("it serves everything after routine work with a bare majority")
    }

    /// Waits for the first member to serve all keys, and starts it whenever it has exited, as a service manager does.
    async fn require_recovery(&mut self) -> Result<()> {
        for _ in 0..=RESTARTS {
            if !self.cluster.members[0].runs()? {
                self.cluster.start_member(0)?;
            }
            if self.serves(0).await? {
                return Ok(());
            }
        }
        bail!("it does not serve after routine work:\n{}", tail(&self.cluster.members[0].log()))
    }

    /// Waits for the member to serve all keys, and returns whether it did. Fails if it serves anything other than the acknowledged values.
    async fn serves(&mut self, member: usize) -> Result<bool> {
        let (url, deadline) = (self.cluster.urls().remove(member), Instant::now() + START_LIMIT);
        while Instant::now() < deadline && self.cluster.members[member].runs()? {
            if let Ok(Ok(found)) = timeout(START_LIMIT, everything(&url)).await {
                let same = found.iter().filter(|(key, value)| self.acknowledged.get(*key) == Some(value));
                let (same, all) = (same.count(), self.acknowledged.len());
                ensure!(found == self.acknowledged, "member {member} serves {same} of {all} values");
                return Ok(true);
            }
            // Nobody repairs a sole member that responds, and cannot read its values.
            let is_alone = self.cluster.members.len() == 1;
            if is_alone && Client::wait_ready(&url, Duration::ZERO).await.is_ok() && everything(&url).await.is_err() {
                break;
            }
            sleep(POLL_INTERVAL).await;
        }
        Ok(false)
    }
}

async fn sleep_while_running(member: &mut Member) {
    while member.runs().unwrap_or(false) {
        sleep(Duration::from_millis(20)).await;
    }
}

async fn everything(url: &str) -> Result<BTreeMap<Bytes, Bytes>> {
    let all =
        pb::RangeRequest { key: Bytes::from_static(b"\0"), range_end: Bytes::from_static(b"\0"), ..Default::default() };
    let response = Client::connect(url).await?.range(&all).await.context("range")?;
    Ok(response.kvs.into_iter().map(|kv| (kv.key, kv.value)).collect())
}
