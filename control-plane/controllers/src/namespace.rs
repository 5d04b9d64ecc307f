//! The namespace controller: deletes the content of a terminating namespace, and then lets the namespace be removed.
//!
//! Pods are deleted first, so that nothing that they may still need disappears under them. Everything else follows once they are gone. A
//! namespace's resources are read from discovery, so kinds that were added at run time are deleted too.
//!
//! Upstream: `pkg/controller/namespace`.

mod conditions;

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;

use api_client::{Change, Client, Informer, ObjectKey, Verb, escape, is_conflict, is_not_found};
use api_machinery::Status;
use bytes::Bytes;
use dyn_async::dyn_async;
use futures::future::join_all;
use k8s_openapi::api::core::v1::{Namespace, Pod};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::context::{Context, Controller, Queue, enqueue_on_change};
use crate::error::{Error, Outcome};
use crate::resources::{self, ApiResource, Discovered, Metadata, discover};
use crate::support::Meta;
use conditions::updated_conditions;

const FINALIZER: &str = "kubernetes";
/// The minimum delay before the controller checks a deleted namespace for objects one last time. New objects can still appear until all
/// masters know of the deletion, and the writes that they had already admitted are stored.
const GRACE_PERIOD: Duration = Duration::from_secs(5);
/// The minimum delay between two checks of whether a terminating namespace still contains objects.
const SHORTEST_WAIT: Duration = Duration::from_secs(1);
const LONGEST_WAIT: Duration = Duration::from_secs(15);
/// The page size for listing the objects of one resource.
const PAGE: usize = 500;
/// The maximum number of concurrent deletions of single objects.
const DELETIONS_LIMIT: usize = 50;

pub(crate) fn start(context: &Context, queue: &Queue) -> Arc<dyn Controller> {
    let namespaces = context.informer::<Namespace>();
    enqueue_on_change(&namespaces, queue);
    let (known, keys) = (namespaces.clone(), queue.clone());
    let pods = context.informer::<Pod>();
    pods.clone().on_change(move |change| {
        if let Change::Deleted(pod) = change
            && !pods.has_namespace(pod.namespace())
        {
            let key = ObjectKey::new("", pod.namespace());
            if known.get(&key).is_some_and(|namespace| namespace.is_deleting()) {
                keys.add(key);
            }
        }
    });
    Arc::new(NamespaceController {
        context: context.clone(),
        queue: queue.clone(),
        namespaces,
        noticed: Mutex::default(),
    })
}

struct NamespaceController {
    context: Context,
    queue: Queue,
    namespaces: Informer<Namespace>,
    /// For each terminating namespace, its deletion timestamp and the local time at which this controller first saw that timestamp. The
    /// local time is needed because the masters' clocks may differ.
    noticed: Mutex<HashMap<ObjectKey, (Option<Time>, Instant)>>,
}

/// The content that remained, and the failures that occurred, in one pass over a namespace.
#[derive(Debug, Default)]
struct RemainingContent {
    /// The number of objects that remain in the namespace, by resource.
    remaining: BTreeMap<String, usize>,
    /// For each finalizer, the number of remaining objects in the namespace that have it.
    finalizers: BTreeMap<String, usize>,
    discovery_failures: Vec<String>,
    deletion_failures: Vec<String>,
}

impl RemainingContent {
    fn is_clean(&self) -> bool {
        self.remaining.is_empty() && self.discovery_failures.is_empty() && self.deletion_failures.is_empty()
    }
}

#[dyn_async]
impl Controller for NamespaceController {
    async fn reconcile(&self, key: &ObjectKey) -> Outcome {
        let Some(cached) = self.namespaces.get(key).filter(|namespace| namespace.is_deleting()) else {
            self.noticed.lock().remove(key);
            return Ok(());
        };
        let namespace: Namespace = match self.context.client.get(None, &key.name).await {
            Err(status) if is_not_found(&status) => return Ok(()),
            result => result?,
        };
        // An undo brings a namespace back with its UID.
        if namespace.uid() != cached.uid() || !namespace.is_deleting() || !is_held(&namespace) {
            return Ok(());
        }
        let namespace = self.set_terminating(namespace).await?;
        let grace = self.grace_left(key, &namespace);
        let findings = self.delete_content(&key.name).await?;
        let namespace = self.report(namespace, &findings).await?;
        if findings.is_clean() {
            if grace.is_zero() {
                return self.finalize(namespace).await;
            }
            self.queue.add_after(key.clone(), grace);
            return Ok(());
        }
        let waited = namespace.metadata.deletion_timestamp.as_ref().map(|at| self.context.now().duration_since(at.0));
        let waited = waited.and_then(|time| Duration::try_from(time).ok()).unwrap_or_default();
        self.queue.add_after(key.clone(), (waited / 4).clamp(SHORTEST_WAIT, LONGEST_WAIT));
        Ok(())
    }
}

/// Returns whether the namespace's `spec.finalizers` still contains this controller's finalizer.
fn is_held(namespace: &Namespace) -> bool {
    namespace.spec.iter().filter_map(|s| s.finalizers.as_ref()).flatten().any(|f| f == FINALIZER)
}

impl NamespaceController {
    fn grace_left(&self, key: &ObjectKey, namespace: &Namespace) -> Duration {
        let deleted = &namespace.metadata.deletion_timestamp;
        let mut noticed = self.noticed.lock();
        let known = noticed.get(key).filter(|(known, _)| known == deleted);
        let since = known.map_or_else(Instant::now, |(_, since)| *since);
        noticed.insert(key.clone(), (deleted.clone(), since));
        GRACE_PERIOD.saturating_sub(since.elapsed())
    }

    async fn set_terminating(&self, mut namespace: Namespace) -> Outcome<Namespace> {
        let status = namespace.status.get_or_insert_default();
        if status.phase.as_deref() == Some("Terminating") {
            return Ok(namespace);
        }
        status.phase = Some("Terminating".into());
        Ok(self.context.client.update_status(&namespace, &namespace.status).await?)
    }

    async fn delete_content(&self, namespace: &str) -> Outcome<RemainingContent> {
        let Discovered { resources, failed_groups } = discover(&self.context.client).await?;
        let mut findings = RemainingContent {
            discovery_failures: failed_groups.iter().map(|(group, status)| format!("{group}: {status}")).collect(),
            ..RemainingContent::default()
        };
        let deletable = |r: &&ApiResource| r.namespaced && r.can("delete") && r.can("list");
        let (pods, others): (Vec<_>, Vec<_>) =
            resources.iter().filter(deletable).partition(|r| r.group.is_empty() && r.plural == "pods");
        for resource in pods {
            self.delete_resource(namespace, resource, &mut findings).await;
        }
        if findings.remaining.is_empty() {
            for resource in others {
                self.delete_resource(namespace, resource, &mut findings).await;
            }
        }
        Ok(findings)
    }

    async fn delete_resource(&self, namespace: &str, resource: &ApiResource, findings: &mut RemainingContent) {
        let client = &self.context.client;
        let result = async {
            if !delete_all(client, namespace, resource).await? {
                return Ok(());
            }
            let mut pages = Pages::new(client, namespace, resource);
            while let Some(left) = pages.next().await? {
                for item in left {
                    *findings.remaining.entry(resource.name()).or_default() += 1;
                    for finalizer in item.finalizers {
                        *findings.finalizers.entry(finalizer).or_default() += 1;
                    }
                }
            }
            Ok::<(), Status>(())
        };
        match result.await {
            Ok(()) => {}
            Err(status) if is_unsupported(&status) => {}
            Err(status) => findings.deletion_failures.push(status.to_string()),
        }
    }

    async fn report(&self, mut namespace: Namespace, findings: &RemainingContent) -> Outcome<Namespace> {
        let status = namespace.status.get_or_insert_default();
        let conditions =
            updated_conditions(status.conditions.as_deref().unwrap_or_default(), findings, self.context.now());
        if status.conditions.as_ref() == Some(&conditions) {
            return Ok(namespace);
        }
        status.conditions = Some(conditions);
        match self.context.client.update_status(&namespace, &namespace.status).await {
            Err(status) if is_not_found(&status) => Ok(namespace),
            result => Ok(result?),
        }
    }

    async fn finalize(&self, mut namespace: Namespace) -> Outcome {
        if let Some(finalizers) = namespace.spec.as_mut().and_then(|s| s.finalizers.as_mut()) {
            finalizers.retain(|f| f != FINALIZER);
        }
        match self.context.client.update_subresource(&namespace, "finalize").await {
            Err(status) if is_not_found(&status) => Ok(()),
            Err(status) if is_conflict(&status) => Err(Error::NotReady(status.to_string())),
            result => Ok(result.map(drop)?),
        }
    }
}

/// A paginated list of one resource's objects in a namespace, which is fetched one page at a time.
struct Pages<'a> {
    client: &'a Client,
    collection: String,
    /// The continue token of the next page, or `None` after the last page.
    token: Option<String>,
}

impl<'a> Pages<'a> {
    fn new(client: &'a Client, namespace: &str, resource: &ApiResource) -> Self {
        Self { client, collection: resource.path(Some(namespace), ""), token: Some(String::new()) }
    }

    async fn next(&mut self) -> Result<Option<Vec<Metadata>>, Status> {
        let Some(token) = self.token.take() else {
            return Ok(None);
        };
        let page = |token: &str| {
            let path = format!("{}?limit={PAGE}&continue={}", self.collection, escape(token));
            resources::page(self.client, path)
        };
        let (items, token) = match page(&token).await {
            // The first page's revision was compacted: the rest comes as it is now.
            Err(Status { continue_token: Some(token), .. }) => page(&token).await?,
            result => result?,
        };
        self.token = Some(token).filter(|token| !token.is_empty());
        Ok(Some(items))
    }
}

/// Deletes all objects of a resource in a namespace, and returns whether there were any. A large collection is deleted object by object,
/// because the response to a collection delete would contain all of it.
async fn delete_all(client: &Client, namespace: &str, resource: &ApiResource) -> Result<bool, Status> {
    let mut pages = Pages::new(client, namespace, resource);
    let mut found = false;
    while let Some(mut items) = pages.next().await? {
        let is_whole = !found && pages.token.is_none();
        found |= !items.is_empty();
        if found && is_whole && resource.can("deletecollection") {
            match delete(client, pages.collection.clone()).await {
                // An aggregated API may announce the verb without serving it.
                Err(status) if is_unsupported(&status) => {}
                deleted => return deleted.map(|()| true),
            }
        }
        items.retain(|item| item.deletion_timestamp.is_none());
        for items in items.chunks(DELETIONS_LIMIT) {
            let deletions = items.iter().map(|item| delete(client, resource.path(Some(namespace), &item.name)));
            join_all(deletions)
                .await
                .into_iter()
                .filter(|deleted| !deleted.as_ref().is_err_and(is_unsupported))
                .collect::<Result<(), _>>()?;
        }
    }
    Ok(found)
}

/// Deletes the object or collection at `path` with background propagation. That is enough for a terminating namespace, because all
/// dependents are in the same namespace and are deleted anyway.
async fn delete(client: &Client, path: String) -> Result<(), Status> {
    let body = br#"{"kind":"DeleteOptions","apiVersion":"v1","propagationPolicy":"Background"}"#;
    let body = Bytes::from_static(body);
    let deleted = client.raw(Verb::Delete, path, "application/json", body);
    deleted.await.map(drop)
}

/// Returns whether the error means that the path does not exist or does not support the verb.
fn is_unsupported(status: &Status) -> bool {
    is_not_found(status) || status.code == 405
}
