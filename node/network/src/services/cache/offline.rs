//! The Service cache while no master is reachable. The last state that was received from the masters is kept separately. Readers see a copy
//! of it in which this node's endpoints are the ones that the node computes itself.

use std::path::Path;

use serde::Deserialize;

use super::ServiceCache;
use crate::checkpoint::Checkpoint;
use crate::services::{CHECKPOINT, LocalEndpoints, ServiceState, Snapshot};

/// The part of the checkpoint that the Service cache reads during an outage: the saved Services and EndpointSlices.
#[derive(Deserialize)]
struct Saved {
    services: Snapshot,
}

impl ServiceCache {
    /// Makes the Service cache use the endpoints that this node computes for its own pods, `local`, until [`Self::forget_local_endpoints`]
    /// is called. Meanwhile, changes from the masters take effect only at the next call of this method. If Services have not been listed
    /// from the API yet, they are loaded from the checkpoint in `agent_dir`.
    pub fn set_local_endpoints(&self, local: &LocalEndpoints<'_>, agent_dir: &Path) {
        let mut masters = self.masters.lock();
        if masters.is_none() {
            let progress = *self.progress.borrow();
            let mut known = self.state.read().snapshot();
            if !progress.is_listed() {
                let Some(Saved { services }) = Checkpoint::new(agent_dir, CHECKPOINT).load() else {
                    return;
                };
                known = known.or(services, progress.services_listed, progress.slices_listed);
            }
            *masters = Some(known.to_state());
        }
        if let Some(masters) = masters.as_ref() {
            let wanted = local.applied_to(masters);
            self.publish(&wanted, wanted != masters.snapshot());
        }
    }

    /// Discards the endpoints that the node derived from its own pods while it was offline, and restores the Services and endpoints that
    /// the masters last sent.
    pub fn forget_local_endpoints(&self) {
        let mut masters = self.masters.lock();
        if let Some(masters) = masters.take() {
            self.publish(&masters.snapshot(), false);
        }
    }

    /// Returns whether the agent has received the full lists of Services and EndpointSlices from a master since it started.
    pub fn is_listed(&self) -> bool {
        self.progress.borrow().is_listed()
    }

    /// Returns the Services and EndpointSlices as the masters last sent them, without any endpoints that the node has computed itself.
    pub(crate) fn masters_snapshot(&self) -> Snapshot {
        self.with_masters_state(|state| state.snapshot())
    }

    /// Calls `change` with the state of the Services as the API watches last reported it. Normally that is the state that the cache's
    /// readers see. While no master is reachable, it is a separate copy.
    pub(super) fn with_masters_state<T>(&self, change: impl FnOnce(&mut ServiceState) -> T) -> T {
        match self.masters.lock().as_mut() {
            Some(masters) => change(masters),
            None => change(&mut self.state.write()),
        }
    }

    fn publish(&self, wanted: &Snapshot, is_corrected: bool) {
        let mut state = self.state.write();
        let changes = wanted.changes_since(&state.snapshot());
        if changes.is_empty() {
            return;
        }
        changes.into_iter().for_each(|change| state.apply(change));
        drop(state);
        self.changed.lock().take();
        self.progress.send_modify(|progress| {
            progress.generation += 1;
            progress.restored = true;
            progress.corrected |= is_corrected;
        });
    }
}
