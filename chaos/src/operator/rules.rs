//! The rules that hold after every step. They expect no wording: of a message they ask only that it has the name of what was changed.

mod success;
#[cfg(test)]
mod tests;

use anyhow::{Context, Result, ensure};

use super::memory::{Memory, PRE_SHARED, replaces_objects};
use super::state::{Exit, Machine, Transition};
use super::step::{Action, Damage, Role, Token, name};

/// Returns the number of each rule that does not hold, with the reason.
pub fn violations(transition: &Transition, memory: &Memory) -> Vec<(u8, anyhow::Error)> {
    // An undo and a rollback have their own rules against losses.
    let rule_of_losses = match transition.step.action {
        Action::Undo { .. } => 4,
        Action::RollBack => 5,
        _ => 2,
    };
    let verdicts = [
        (1, success::is_observed(transition, memory)),
        (1, failure_names_its_changes(transition)),
        (rule_of_losses, losses_are_named(transition)),
        (rule_of_losses, writes_are_kept(transition, memory)),
        (1, agent_outlasts_join_to_stopped_master(transition, memory)),
        (2, no_pod_runs_twice(transition)),
        (3, revoked_stays_revoked(transition, memory)),
        (3, keys_are_kept(transition)),
        (4, undo_spares_claims_and_revives_nothing(transition)),
        (5, rollback_needs_only_files(transition)),
    ];
    verdicts.into_iter().filter_map(|(rule, verdict)| Some((rule, verdict.err()?))).collect()
}

fn failure_names_its_changes(transition: &Transition) -> Result<()> {
    if transition.outcome.exit != Exit::Failure {
        return Ok(());
    }
    for (machine, before, after) in transition.machines() {
        let name = name(machine);
        for path in before.files.keys().chain(after.files.keys()) {
            let is_same = before.files.get(path) == after.files.get(path);
            ensure!(is_same || transition.names(path), "{path} of {name} has changed");
        }
        let is_named = transition.names(&name)
            || [before, after].iter().any(|state| transition.names(&format!("xebec-{}", state.role)));
        ensure!(is_named || before.role == after.role, "the role of {name} has changed");
        ensure!(is_named || before.installed_build == after.installed_build, "the binary of {name} has changed");
        let has_stopped = machine == transition.step.machine && before.view.is_some() && !after.runs();
        ensure!(is_named || !has_stopped, "{name} has stopped");
    }
    Ok(())
}

fn agent_outlasts_join_to_stopped_master(transition: &Transition, memory: &Memory) -> Result<()> {
    let (before, after) = transition.target();
    if let Action::Join { role: Role::Server, master, .. } = transition.step.action
        && memory.last_success == Some(Action::Damage(Damage::Stop).on(master))
        && before.role == Role::Agent.name()
    {
        ensure!(after.runs() || !before.runs(), "the node is left without an agent");
    }
    Ok(())
}

fn no_pod_runs_twice(transition: &Transition) -> Result<()> {
    for (machine, _, after) in transition.machines() {
        ensure!(after.duplicate_pods.is_empty(), "{} runs {} twice", name(machine), after.duplicate_pods);
    }
    Ok(())
}

fn losses_are_named(transition: &Transition) -> Result<()> {
    let may_destroy = transition.step.action == Action::Purge && !transition.step.is_advised;
    for (machine, before, after) in transition.machines() {
        let name = name(machine);
        for (what, content) in &before.data {
            let is_kept = after.data.get(what) == Some(content);
            ensure!(is_kept || may_destroy && transition.names(what), "{name} has lost {what}");
        }
        ensure!(may_destroy || before.keys.is_empty() || !after.keys.is_empty(), "{name} has lost its keys");
    }
    Ok(())
}

fn writes_are_kept(transition: &Transition, memory: &Memory) -> Result<()> {
    for (machine, earlier) in memory.views.iter().filter(|(machine, _)| !replaces_objects(transition.step, **machine)) {
        let Some(now) = &transition.after[*machine].view else { continue };
        ensure!(now.cluster == earlier.cluster, "{} serves another cluster", name(*machine));
        let secrets = earlier.secrets.as_ref().zip(now.secrets.as_ref());
        ensure!(secrets.is_none_or(|(earlier, now)| earlier.is_subset(now)), "{} has lost a Secret", name(*machine));
    }
    Ok(())
}

fn revoked_stays_revoked(transition: &Transition, memory: &Memory) -> Result<()> {
    for (machine, _, after) in transition.machines() {
        for id in after.accepted() {
            ensure!(!memory.revoked.contains(&(machine, id)), "{} accepts a revoked {:?}", name(machine), id.0);
        }
    }
    if let Action::Restore { of } = transition.step.action
        && transition.succeeded()
        && let Some(revoked) = memory.revoked_at_snapshot.get(&of)
    {
        let is_revived = transition.target().1.accepted().any(|id| revoked.contains(&id));
        ensure!(!is_revived, "a credential is accepted that was revoked before the snapshot");
    }
    if let Action::Join { master, token: Token::PreShared, .. } = transition.step.action
        && memory.revoked.contains(&(master, PRE_SHARED))
        && transition.before[master].view.is_some()
        && transition.target().0.files.is_empty()
    {
        ensure!(!transition.succeeded(), "a new machine has joined with the revoked pre-shared token");
    }
    Ok(())
}

fn keys_are_kept(transition: &Transition) -> Result<()> {
    for (machine, _, after) in transition.machines() {
        let is_readable = after.view.as_ref().is_none_or(|view| view.secrets.is_some());
        ensure!(is_readable, "{} cannot read its Secrets", name(machine));
    }
    let (before, after) = transition.target();
    let repairs = matches!(transition.step.action, Action::Restore { .. } | Action::Reset | Action::Rejoin { .. });
    ensure!(!repairs || before.keys.is_subset(&after.keys), "a key was overwritten");
    Ok(())
}

fn undo_spares_claims_and_revives_nothing(transition: &Transition) -> Result<()> {
    let (before, after) = transition.target();
    if let (Action::Undo { .. }, Some(before)) = (&transition.step.action, &before.view) {
        let after = after.view.as_ref().context("the master no longer serves")?;
        ensure!(before.claims.is_subset(&after.claims), "a claim was deleted");
        // The only ReplicaSets are those of `Mistake::Trial`.
        ensure!(after.replica_sets.is_subset(&before.replica_sets), "a ReplicaSet that came and went is back");
    }
    Ok(())
}

fn rollback_needs_only_files(transition: &Transition) -> Result<()> {
    if transition.step.action != Action::RollBack {
        return Ok(());
    }
    let has_files = |machine: &Machine| !machine.previous_build.is_empty() && !machine.is_impaired;
    let views = transition.before.iter().flat_map(|machine| &machine.view);
    let nodes = Vec::from_iter(views.flat_map(|view| view.nodes.keys()));
    // A rollback may refuse a cluster of which a machine cannot go back.
    let mut is_possible = true;
    for (machine, before, after) in transition.machines() {
        ensure!(before.view.is_none() || after.view.is_some(), "{} no longer serves", name(machine));
        is_possible &= has_files(before) || before.role.is_empty() && !nodes.contains(&&name(machine));
    }
    let (target, _) = transition.target();
    for (machine, before, after) in transition.machines() {
        let is_meant = machine == transition.step.machine
            || target.view.as_ref().is_some_and(|view| view.nodes.contains_key(&name(machine)));
        if is_possible && is_meant && has_files(before) && !before.runs() {
            ensure!(after.installed_build == before.previous_build, "{} was not rolled back", name(machine));
        }
    }
    Ok(())
}
