//! Sets up the journal of object changes, which `xebec history` and `xebec undo` read, on this master's store.

use std::sync::Arc;

use api_server::{Extension, TASK_FIX};
use futures::FutureExt;
use health::Health;
use history::History;
use masters::JournalHost;
use raft_store::Store;

use super::Lifetime;
use crate::cli::ServerArgs;

const SPACE_FIX: &str = "delete objects, raise --quota-backend-bytes, or free disk space";

pub(super) fn prepare(args: &ServerArgs, store: &Store, extensions: &mut Vec<Arc<dyn Extension>>) -> Arc<History> {
    let host = JournalHost { store: store.clone() };
    let history = History::new(args.journal.limits(args.quota.bytes()), host);
    extensions.push(history.clone());
    history
}

pub(super) fn maintain(history: Arc<History>, health: &Health, lifetime: &Lifetime) {
    let (task, space) = (health.check("history-retention", TASK_FIX), health.check("history", SPACE_FIX));
    let stop = lifetime.shutdown.clone();
    lifetime.tasks.spawn(async move { task.keep_running(stop, || history.maintain(&space).boxed()).await });
}
