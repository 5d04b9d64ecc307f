//! The state that each command promises with the exit status 0.

use anyhow::{Context, Result, ensure};

use crate::operator::memory::Memory;
use crate::operator::state::{Transition, View};
use crate::operator::step::{Action, Credential, Flags, Role, name};

/// The ConfigMap that every mistake deletes.
const DELETED: &str = "settings";

pub fn is_observed(transition: &Transition, memory: &Memory) -> Result<()> {
    let (before, after) = transition.target();
    if !transition.succeeded() || after.is_impaired {
        return Ok(());
    }
    let view = || view_of(transition, transition.step.machine);
    // On a machine without the service, a repair changes only the files.
    let is_master = before.role == Role::Server.name();
    match transition.step.action {
        Action::Install(Flags::NoStart) => ensure!(!after.role.is_empty(), "no service is enabled"),
        ref action if action.installs() => is_installed(transition, memory)?,
        Action::Uninstall => ensure!(after.role.is_empty() && !after.runs(), "the service is still there"),
        Action::Purge if !before.files.is_empty() => {
            ensure!(!after.runs() && after.files.is_empty(), "the service is still there");
            ensure!(after.data.is_empty() && after.keys.is_empty(), "data is left");
        }
        Action::Snapshot => ensure!(after.data.keys().any(|file| transition.names(file)), "there is no such snapshot"),
        Action::Restore { of } if is_master => {
            let view = view()?;
            let is_restored = |saved: &View| saved.cluster == view.cluster && saved.secrets == view.secrets;
            ensure!(memory.snapshots.get(&of).is_none_or(is_restored), "the objects are not those of the snapshot");
        }
        Action::Reset | Action::Rotate(_) | Action::RotateDataKey if is_master => {
            ensure!(after.view.is_some(), "the master does not serve")
        }
        Action::Rejoin { master } if is_master => is_master_with(transition, master)?,
        Action::Revoke(kind) if kind != Credential::PreSharedToken => {
            ensure!(view()?.accepted.iter().all(|id| id.0 != kind), "the old {kind:?} is still accepted");
        }
        Action::Upgrade(build) => {
            for (machine, _, after) in transition.machines() {
                let is_member = view()?.nodes.contains_key(&name(machine));
                ensure!(!is_member || after.running_build == build.to_string(), "{} runs another build", name(machine));
            }
        }
        Action::RollBack => ensure!(after.running_build == before.previous_build, "the previous build does not run"),
        Action::Undo { .. } => {
            let last = memory.last_success.as_ref().filter(|last| last.machine == transition.step.machine);
            let follows_mistake = last.is_some_and(|last| matches!(last.action, Action::Mistake(_)));
            ensure!(!follows_mistake || view()?.config_maps.contains(DELETED), "the ConfigMap is not back");
        }
        _ => {}
    }
    Ok(())
}

fn is_installed(transition: &Transition, memory: &Memory) -> Result<()> {
    let step = transition.step;
    let (before, after) = transition.target();
    if memory.last_success.as_ref() == Some(step) && before.runs() {
        ensure!(before.invocation == after.invocation, "the repeated command has restarted the service");
    }
    let master = match step.action {
        Action::Join { role, master, .. } => {
            ensure!(after.role == role.name(), "the machine has another role");
            // The machine may wait for a master that does not serve.
            if transition.before[master].view.is_none() {
                return Ok(());
            }
            if role == Role::Server {
                is_master_with(transition, master)?;
            }
            master
        }
        _ if after.role == Role::Server.name() && (step.machine == 0 || !after.keys.is_empty()) => step.machine,
        // The others join only the first machine, and may still wait for it.
        _ if transition.before[0].view.is_some() => 0,
        _ => return Ok(()),
    };
    ensure!(after.runs(), "the service does not run");
    if after.role == Role::Witness.name() {
        ensure!(view_of(transition, master)?.members.contains(&name(step.machine)), "the cluster lacks the witness");
        return Ok(());
    }
    let node = view_of(transition, master)?.nodes.get(&name(step.machine)).context("the cluster lacks the node")?;
    ensure!(node.heartbeat >= transition.outcome.began, "the node does not report to the cluster");
    let asked = match step.action {
        Action::Install(Flags::MaxPods(pods)) => Some(pods),
        _ => memory.max_pods.get(&step.machine).copied().filter(|_| before.files.keys().eq(after.files.keys())),
    };
    let found = node.max_pods;
    let asked = asked.unwrap_or(found);
    ensure!(found == asked, "the node has room for {found} pods instead of {asked}");
    Ok(())
}

fn is_master_with(transition: &Transition, master: usize) -> Result<()> {
    let own = view_of(transition, transition.step.machine)?;
    let other = view_of(transition, master)?;
    ensure!(own.cluster == other.cluster && own.members == other.members, "there are two clusters");
    Ok(())
}

fn view_of<'a>(transition: &Transition<'a>, machine: usize) -> Result<&'a View> {
    transition.after[machine].view.as_ref().with_context(|| format!("{} does not serve", name(machine)))
}
