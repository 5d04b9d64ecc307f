//! Decides whether a delete removes an object at once, after a grace period, or once its finalizers are gone. These decisions do no I/O.
//! The module also carries out the final step of a deletion.

use std::sync::Arc;

use admission::DeleteOptions;
use api_machinery::{ObjectExt, ObjectMutExt, Status, Timestamp, format_time, same, scan};
use bytes::Bytes;
use serde_json::{Value, json};
use validation::GarbageCollectionPolicy;

use super::update::write_dry;
use crate::endpoints::Context;
use crate::handlers::unparsed::Unparsed;
use crate::handlers::write::{Outcome, WriteError};
use crate::handlers::{Core, allocation, write};
use crate::registry::Resource;
use crate::storage::cache::CachedObject;
use crate::storage::store::{Entry, StoreError};

pub(super) const ORPHAN: &str = "orphan";
pub(super) const FOREGROUND: &str = "foregroundDeletion";

/// What to do with an object that is to be deleted.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Step {
    /// Remove the object from the store now.
    Remove,
    /// Store this pod, which has a grace period of zero, and then remove it. A kubelet never looks at the object in a `DELETED` event, so
    /// only the first write tells it that the deletion is forced.
    Force(Value),
    /// Store this object, which is marked for deletion, instead of removing it. The deletion is completed later, by the controllers of its
    /// finalizers or by the component that its grace period waits for.
    Mark(Value),
    /// Do nothing, because the object is already being deleted.
    Nothing,
}

/// Decides what a delete does to the object. `now` is the time of the request.
pub(super) fn decide(resource: &Resource, object: &Value, options: &DeleteOptions, now: Timestamp) -> Step {
    let prepared = resource.strategy().prepare_delete(object, now);
    let goes_through_stages = prepared.is_some() || is_namespace(resource) || is_pod(resource);
    if !goes_through_stages && finalizers(resource, object, options).is_empty() {
        return Step::Remove;
    }
    let mut marked = prepared.unwrap_or_else(|| object.clone());
    let graceful = match grace(resource, &mut marked, options, now) {
        Grace::Pending => return Step::Nothing,
        Grace::None => false,
        Grace::Seconds(seconds) => seconds > 0,
    };
    let finalizers = finalizers(resource, &marked, options);
    let waits = !finalizers.is_empty();
    set_finalizers(&mut marked, finalizers);
    if is_namespace(resource) {
        return namespace_step(marked, now);
    }
    if !waits && !graceful {
        if may_be_running(resource, object) && !same(&marked, object) {
            return Step::Force(marked);
        }
        return Step::Remove;
    }
    if waits && !graceful {
        mark(&mut marked, now);
    }
    if same(&marked, object) { Step::Nothing } else { Step::Mark(marked) }
}

/// Whether a pod's grace period is running, and this delete does not shorten it.
pub(super) fn is_pending(resource: &Resource, object: &Value, options: &DeleteOptions) -> bool {
    let decided = || grace(resource, &mut object.clone(), options, Timestamp::now());
    is_pod(resource) && object.is_being_deleted() && matches!(decided(), Grace::Pending)
}

enum Grace {
    /// The kind has no grace period, or the grace period is over.
    None,
    /// The grace period is already running, and this delete does not shorten it.
    Pending,
    Seconds(i64),
}

/// Sets the deletion timestamp for kinds with a grace period (pods).
fn grace(resource: &Resource, object: &mut Value, options: &DeleteOptions, now: Timestamp) -> Grace {
    if !is_pod(resource) {
        return Grace::None;
    }
    let asked = options.grace_period_seconds.map(|s| if s < 0 { 1 } else { s });
    if let Some(since) = object.deletion_timestamp().map(str::to_owned) {
        let running = object.number(&["metadata", "deletionGracePeriodSeconds"]).unwrap_or(0);
        return match asked {
            _ if running == 0 => Grace::None,
            Some(asked) if asked < running => shorten(object, &since, running, asked, now),
            _ => Grace::Pending,
        };
    }
    let mut period = asked.or_else(|| object.number(&["spec", "terminationGracePeriodSeconds"])).unwrap_or(0);
    if !may_be_running(resource, object) {
        period = 0;
    }
    let period = if period < 0 { 1 } else { period };
    set_deletion(object, now, period);
    if object.generation() > 0 {
        object.set(&["metadata", "generation"], object.generation().saturating_add(1));
    }
    Grace::Seconds(period)
}

fn shorten(object: &mut Value, since: &str, running: i64, asked: i64, now: Timestamp) -> Grace {
    let started = since.parse::<Timestamp>().map_or(now.as_second(), |t| t.as_second().saturating_sub(running));
    let end = started.saturating_add(asked);
    let (end, period) = if end < now.as_second() {
        // The period is over, but a graceful delete still lets the node have the last word.
        (now.as_second(), asked.min(1))
    } else {
        (end, asked)
    };
    let at = Timestamp::from_second(end).unwrap_or(now);
    object.set(&["metadata", "deletionTimestamp"], format_time(at));
    object.set(&["metadata", "deletionGracePeriodSeconds"], period);
    Grace::Seconds(period)
}

fn set_deletion(object: &mut Value, now: Timestamp, seconds: i64) {
    let at = Timestamp::from_second(now.as_second().saturating_add(seconds)).unwrap_or(now);
    object.set(&["metadata", "deletionTimestamp"], format_time(at));
    object.set(&["metadata", "deletionGracePeriodSeconds"], seconds);
}

/// Marks an object that has no grace period as being deleted: sets its `deletionTimestamp` and raises its generation, unless it is already
/// marked, and sets `deletionGracePeriodSeconds` to zero.
fn mark(object: &mut Value, now: Timestamp) {
    if !object.is_being_deleted() {
        if object.generation() > 0 {
            object.set(&["metadata", "generation"], object.generation().saturating_add(1));
        }
        object.set(&["metadata", "deletionTimestamp"], format_time(now));
    }
    object.set(&["metadata", "deletionGracePeriodSeconds"], 0);
}

/// Returns the finalizers that the object should have under the delete's propagation policy.
fn finalizers(resource: &Resource, object: &Value, options: &DeleteOptions) -> Vec<String> {
    let own = |wanted: &str| object.finalizers().any(|f| f == wanted);
    let mut kept: Vec<String> =
        object.finalizers().filter(|f| *f != ORPHAN && *f != FOREGROUND).map(str::to_owned).collect();
    let (orphan, foreground) = match (resource.strategy_options.dependents, options.orphan_dependents) {
        (GarbageCollectionPolicy::Unsupported, _) => (false, false),
        (_, Some(orphan)) => (orphan, false),
        (default, None) => match options.propagation_policy.as_deref() {
            Some(policy) => (policy == "Orphan", policy == "Foreground"),
            None if own(ORPHAN) => (true, false),
            None if own(FOREGROUND) => (false, true),
            None => (default == GarbageCollectionPolicy::Orphan, false),
        },
    };
    if orphan {
        kept.push(ORPHAN.into());
    }
    if foreground {
        kept.push(FOREGROUND.into());
    }
    kept
}

fn set_finalizers(object: &mut Value, finalizers: Vec<String>) {
    if finalizers.is_empty() {
        drop(object.remove_field(&["metadata", "finalizers"]))
    } else {
        object.set(&["metadata", "finalizers"], finalizers)
    }
}

fn is_pod(resource: &Resource) -> bool {
    resource.is("", "pods")
}

fn may_be_running(resource: &Resource, object: &Value) -> bool {
    is_pod(resource) && !object.text(&["spec", "nodeName"]).is_empty() && !component_helpers::is_pod_terminal(object)
}

fn is_namespace(resource: &Resource) -> bool {
    resource.is("", "namespaces")
}

/// Decides what a delete request does to a namespace. The namespace becomes Terminating first, and is removed once its content and its
/// finalizers are gone.
fn namespace_step(mut namespace: Value, now: Timestamp) -> Step {
    let waits = !namespace.list(&["spec", "finalizers"]).is_empty();
    let was = namespace.is_being_deleted();
    if was && !waits && namespace.finalizers().next().is_none() {
        return Step::Remove;
    }
    if !was {
        namespace.set(&["metadata", "deletionTimestamp"], format_time(now));
        namespace.set(&["status", "phase"], "Terminating");
        if !waits && namespace.finalizers().next().is_none() {
            return Step::Remove;
        }
        return Step::Mark(namespace);
    }
    Step::Nothing
}

/// Returns whether the update from `old` to `object` leaves a terminating object without finalizers and without a grace period, so that it
/// can be removed.
pub(super) fn is_finished(resource: &Resource, object: &Value, old: &Value) -> bool {
    if !old.is_being_deleted() || object.finalizers().next().is_some() {
        return false;
    }
    if is_namespace(resource) {
        return object.list(&["spec", "finalizers"]).is_empty();
    }
    let had = old.finalizers().next().is_some();
    had && object.number(&["metadata", "deletionGracePeriodSeconds"]).unwrap_or(0) == 0
}

/// Removes a terminating object whose finalizers and grace period no longer hold it back.
pub(super) async fn finish(
    core: &Core,
    cx: &Context,
    resource: &Resource,
    current: &Arc<CachedObject>,
    old: &Value,
    dry_run: bool,
) -> Result<Outcome, Status> {
    if dry_run {
        return Ok(Outcome::Done(current.json().into_owned()));
    }
    let extra_ops = allocation::release(resource, old);
    write::delete(core, cx, resource, current, extra_ops).await
}

/// Executes the `step` that was chosen for a delete request: it removes the object, marks it for deletion, or leaves it unchanged.
pub(super) async fn carry_out(
    core: &Core,
    cx: &Context,
    resource: &Resource,
    current: &Arc<CachedObject>,
    object: &Value,
    unparsed: &Unparsed<'_>,
    step: Step,
    dry_run: bool,
) -> Result<Outcome, Status> {
    match step {
        Step::Remove => finish(core, cx, resource, current, object, dry_run).await,
        Step::Nothing => Ok(Outcome::Unchanged),
        Step::Mark(marked) => Ok(store_marked(core, cx, resource, current, unparsed, marked, dry_run).await?),
        Step::Force(marked) => match store_marked(core, cx, resource, current, unparsed, marked, dry_run).await {
            Ok(Outcome::Done(json)) if !dry_run => {
                finish(core, cx, resource, &written(current, json)?, object, false).await
            }
            // The removal needs no space, and is the way to free some.
            Err(WriteError::Store(StoreError::NoSpace | StoreError::TooLarge)) => {
                finish(core, cx, resource, current, object, dry_run).await
            }
            outcome => Ok(outcome?),
        },
    }
}

async fn store_marked(
    core: &Core,
    cx: &Context,
    resource: &Resource,
    current: &Arc<CachedObject>,
    unparsed: &Unparsed<'_>,
    mut marked: Value,
    dry_run: bool,
) -> Result<Outcome, WriteError> {
    marked.remove_field(&["metadata", "resourceVersion"]);
    let value = unparsed.encode(resource, &mut marked).await?;
    if dry_run {
        let json = write_dry(&value, current.revision)?;
        return Ok(Outcome::Done(resource.shown(json).await?));
    }
    write::put(core, cx, resource, &current.key, Some(current), value, Default::default()).await
}

/// Returns the state that has replaced `previous`, given the response to that write.
fn written(previous: &CachedObject, json: Bytes) -> Result<Arc<CachedObject>, Status> {
    let revision = scan::metadata_text(&json, "resourceVersion").and_then(|text| text.parse().ok());
    let object = revision.and_then(|revision| {
        let entry =
            Entry { key: Bytes::new(), value: json, create_revision: revision, mod_revision: revision, lease: 0 };
        CachedObject::new(previous.key.clone(), &entry)
    });
    object.map(Arc::new).ok_or_else(|| Status::internal_error("the object has no metadata"))
}

/// Builds the success `Status` for a delete that has removed the object.
pub(super) fn gone(resource: &Resource, name: &str, uid: &str) -> Value {
    let kind = &resource.kind;
    let mut status = json!({
        "kind": "Status", "apiVersion": "v1", "metadata": {}, "status": "Success",
        "details": {"name": name, "group": kind.group, "kind": kind.plural, "uid": uid},
    });
    if kind.group.is_empty() {
        status.remove_field(&["details", "group"]);
    }
    status
}
