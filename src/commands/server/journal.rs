//! Connects the journal of changes with this master's store.

use std::sync::Arc;

use api_server::{Extension, TASK_FIX};
use futures::FutureExt;
use health::Health;
use history::{History, Master, Pause, Space};
use masters::Versions;
use masters::version::Version;
use raft_store::Store;
use raft_store::limits::DISK_RESERVE_BYTES;

use super::Lifetime;
use crate::cli::ServerArgs;

/// Older masters record none of their writes, and do not re-encrypt the journal's Secrets.
const SINCE: Version = Version::new(0, 4, 0);
/// What the concurrent deletions of a collection may add after the journal has paused.
const IN_FLIGHT_BYTES: u64 = 48 << 20;
const SPACE_FIX: &str = "delete objects, raise --quota-backend-bytes, or free disk space";

struct ThisMaster {
    store: Store,
    versions: Versions,
    /// 0 is none.
    quota: u64,
}

impl Master for ThisMaster {
    fn pause(&self) -> Option<Pause> {
        if self.store.is_out_of_space() {
            Some(Pause::LowSpace)
        } else {
            self.versions
                .require(&SINCE, "history and undo")
                .map(Pause::OlderMaster)
        }
    }

    fn space(&self) -> Space {
        let free = self.store.disk_status().free_bytes;
        let used = self.store.status().db_size_in_use;
        let percent = |bytes: u64| (bytes * 100).checked_div(self.quota).unwrap_or(0);
        let margin = IN_FLIGHT_BYTES.clamp(self.quota / 10, self.quota / 3);
        if self.store.is_out_of_space() || percent(used) >= 90 || free < DISK_RESERVE_BYTES * 3 / 2
        {
            Space::Critical
        } else if percent(used + margin) >= 90 || free < DISK_RESERVE_BYTES * 2 {
            Space::Scarce
        } else {
            Space::Enough
        }
    }

    fn is_leader(&self) -> bool {
        self.store.leader().is_leader
    }
}

pub(super) fn prepare(
    args: &ServerArgs,
    store: &Store,
    versions: &Versions,
    extensions: &mut Vec<Arc<dyn Extension>>,
) -> Arc<History> {
    let (store, versions, quota) = (store.clone(), versions.clone(), args.quota.bytes());
    let history = History::new(
        args.journal.limits(quota),
        ThisMaster {
            store,
            versions,
            quota,
        },
    );
    extensions.push(history.clone());
    history
}

pub(super) fn maintain(history: Arc<History>, health: &Health, lifetime: &Lifetime) {
    let (task, space) = (
        health.check("history-retention", TASK_FIX),
        health.check("history", SPACE_FIX),
    );
    let stop = lifetime.shutdown.clone();
    lifetime.tasks.spawn(async move {
        task.keep_running(stop, || history.maintain(&space).boxed())
            .await
    });
}
