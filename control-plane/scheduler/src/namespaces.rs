//! The labels of namespaces: terms of pod affinity may select namespaces by them.

use std::collections::HashMap;

use api_client::Change;
use corev1_helpers::Labels;
use k8s_openapi::api::core::v1::Namespace;

use crate::cluster_events::ClusterEvents;
use crate::event_handlers::EventHandlers;
use crate::selector::Selector;

static NO_LABELS: Labels = Labels::new();

/// All namespaces with their labels.
#[derive(Debug, Default)]
pub struct Namespaces(HashMap<String, Labels>);

impl Namespaces {
    pub fn labels(&self, name: &str) -> &Labels {
        self.0.get(name).unwrap_or(&NO_LABELS)
    }

    pub fn selected(&self, selector: &Selector) -> impl Iterator<Item = String> {
        let selected = self.0.iter().filter(|(_, labels)| selector.matches(labels));
        selected.map(|(name, _)| name.clone())
    }

    pub fn set(&mut self, name: &str, labels: Labels) {
        self.0.insert(name.to_owned(), labels);
    }
}

pub fn watch(handlers: &mut EventHandlers) {
    handlers.watch::<Namespace>(|cluster, change| {
        let meta = &change.object().metadata;
        let name = meta.name.as_deref().unwrap_or_default();
        if matches!(change, Change::Deleted(_)) {
            cluster.namespaces.0.remove(name);
            return ClusterEvents::NONE;
        }
        let labels = meta.labels.clone().unwrap_or_default();
        if cluster.namespaces.0.get(name) == Some(&labels) {
            return ClusterEvents::NONE;
        }
        cluster.namespaces.set(name, labels);
        ClusterEvents::NAMESPACE
    });
}
