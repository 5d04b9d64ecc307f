//! Remembers the ReplicaSet that each Deployment has last created or scaled. The size of a new ReplicaSet follows from those of the
//! others, and no precondition protects its creation from an informer that lags.

use std::collections::HashMap;

use api_client::{Client, ObjectKey, is_not_found, shrink};
use k8s_openapi::api::apps::v1::{Deployment, ReplicaSet};
use parking_lot::Mutex;

use crate::error::Outcome;
use crate::support::{Meta, is_controlled_by};

/// The key and the generation of the ReplicaSet, by Deployment.
#[derive(Default)]
pub(super) struct LastWrites(Mutex<HashMap<ObjectKey, (ObjectKey, i64)>>);

impl LastWrites {
    pub(super) fn remember(&self, deployment: &Deployment, set: &ReplicaSet) {
        self.0.lock().insert(ObjectKey::of(deployment), (ObjectKey::of(set), set.generation()));
    }

    pub(super) fn forget(&self, key: &ObjectKey) {
        let mut all = self.0.lock();
        all.remove(key);
        shrink(&mut all);
    }

    /// Returns whether `sets` lack the Deployment's last write, although the ReplicaSet still has it and belongs to the Deployment.
    pub(super) async fn are_missing(
        &self,
        deployment: &Deployment,
        sets: &[ReplicaSet],
        client: &Client,
    ) -> Outcome<bool> {
        let Some((key, generation)) = self.0.lock().get(&ObjectKey::of(deployment)).cloned() else {
            return Ok(false);
        };
        let has_it = |set: &ReplicaSet| set.name() == key.name && set.generation() >= generation;
        if sets.iter().any(has_it) {
            return Ok(false);
        }
        match client.get::<ReplicaSet>(key.namespace(), &key.name).await {
            Ok(set) => Ok(has_it(&set) && is_controlled_by(&set, deployment)),
            Err(status) if is_not_found(&status) => Ok(false),
            Err(status) => Err(status.into()),
        }
    }
}
