//! Keeps the application of entries from holding up heartbeats, which share its thread (docs/adr/0174).
//!
//! This decides only where and when a command runs, and never what it does. So members need not decide alike.

use std::time::Instant;

use crate::command::Command;
use crate::threads::on_another_thread;
use crate::{KeyRange, RangeEnd, RequestOp, TxnRequest, limits};

/// Returns whether `command` is certain to touch only a few keys, whatever the state holds.
pub fn is_brief(command: &Command) -> bool {
    keys_of(command).is_some_and(|keys| keys <= limits::BRIEF_COMMAND_KEYS)
}

/// Returns how many keys `command` touches at most, or `None` if only the state can tell.
fn keys_of(command: &Command) -> Option<usize> {
    match command {
        Command::Put(_) => Some(1),
        Command::DeleteRange(request) => keys_in(&request.range),
        Command::Txn(request) => keys_of_txn(request),
        Command::LeaseRevoke { .. } => None,
        Command::Authorized { command, .. } => keys_of(command),
        Command::Compact { .. }
        | Command::LeaseGrant { .. }
        | Command::Alarm { .. }
        | Command::AuthChange(_)
        | Command::AuthToken(_) => Some(0),
    }
}

fn keys_of_txn(request: &TxnRequest) -> Option<usize> {
    let of_op = |op: &RequestOp| match op {
        RequestOp::Put(_) => Some(1),
        RequestOp::Range(request) => keys_in(&request.range),
        RequestOp::DeleteRange(request) => keys_in(&request.range),
        RequestOp::Txn(request) => keys_of_txn(request),
    };
    let compared = request.compare.iter().map(|compare| keys_in(&compare.range));
    compared.chain(request.success.iter().chain(&request.failure).map(of_op)).sum()
}

fn keys_in(range: &KeyRange) -> Option<usize> {
    (range.end == RangeEnd::Single).then_some(1)
}

/// Divides the work on one group of entries into turns, between which the thread's other tasks run.
pub struct Turns {
    began: Instant,
    is_first: bool,
}

impl Turns {
    pub fn begin() -> Self {
        Self { began: Instant::now(), is_first: true }
    }

    /// Lets the other tasks run if this turn has lasted for [`limits::APPLY_TURN`].
    pub async fn yield_if_due(&mut self) {
        if self.began.elapsed() >= limits::APPLY_TURN {
            tokio::task::yield_now().await;
            self.begin_next();
        }
    }

    /// Runs `work` on another thread, and begins the next turn after it.
    pub async fn run_elsewhere<T: Send + 'static>(&mut self, work: impl FnOnce() -> T + Send + 'static) -> T {
        let result = on_another_thread(work).await;
        self.begin_next();
        result
    }

    fn begin_next(&mut self) {
        *self = Self { began: Instant::now(), is_first: false };
    }

    /// Returns whether the group has needed more than one turn. Writing its changes would then take long too.
    pub fn is_long(&self) -> bool {
        !self.is_first
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{DeleteRangeRequest, RangeRequest};

    #[tokio::test]
    async fn other_tasks_run_between_two_turns() {
        let other = tokio::spawn(async {});
        let mut turns = Turns { began: Instant::now().checked_sub(limits::APPLY_TURN).unwrap(), is_first: true };
        turns.yield_if_due().await;
        assert!(other.is_finished() && turns.is_long());
    }

    #[test]
    fn command_is_brief_only_if_it_names_each_of_its_few_keys() {
        let delete = |range| DeleteRangeRequest { range, ..Default::default() };
        let txn = |success, failure| TxnRequest { success, failure, ..Default::default() };
        let puts = |count| vec![RequestOp::Put(Default::default()); count];
        let list = RequestOp::Range(RangeRequest { range: KeyRange::prefix("a"), ..Default::default() });
        let revoke = Command::LeaseRevoke { id: 1 };
        for (command, expected) in [
            (Command::Put(Default::default()), true),
            (Command::Compact { revision: 9 }, true),
            (Command::DeleteRange(delete(KeyRange::single("a"))), true),
            (Command::DeleteRange(delete(KeyRange::prefix("a"))), false),
            (Command::Txn(txn(puts(limits::BRIEF_COMMAND_KEYS), vec![])), true),
            (Command::Txn(txn(puts(limits::BRIEF_COMMAND_KEYS), puts(1))), false),
            (Command::Txn(txn(vec![RequestOp::Txn(txn(vec![], vec![list]))], vec![])), false),
            (Command::Authorized { version: 1, command: Box::new(revoke.clone()) }, false),
            (revoke, false),
        ] {
            assert_eq!(is_brief(&command), expected, "{command:?}");
        }
    }
}
