//! Removes the objects of a CRD that is being deleted, and then the CRD's finalizer.
//!
//! Once the CRD is marked for deletion, no API server creates further objects of it. All API servers see the mark, and each tries to record
//! in the CRD that the removal has begun. The server that succeeds does the work, and the others help only if progress stalls.
//!
//! Upstream: `staging/src/k8s.io/apiextensions-apiserver/pkg/controller/finalizer`.

use std::future::poll_fn;
use std::sync::Arc;
use std::time::Duration;

use admission::DeleteOptions;
use api_client::{Backend, User};
use api_machinery::{ObjectExt, ObjectMutExt, Status, Timestamp, format_time};
use auth::{RequestInfo, UserInfo};
use futures::StreamExt;
use http::{HeaderMap, Method};
use parking_lot::Mutex;
use serde_json::{Value, json};
use structural::CLEANUP_FINALIZER;

use super::status::change;
use crate::endpoints::Context;
use crate::endpoints::negotiation::Accepted;
use crate::endpoints::options::Query;
use crate::endpoints::origin::Origin;
use crate::handlers::{Core, verbs};
use crate::registry::Resource;
use crate::registry::crd::CrdInfo;
use crate::storage::cache::CachedObject;
use crate::storage::scope::Scope;

/// The number of objects that are deleted concurrently.
const CONCURRENT: usize = 32;
/// How long this API server waits for another API server to delete the objects of a CRD. If no object was deleted in that time, this server
/// starts deleting them too.
const DELETION_TIMEOUT: Duration = Duration::from_secs(10);
/// How long to wait before a failed step is tried again.
const RETRY_AFTER: Duration = Duration::from_secs(1);
/// The delay before retrying after a conflict with another server's write, which is common.
const CONFLICT_RETRY_AFTER: Duration = Duration::from_millis(50);
/// The maximum number of consecutive write conflicts that are retried while the custom resources of a terminating CRD are deleted. Other
/// API servers can plausibly cause that many. Any further conflict is assumed to be permanent, and is returned as an error.
const CONFLICTS_LIMIT: usize = 10;

/// Returns whether a CRD is waiting for its objects to be removed.
pub(super) fn is_needed(spec: &Value) -> bool {
    spec.is_being_deleted() && spec.finalizers().any(|f| f == CLEANUP_FINALIZER)
}

/// Finalizes a terminating CRD, and returns once the CRD is gone.
pub(super) async fn run(core: Arc<Core>, backend: Arc<dyn Backend>, name: Arc<str>) {
    let mut conflicts = 0;
    while !core.stopping() {
        match step(&core, &backend, &name).await {
            Ok(true) => return,
            Ok(false) => conflicts = 0,
            // Another server was faster, or the CRD changed: its newest state says what is left to do.
            Err(status) if matches!(status.code, 404 | 409 | 422) && conflicts < CONFLICTS_LIMIT => {
                conflicts += 1;
                tokio::time::sleep(CONFLICT_RETRY_AFTER).await;
            }
            Err(status) => {
                tracing::warn!(crd = %name, error = %status.message, "failed to delete the custom resources of a terminating CRD; retrying");
                tokio::time::sleep(RETRY_AFTER).await;
            }
        }
    }
}

/// Performs one step of finalizing the CRD, and returns whether the work is complete.
async fn step(core: &Core, backend: &Arc<dyn Backend>, name: &str) -> Result<bool, Status> {
    let Some(crd) = newest(core, name).await? else {
        return Ok(true);
    };
    let spec = crd.object.parse();
    if !is_needed(&spec) {
        return Ok(true);
    }
    let Some(resource) = crd.stored.as_ref().filter(|_| crd.spec.established) else {
        let why = ("False", "NeverEstablished", "resource was never established");
        return finish(backend, &crd.object, &spec, why).await;
    };
    let reason = terminating(&spec).text(&["reason"]);
    if reason != IN_PROGRESS.1 {
        set_terminating(backend, &crd.object, &spec, IN_PROGRESS, &[]).await?;
    } else if crd.cache.len() > 0 && somebody_works(&crd).await {
        return Ok(false);
    }
    remove_all(core, resource, name).await?;
    if crd.cache.len() > 0 {
        // Finalizers of their own keep them.
        wait_until_empty(&crd).await;
        return Ok(false);
    }
    let Some(crd) = newest(core, name).await? else {
        return Ok(true);
    };
    let spec = crd.object.parse();
    // Another server may have finished meanwhile, and the CRD may have been created again or restored.
    if !is_needed(&spec) || crd.cache.len() > 0 {
        return Ok(false);
    }
    let why = ("False", "InstanceDeletionCompleted", "removed all instances");
    finish(backend, &crd.object, &spec, why).await
}

async fn newest(core: &Core, name: &str) -> Result<Option<Arc<CrdInfo>>, Status> {
    core.registry.catch_up(&core.caches).await?;
    Ok(core.registry.snapshot().crds.get(name).cloned())
}

/// The status, reason and message of a CRD's condition `Terminating`.
type Progress = (&'static str, &'static str, &'static str);

const IN_PROGRESS: Progress = ("True", "InstanceDeletionInProgress", "CustomResource deletion is in progress");

fn terminating(spec: &Value) -> &Value {
    let conditions = spec.list(&["status", "conditions"]);
    let found = conditions.iter().find(|c| c.text(&["type"]) == "Terminating");
    found.unwrap_or(&Value::Null)
}

async fn set_terminating(
    backend: &Arc<dyn Backend>,
    object: &CachedObject,
    spec: &Value,
    (status, reason, message): Progress,
    further: &[Value],
) -> Result<(), Status> {
    let before = terminating(spec);
    let since = if before.text(&["status"]) == status {
        before.text(&["lastTransitionTime"]).to_owned()
    } else {
        format_time(Timestamp::now())
    };
    let others = spec.list(&["status", "conditions"]).iter();
    let mut conditions: Vec<Value> = others.filter(|c| c.text(&["type"]) != "Terminating").cloned().collect();
    conditions.push(json!({
        "type": "Terminating", "status": status, "reason": reason, "message": message,
        "lastTransitionTime": since,
    }));
    // Older servers stored CRDs without a status.
    let mut status = spec.field(&["status"]).cloned().unwrap_or_default();
    status.set(&["conditions"], conditions);
    let set = json!({"op": "add", "path": "/status", "value": status});
    let operations = [&[set][..], further].concat();
    change(backend, object.name(), object.revision, &operations).await?;
    Ok(())
}

async fn finish(
    backend: &Arc<dyn Backend>,
    object: &CachedObject,
    spec: &Value,
    progress: Progress,
) -> Result<bool, Status> {
    let kept: Vec<&str> = spec.finalizers().filter(|f| *f != CLEANUP_FINALIZER).collect();
    let release = json!({"op": "add", "path": "/metadata/finalizers", "value": kept});
    set_terminating(backend, object, spec, progress, &[release]).await?;
    Ok(true)
}

/// Waits a while, and returns whether another API server has deleted custom resources of this terminating CRD meanwhile.
async fn somebody_works(crd: &CrdInfo) -> bool {
    let before = crd.cache.len();
    wait_until_empty(crd).await;
    crd.cache.len() < before
}

/// Waits until the CRD has no objects left, or until a timeout.
async fn wait_until_empty(crd: &CrdInfo) {
    let everything = Arc::new(Scope::everything());
    let mut watch = crd.cache.watch_from_now(everything, false);
    let emptied = async {
        while crd.cache.len() > 0 && poll_fn(|cx| watch.poll_more(cx)).await {
            while watch.next_change().is_some() {}
        }
    };
    let _ = tokio::time::timeout(DELETION_TIMEOUT, emptied).await;
}

fn unchecked(_: &Value) -> Result<(), Status> {
    Ok(())
}

/// Deletes the custom resources of a terminating CRD. It lists them, checks that the CRD is still terminating, and then deletes only the
/// listed revisions of those objects. That way a stalled server cannot delete objects that were restored or created after another server
/// finished the deletion.
async fn remove_all(core: &Core, resource: &Resource, crd_name: &str) -> Result<(), Status> {
    let mut conflicts = 0;
    loop {
        let objects = resource.stored("delete")?.all(&Scope::everything());
        let crd = newest(core, crd_name).await?;
        if !crd.is_some_and(|crd| is_needed(&crd.object.parse())) {
            return Ok(());
        }
        match remove(core, resource, objects).await {
            Err(status) if status.is_conflict() && conflicts < CONFLICTS_LIMIT => conflicts += 1,
            outcome => return outcome,
        }
    }
}

async fn remove(core: &Core, resource: &Resource, objects: Vec<Arc<CachedObject>>) -> Result<(), Status> {
    let removals = objects.into_iter().map(|object| async move {
        let options =
            &DeleteOptions { resource_version: Some(object.revision.to_string()), ..DeleteOptions::default() };
        let cx = context(resource, &object);
        let name = object.name();
        match verbs::delete_object(core, &cx, resource, name, options, &unchecked).await {
            Err(status) if !status.is_not_found() => Err(status),
            _ => Ok(()),
        }
    });
    let outcomes: Vec<Result<(), Status>> =
        futures::stream::iter(removals).buffer_unordered(CONCURRENT).collect().await;
    outcomes.into_iter().collect()
}

/// Builds the server's own request context for deleting an object. Admission cannot reject that request.
fn context(resource: &Resource, object: &CachedObject) -> Context {
    let user = User::api_server();
    let info = RequestInfo {
        verb: "delete",
        is_resource: true,
        group: resource.kind.group.to_string(),
        version: resource.version.clone(),
        namespace: object.namespace().to_owned(),
        resource: resource.kind.plural.to_string(),
        subresource: "finalize".into(),
        name: object.name().to_owned(),
        in_namespace: resource.kind.namespaced,
        is_named: true,
        ..RequestInfo::default()
    };
    Context {
        info,
        method: Method::DELETE,
        raw_query: String::new(),
        query: Query::default(),
        user: Arc::new(UserInfo { name: user.name.clone(), groups: user.groups.clone(), ..UserInfo::default() }),
        origin: Origin::default(),
        accepted: Accepted::default(),
        headers: HeaderMap::new(),
        fence: None,
        upgrade: Mutex::default(),
        deadline: None,
        recorder: Arc::default(),
        features: resource.features,
    }
}
