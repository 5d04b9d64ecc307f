//! The ConfigMap `kube-root-ca.crt` of every namespace: with it pods verify the API server.
//!
//! Upstream: `pkg/controller/certificates/rootcacertpublisher`.

use std::collections::BTreeMap;
use std::sync::Arc;

use api_client::{Informer, ObjectKey, is_already_exists};
use dyn_async::dyn_async;
use k8s_openapi::api::core::v1::{ConfigMap, Namespace};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

use crate::context::{Context, Controller, Queue, enqueue_on_change};
use crate::error::Outcome;
use crate::service_account::is_active_namespace;
use crate::support::{Meta, is_namespace_terminating};

const NAME: &str = "kube-root-ca.crt";
const FILE: &str = "ca.crt";
const DESCRIPTION_KEY: &str = "kubernetes.io/description";
const DESCRIPTION: &str = "Contains a CA bundle that can be used to verify the kube-apiserver when using internal endpoints such as the internal service IP or kubernetes.default.svc. No other usage is guaranteed across distributions of Kubernetes clusters.";

/// Starts the root CA publisher. Its queue holds the keys of namespaces.
pub(crate) fn start(context: &Context, queue: &Queue) -> Arc<dyn Controller> {
    let namespaces = context.informer::<Namespace>();
    let config_maps = context.informers.named::<ConfigMap>(NAME);
    enqueue_on_change(&namespaces, queue);
    let keys = queue.clone();
    config_maps.on_change(move |change| {
        keys.add(ObjectKey::new("", change.object().namespace()));
    });
    Arc::new(RootCa { context: context.clone(), namespaces, config_maps })
}

struct RootCa {
    context: Context,
    namespaces: Informer<Namespace>,
    config_maps: Informer<ConfigMap>,
}

#[dyn_async]
impl Controller for RootCa {
    async fn reconcile(&self, key: &ObjectKey) -> Outcome {
        if !is_active_namespace(self.namespaces.get(key).as_deref()) {
            return Ok(());
        }
        let current = self.config_maps.get(&ObjectKey::new(&key.name, NAME));
        let Some(map) = corrected(&key.name, current.as_deref(), &self.context.options.root_ca_pem) else {
            return Ok(());
        };
        if current.is_some() {
            self.context.client.replace(&map, "").await?;
            return Ok(());
        }
        match self.context.client.post::<ConfigMap>(Some(&key.name), "", "", &map).await {
            Err(status) if !is_already_exists(&status) && !is_namespace_terminating(&status) => Err(status.into()),
            _ => Ok(()),
        }
    }
}

/// Returns the desired `kube-root-ca.crt` ConfigMap, or `None` if `current` is up to date.
fn corrected(namespace: &str, current: Option<&ConfigMap>, root_ca: &str) -> Option<ConfigMap> {
    let data = BTreeMap::from([(FILE.to_owned(), root_ca.to_owned())]);
    let mut map = current.cloned().unwrap_or_else(|| ConfigMap {
        metadata: ObjectMeta { name: Some(NAME.into()), namespace: Some(namespace.into()), ..ObjectMeta::default() },
        ..ConfigMap::default()
    });
    let description = map.annotation(DESCRIPTION_KEY).unwrap_or_default();
    if map.data.as_ref() == Some(&data) && !description.is_empty() {
        return None;
    }
    map.data = Some(data);
    map.metadata.annotations.get_or_insert_default().insert(DESCRIPTION_KEY.into(), DESCRIPTION.into());
    Some(map)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_tampered_root_ca_config_map_is_corrected() {
        let map = corrected("ns", None, "PEM").expect("new");
        assert_eq!(corrected("ns", Some(&map), "PEM"), None);
        assert!(corrected("ns", Some(&map), "OTHER").is_some());
        let mut undescribed = map.clone();
        undescribed.metadata.annotations = Some([(DESCRIPTION_KEY.into(), String::new())].into());
        assert_eq!(corrected("ns", Some(&undescribed), "PEM").as_ref(), Some(&map));
        let tampered = ConfigMap { data: None, ..map.clone() };
        assert_eq!(corrected("ns", Some(&tampered), "PEM"), Some(map));
    }
}
