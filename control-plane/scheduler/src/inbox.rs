//! State that one thread holds for long periods, and that other threads update through a queue without ever waiting for it.

use std::pin::pin;
use std::time::Instant;

use parking_lot::{Condvar, Mutex, MutexGuard};
use tokio::sync::Notify;

/// The queue length above which a sender applies the queued changes itself, if no other thread has locked the state. This bounds memory,
/// since each change holds parsed objects.
const BACKLOG: usize = 1024;

type Update<S> = Box<dyn FnOnce(&mut S) + Send>;

/// State that is owned by one thread, together with a queue of changes to it. Other threads send the changes, and the queue keeps them in
/// the order of sending.
pub struct Inbox<S> {
    state: Mutex<S>,
    mail: Mutex<Mail<S>>,
    arrived: Condvar,
    /// Notified when a change is sent to the inbox. The thread that owns the state waits on it, instead of on the condition variable
    /// `arrived`, when it also has to await another future.
    sent: Notify,
    /// Notified each time that the method `current` has locked the inbox's state and applied the queued changes to it.
    taken: Notify,
}

struct Mail<S> {
    updates: Vec<Update<S>>,
    /// Whether an update was sent to the inbox since the thread that owns the inbox's state last waited for updates. It stays true even if
    /// the sender has already applied the update itself.
    is_new: bool,
}

impl<S> Inbox<S> {
    pub fn new(state: S) -> Self {
        Self {
            state: Mutex::new(state),
            mail: Mutex::new(Mail { updates: Vec::new(), is_new: false }),
            arrived: Condvar::new(),
            sent: Notify::new(),
            taken: Notify::new(),
        }
    }

    /// Queues an update of the state. It never waits for the thread that holds the state.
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

    /// Locks the state, applies all changes that were sent to the inbox before this call, and returns the guard.
    pub fn current(&self) -> MutexGuard<'_, S> {
        let mut state = self.state.lock();
        self.apply(&mut state);
        self.taken.notify_waiters();
        state
    }

    /// Wakes the thread that owns the state. The returned future completes when that thread next calls [`current`](Self::current), and not
    /// earlier, even if other threads apply changes before then.
    pub fn ping(&self) -> impl Future<Output = ()> {
        let taken = self.taken.notified();
        self.send(|_| {});
        taken
    }

    /// Applies queued changes to the state as they arrive until `future` completes, and returns the future's output. It is called by the
    /// thread that owns the state. `observe` is called with the state after each batch of changes.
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

    /// Blocks the thread that owns the state until another thread sends a change to the inbox, or until the deadline passes.
    pub fn wait(&self, deadline: Instant) {
        let mut mail = self.mail.lock();
        self.arrived.wait_while_until(&mut mail, |mail| !mail.is_new, deadline);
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
    fn scheduler_inbox_applies_changes_but_answers_no_ping_while_its_owner_awaits_a_future() {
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
