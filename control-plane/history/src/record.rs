//! Decides which writes the change journal records, and builds their entries. The written object is only scanned, never parsed.

use std::borrow::Cow;

use api_client::FormerVolume;
use api_machinery::{Timestamp, scan};
use api_server::{Host, Write};
use http::header::USER_AGENT;

use crate::api::{Action, Change};
use crate::caller::namespace_uid;
use crate::journal::{CLAIMS, CRDS, ENDPOINTS, Entry, NAMESPACES, SECRETS};
use crate::states::EDITABLE_METADATA;

const ADDONS: &str = "system:xebec-addons";
const CASCADING_USERS: [&str; 2] = [
    "system:serviceaccount:kube-system:generic-garbage-collector",
    "system:serviceaccount:kube-system:namespace-controller",
];
pub(crate) const TOKEN_ACCOUNT: &[&str] = &["metadata", "annotations", "kubernetes.io/service-account.uid"];
/// The annotations that client-go and Patroni update to renew a leader-election lock in a ConfigMap or an Endpoints object. Such locks
/// predate Leases.
const LOCK_ANNOTATIONS: [&str; 3] = ["control-plane.alpha.kubernetes.io/leader", "renewTime", "optime"];
/// The maximum length of a recorded object's name. Like the other limits here, it keeps an entry small whatever a client sends.
const NAME_BYTES_LIMIT: usize = 1024;
const TEXT_CHARS_LIMIT: usize = 256;
const OWNERS_LIMIT: usize = 32;
const UID_BYTES: usize = 36;

fn group_resource<'a>(write: &Write<'a>) -> (&'a str, &'a str) {
    (&write.kind.group, &write.kind.plural)
}

/// Returns the action that the journal records for a write, or `None` if the write is not recorded.
pub(crate) fn action(write: &Write<'_>) -> Option<Action> {
    let resource = group_resource(write);
    if matches!(resource, ("" | "events.k8s.io", "events") | ("coordination.k8s.io", "leases")) {
        return None;
    }
    // A claim may be Terminating for longer than the journal reaches, and its node keeps the data only from its removal on.
    if matches!(resource, NAMESPACES | CLAIMS) && write.after.is_none() && write.before.is_some_and(is_terminating) {
        return Some(Action::Finalize);
    }
    if is_routine(write) {
        return None;
    }
    match (write.before, write.after) {
        (None, _) => Some(Action::Create),
        (Some(before), _) if is_terminating(before) => None,
        (Some(before), Some(after)) if !is_terminating(after) => {
            is_edit(write, before, after).then_some(Action::Update)
        }
        (Some(before), _) => (!(is_cascade(write) && is_regenerated(resource, before))).then_some(Action::Delete),
    }
}

/// Returns whether a write is routine work of the cluster's own components, which the journal does not record. This is decided from the
/// write's user and subresource.
pub(crate) fn is_routine(write: &Write<'_>) -> bool {
    let is_by_component = match write.origin.remote {
        Some(_) => write.user.name.starts_with("system:node:"),
        // Add-ons apply and prune for whoever edits the manifests. Their other writes are their own records.
        None if write.user.name == ADDONS => !matches!(write.info.verb, "patch" | "delete"),
        None => !(write.info.verb.starts_with("delete") && is_cascade(write)),
    };
    is_by_component || matches!(write.info.subresource.as_str(), "status" | "binding")
}

fn is_terminating(object: &[u8]) -> bool {
    scan::metadata_text(object, "deletionTimestamp").is_some()
}

/// Returns whether the write is a cascading deletion: a controller deletes the object because another object was deleted. This includes a
/// CRD's objects, which are deleted through the subresource `finalize`, Endpoints that are deleted with their Service, and token Secrets
/// that are deleted with their ServiceAccount.
fn is_cascade(write: &Write<'_>) -> bool {
    let is_token = |secret| scan::find(secret, TOKEN_ACCOUNT).is_some();
    write.origin.remote.is_none()
        && write.user.name != ADDONS
        && (CASCADING_USERS.contains(&write.user.name.as_str())
            || write.info.subresource == "finalize"
            || group_resource(write) == ENDPOINTS
            || group_resource(write) == SECRETS && write.before.is_some_and(is_token))
}

fn owners(object: &[u8]) -> impl Iterator<Item = &[u8]> {
    scan::items(scan::find(object, &["metadata", "ownerReferences"]).unwrap_or(b"[]"))
}

/// Returns whether a controller recreates the object from other objects, so that an undo does not need it.
fn is_regenerated(resource: (&str, &str), object: &[u8]) -> bool {
    match resource {
        ("", "pods") | ("discovery.k8s.io", "endpointslices") => {
            owners(object).any(|owner| matches!(scan::find(owner, &["controller"]), Some(b"true")))
        }
        ENDPOINTS => scan::find(object, &["metadata", "labels", "endpoints.kubernetes.io/managed-by"]).is_some(),
        ("", "configmaps") => scan::metadata_text(object, "name").is_some_and(|name| name == "kube-root-ca.crt"),
        _ => false,
    }
}

/// Returns whether an update is a real edit of the object. It is not if it amounts to a status update, or only renews a leader-election
/// lock in a ConfigMap or an Endpoints object.
fn is_edit(write: &Write<'_>, before: &[u8], after: &[u8]) -> bool {
    // An eviction changes a pod's conditions and the status of its budget.
    if write.info.subresource == "eviction" || write.info.resource != write.kind.plural {
        return false;
    }
    let is_lock = matches!(group_resource(write), ("", "configmaps" | "endpoints"))
        && write.user.name.starts_with("system:serviceaccount:")
        && has_lock(before);
    if !is_lock && (!write.kind.is_custom() || write.kind.has_status()) {
        return true;
    }
    let members = |object| {
        scan::members(object).filter(|(key, _)| !matches!(*key, b"apiVersion" | b"kind" | b"metadata" | b"status"))
    };
    let mut metadata = EDITABLE_METADATA.into_iter().filter(|key| !(is_lock && *key == "annotations"));
    members(before).ne(members(after))
        || metadata.any(|key| scan::find(before, &["metadata", key]) != scan::find(after, &["metadata", key]))
}

fn has_lock(object: &[u8]) -> bool {
    let annotations = scan::find(object, &["metadata", "annotations"]).unwrap_or(b"{}");
    LOCK_ANNOTATIONS.into_iter().any(|key| scan::find(annotations, &[key]).is_some())
}

fn text(object: &[u8], path: &[&str]) -> String {
    scan::find(object, path).and_then(scan::text).map(Cow::into_owned).unwrap_or_default()
}

fn shortened(text: &str) -> String {
    text.chars().take(TEXT_CHARS_LIMIT).collect()
}

/// Builds the journal entry for a write. Returns `None` if the object's name is too long, which only a few kinds allow.
pub(crate) fn entry(
    host: &dyn Host,
    write: &Write<'_>,
    action: Action,
    states_bytes: usize,
    now: Timestamp,
) -> Option<Entry> {
    let object = write.before.or(write.after)?;
    let agent = write.headers.get(USER_AGENT).and_then(|agent| agent.to_str().ok());
    let change = Change {
        time: now,
        action,
        verb: write.info.verb.to_owned(),
        subresource: write.info.subresource.clone(),
        group: write.kind.group.to_string(),
        resource: write.kind.plural.to_string(),
        kind: write.kind.kind.to_string(),
        namespace: text(object, &["metadata", "namespace"]),
        name: text(object, &["metadata", "name"]),
        uid: text(object, &["metadata", "uid"]),
        user: shortened(&write.user.name),
        impersonator: write.origin.impersonator.as_ref().map(|user| shortened(&user.name)),
        client: shortened(agent.and_then(|agent| agent.split(' ').next()).unwrap_or_default()),
        source_ip: write.origin.remote.map(|address| address.to_canonical()),
        cascade: action == Action::Delete && is_cascade(write),
        undo_of: write.origin.undo.as_ref().map(|undo| undo.change),
        ..Change::default()
    };
    let mut entry = Entry {
        suffix: Entry::new_suffix(now),
        api_version: text(object, &["apiVersion"]),
        is_custom: write.kind.is_custom(),
        namespace_uid: match change.group_resource() {
            NAMESPACES => change.uid.clone(),
            _ => namespace_uid(host, &change.namespace).unwrap_or_default(),
        },
        states_bytes: states_bytes as u64,
        change,
        ..Entry::default()
    };
    if matches!(action, Action::Delete | Action::Finalize) {
        note_related_objects(host, &mut entry, object);
    }
    (entry.change.name.len() <= NAME_BYTES_LIMIT).then_some(entry)
}

/// Adds to `entry` the information about related objects that is needed to undo a deletion.
fn note_related_objects(host: &dyn Host, entry: &mut Entry, object: &[u8]) {
    let uids = owners(object).map(|owner| text(owner, &["uid"])).chain([text(object, TOKEN_ACCOUNT)]);
    entry.owners = uids.filter(|uid| (1..=UID_BYTES).contains(&uid.len())).take(OWNERS_LIMIT).collect();
    let change = &entry.change;
    match (change.group_resource(), change.name.split_once('.')) {
        (CRDS, Some((plural, group))) => entry.instances = host.count(group, plural),
        (CLAIMS, _) => {
            let name = text(object, &["spec", "volumeName"]);
            let volume = host.reader().get("", "persistentvolumes", "", &name);
            entry.volume = volume.and_then(|volume| FormerVolume::of(&volume, &change.uid));
        }
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use api_machinery::KindTable;
    use api_server::Origin;
    use auth::{RequestInfo, UserInfo};
    use features::Features;

    use super::*;

    const PLAIN: Option<&str> = Some(r#"{"metadata":{"name":"a"}}"#);
    const EDITED: Option<&str> = Some(r#"{"metadata":{"name":"a"},"data":{"k":"v"}}"#);
    const TERMINATING: Option<&str> = Some(r#"{"metadata":{"name":"a","deletionTimestamp":"2030-01-01T00:00:00Z"}}"#);
    const CONTROLLED: Option<&str> = Some(r#"{"metadata":{"name":"a","ownerReferences":[{"controller":true}]}}"#);
    const LOCK: Option<&str> = Some(r#"{"metadata":{"name":"a","annotations":{"renewTime":"1"}}}"#);
    const RENEWED: Option<&str> = Some(r#"{"metadata":{"name":"a","annotations":{"renewTime":"2"}}}"#);

    /// The author of a write in these tests: a user name, and whether the request came over the network.
    type Author = (&'static str, bool);
    const PERSON: Author = ("jane", true);
    const OPERATOR: Author = ("system:serviceaccount:shop:operator", true);
    const NODE: Author = ("system:node:n1", true);
    const CONTROLLER: Author = ("system:serviceaccount:kube-system:job-controller", false);
    const COLLECTOR: Author = (CASCADING_USERS[0], false);
    const MANIFEST: Author = (ADDONS, false);

    #[test]
    fn changes_by_users_and_cascading_deletions_are_recorded_but_routine_writes_are_not() {
        #[rustfmt::skip]
    let cases = [
        (PERSON, "create", "configmaps", None, PLAIN, Some(Action::Create)),
        (PERSON, "update", "configmaps", PLAIN, EDITED, Some(Action::Update)),
        (PERSON, "delete", "configmaps", PLAIN, None, Some(Action::Delete)),
        (PERSON, "delete", "pods", CONTROLLED, TERMINATING, Some(Action::Delete)),
        (PERSON, "update", "pods", TERMINATING, None, None),
        (PERSON, "patch", "pods/status", PLAIN, EDITED, None),
        (PERSON, "create", "events", None, PLAIN, None),
        (PERSON, "update", "configmaps", LOCK, RENEWED, Some(Action::Update)),
        (OPERATOR, "update", "configmaps", LOCK, RENEWED, None),
        (NODE, "delete", "pods", PLAIN, None, None),
        (CONTROLLER, "create", "pods", None, CONTROLLED, None),
        (CONTROLLER, "update", "persistentvolumeclaims", TERMINATING, None, Some(Action::Finalize)),
        (COLLECTOR, "delete", "configmaps", CONTROLLED, None, Some(Action::Delete)),
        (COLLECTOR, "delete", "pods", CONTROLLED, TERMINATING, None),
        (MANIFEST, "patch", "configmaps", PLAIN, EDITED, Some(Action::Update)),
        (MANIFEST, "update", "secrets", PLAIN, EDITED, None),
    ];
        let kinds = KindTable::of(Features::NEWEST);
        for ((name, is_remote), verb, path, before, after, expected) in cases {
            let (resource, subresource) = path.split_once('/').unwrap_or((path, ""));
            let write = Write {
                user: &UserInfo { name: name.into(), ..UserInfo::default() },
                origin: &Origin { remote: is_remote.then(|| [192, 0, 2, 1].into()), ..Origin::default() },
                info: &RequestInfo {
                    verb,
                    resource: resource.into(),
                    subresource: subresource.into(),
                    ..RequestInfo::default()
                },
                headers: &http::HeaderMap::new(),
                kind: kinds.resource("", "v1", resource).unwrap(),
                before: before.map(str::as_bytes),
                after: after.map(str::as_bytes),
            };
            assert_eq!(action(&write), expected, "{name}: {verb} {path}");
        }
    }
}
