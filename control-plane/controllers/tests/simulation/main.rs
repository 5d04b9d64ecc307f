//! Simulates the workloads' controllers and the real API server on one thread in virtual time (ADR 0169). A seed determines the workload,
//! the user's edits, the pods' failures, the leader's faults and the order of all requests.
//!
//! Each seed runs in a process of its own, which a broken rule or any other panic ends. `SIM_SEEDS=FROM..TO` runs other seeds than the
//! usual ones, and a seed that fails prints everything that happened.

mod leader;
mod nodes;
mod rules;
#[path = "../cluster/server.rs"]
mod server;
mod user;
mod workload;
mod world;

use std::ops::Range;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use tokio::runtime::Builder;

const TEST: &str = "rules_hold_for_every_seed";
const SEEDS: Range<u64> = 0..8;
/// Seeds that found a fault: a pod and its claim that wait for each other, a creation that the informer never shows, and an informer that
/// lags behind a new ReplicaSet, or behind a claim whose StatefulSet orphans it.
const RARE_SEEDS: [u64; 4] = [576, 615, 3216, 3513];
/// The time of day at which every simulation begins, since 1970.
const EPOCH: Duration = Duration::from_secs(1_800_000_000);
/// The virtual time between two looks at whether the user has finished.
const SLICE: Duration = Duration::from_secs(10);

/// Runs the simulation on this thread, which must be new.
fn simulate(seed: u64, pki: &pki::Pki) {
    libc_seam::set_seed(seed);
    libc_seam::set_clock(0);
    libc_seam::set_epoch(EPOCH.as_nanos() as u64);
    let runtime = Builder::new_current_thread().enable_all().build().expect("a runtime");
    // The start waits for other threads. The clock stands still meanwhile, so their speed does not matter.
    let (server, _) = runtime.block_on(server::start(server::config(pki), pki, Default::default()));
    libc_seam::run(&runtime, 0, 0);
    let user = runtime.spawn(user::play(seed, server.backend()));
    while !user.is_finished() {
        let now = libc_seam::clock();
        libc_seam::run(&runtime, now, now + SLICE.as_nanos() as u64);
    }
}

/// Runs a seed in a child process, and returns what happened, as an error if the seed has failed.
fn run(seed: u64, keys: &Path) -> Result<String, String> {
    let mut command = Command::new(std::env::current_exe().expect("this test is a program"));
    command.args(["--exact", "--nocapture", TEST]).env("SIM_CHILD_SEED", seed.to_string()).env("SIM_KEYS", keys);
    let output = command.output().expect("the child runs");
    let (said, errors) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    let log = Vec::from_iter(said.lines().filter(|line| line.starts_with('['))).join("\n");
    if output.status.success() { Ok(log) } else { Err(format!("{log}\nseed {seed} failed: {}", errors.trim())) }
}

#[test]
fn rules_hold_for_every_seed() {
    if let (Ok(seed), Some(keys)) = (std::env::var("SIM_CHILD_SEED"), std::env::var_os("SIM_KEYS")) {
        // Tokio would catch the panic of a task.
        std::panic::set_hook(Box::new(|panic| {
            eprintln!("{panic}");
            std::process::abort()
        }));
        let (seed, pki) = (seed.parse().expect("a seed"), server::pki(keys.as_ref()));
        return std::thread::spawn(move || simulate(seed, &pki)).join().expect("no panic");
    }
    let seeds = std::env::var("SIM_SEEDS").map_or(Vec::from_iter(SEEDS.chain(RARE_SEEDS)), |text| {
        let (from, to) = text.split_once("..").expect("FROM..TO");
        Vec::from_iter(from.parse().expect("a seed")..to.parse().expect("a seed"))
    });
    let keys = tempfile::tempdir().expect("a directory");
    let fails = |seed: &u64| run(*seed, keys.path()).inspect_err(|log| println!("{log}")).is_err();
    let failed = Vec::from_iter(seeds.into_iter().filter(fails));
    assert!(failed.is_empty(), "these seeds failed, and SIM_SEEDS=N..N+1 replays one: {failed:?}");
}

#[test]
fn seed_replays_exactly() {
    let keys = tempfile::tempdir().expect("a directory");
    let [first, again, other] = [1, 1, 2].map(|seed| run(seed, keys.path()).unwrap_or_else(|log| panic!("{log}")));
    assert_eq!(first, again);
    assert_ne!(first, other);
}
