//! Derives a fault schedule from a seed: which faults are injected, on which targets, when and for how long. The same seed always gives the
//! same schedule.

use std::time::Duration;

use testbed::Random;

use super::{Kind, Target};

/// One step of a schedule: faults that begin together, with their start time and duration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Step {
    pub at: Duration,
    pub lasts: Duration,
    pub strikes: Vec<Strike>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Strike {
    pub kind: Kind,
    pub target: Target,
    /// A random number for the choices that are made only when the fault is injected.
    pub random: u64,
}

/// The range of a fault's duration, in milliseconds.
const FAULT_MS: (u64, u64) = (1500, 8000);
const CALM_MS: (u64, u64) = (1500, 6000);
/// The time without faults before the first fault and after the last.
const QUIET: Duration = Duration::from_secs(3);
/// The probability, in percent, that a step of the fault schedule injects a second fault together with its first.
const SECOND_PERCENT: u64 = 20;

const TARGETS: [Target; 4] = [Target::Leader, Target::Follower, Target::Random, Target::Majority];

/// Derives a schedule from the seed. Every kind of fault occurs once, in random order, before any kind repeats. Faults of the
/// surroundings do not repeat among others, because they would take most of the time.
pub fn schedule(seed: u64, length: Duration, kinds: &[Kind]) -> Vec<Step> {
    let mut random = Random::new(seed);
    let mut steps = Vec::new();
    let mut round: Vec<Kind> = Vec::new();
    let mut at = QUIET;
    while !kinds.is_empty() {
        if round.is_empty() {
            round = kinds.to_vec();
            if !steps.is_empty() && !kinds.iter().all(|kind| kind.is_of_surroundings()) {
                round.retain(|kind| !kind.is_of_surroundings());
            }
            random.shuffle(&mut round);
        }
        let first = round.pop().expect("filled above");
        let mut strikes = vec![strike(first, &mut random)];
        if random.percent(SECOND_PERCENT) && !changes_processes(first) {
            let second = *random.pick(kinds);
            if second != first && !changes_processes(second) {
                strikes.push(strike(second, &mut random));
            }
        }
        let lasts = Duration::from_millis(random.between(FAULT_MS.0, FAULT_MS.1));
        let calm = Duration::from_millis(random.between(CALM_MS.0, CALM_MS.1));
        if at + lasts + QUIET > length {
            break;
        }
        steps.push(Step { at, lasts, strikes });
        at += lasts + calm;
    }
    steps
}

/// Returns whether this kind of fault must be injected alone. Such a fault depends on the other members being healthy, so a second fault at
/// the same time would only make it fail.
fn changes_processes(kind: Kind) -> bool {
    matches!(
        kind,
        Kind::Members
            | Kind::RollingRestart
            | Kind::All
            | Kind::Provision
            | Kind::Restore
            | Kind::WitnessAhead
            | Kind::FollowersDown
            | Kind::Vanish
    ) || kind.is_scenario()
}

fn strike(kind: Kind, random: &mut Random) -> Strike {
    let target = *random.pick(&TARGETS);
    Strike { kind, target: kind.target().unwrap_or(target), random: random.next_u64() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fault_schedule_is_deterministic_for_a_seed_and_contains_every_kind_of_fault() {
        let kinds: Vec<Kind> = Kind::mixed().collect();
        let length = Duration::from_secs(600);
        let steps = schedule(7, length, &kinds);
        assert_eq!(steps, schedule(7, length, &kinds));
        assert_ne!(steps, schedule(8, length, &kinds));
        for kind in kinds {
            assert!(steps.iter().flat_map(|step| &step.strikes).any(|strike| strike.kind == kind), "{kind}");
        }
        for (step, next) in steps.iter().zip(&steps[1..]) {
            assert!(step.at + step.lasts < next.at);
        }
        assert!(schedule(7, length, &[]).is_empty());
    }

    #[test]
    fn fault_of_the_surroundings_occurs_once_and_alone_among_others() {
        let mut steps = schedule(7, Duration::from_secs(600), &[Kind::Kill, Kind::DeadWebhook]);
        steps.retain(|step| step.strikes.iter().any(|strike| strike.kind == Kind::DeadWebhook));
        assert_eq!(Vec::from_iter(steps.iter().map(|step| step.strikes.len())), [1]);
    }
}
