//! Shares a recount of a quota's usage between the requests that waited for it. Without that, every rejected request would parse all pods
//! of the namespace while the others wait for the namespace's lock.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use api_machinery::ObjectExt;
use component_helpers::resource::ResourceList;
use parking_lot::Mutex;
use serde_json::Value;

/// How long a recount is kept. Requests that arrived before it have usually timed out by then.
const RETENTION: Duration = Duration::from_secs(60);

/// The last recount of each quota, by the quota's UID.
#[derive(Default)]
pub(super) struct Recounts(Mutex<HashMap<String, Recount>>);

struct Recount {
    began: Instant,
    resource_version: String,
    used: ResourceList,
}

impl Recounts {
    /// Returns the usage that was counted for this version of `quota`, if that count began after `arrival`. It then includes every write
    /// that had finished when the request arrived.
    pub(super) fn since(&self, quota: &Value, arrival: Instant) -> Option<ResourceList> {
        let recounts = self.0.lock();
        let last = recounts.get(quota.uid())?;
        (last.began > arrival && last.resource_version == quota.resource_version()).then(|| last.used.clone())
    }

    pub(super) fn record(&self, quota: &Value, began: Instant, used: ResourceList) {
        let mut recounts = self.0.lock();
        recounts.retain(|_, recount| recount.began.elapsed() < RETENTION);
        let resource_version = quota.resource_version().to_owned();
        recounts.insert(quota.uid().to_owned(), Recount { began, resource_version, used });
    }
}
