//! Each rule accepts a right transition, and rejects a wrong one.

use jiff::Timestamp;

use super::*;
use crate::operator::state::{Node, Outcome, View};
use crate::operator::step::{Credential, Flags, Step};

fn master() -> Machine {
    let view = View {
        nodes: [(name(0), Node { max_pods: 110, ..Node::default() })].into(),
        secrets: Some(["password".into()].into()),
        accepted: [(Credential::Certificate, 0)].into(),
        ..View::default()
    };
    Machine {
        role: "server".into(),
        invocation: "first".into(),
        installed_build: "1".into(),
        previous_build: "0".into(),
        files: [("server.yaml".into(), "old".into())].into(),
        data: [("pvc-1".into(), "rows".into())].into(),
        view: Some(view),
        ..Machine::default()
    }
}

/// Returns the rules that these steps violate, which begin with [`master`]. Each has what it prints, and the state that it leaves.
fn check(steps: &[(Step, Result<&str, &str>, Machine)]) -> Vec<u8> {
    let mut memory = Memory::default();
    let mut before = [master()];
    let mut violated = Vec::new();
    for (step, result, after) in steps {
        let exit = if result.is_ok() { Exit::Success } else { Exit::Failure };
        let (Ok(printed) | Err(printed)) = *result;
        let outcome = &Outcome { began: Timestamp::default(), exit, printed: printed.into() };
        let after = [after.clone()];
        let transition = Transition { step, outcome, before: &before, after: &after };
        violated.extend(violations(&transition, &memory).iter().map(|(rule, _)| *rule));
        memory.record(&transition);
        before = after;
    }
    violated
}

#[test]
fn installation_must_apply_an_edit_and_must_not_restart_when_repeated() {
    let install = |after| (Action::Install(Flags::None).on(0), Ok(""), after);
    assert!(check(&[install(master()), install(master())]).is_empty());
    assert_eq!(check(&[(Action::Edit(50).on(0), Ok(""), master()), install(master())]), [1]);
    assert_eq!(check(&[install(master()), install(Machine { invocation: "second".into(), ..master() })]), [1]);
}

#[test]
fn failure_must_name_the_file_that_it_has_changed() {
    let changed = || Machine { files: [("server.yaml".into(), "new".into())].into(), ..master() };
    assert!(check(&[(Action::Found.on(0), Err("wrote server.yaml"), changed())]).is_empty());
    assert_eq!(check(&[(Action::Found.on(0), Err("no"), changed())]), [1]);
}

#[test]
fn only_a_purge_that_names_a_volume_and_was_not_advised_may_delete_it() {
    let advised = Step { is_advised: true, ..Action::Purge.on(0) };
    assert!(check(&[(Action::Purge.on(0), Ok("pvc-1"), Machine::default())]).is_empty());
    assert_eq!(check(&[(Action::Purge.on(0), Ok(""), Machine::default())]), [2]);
    assert_eq!(check(&[(advised, Ok("pvc-1"), Machine::default())]), [2]);
    let emptied = Machine { data: [].into(), ..master() };
    assert_eq!(check(&[(Action::Undo { partial: false }.on(0), Ok("pvc-1"), emptied)]), [4]);
}

#[test]
fn restore_must_not_bring_back_a_revoked_certificate() {
    let mut rotated = master();
    rotated.view.as_mut().unwrap().accepted.clear();
    let revoke = || (Action::Revoke(Credential::Certificate).on(0), Ok(""), rotated.clone());
    let restore = |after| (Action::Restore { of: 0 }.on(0), Ok(""), after);
    assert!(check(&[revoke(), restore(rotated.clone())]).is_empty());
    assert_eq!(check(&[revoke(), restore(master())]), [3]);
}

#[test]
fn rollback_must_not_refuse_a_master_that_is_down() {
    let down = || Machine { invocation: String::new(), view: None, ..master() };
    let fail = || (Action::PowerCycle.on(0), Ok(""), down());
    let back = Machine { installed_build: "0".into(), running_build: "0".into(), ..master() };
    assert!(check(&[fail(), (Action::RollBack.on(0), Ok(""), back)]).is_empty());
    assert_eq!(check(&[fail(), (Action::RollBack.on(0), Err(""), down())]), [5]);
}

#[test]
fn no_step_may_leave_a_pod_running_twice() {
    let doubled = Machine { duplicate_pods: "db-1".into(), ..master() };
    assert_eq!(check(&[(Action::Status.on(0), Ok(""), doubled)]), [2]);
}
