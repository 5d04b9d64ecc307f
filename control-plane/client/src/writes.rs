//! Counts the writes that one reconciliation makes through any [`Client`](crate::Client), so that its key can be paced.

use std::cell::RefCell;
use std::hash::{BuildHasher, Hash, Hasher};

use api_machinery::scan;

use crate::backend::Verb;

tokio::task_local! {
    static WRITES: RefCell<Writes>;
}

/// What one reconciliation has written.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Writes {
    /// Whether it has sent a write, even one that failed.
    pub(crate) has_written: bool,
    /// Whether it has created an object of any kind.
    pub(crate) has_created: bool,
    pub(crate) created_pods: u32,
    /// The sum of the digests of the writes that succeeded, if any did.
    pub(crate) digest: Option<u64>,
}

impl Writes {
    /// Runs `work`, and returns its output with its writes. Writes of tasks that it spawns are not counted.
    pub async fn of<T>(work: impl Future<Output = T>) -> (T, Self) {
        WRITES.scope(RefCell::default(), async { (work.await, WRITES.with(RefCell::take)) }).await
    }

    pub fn is_empty(&self) -> bool {
        !self.has_written
    }
}

/// A write that a reconciliation is about to send.
pub(crate) struct Write {
    is_creation: bool,
    is_for_pods: bool,
    digest: u64,
}

impl Write {
    /// Returns `None` for a read.
    pub fn of(verb: Verb, path: &str, body: &[u8]) -> Option<Self> {
        (verb != Verb::Get).then(|| Self {
            is_creation: verb == Verb::Post,
            is_for_pods: path.ends_with("/pods"),
            digest: digest(path, body),
        })
    }

    /// Counts the finished write, if the caller runs inside [`Writes::of`].
    pub fn count(self, has_succeeded: bool) {
        let _ = WRITES.try_with(|writes| {
            let mut writes = writes.borrow_mut();
            writes.has_written = true;
            if has_succeeded {
                writes.has_created |= self.is_creation;
                writes.created_pods += u32::from(self.is_creation && self.is_for_pods);
                writes.digest = Some(self.digest.wrapping_add(writes.digest.unwrap_or(0)));
            }
        });
    }
}

/// Hashes a write without an object's metadata and a JSON patch's tests, which differ with each version of the object.
fn digest(path: &str, body: &[u8]) -> u64 {
    let mut hasher = foldhash::quality::FixedState::default().build_hasher();
    path.hash(&mut hasher);
    for member in scan::members(body).filter(|(name, _)| *name != b"metadata") {
        member.hash(&mut hasher);
    }
    for operation in scan::items(body).filter(|item| scan::find(item, &["op"]).is_none_or(|op| op != b"\"test\"")) {
        operation.hash(&mut hasher);
    }
    hasher.finish()
}
