//! Simulates whole clusters on one thread in virtual time, with a seed that determines all faults and all randomness.
//!
//! Each seed runs in its own process, so that it starts from the same state each time. See docs/adr/0013 for what replays exactly.
//! `SIM_SEEDS=FROM..TO` runs other seeds than the usual ones, and `SIM_SECONDS` runs them longer. `SIM_SEED=N` runs one seed in this
//! process and prints what happens, with the members' own logs if `SIM_LOG=info`. `SIM_SCENARIO` names a scenario from the module
//! `scenarios` or `combined` to run instead of random faults. `SIM_MINUTES` runs new seeds for that many minutes, some of them with
//! combined faults.

mod bad_blocks;
mod combined;
mod disks;
mod faults;
mod history;
mod host;
mod links;
mod network;
mod outages;
mod places;
mod progress;
mod routine;
mod scenarios;
mod timing;
mod workload;
mod world;

use std::path::PathBuf;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant, UNIX_EPOCH};

use world::World;

const TEST: &str = "invariants_hold_under_random_faults_for_every_seed";
/// The seeds of an ordinary simulation run.
const SEEDS: std::ops::Range<u64> = 9..13;
const SECONDS: u64 = 15;

/// The text that precedes the outcome in the output of the simulation run for one seed.
const OUTCOME: &str = ": outcome ";
const SIMULATED: &str = ": simulated seconds ";
/// The text that a simulation run prints if its members have used data format 3, which has compressed log records and references to large
/// values.
const COMPACT: &str = ": used data format 3";

static PANICKED: AtomicBool = AtomicBool::new(false);

fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok()
}

fn seconds() -> u64 {
    variable("SIM_SECONDS").map_or(SECONDS, |text| text.parse().expect("seconds"))
}

/// Runs the simulation with `seed` on this thread and prints its result. Returns whether it passed.
fn simulate(seed: u64) -> bool {
    let memory = PathBuf::from("/dev/shm");
    let dir = if memory.is_dir() { tempfile::tempdir_in(memory) } else { tempfile::tempdir() };
    let dir = dir.expect("a directory is made");
    // Tokio would catch a failed assertion of openraft, and a restart would hide it.
    let report = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        PANICKED.store(true, Ordering::SeqCst);
        report(panic);
    }));
    let verbose = variable("SIM_QUIET").is_none();
    let wanted = variable("SIM_SCENARIO").unwrap_or_default();
    let is_combined = combined::names().any(|name| name == wanted);
    let scenario = scenarios::all().find(|(name, ..)| *name == wanted);
    assert!(is_combined || scenario.is_some() || wanted.is_empty(), "no such scenario: {wanted}");
    let sizes = scenario.map_or(&[2, 3, 3, 5][..], |(_, sizes, _)| sizes);
    let sizes = if is_combined { &[3] } else { sizes };
    let mut world = World::new(seed, dir.path().to_owned(), verbose, sizes);
    if world.hosts.len() == 2 {
        scenarios::add_witness(&mut world);
    }
    match scenario {
        None if is_combined => {
            let outcome = serde_json::to_string(&combined::play(&mut world, &wanted));
            println!("seed {seed}{OUTCOME}{}", outcome.expect("it is JSON"));
        }
        Some((.., play)) => play(&mut world),
        None => world.run(seconds() * 1_000),
    }
    if !is_combined {
        world.settle();
        world.history.lock().check();
    }
    println!("seed {seed}{SIMULATED}{}", world.net.now() / 1_000_000_000);
    if raft_store::fault::has_used_compact_format() {
        println!("seed {seed}{COMPACT}");
    }
    let history = world.history.lock();
    let (ops, revisions) = (history.ops.len(), history.log.len());
    println!(
        "seed {seed}: {ops} operations, {revisions} revisions, {} hosts, trace {:016x}",
        world.hosts.len(),
        world.net.lock().trace,
    );
    if verbose {
        println!("errors: {:?}", history.errors);
    }
    for violation in history.violations.iter().take(20) {
        println!("seed {seed}: VIOLATION: {violation}");
    }
    history.violations.is_empty() && !PANICKED.load(Ordering::SeqCst)
}

/// Runs a seed in a child process, and returns whether it passed and what it printed.
fn child(seed: u64, seconds: u64, scenario: &str, bug: Option<&str>) -> (bool, String) {
    let mut command = Command::new(std::env::current_exe().expect("this test is a program"));
    command.args(["--exact", "--nocapture", TEST]);
    command
        .env("SIM_SEED", seed.to_string())
        .env("SIM_SECONDS", seconds.to_string())
        .env("SIM_SCENARIO", scenario)
        .envs(bug.map(|bug| ("XEBEC_PLANTED_BUG", bug)))
        .env("SIM_QUIET", "1");
    let output = command.output().expect("the child runs");
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    let said: String =
        text(&output.stdout).lines().filter(|line| line.starts_with("seed ")).map(|line| format!("{line}\n")).collect();
    if !output.status.success() {
        return (false, format!("{said}{}", text(&output.stderr)));
    }
    (true, said)
}

fn printed<'a>(said: &'a str, label: &str) -> Option<&'a str> {
    said.lines().find_map(|line| Some(line.split_once(label)?.1))
}

/// Runs the simulation with `seed`, as [`child`] does, and returns whether it passed and what it printed. A run that combines several
/// faults is also compared with a run of plain Raft, without the store's defences against faults.
fn verify(seed: u64, seconds: u64, scenario: &str, bug: Option<&str>) -> (bool, String) {
    let outcome = |said: &str| serde_json::from_str::<combined::Outcome>(printed(said, OUTCOME)?).ok();
    let (good, said) = child(seed, seconds, scenario, bug);
    if !good {
        return (false, said);
    }
    let Some(own) = outcome(&said) else {
        return (true, said);
    };
    // A baseline that fails has lost writes in silence.
    match outcome(&child(seed, seconds, scenario, Some("no-defences")).1) {
        Some(plain) if own.is_worse_than(&plain) => {
            (false, format!("{said}seed {seed}: VIOLATION: plain Raft keeps running: {plain:?}\n"))
        }
        _ => (true, said),
    }
}

#[test]
fn invariants_hold_under_random_faults_for_every_seed() {
    if let Some(seed) = variable("SIM_SEED") {
        let seed = seed.parse().expect("a number");
        if let Some(filter) = variable("SIM_LOG") {
            let filter = tracing_subscriber::EnvFilter::new(filter);
            let log = tracing_subscriber::fmt().with_env_filter(filter).without_time();
            log.init();
        }
        // A fresh thread: nothing that happened before on this one tells.
        let run = std::thread::spawn(move || simulate(seed));
        assert!(run.join().is_ok_and(|good| good), "seed {seed} failed");
        return;
    }
    let minutes = variable("SIM_MINUTES").map(|text| text.parse::<u64>().expect("minutes"));
    let end = minutes.map(|minutes| Instant::now() + Duration::from_secs(60 * minutes));
    let now = UNIX_EPOCH.elapsed().expect("it is after 1970").as_millis() as u64;
    let range = variable("SIM_SEEDS").map_or(end.map_or(SEEDS, |_| now..u64::MAX), |text| {
        let (from, to) = text.split_once("..").expect("FROM..TO");
        from.parse().expect("a seed")..to.parse().expect("a seed")
    });
    let wanted = variable("SIM_SCENARIO").unwrap_or_default();
    let scenario_of = |seed: u64| match combined::DRAWN.get(seed as usize % 5) {
        Some((name, _)) if wanted.is_empty() && end.is_some() => name,
        _ => wanted.as_str(),
    };
    // A long run has the machine to itself, and a seed uses one core.
    let workers = end.map_or(1, |_| std::thread::available_parallelism().map_or(1, usize::from));
    let results = parking_lot::Mutex::new((0, Vec::new(), 0, 0));
    let work = |worker| {
        let own = range.clone().skip(worker).step_by(workers);
        for seed in own.take_while(|_| end.is_none_or(|end| Instant::now() < end)) {
            let (good, said) = verify(seed, seconds(), scenario_of(seed), None);
            let (passed, failed, simulated, compact) = &mut *results.lock();
            *compact += usize::from(said.contains(COMPACT));
            *simulated += printed(&said, SIMULATED).map_or(0, |text| text.parse::<u64>().expect("seconds"));
            print!("{said}");
            if good {
                *passed += 1;
            } else {
                println!("{}", replay(seed, scenario_of(seed)));
                failed.push(seed);
            }
        }
    };
    std::thread::scope(|scope| {
        for worker in 0..workers {
            scope.spawn(move || work(worker));
        }
    });
    let (passed, failed, simulated, compact) = results.into_inner();
    let hours = simulated as f64 / 3600.0;
    println!("{passed} seeds passed, {} failed, in {hours:.1} simulated hours", failed.len());
    assert!(failed.is_empty(), "these seeds failed: {failed:?}");
    assert!(!wanted.is_empty() || 2 * compact >= passed, "only {compact} seeds used data format 3");
}

fn replay(seed: u64, scenario: &str) -> String {
    format!(
        "to replay: SIM_SEED={seed} SIM_SECONDS={} SIM_SCENARIO={scenario} make test-long PARTS=simulation",
        seconds()
    )
}

#[test]
fn simulation_with_the_same_seed_gives_the_same_output() {
    if variable("SIM_SEED").is_some() {
        return;
    }
    let (one, other) = (child(77, 6, "", None), child(77, 6, "", None));
    assert!(one.0, "{}", one.1);
    assert_eq!(one.1, other.1);
}

#[test]
fn simulated_cluster_passes_every_scripted_fault_scenario() {
    for (name, ..) in scenarios::all() {
        let (good, said) = child(1, 0, name, None);
        assert!(good, "{said}{}", replay(1, name));
    }
}

/// With this seed, the witness succeeds the leader, and that former leader is the first to catch up with it.
#[test]
fn witness_does_not_hand_back_to_a_leader_whose_entries_are_lost() {
    let (good, said) = child(4, 0, "large-packets-lost", None);
    assert!(good, "{said}");
}

#[test]
fn simulated_cluster_passes_every_scenario_with_simultaneous_faults() {
    for name in combined::names() {
        let (good, said) = verify(1, 0, name, None);
        assert!(good, "{said}{}", replay(1, name));
    }
}

/// Checks that each planted bug makes a scenario fail that passes without it.
#[test]
fn simulation_detects_each_deliberately_planted_bug() {
    for (bug, scenario) in [
        ("keep-diverged", "restore-all"),
        ("admit-clone", "clone"),
        ("trust-missing-log", "remove-log"),
        ("ignore-reversion", "revert"),
        ("drop-late-heartbeat", "far-witness"),
        ("vote-during-repair", "no-vote-during-repair"),
        ("trust-emptied-member", "emptied-beside-behind"),
        ("forget-lost-writes", "only-copy-returns-last"),
        ("write-unverified", "lost-current-beside-off"),
        ("stop-reverted", "two-reverted"),
        ("count-absent-voters", "bad-block-beside-off"),
        ("end-at-cleanup", "bad-block-is-compacted"),
        ("end-at-apply", "bad-block-is-changed"),
        ("count-lagging-voters", "membership-beside-behind"),
        ("measure-lag-by-commit", "large-packets-lost"),
    ] {
        // Some scenarios draw their faults, and not each draw reaches the bug.
        let found = (1..=8).map(|seed| (seed, verify(seed, 0, scenario, Some(bug)))).find(|(_, (good, _))| !good);
        let (seed, (_, said)) = found.unwrap_or_else(|| panic!("{scenario} does not find {bug}"));
        println!("{bug}: {said}");
        assert!(!said.contains("no such bug"));
        // Other tests run the first seed without the bug.
        assert!(seed == 1 || verify(seed, 0, scenario, None).0, "{}", replay(seed, scenario));
    }
}
