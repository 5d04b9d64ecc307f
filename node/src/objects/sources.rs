//! The API objects that pods take their environment and volumes from, behind one cache.

use std::sync::Arc;

use k8s_openapi::api::core::v1::{ConfigMap, PersistentVolumeClaim, Pod, Secret};
use node_network::ServiceCache;
use tokio::sync::Notify;

use super::references::{References, references};
use super::{CacheError, Objects};
use crate::kuberuntime::env::Sources;
use crate::pod::spec;

/// How long a static pod waits for the list of Services. It starts without a master too.
const STATIC_POD_WAIT: std::time::Duration = std::time::Duration::from_secs(1);

/// Services, and the ConfigMaps, Secrets and claims that this node's pods refer to.
pub(crate) struct SourceCache {
    config_maps: Objects<ConfigMap>,
    secrets: Objects<Secret>,
    claims: Objects<PersistentVolumeClaim>,
    services: Arc<ServiceCache>,
}

impl SourceCache {
    pub(crate) fn new(client: &kube::Client, services: Arc<ServiceCache>) -> SourceCache {
        SourceCache {
            config_maps: Objects::new(client.clone()),
            secrets: Objects::new(client.clone()),
            claims: Objects::new(client.clone()),
            services,
        }
    }

    /// Watches exactly the objects that the pod refers to; `changed` is notified whenever one of them changes.
    pub(crate) fn register(&self, pod: &Pod, changed: &Arc<Notify>) {
        let found = references(pod);
        let (uid, namespace) = (spec::uid(pod), spec::namespace(pod));
        self.config_maps
            .hold(uid, namespace, &found.config_maps, changed);
        self.secrets.hold(uid, namespace, &found.secrets, changed);
        self.claims.hold(uid, namespace, &found.claims, changed);
    }

    /// Ends the watches that no other pod needs.
    pub(crate) fn unregister(&self, uid: &str) {
        self.config_maps.release(uid);
        self.secrets.release(uid);
        self.claims.release(uid);
    }

    /// The objects that a pod refers to, as they are now. The pod must be registered.
    pub(crate) async fn get(&self, pod: &Pod) -> Result<Sources, CacheError> {
        let References {
            config_maps,
            secrets,
            claims,
        } = references(pod);
        let namespace = spec::namespace(pod);
        let mut sources = Sources::default();
        for name in config_maps {
            if let Some(found) = self.config_maps.get(namespace, &name).await? {
                sources.config_maps.insert(name, found);
            }
        }
        for name in secrets {
            if let Some(found) = self.secrets.get(namespace, &name).await? {
                sources.secrets.insert(name, found);
            }
        }
        for name in claims {
            if let Some(found) = self.claims.get(namespace, &name).await? {
                sources.claims.insert(name, found);
            }
        }
        // Variables of services must be complete from a container's first start on.
        let mut progress = self.services.progress();
        let synced = progress.wait_for(|p| p.synced());
        match spec::is_static(pod) {
            true => drop(tokio::time::timeout(STATIC_POD_WAIT, synced).await),
            false => drop(synced.await),
        }
        sources.services = self.services.state().services().cloned().collect();
        Ok(sources)
    }
}
