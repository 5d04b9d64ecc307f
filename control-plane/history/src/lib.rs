//! history: the journal of changes, and the API behind `xebec history` and `xebec undo` (docs/adr/0122).
//!
//! [`History`] is an extension of the API server. It adds its entries to the transaction of each write, and keeps only their sizes
//! and times in memory.
//!
//! | Module | Contents |
//! |---|---|
//! | [`api`] | the requests and responses |
//! | `record` | which writes are recorded |
//! | `journal`, `states` | keys and values in the store |
//! | `index`, `retention`, `trim` | what is dropped, and when |
//! | `caller`, `selection`, `types` | what a request may see, and what it asks for |
//! | `changes`, `diff` | listing and purging |
//! | `undo` | planning and running an undo |

pub mod api;
mod caller;
mod changes;
mod diff;
mod index;
mod journal;
mod record;
mod retention;
mod selection;
mod states;
mod trim;
mod types;
mod undo;

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use api_machinery::{Status, Timestamp};
use api_server::{Extension, ExtensionRequest, Host, Op, Write};
use dyn_async::dyn_async;
use serde_json::{Value, json};
use tokio::sync::Notify;

use caller::Caller;
pub use journal::PREFIX;

/// The limits on the size of the change journal and on the age of its entries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// The maximum age of an entry in the change journal. Zero turns the journal off.
    pub age: Duration,
    pub bytes: u64,
}

/// The reason why the journal is currently not recording changes.
#[derive(Debug, thiserror::Error)]
pub enum Pause {
    #[error("the history is turned off by --history-retention 0")]
    Off,
    #[error("changes arrive faster than the history drops its old ones")]
    Oversized,
    #[error("the datastore is close to its quota, or its disk is nearly full")]
    LowSpace,
}

/// How much space is left in the store's quota and on its disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Space {
    Enough,
    /// The store's quota or this master's disk is low on space, so the change journal stops growing. The store's next compaction may free enough.
    Scarce,
    /// The store's quota is almost exhausted, so entries are deleted from the change journal if that lasts.
    Critical,
}

/// What the journal needs to know of the master on which it runs.
pub trait Master: Send + Sync + 'static {
    /// Returns whether the store rejects writes for lack of space. It is called before each journal entry, so it must be cheap.
    fn is_out_of_space(&self) -> bool;

    /// Returns whether the space left in the store's quota and on its disk is enough, scarce or critical. It is called every few seconds,
    /// and whenever the change journal has grown by a large amount.
    fn space(&self) -> Space;

    fn is_leader(&self) -> bool;
}

/// One master's handle to the change journal, through which it writes and serves the journal.
pub struct History {
    limits: Limits,
    master: Box<dyn Master>,
    host: OnceLock<Arc<dyn Host>>,
    is_space_scarce: AtomicBool,
    /// The size of the journal when this master last measured it.
    measured: AtomicU64,
    /// The size of the entries that this master has added since.
    added: AtomicU64,
    grown: Notify,
}

impl History {
    pub fn new(limits: Limits, master: impl Master) -> Arc<Self> {
        Arc::new(Self {
            limits,
            is_space_scarce: (master.space() != Space::Enough).into(),
            master: Box::new(master),
            host: OnceLock::new(),
            measured: AtomicU64::default(),
            added: AtomicU64::default(),
            grown: Notify::new(),
        })
    }

    fn host(&self) -> &dyn Host {
        self.host.get().expect("the API server has started").as_ref()
    }

    fn pause(&self) -> Option<Pause> {
        if self.limits.age.is_zero() {
            Some(Pause::Off)
        } else if self.is_space_scarce.load(Ordering::Relaxed) || self.master.is_out_of_space() {
            Some(Pause::LowSpace)
        } else {
            self.is_oversized().then_some(Pause::Oversized)
        }
    }

    /// Returns whether the journal may take an entry for `write`. An oversized one still takes those of the controllers, whose pace trims
    /// keep up with: an undo could not tell that the middle of a cascade is missing.
    fn accepts(&self, write: &Write<'_>) -> bool {
        match self.pause() {
            Some(Pause::Oversized) => write.origin.remote.is_none(),
            pause => pause.is_none(),
        }
    }
}

#[dyn_async]
impl Extension for History {
    fn path(&self) -> &'static str {
        api::PATH
    }

    fn start(&self, host: Arc<dyn Host>) {
        self.host.get_or_init(|| host);
    }

    fn records(&self, write: &Write<'_>) -> bool {
        // `before` and `after` may be in different versions here, so they cannot be compared.
        self.accepts(write) && !record::is_routine(write)
    }

    fn record(&self, write: &Write<'_>) -> Vec<Op> {
        let Some(action) = record::action(write).filter(|_| self.accepts(write)) else {
            return Vec::new();
        };
        let states = states::encode(action, write.before, write.after);
        let Some(entry) = record::entry(self.host(), write, action, states.len(), Timestamp::now()) else {
            return Vec::new();
        };
        let rows = journal::rows(&entry, states);
        self.count_added(entry.weight());
        let put = |(key, value)| Op::Put { key, value, lease: 0 };
        rows.into_iter().map(put).collect()
    }

    async fn call(&self, request: ExtensionRequest<'_>) -> Result<Value, Status> {
        let info = request.info;
        if info.is_named || !matches!(info.resource.as_str(), api::CHANGES | api::UNDOS) {
            return Err(Status::no_such_path());
        }
        let mut caller = Caller::new(self.host(), &request).await?;
        Ok(match (info.verb, info.resource.as_str()) {
            ("list", api::CHANGES) => json!(changes::list(&mut caller, self.pause()).await?),
            ("deletecollection", api::CHANGES) => json!(changes::purge(&mut caller).await?),
            ("create", api::UNDOS) => json!(undo::run(&mut caller, self.pause()).await?),
            _ => return Err(Status::method_not_allowed()),
        })
    }
}
