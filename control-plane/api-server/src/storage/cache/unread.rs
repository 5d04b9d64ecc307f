//! The memory budget for the events that the clients of watches have not read yet.
//!
//! Watches share their events with each other and with the cache's history, so these normally cost a user nothing. But a watch that is not
//! read keeps them after the history has evicted them. While such events exceed a limit, each user is charged for shared events too.

use std::sync::LazyLock;
use std::sync::atomic::{AtomicUsize, Ordering};

use flow_control::{Budget, Reservation};

/// Smaller amounts are not charged, so ordinary events flow even while the budget is used up.
pub(crate) const SMALL_BYTES: usize = 16 << 10;
/// The size of the evicted events up to which sharing is free.
const EVICTED_BYTES_LIMIT: usize = 64 << 20;

/// One user may take at most half of what the others leave.
static UNREAD: LazyLock<Budget> = LazyLock::new(|| Budget::new(256 << 20));
static EVICTED_BYTES: AtomicUsize = AtomicUsize::new(0);

/// Returns whether a watch may hold shared events without a charge.
pub(crate) fn is_sharing_free() -> bool {
    EVICTED_BYTES.load(Ordering::Relaxed) <= EVICTED_BYTES_LIMIT
}

/// Counts the bytes of an event that only watches hold, until it is dropped.
#[derive(Debug)]
pub(super) struct Evicted(usize);

impl Evicted {
    pub fn new(bytes: usize) -> Self {
        EVICTED_BYTES.fetch_add(bytes, Ordering::Relaxed);
        Self(bytes)
    }
}

impl Drop for Evicted {
    fn drop(&mut self) {
        EVICTED_BYTES.fetch_sub(self.0, Ordering::Relaxed);
    }
}

/// One user's share of the budget.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Account {
    pub budget: &'static Budget,
    pub holder: u64,
}

impl Account {
    pub fn of(user: &str) -> Self {
        Self { budget: &UNREAD, holder: Self::holder_of(user) }
    }

    /// Returns who is charged for a user. Service accounts count as their namespace, since a tenant can create any number of them.
    pub fn holder_of(user: &str) -> u64 {
        let namespace = user.strip_prefix("system:serviceaccount:").and_then(|rest| rest.split_once(':'));
        flow_control::hash(namespace.map_or((false, user), |(namespace, _)| (true, namespace)))
    }

    /// Returns `None` if the bytes do not fit into the user's share.
    pub fn reserve(self, bytes: usize) -> Option<Reservation<'static>> {
        let mut reservation = self.budget.reservation(self.holder);
        reservation.grow_to(bytes).then_some(reservation)
    }
}

/// What a user is charged for one queue of shared events. The server's own watches have no account.
#[derive(Debug, Default)]
pub(super) struct Charge {
    account: Option<Account>,
    reservation: Option<Reservation<'static>>,
}

impl Charge {
    pub fn to(account: Account) -> Self {
        Self { account: Some(account), reservation: None }
    }

    pub fn release(&mut self) {
        self.reservation = None;
    }

    /// Replaces the charge with that for a queue of this size. Returns `false` if it does not fit into the user's share.
    pub fn set(&mut self, bytes: usize) -> bool {
        self.release();
        let Some(account) = self.account.filter(|_| bytes >= SMALL_BYTES && !is_sharing_free()) else {
            return true;
        };
        self.reservation = account.reserve(bytes);
        self.reservation.is_some()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::task::{Context, Poll, Waker};

    use super::super::history::History;
    use super::super::watcher::Watchers;
    use super::super::{CacheEvent, CachedObject, Interest, Watch};
    use super::*;
    use crate::storage::scope::Scope;
    use crate::storage::store::Entry;

    #[test]
    fn service_accounts_of_one_namespace_share_an_account() {
        let [a, b, other] =
            ["team:a", "team:b", "shop:a"].map(|name| Account::holder_of(&format!("system:serviceaccount:{name}")));
        assert!(a == b && a != other && a != Account::holder_of("team"));
    }

    #[test]
    fn watch_is_charged_for_its_many_initial_objects_until_it_has_sent_them() {
        let value = r#"{"metadata":{}}"#;
        let entry = Entry { key: "/a".into(), value: value.into(), create_revision: 1, mod_revision: 1, lease: 0 };
        let object = Arc::new(CachedObject::new("a".into(), &entry).expect("an object"));
        let account = Account { budget: Box::leak(Box::new(Budget::new(2 * SMALL_BYTES))), holder: 1 };
        let mut watchers = Watchers::default();
        let mut watch = || {
            let watcher = watchers.add(Interest::All, Scope::everything().into(), 0, Default::default());
            Watch::with_state(watcher, vec![object.clone(); SMALL_BYTES / size_of::<usize>()], 1)
        };
        let mut first = watch();
        assert!(first.charge_to(account));
        assert!(!watch().charge_to(account));
        while first.next_change().is_some() {}
        assert!(watch().charge_to(account));
    }

    #[test]
    fn unread_watches_of_different_objects_keep_a_bounded_amount_of_events() {
        let _alone = crate::testing::EVICTED_EVENTS.blocking_lock();
        let value = format!(r#"{{"metadata":{{}},"text":"{}"}}"#, "x".repeat(1 << 20));
        let entry = Entry { key: "/a".into(), value: value.into(), create_revision: 1, mod_revision: 1, lease: 0 };
        let object = Arc::new(CachedObject::new("a".into(), &entry).expect("an object"));
        let mut history = History::new(0);
        let mut events = Vec::new();
        let mut watch_with_one_event = |user| {
            let mut watchers = Watchers::default();
            let watcher = watchers.add(Interest::All, Scope::everything().into(), 0, Default::default());
            let mut watch = Watch::of_changes(watcher);
            assert!(watch.charge_to(Account::of(user)));
            let event = Arc::new(CacheEvent::new(1, Some(object.clone()), None));
            watchers.dispatch(&event, Interest::All);
            events.push(Arc::downgrade(&event));
            history.push(event, 1);
            watch
        };
        let goes_on = |watch: &mut Watch| watch.poll_more(&mut Context::from_waker(Waker::noop())) == Poll::Ready(true);

        let mut unread: Vec<_> = (0..500).map(|_| watch_with_one_event("careless")).collect();
        // Events that have left the watcher's queue still count.
        assert!(unread[100..150].iter_mut().all(goes_on));
        assert!(!goes_on(&mut watch_with_one_event("careless")));
        assert!(goes_on(&mut watch_with_one_event("neighbour")));
        let kept = events.iter().filter(|event| event.strong_count() > 0).count();
        assert!((128..=64 + 128 + 16).contains(&kept), "{kept} events of 1 MiB");
        drop(unread);
        assert!(is_sharing_free());
    }
}
