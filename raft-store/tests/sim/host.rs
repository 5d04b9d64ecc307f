//! One simulated machine: a member with its own runtime and clock. It can lose power or pause, and its clock can run fast or slow.

use std::cell::Cell;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use raft_store::{Config, OpenError, Options, Store, fault};
use tokio::runtime::Runtime;

use super::history::Shared;
use super::network::{MILLI, Net};

/// The state of the member that runs on a host.
#[derive(Clone, Default)]
pub enum HostState {
    #[default]
    Starting,
    Serving(Store),
    /// The member cannot continue to run. The string is the reason.
    Over(String),
    /// The member was stopped, as by a service manager.
    Stopped,
    /// The member has stopped because its data is bad, and is repaired at its next start. The string is the reason.
    NeedsRepair(String),
}

/// The longest operation of a simulated disk at normal speed, in milliseconds, with a margin for clock drift.
const LONGEST_DISK_MILLIS: u64 = 60;

pub type Slot = Arc<Mutex<HostState>>;

pub struct Host {
    pub config: Config,
    pub slot: Slot,
    pub runtime: Option<Runtime>,
    /// The host's clock, in nanoseconds.
    now: u64,
    target: u64,
    /// The speed of a simulated host's clock: the number of nanoseconds that it advances in one millisecond of the simulation's global
    /// time.
    rate: u64,
    /// The time on the host's clock until which the host is idle, unless an external event reaches it.
    idle_until: Cell<u64>,
    /// The global simulation time until which the host is paused.
    pub stands_until: u64,
    /// The factor by which the host's disk is slowed down.
    pub slowness: u32,
    /// The global simulation time until which disk operations may still be running that began while the host's disk was slowed down.
    pub slow_until: u64,
    pub disk_hung: bool,
    pub disk_full: bool,
    /// Whether writes on this simulated host fail, because its disk is full and the store has also used up its reserved disk space.
    pub writes_fail: bool,
    /// Whether the test has tampered with the host's data. If a host without such tampering is repaired, the test counts that as a failure.
    pub tampered: bool,
    /// Whether the host starts serving only after a leader has accepted it and its data hash has been compared with those of the other
    /// members. The store member embedded in a Xebec master behaves this way.
    pub awaits_leader: bool,
    /// Whether the host has permanently left the simulation.
    pub retired: bool,
    /// The time at which the host is to be started again.
    pub starts_at: u64,
    /// Whether the host's clients have been started.
    pub busy: bool,
}

impl Host {
    pub fn new(number: usize, config: Config, rate: u64) -> Self {
        let now = 1_000_000_000_000 * (number as u64 + 1);
        Self {
            config,
            slot: Slot::default(),
            runtime: None,
            now,
            target: now,
            rate,
            idle_until: Cell::new(0),
            stands_until: 0,
            slowness: 1,
            slow_until: 0,
            disk_hung: false,
            disk_full: false,
            writes_fail: false,
            tampered: false,
            awaits_leader: false,
            retired: false,
            starts_at: 0,
            busy: false,
        }
    }

    pub fn store(&self) -> Option<Store> {
        match &*self.slot.lock().expect("nobody panicked with it") {
            HostState::Serving(store) => Some(store.clone()),
            _ => None,
        }
    }

    pub fn is_up(&self) -> bool {
        self.runtime.is_some()
    }

    pub fn start(&mut self, history: &Shared) {
        libc_seam::set_clock(self.now);
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime is made");
        self.slot = Slot::default();
        self.busy = false;
        runtime.spawn(live(self.config.clone(), self.awaits_leader, self.slot.clone(), history.clone()));
        self.runtime = Some(runtime);
        self.poke();
    }

    /// Marks the host as no longer idle, because an external event may have reached it.
    pub fn poke(&self) {
        self.idle_until.set(0);
    }

    /// Spawns a task on the host's runtime.
    pub fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        let runtime = self.runtime.as_ref().expect("it is up");
        runtime.spawn(task);
        self.poke();
    }

    /// Runs the host for one millisecond of the simulation's global time. `world` is the current global time.
    pub fn run(&mut self, world: u64) {
        self.target += self.rate;
        let Some(runtime) = &self.runtime else {
            self.now = self.target;
            return;
        };
        if world < self.stands_until || self.now >= self.target {
            return;
        }
        if self.target < self.idle_until.get() {
            return;
        }
        if self.slowness > 1 {
            let end = world + u64::from(self.slowness) * LONGEST_DISK_MILLIS * MILLI;
            self.slow_until = self.slow_until.max(end);
        }
        fault::slow_disk(self.slowness);
        fault::hang_disk(self.disk_hung);
        fault::fill_disk(self.disk_full || self.writes_fail);
        fault::fail_writes(self.writes_fail);
        // A host that stood still, or had nothing to do, finds that time has passed.
        let now = self.now.max(self.target - self.rate);
        self.idle_until.set(libc_seam::run(runtime, now, self.target));
        self.now = libc_seam::clock();
    }

    /// Simulates a power loss: unsynced data is partly or wholly lost, and no peer is notified.
    pub fn lose_power(&mut self, net: &Net) {
        self.crash(net, true);
    }

    /// Simulates `kill -9`, after which the kernel closes the host's connections. The simulation discards as much data as in a power loss,
    /// which is more than a real `kill -9` would lose.
    pub fn kill(&mut self, net: &Net) {
        self.crash(net, false);
    }

    fn crash(&mut self, net: &Net, silent: bool) {
        let Some(runtime) = self.runtime.take() else {
            return;
        };
        let data = &self.config.data_dir;
        // The state's database writes what it holds when it is closed: what it has written by now is kept aside.
        let kept = SavedDatabases::of(data);
        net.lock().silent = silent;
        fault::lose_power(true);
        libc_seam::set_clock(self.now);
        self.slot = Slot::default();
        drop(runtime);
        fault::lose_power(false);
        net.lock().silent = false;
        kept.put_back(data);
    }

    /// Cleans up after a process that has exited by itself.
    pub fn clear(&mut self) {
        libc_seam::set_clock(self.now);
        self.slot = Slot::default();
        drop(self.runtime.take());
    }
}

async fn live(config: Config, awaits_leader: bool, slot: Slot, history: Shared) {
    let set = |life| *slot.lock().expect("nobody panicked with it") = life;
    let mut attempts = 0;
    let mut options = Options::default();
    options.hash_check_interval = Some(Duration::from_secs(10));
    options.format_delay = Some(Duration::from_secs(2));
    let store = loop {
        match Store::open_with(config.clone(), options.clone()).await {
            Ok(store) => break store,
            // Those that would tell may be out of reach.
            Err(OpenError::NoCluster { .. } | OpenError::NotAdded { .. }) if attempts < 20 => {
                attempts += 1;
                tokio::time::sleep(Duration::from_secs(1)).await;
            }
            Err(error @ (OpenError::NoCluster { .. } | OpenError::NotAdded { .. } | OpenError::Removed { .. })) => {
                return set(HostState::Over(error.to_string()));
            }
            Err(OpenError::Raft(why)) if why.contains("permanently removed") || why.contains("is a copy") => {
                return set(HostState::Over(why));
            }
            Err(error) => {
                history.violation(format!("{} does not open: {error}", config.name));
                return set(HostState::Over(error.to_string()));
            }
        }
    };
    let serve = async {
        if awaits_leader {
            while store.read_index().await.is_err() {
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
            store.verified().await;
        }
        set(HostState::Serving(store.clone()));
        std::future::pending().await
    };
    let why = tokio::select! { why = store.ended() => why, never = serve => never };
    set(if store.needs_repair() { HostState::NeedsRepair(why) } else { HostState::Over(why) });
}

/// A backup of a data directory, like a snapshot of the host's virtual disk.
pub struct Backup(Files);

impl Backup {
    pub fn of(data: &Path) -> Self {
        let states = SavedDatabases::of(data).0.into_iter().flat_map(|(_, files)| files);
        let others =
            [data.to_owned(), data.join("log"), data.join("lost+found")].into_iter().flat_map(|dir| files_in(&dir));
        let others = others.map(|path| (path.clone(), std::fs::read(path).expect("it can be read")));
        let relative = |(path, bytes): (PathBuf, _)| (path.strip_prefix(data).expect("it is below").to_owned(), bytes);
        Self(states.chain(others).map(relative).collect())
    }

    pub fn restore(&self, data: &Path) {
        let _ = std::fs::remove_dir_all(data);
        for (path, bytes) in &self.0 {
            let path = data.join(path);
            std::fs::create_dir_all(path.parent().expect("it is below")).expect("it can be made");
            std::fs::write(path, bytes).expect("it can be written");
        }
    }
}

/// Returns the files in `dir`, sorted by name.
pub fn files_in(dir: &Path) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(dir).into_iter().flatten().flatten();
    let mut files: Vec<_> = entries.map(|entry| entry.path()).filter(|path| path.is_file()).collect();
    files.sort();
    files
}

type Files = Vec<(PathBuf, Vec<u8>)>;

/// A copy of the on-disk files of a member's state databases, with the path of each database.
struct SavedDatabases(Vec<(PathBuf, Files)>);

impl SavedDatabases {
    fn of(data: &Path) -> Self {
        loop {
            // A file that goes while others are read: then once more.
            if let Ok(kept) = Self::read(data) {
                return kept;
            }
        }
    }

    fn read(data: &Path) -> std::io::Result<Self> {
        let mut states = Vec::new();
        // One that was not let in yet has nothing.
        if !data.is_dir() {
            return Ok(Self(states));
        }
        for entry in std::fs::read_dir(data)? {
            let entry = entry?;
            if !entry.file_name().to_string_lossy().starts_with("state") {
                continue;
            }
            let mut paths = Vec::new();
            for file in std::fs::read_dir(entry.path())? {
                paths.push(file?.path());
            }
            // What the manifest names is there, for it is read first.
            paths.sort_by_key(|path| {
                let name = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
                (!name.starts_with("CURRENT"), !name.starts_with("MANIFEST"), name)
            });
            let mut files = Vec::new();
            for path in paths {
                let bytes = std::fs::read(&path)?;
                files.push((path, bytes));
            }
            states.push((entry.path(), files));
        }
        Ok(Self(states))
    }

    fn put_back(self, data: &Path) {
        if !data.is_dir() {
            return;
        }
        let clear = |path: &Path| std::fs::remove_dir_all(path).expect("it can be removed");
        for entry in std::fs::read_dir(data).expect("it is there") {
            let entry = entry.expect("it can be read");
            if entry.file_name().to_string_lossy().starts_with("state") {
                clear(&entry.path());
            }
        }
        for (path, files) in self.0 {
            std::fs::create_dir_all(path).expect("it can be made");
            for (path, bytes) in files {
                std::fs::write(path, bytes).expect("it can be written");
            }
        }
    }
}
