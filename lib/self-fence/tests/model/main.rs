//! Checks a model of self-fencing exhaustively: one node with one pod, its agent, `xebec-fence`, the kernel's watchdog and the masters, under
//! any order of faults. The decisions are this crate's. Time passes in seconds, and a request to a master succeeds at once or not at all.
//!
//! Two rules must hold in every state:
//!
//! - The pod is replaced only once it has stopped, unless `xebec-fence` fails after it has closed the device, or an agent of 0.6 has taken over.
//! - The machine resets only if a killed pod does not end, or `xebec-fence` has failed while its agent could not replace it.

mod decisions;
mod world;

use std::collections::HashMap;

use decisions::Decisions;
use world::{Event, Omitted, Violation, World};

/// How far a search goes.
#[derive(Debug, Clone, Copy)]
struct Scope {
    /// The most events in one history.
    events: u8,
    /// Events happen only at multiples of so many seconds.
    period: u8,
    runtime_hangs: bool,
    /// Whether the pod begins with a long toleration, which an edit can shorten.
    is_patient: bool,
}

/// Longer histories matter for the order of events, and every second for the margins.
const SCOPES: [Scope; 4] = [
    Scope { events: 7, period: 16, runtime_hangs: true, is_patient: false },
    Scope { events: 5, period: 16, runtime_hangs: false, is_patient: false },
    Scope { events: 4, period: 12, runtime_hangs: true, is_patient: true },
    Scope { events: 3, period: 1, runtime_hangs: true, is_patient: false },
];

/// A world, and the seconds since events were last possible.
type State = (World, u8);
/// How each state was first reached, which is with the fewest events.
type Origins = HashMap<State, Option<(State, Option<Event>)>>;

/// Returns the first violation and its history, or else the number of states.
fn search(scope: Scope, omitted: Option<Omitted>) -> Result<usize, (Violation, Vec<String>)> {
    let decisions = Decisions::default();
    let mut first = World::new(scope.runtime_hangs, scope.is_patient);
    first.react(&decisions, omitted).expect("nothing has happened yet");
    let mut origins = Origins::from([((first, 0), None)]);
    let mut step = |state @ (mut world, phase): State, event: Option<Event>| {
        match event {
            Some(event) => world.apply(event, &decisions, omitted),
            None => world.pass_second(),
        }
        world.react(&decisions, omitted).map_err(|violation| (violation, history(&origins, state, event)))?;
        let next = (world, if event.is_some() { 0 } else { (phase + 1) % scope.period });
        let is_new = !world.is_over() && !origins.contains_key(&next);
        Ok(is_new.then(|| origins.insert(next, Some((state, event)))).map(|_| next))
    };
    let mut reached = vec![(first, 0)];
    for events in 0..=scope.events {
        let mut index = 0;
        while let Some(&state) = reached.get(index) {
            reached.extend(step(state, None)?);
            index += 1;
        }
        for state in std::mem::take(&mut reached).into_iter().filter(|(_, phase)| *phase == 0 && events < scope.events)
        {
            for event in Event::ALL {
                reached.extend(step(state, Some(event))?);
            }
        }
    }
    Ok(origins.len())
}

fn history(origins: &Origins, mut state: State, last: Option<Event>) -> Vec<String> {
    let mut steps = vec![last];
    while let Some((earlier, event)) = origins[&state] {
        steps.push(event);
        state = earlier;
    }
    let (mut lines, mut second) = (Vec::new(), 0);
    for step in steps.into_iter().rev() {
        match step {
            Some(event) => lines.push(format!("{second} s: {event:?}")),
            None => second += 1,
        }
    }
    lines.push(format!("{second} s: the violation"));
    lines
}

#[test]
fn pod_never_runs_twice_and_a_machine_resets_only_if_it_must() {
    for scope in SCOPES {
        let states = search(scope, None).unwrap_or_else(|(violation, history)| panic!("{violation:?}: {history:#?}"));
        println!("{states} states in {scope:?}");
    }
}

#[test]
fn model_fails_without_any_one_of_its_rules() {
    for (omitted, expected) in [
        (Omitted::FenceProcess, Violation::RunsTwice),
        (Omitted::Watchdog, Violation::RunsTwice),
        (Omitted::OutlivingTheBinary, Violation::RunsTwice),
        (Omitted::LeavingTheFormerFence, Violation::RunsTwice),
        (Omitted::ForgettingAtRestore, Violation::RunsTwice),
        (Omitted::NoPromiseWhileLost, Violation::RunsTwice),
        (Omitted::WaitAfterRenewal, Violation::RunsTwice),
        (Omitted::ObservedSpec, Violation::RunsTwice),
        (Omitted::ClosingForRollback, Violation::NeedlessReset),
        (Omitted::ReplacingTheFence, Violation::NeedlessReset),
    ] {
        let found = SCOPES.into_iter().find_map(|scope| search(scope, Some(omitted)).err());
        println!("{omitted:?}: {found:?}");
        assert_eq!(found.map(|(violation, _)| violation), Some(expected), "{omitted:?}");
    }
}
