//! State that one thread holds for long periods, and that other threads update through a queue without ever waiting for it.

use std::pin::pin;
use std::time::Instant;

use parking_lot::{Condvar, Mutex, MutexGuard};
use tokio::sync::Notify;

/// The number of queued changes above which senders apply them themselves if the state is free. Each change holds parsed objects.
const BACKLOG: usize = 1024;

type Update<S> = Box<dyn FnOnce(&mut S) + Send>;

/// State that one thread owns, with a queue of the changes that other threads have sent for it, in the order of sending.
pub struct Inbox<S> {
    state: Mutex<S>,
    mail: Mutex<Mail<S>>,
    arrived: Condvar,
    /// Notified when a change is sent, like `arrived`, but for an owner that is also awaiting a future.
    sent: Notify,
    /// Notified when the owner takes the state to work on it.
    taken: Notify,
}

struct Mail<S> {
    updates: Vec<Update<S>>,
    /// Whether a change was sent since the owner last waited, even if its sender has already applied it.
    is_new: bool,
}

impl<S> Inbox<S> {
    pub fn new(state: S) -> Self {
        Self {
            state: Mutex::new(state),
            mail: Mutex::new(Mail {
                updates: Vec::new(),
                is_new: false,
            }),
            arrived: Condvar::new(),
            sent: Notify::new(),
            taken: Notify::new(),
        }
    }

    /// Queues a change. It does not wait for the owner.
    pub fn send(&self, update: impl FnOnce(&mut S) + Send + 'static) {
        let mut mail = self.mail.lock();
        mail.updates.push(Box::new(update));
        mail.is_new = true;
        let is_behind = mail.updates.len() > BACKLOG;
        drop(mail);
        self.arrived.notify_one();
        self.sent.notify_one();
        if is_behind && let Some(mut state) = self.state.try_lock() {
            self.apply(&mut state);
        }
    }

    /// Locks the state for its owner, after applying all changes that were sent before.
    pub fn current(&self) -> MutexGuard<'_, S> {
        let mut state = self.state.lock();
        self.apply(&mut state);
        self.taken.notify_waiters();
        state
    }

    /// Wakes the owner. The returned future completes at the owner's next call of [`current`](Self::current), even if others apply changes
    /// before then.
    pub fn ping(&self) -> impl Future<Output = ()> {
        let taken = self.taken.notified();
        self.send(|_| {});
        taken
    }

    /// Applies changes for the owner as they are sent, until `future` completes. `observe` sees the state after each batch.
    pub async fn apply_until<T>(&self, future: impl Future<Output = T>, observe: impl Fn(&S)) -> T {
        let mut future = pin!(future);
        loop {
            tokio::select! {
                biased;
                output = &mut future => return output,
                () = self.sent.notified() => {}
            }
            let mut state = self.state.lock();
            self.apply(&mut state);
            observe(&state);
        }
    }

    /// Blocks the owner until a change is sent or the deadline passes.
    pub fn wait(&self, deadline: Instant) {
        let mut mail = self.mail.lock();
        self.arrived
            .wait_while_until(&mut mail, |mail| !mail.is_new, deadline);
        mail.is_new = false;
    }

    fn apply(&self, state: &mut S) {
        let updates = std::mem::take(&mut self.mail.lock().updates);
        updates.into_iter().for_each(|update| update(state));
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use futures::FutureExt;

    use super::*;

    #[test]
    fn inbox_senders_never_block_and_changes_apply_in_order() {
        let inbox = Inbox::new(Vec::new());
        let send = |number| inbox.send(move |all| all.push(number));
        let deciding = inbox.current();
        (0..2 * BACKLOG).for_each(send);
        assert!(deciding.is_empty());
        drop(deciding);
        (2 * BACKLOG..4 * BACKLOG).for_each(send);
        assert!(inbox.mail.lock().updates.len() <= BACKLOG);
        assert_eq!(*inbox.current(), Vec::from_iter(0..4 * BACKLOG));
    }

    #[test]
    fn blocked_inbox_owner_applies_changes_but_answers_no_ping() {
        let (inbox, seen) = (Inbox::new(0_usize), Cell::new(0));
        let mut ping = pin!(inbox.ping());
        for _ in 0..2 * BACKLOG {
            inbox.send(|count| *count += 1);
        }
        let blocked = inbox.apply_until(std::future::pending::<()>(), |count| seen.set(*count));
        assert!(blocked.now_or_never().is_none());
        assert_eq!(seen.get(), 2 * BACKLOG);
        assert!(ping.as_mut().now_or_never().is_none());
        drop(inbox.current());
        assert!(ping.now_or_never().is_some());
    }
}
