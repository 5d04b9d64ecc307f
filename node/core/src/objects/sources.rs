//! The API objects that pods take their environment and volumes from, behind one cache.

use std::collections::BTreeMap;
use std::sync::Arc;

use k8s_openapi::api::certificates::v1::ClusterTrustBundle;
use k8s_openapi::api::core::v1::{ConfigMap, PersistentVolumeClaim, Pod, Secret};
use node_network::{ServiceCache, ServiceInfo};
use tokio::sync::Notify;

use super::references::{References, references};
use super::trust_bundles::TrustBundles;
use super::{CacheError, Objects};
use crate::spec;

/// How long a static pod waits for the list of Services. After that it starts even without a master.
const STATIC_POD_WAIT: std::time::Duration = std::time::Duration::from_secs(1);

/// The existing API objects that a pod's spec refers to, by name.
#[derive(Debug, Clone, Default)]
pub struct Sources {
    pub config_maps: BTreeMap<String, Arc<ConfigMap>>,
    pub secrets: BTreeMap<String, Arc<Secret>>,
    pub claims: BTreeMap<String, Arc<PersistentVolumeClaim>>,
    /// All ClusterTrustBundles, if the pod mounts any.
    pub trust_bundles: Vec<Arc<ClusterTrustBundle>>,
    /// The Services of the pod's namespace, and the Service `default/kubernetes`.
    pub services: Vec<Arc<ServiceInfo>>,
}

/// Services, and the ConfigMaps, Secrets, claims and ClusterTrustBundles that this node's pods refer to.
pub struct SourceCache {
    config_maps: Objects<ConfigMap>,
    secrets: Objects<Secret>,
    claims: Objects<PersistentVolumeClaim>,
    trust_bundles: TrustBundles,
    services: Arc<ServiceCache>,
}

impl SourceCache {
    pub fn new(client: &kube::Client, services: Arc<ServiceCache>) -> SourceCache {
        SourceCache {
            config_maps: Objects::new(client.clone()),
            secrets: Objects::new(client.clone()),
            claims: Objects::new(client.clone()),
            trust_bundles: TrustBundles::new(client.clone()),
            services,
        }
    }

    /// Watches exactly the objects that the pod refers to; `changed` is notified whenever one of them changes.
    pub fn register(&self, pod: &Pod, changed: &Arc<Notify>) {
        let found = references(pod);
        let (uid, namespace) = (spec::uid(pod), spec::namespace(pod));
        self.config_maps.hold(uid, namespace, &found.config_maps, changed);
        self.secrets.hold(uid, namespace, &found.secrets, changed);
        self.claims.hold(uid, namespace, &found.claims, changed);
        if found.has_trust_bundles {
            self.trust_bundles.hold(uid, changed);
        }
    }

    /// Releases a pod's references, and ends the watches that no other pod needs.
    pub fn unregister(&self, uid: &str) {
        self.config_maps.release(uid);
        self.secrets.release(uid);
        self.claims.release(uid);
        self.trust_bundles.release(uid);
    }

    /// Returns the current ConfigMaps, Secrets, claims and ClusterTrustBundles that the pod refers to. `register` must have been called for
    /// the pod before.
    pub async fn get(&self, pod: &Pod) -> Result<Sources, CacheError> {
        let References { config_maps, secrets, claims, has_trust_bundles } = references(pod);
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
        if has_trust_bundles {
            sources.trust_bundles = self.trust_bundles.all().await?;
        }
        // Variables of services must be complete from a container's first start on.
        let mut progress = self.services.progress();
        let synced = progress.wait_for(|p| p.has_services());
        if spec::is_static(pod) {
            drop(tokio::time::timeout(STATIC_POD_WAIT, synced).await)
        } else {
            drop(synced.await)
        }
        sources.services = self.services.state().services().cloned().collect();
        Ok(sources)
    }
}
