//! What the operator remembers of earlier steps, and may therefore expect after later ones.

use std::collections::{BTreeMap, BTreeSet};

use super::state::{CredentialId, Transition, View};
use super::step::{Action, Credential, Flags, Step};

/// The token with which every cluster is founded. Only a join shows whether it is accepted.
pub const PRE_SHARED: CredentialId = (Credential::PreSharedToken, 0);

/// The maps are keyed by machine.
#[derive(Default)]
pub struct Memory {
    /// The step before this one, if it has succeeded.
    pub last_success: Option<Step>,
    /// What each master showed when it last served.
    pub views: BTreeMap<usize, View>,
    /// What each master showed at its last snapshot.
    pub snapshots: BTreeMap<usize, View>,
    /// The `max-pods` that each machine was last given.
    pub max_pods: BTreeMap<usize, u64>,
    /// The credentials that each master knows to be revoked.
    pub revoked: BTreeSet<(usize, CredentialId)>,
    /// The credentials that each master knew to be revoked at its last snapshot.
    pub revoked_at_snapshot: BTreeMap<usize, Vec<CredentialId>>,
}

/// Returns whether a step asks to replace what the API of `machine` shows.
pub fn replaces_objects(step: &Step, machine: usize) -> bool {
    match step.action {
        Action::Restore { .. } | Action::Rejoin { .. } | Action::Purge => machine == step.machine,
        Action::Undo { .. } => true,
        _ => false,
    }
}

impl Memory {
    pub fn record(&mut self, transition: &Transition) {
        let step = transition.step;
        self.record_settings(transition);
        self.record_revocations(transition);
        self.last_success = transition.succeeded().then(|| step.clone());
        self.views.retain(|machine, _| !replaces_objects(step, *machine));
        self.views.extend(transition.machines().filter_map(|(machine, _, after)| Some((machine, after.view.clone()?))));
        if step.action == Action::Snapshot && transition.succeeded() {
            let revoked = self.revoked.iter().filter(|(machine, _)| *machine == step.machine);
            self.revoked_at_snapshot.insert(step.machine, revoked.map(|(_, id)| *id).collect());
            self.snapshots.remove(&step.machine);
            self.snapshots.extend(transition.target().1.view.clone().map(|view| (step.machine, view)));
        }
    }

    fn record_settings(&mut self, transition: &Transition) {
        let machine = transition.step.machine;
        let (before, after) = transition.target();
        if !before.files.keys().eq(after.files.keys()) || !transition.succeeded() && before.files != after.files {
            self.max_pods.remove(&machine);
        }
        if transition.succeeded()
            && let Action::Edit(pods) | Action::Install(Flags::MaxPods(pods)) = transition.step.action
        {
            self.max_pods.insert(machine, pods);
        }
    }

    fn record_revocations(&mut self, transition: &Transition) {
        let target = transition.step.machine;
        let (_, after) = transition.target();
        let views = self.views.get(&target).zip(after.view.as_ref());
        if after.keys.is_empty() || views.is_some_and(|(earlier, now)| earlier.cluster != now.cluster) {
            self.revoked.retain(|(machine, _)| *machine != target);
        }
        match transition.step.action {
            // The master has taken over another master's credentials.
            Action::Rejoin { .. } => self.revoked.retain(|(machine, _)| *machine != target),
            Action::Revoke(Credential::PreSharedToken) if transition.succeeded() => {
                self.revoked.insert((target, PRE_SHARED));
            }
            Action::Revoke(kind) if transition.succeeded() => {
                for (machine, before, after) in transition.machines() {
                    let Some(view) = &after.view else { continue };
                    let refused = before.accepted().filter(|id| id.0 == kind && !view.accepted.contains(id));
                    self.revoked.extend(refused.map(|id| (machine, id)));
                }
            }
            _ => {}
        }
    }
}
