//! Finds the commands that the message of a failure recommends. Like an operator in a hurry, it ignores the conditions around them.

use super::state::Machine;
use super::step::{Action, Step};

/// The number of commands of one message that are followed.
const MAX_STEPS: usize = 3;

/// Returns the steps that follow what the step `failed` has printed.
pub fn steps(failed: &Step, printed: &str, state: &[Machine]) -> Vec<Step> {
    let machine = failed.machine;
    let master = (0..state.len()).find(|other| *other != machine && state[*other].view.is_some());
    let quoted = printed.lines().flat_map(|line| line.split('`').skip(1).step_by(2));
    let bare = printed.lines().filter_map(|line| Some(line.split_once("Fix: ").or(line.split_once("fix: "))?.1));
    let mut steps = Vec::new();
    for action in quoted.chain(bare).filter_map(|command| action(command, machine, master)) {
        let step = Step { machine, action, is_advised: true };
        if step.action != failed.action && !steps.contains(&step) {
            steps.push(step);
        }
    }
    steps.truncate(MAX_STEPS);
    steps
}

/// Returns the action for a command, unless it is no command or has a placeholder that the operator cannot fill in.
fn action(command: &str, machine: usize, master: Option<usize>) -> Option<Action> {
    let words = Vec::from_iter(command.split_whitespace());
    let has_placeholder = words.iter().any(|word| word.starts_with(char::is_uppercase));
    match words[..] {
        ["xebec", "cluster", "restore", ..] => Some(Action::Restore { of: machine }),
        ["xebec", "cluster", "rejoin", ..] => master.map(|master| Action::Rejoin { master }),
        ["xebec", "cluster", "reset"] => Some(Action::Reset),
        ["xebec", "upgrade", "--rollback"] => Some(Action::RollBack),
        ["xebec", "uninstall", "--purge"] => Some(Action::Purge),
        ["xebec" | "kubectl" | "systemctl" | "rm", _, ..] if !has_placeholder => Some(Action::Run(command.to_owned())),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn operator_follows_each_complete_command_of_a_message_once() {
        let printed = "`max-pods` is wrong. Fix: run `kubectl delete node NAME`, or `xebec cluster restore FILE`\n\
                       or `xebec cluster restore SNAPSHOT`\n  fix: systemctl stop k3s";
        let found = steps(&Action::Status.on(1), printed, &[]).into_iter().map(|step| step.action);
        assert_eq!(Vec::from_iter(found), [Action::Restore { of: 1 }, Action::Run("systemctl stop k3s".into())]);
    }
}
