//! Starts one informer for each kind, and shares it.
//!
//! Upstream: `staging/src/k8s.io/client-go/informers/factory.go`.

use std::any::{Any, TypeId};
use std::collections::HashMap;
use std::sync::Arc;

use health::Health;
use k8s_openapi::api::core::v1::Secret;
use parking_lot::Mutex;
use tokio::sync::watch;

use super::Informer;
use crate::backend::Backend;
use crate::kind::Kind;
use crate::panics::Panics;

const FIX: &str = "it is retried automatically; if this lasts, report the bug with the log";

/// An informer's filter: the path of an immutable field that field selectors support, and the value that objects must have there.
pub(super) type Filter = (&'static [&'static str], &'static str);

pub(super) const NAMESPACE: &[&str] = &["metadata", "namespace"];

type Subject = (TypeId, Option<Filter>);

/// All shared informers of the process: one per kind, started when first asked for.
#[derive(Clone)]
pub struct Informers {
    backend: Arc<dyn Backend>,
    started: Arc<Mutex<HashMap<Subject, Arc<dyn Any + Send + Sync>>>>,
    synced: Arc<Mutex<Vec<watch::Receiver<bool>>>>,
    tasks: Arc<Mutex<tokio::task::JoinSet<()>>>,
    health: Health,
    panics: Arc<Panics>,
}

impl Informers {
    pub fn new(backend: Arc<dyn Backend>) -> Self {
        let health = Health::default();
        Self {
            panics: Arc::new(Panics::new(health.check("event handler", FIX))),
            health,
            backend,
            started: Arc::default(),
            synced: Arc::default(),
            tasks: Arc::default(),
        }
    }

    /// Returns the health checks of the informers, by kind.
    pub fn health(&self) -> &Health {
        &self.health
    }

    pub fn get<K: Kind>(&self) -> Informer<K> {
        self.start(None)
    }

    /// Returns an informer of only the objects with this name, in all namespaces. Other objects are neither parsed nor kept.
    pub fn named<K: Kind>(&self, name: &'static str) -> Informer<K> {
        self.start(Some((&["metadata", "name"], name)))
    }

    /// Returns an informer of only the objects in this namespace. Changes elsewhere do not wake it.
    pub fn in_namespace<K: Kind>(&self, namespace: &'static str) -> Informer<K> {
        self.start(Some((NAMESPACE, namespace)))
    }

    /// Returns an informer of only the Secrets of this type.
    pub fn secrets(&self, secret_type: &'static str) -> Informer<Secret> {
        self.start(Some((&["type"], secret_type)))
    }

    fn start<K: Kind>(&self, only: Option<Filter>) -> Informer<K> {
        let mut started = self.started.lock();
        let informer = started.entry((TypeId::of::<K>(), only)).or_insert_with(|| {
            let informer = Informer::<K>::new(self.panics.clone());
            let check = self.health.check(K::KIND, FIX);
            self.synced.lock().push(informer.0.synced.subscribe());
            self.tasks.lock().spawn(informer.clone().run(self.backend.clone(), only, check));
            Arc::new(informer)
        });
        informer.downcast_ref::<Informer<K>>().expect("the map's key is the type").clone()
    }

    /// Waits until every informer that was requested so far has received its initial list.
    pub async fn wait_synced(&self) {
        let all = self.synced.lock().clone();
        for mut synced in all {
            // The sender lives as long as the informer, and that as long as self.
            let _ = synced.wait_for(|synced| *synced).await;
        }
    }

    /// Ends the watches of all informers. The informers keep their last state, and drop their event handlers.
    pub fn stop(&self) {
        self.tasks.lock().abort_all();
    }
}
