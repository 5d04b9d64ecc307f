//! A seeded simulation of a node in virtual time. The dispatcher, admission, the workers, probes, the PLEG, the status writers and
//! graceful shutdown are the real ones, with real checkpoint files; the runtime, the API, volumes and the kernel are fakes. Every
//! tenth seed also runs the real CRI client, against the fake runtime as a gRPC server.
//!
//! `SIM_SEEDS=0..10000` chooses the seeds. A seed that fails prints its trace, and fails the same way each time.

mod agent;
mod api;
mod cri_server;
mod invariants;
mod node;
mod runtime;
mod scenario;
mod world;

use std::cell::Cell;
use std::ops::Range;
use std::sync::Once;

use crate::planted::{Fault, PLANTED};
use world::World;

const DEFAULT_SEEDS: Range<u64> = 0..400;

thread_local! {
    /// The number of panics. Workers survive their panics, so a panic hook counts them.
    static PANICS: Cell<usize> = const { Cell::new(0) };
}

/// Runs the simulation with one seed. Returns the first violation of an invariant, and the trace up to it.
fn run(seed: u64) -> (Option<String>, String) {
    static HOOK: Once = Once::new();
    HOOK.call_once(|| {
        let print = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |info| {
            PANICS.set(PANICS.get() + 1);
            print(info);
        }));
    });
    // Checkpoints are synced, which takes no time in memory.
    let directory = tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir()).expect("a directory");
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build();
    runtime.expect("a runtime").block_on(async {
        let world = World::new(seed, directory.path());
        scenario::run(&world).await;
        let mut state = world.state();
        state.require(PANICS.take() == 0, "nothing panics", "");
        (state.violation.clone(), state.trace.join("\n"))
    })
}

fn seeds() -> Range<u64> {
    let parse = |text: String| {
        let (start, end) = text.split_once("..")?;
        Some(start.parse().ok()?..end.parse().ok()?)
    };
    std::env::var("SIM_SEEDS").map_or(DEFAULT_SEEDS, |text| parse(text).expect("SIM_SEEDS is FROM..TO"))
}

#[test]
fn pod_workers_keep_their_invariants_under_random_faults() {
    let mut failures = Vec::new();
    for seed in seeds() {
        if let (Some(violation), trace) = run(seed) {
            if failures.is_empty() {
                println!("{trace}");
            }
            failures.push(format!("SIM_SEEDS={seed}..{}: {violation}", seed + 1));
        }
    }
    assert!(failures.is_empty(), "violated:\n{}", failures.join("\n"));
}

/// Replays the simulation seeds that are known to have exposed bugs: a restart count that decreased, logs that were not removed, and a Job
/// that was marked complete because of a node shutdown that was then cancelled.
#[test]
fn pod_worker_simulation_passes_with_the_seeds_that_once_exposed_bugs() {
    for seed in [559, 1822, 1999, 2258, 3894, 4986] {
        assert_eq!(run(seed).0, None, "seed {seed}");
    }
}

#[test]
fn the_same_seed_produces_the_same_simulation_trace() {
    for seed in 0..20 {
        assert!(run(seed) == run(seed), "seed {seed} has two traces");
    }
}

#[test]
fn simulation_detects_every_deliberately_planted_bug() {
    for (fault, invariant) in [
        (Fault::CancelledSandbox, invariants::NOTHING_LEFT),
        (Fault::RefreshBlocksStarts, invariants::RESTARTS_OFFLINE),
        (Fault::ForgottenKill, invariants::SUCCESS_IS_REAL),
        (Fault::UnexpandedProbe, invariants::KILL_HAS_CAUSE),
        (Fault::ProbesInLockstep, invariants::PROBES_KEEP_PHASE),
        (Fault::RepeatedPreStop, invariants::PRE_STOP_ONCE),
        (Fault::TrustedSandboxStop, invariants::NOTHING_TAKEN),
    ] {
        PLANTED.set(Some(fault));
        let seed = (0..2000).find(|seed| run(*seed).0.is_some_and(|found| found.starts_with(invariant)));
        let seed = seed.unwrap_or_else(|| panic!("{fault:?} was not found"));
        println!("{fault:?} is found by seed {seed}");
        PLANTED.set(None);
        assert_eq!(run(seed).0, None);
    }
}
