//! Tracks the selectors of Services and of pod owners, which say which pods belong together. The default topology spread constraints use
//! these selectors for pods that have no constraints of their own.
//!
//! Upstream: `pkg/scheduler/framework/plugins/helper/spread.go`.

use std::collections::HashMap;

use api_client::{Change, Kind, ObjectKey, SelectorIndex, label_pairs};
use corev1_helpers::{Labels, has_labels};
use k8s_openapi::api::apps::v1::{ReplicaSet, StatefulSet};
use k8s_openapi::api::core::v1::{ReplicationController, Service};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

use crate::cluster_events::ClusterEvents;
use crate::event_handlers::EventHandlers;
use crate::pod_info::PodInfo;
use crate::selector::Selector;

/// The pod selectors of Services, keyed by namespace and name, and those of the controllers that own pods, keyed by uid.
#[derive(Debug, Default)]
pub struct Workloads {
    services: HashMap<ObjectKey, Labels>,
    by_label: SelectorIndex,
    owners: HashMap<String, Selector>,
}

impl Workloads {
    /// Returns the combined selector of the pod's Services and owner, or `None` if it has none.
    pub fn selector(&self, pod: &PodInfo) -> Option<Selector> {
        let services = self.by_label.candidates(&pod.key.namespace, pod.labels());
        let selectors = services.iter().filter_map(|key| self.services.get(&**key));
        let ours = selectors.filter(|selector| has_labels(selector, pod.labels()));
        let merged: Labels = ours.flatten().map(|(k, v)| (k.clone(), v.clone())).collect();
        let selector = Selector::equal(&merged);
        let owner = pod.controller.as_ref().and_then(|uid| self.owners.get(uid));
        let selector = match owner {
            Some(owner) => selector.and(owner),
            None => selector,
        };
        (!selector.selects_everything()).then_some(selector)
    }

    pub fn set_service(&mut self, namespace: &str, name: &str, selector: Option<Labels>) {
        let key = ObjectKey::new(namespace, name);
        let required = selector.as_ref().map(|s| Vec::from_iter(label_pairs(s)));
        self.by_label.set(&key, required.as_deref());
        match selector {
            Some(selector) => self.services.insert(key, selector),
            None => self.services.remove(&key),
        };
    }

    pub fn set_owner(&mut self, uid: &str, selector: Option<Selector>) {
        match selector {
            Some(selector) => self.owners.insert(uid.to_owned(), selector),
            None => self.owners.remove(uid),
        };
    }
}

fn uid(meta: &ObjectMeta) -> &str {
    meta.uid.as_deref().unwrap_or_default()
}

/// Returns whether a change to a workload may have changed its pod selector. It returns false for status updates, which are frequent,
/// whereas selectors hardly ever change.
fn is_new<K: Kind>(change: &Change<K>) -> bool {
    match change {
        Change::Applied { old: Some(old), new } => {
            uid(old.metadata()) != uid(new.metadata()) || old.metadata().generation != new.metadata().generation
        }
        _ => true,
    }
}

fn watch_owners<K: Kind>(handlers: &mut EventHandlers, selector: fn(&K) -> Selector) {
    handlers.watch_filtered::<K>(is_new, move |cluster, change| {
        let uid = uid(change.object().metadata());
        let selector = match change {
            Change::Applied { new, .. } => Some(selector(new)),
            Change::Deleted(_) => None,
        };
        cluster.workloads.set_owner(uid, selector);
        ClusterEvents::NONE
    });
}

pub fn watch(handlers: &mut EventHandlers) {
    handlers.watch::<Service>(|cluster, change| {
        let service = change.object();
        let selector = match change {
            Change::Applied { new, .. } => new.spec.as_ref().and_then(|s| s.selector.clone()),
            Change::Deleted(_) => None,
        };
        let meta = &service.metadata;
        let [namespace, name] = [&meta.namespace, &meta.name].map(|s| s.as_deref().unwrap_or_default());
        cluster.workloads.set_service(namespace, name, selector);
        ClusterEvents::NONE
    });
    watch_owners::<ReplicaSet>(handlers, |set| Selector::of(Some(&set.spec.selector)));
    watch_owners::<StatefulSet>(handlers, |set| Selector::of(Some(&set.spec.selector)));
    watch_owners::<ReplicationController>(handlers, |controller| {
        let selector = controller.spec.as_ref().and_then(|s| s.selector.as_ref());
        selector.map_or_else(Selector::default, Selector::equal)
    });
}
