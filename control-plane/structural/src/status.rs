//! Computes the status of a CRD: its accepted names and its conditions.
//!
//! Upstream: `staging/src/k8s.io/apiextensions-apiserver/pkg/controller/status/naming_controller.go`.

use api_machinery::{ObjectExt, ObjectMutExt, Timestamp, aggregate_message, format_time, go_quote};
use serde_json::{Value, json};

use crate::Names;
use crate::crd::has_condition;
use crate::validation::{approval_condition, conversion_is_sound, storage_versions, structural_violations};

/// The finalizer that keeps a deleted CRD until its objects are gone.
pub const CLEANUP_FINALIZER: &str = "customresourcecleanup.apiextensions.k8s.io";

/// A condition in a CRD's status, as its type, status, reason and message.
type Condition<'c> = (&'c str, &'c str, &'c str, &'c str);

/// Sets a condition. Its transition time changes only when its status does.
fn set_condition(status: &mut Value, condition: Condition<'_>, now: Timestamp) {
    let (condition_type, state, reason, message) = condition;
    let mut conditions = status.list(&["conditions"]).to_vec();
    let known = conditions.iter().position(|one| one.text(&["type"]) == condition_type);
    let time = known.map(|index| &conditions[index]).filter(|one| one.text(&["status"]) == state);
    let time = match time.map(|one| one.text(&["lastTransitionTime"])) {
        Some(kept) if !kept.is_empty() => kept.to_owned(),
        _ => format_time(now),
    };
    let condition = json!({
        "type": condition_type,
        "status": state,
        "lastTransitionTime": time,
        "reason": reason,
        "message": message,
    });
    match known {
        Some(index) => conditions[index] = condition,
        None => conditions.push(condition),
    }
    status.set(&["conditions"], conditions);
}

/// Returns the status that a stored CRD should have, or `None` if it already has it. `taken` are the accepted names of all other CRDs of
/// its group. When names become free, call this again for those CRDs.
pub fn next_status<'a>(object: &Value, taken: impl IntoIterator<Item = &'a Names>, now: Timestamp) -> Option<Value> {
    let before = object.get("status").cloned().unwrap_or_else(|| json!({}));
    let mut status = before.clone();
    if status.list(&["storedVersions"]).is_empty()
        && let Some(version) = storage_versions(object).next()
    {
        status.set(&["storedVersions"], vec![version]);
    }
    let names = object.field(&["spec", "names"]);
    if names != object.field(&["status", "acceptedNames"]) {
        let taken: Vec<&Names> = taken.into_iter().collect();
        accept_names(object, &taken, &mut status, now);
    }
    let state = json!({"status": status});
    if has_condition(&state, "NamesAccepted") && !has_condition(&state, "Established") {
        let established = if conversion_is_sound(object) {
            ("True", "InitialNamesAccepted", "the initial names have been accepted")
        } else {
            ("False", "InvalidCABundle", "The conversion webhook CABundle is invalid")
        };
        let (state, reason, message) = established;
        set_condition(&mut status, ("Established", state, reason, message), now);
    }
    let violations = if is_known_structural(object) { Default::default() } else { structural_violations(object) };
    if violations.is_empty() {
        let conditions = status.list(&["conditions"]).to_vec();
        let kept: Vec<Value> =
            conditions.iter().filter(|one| one.text(&["type"]) != "NonStructuralSchema").cloned().collect();
        if kept.len() < conditions.len() {
            status.set(&["conditions"], kept);
        }
    } else {
        let message = aggregate_message(&violations);
        let condition = ("NonStructuralSchema", "True", "Violations", message.as_str());
        set_condition(&mut status, condition, now);
    }
    if let Some((state, reason, message)) = approval_condition(object) {
        let conformant = "KubernetesAPIApprovalPolicyConformant";
        set_condition(&mut status, (conformant, state, reason, &message), now);
    }
    (status != before).then_some(status)
}

/// Returns whether the CRD's schemas are known to be structural. They were checked when it was established, and validation accepts only
/// structural ones as replacements.
fn is_known_structural(object: &Value) -> bool {
    has_condition(object, "Established") && !has_condition(object, "NonStructuralSchema")
}

/// One of the names that a CRD requests, such as its plural. The tuple holds the name's field, the reason that the CRD's status reports if
/// the name is taken, the requested value and the currently accepted value.
type Name<'n> = (&'n str, &'static str, &'n str, &'n str);

/// The reason and the message of the condition that says why a CRD's name was not accepted.
type Conflict = (&'static str, String);

/// Copies each name that the CRD `object` requests into the accepted names `next`, unless the name is in `taken`, the names of other CRDs.
/// Returns a conflict if any requested name is taken.
fn take_names(object: &Value, taken: &[&Names], next: &mut Value) -> Option<Conflict> {
    let resources = |name: &str| {
        let short = |names: &Names| names.short_names.iter().any(|short| &**short == name);
        let known = |names: &Names| *names.plural == *name || *names.singular == *name;
        taken.iter().any(|names| known(names) || short(names))
    };
    let kinds = |name: &str| {
        let known = |names: &&Names| *names.kind == *name || *names.list_kind == *name;
        taken.iter().any(known)
    };
    let in_use = |name: &str| format!("{} is already in use", go_quote(name));
    let requested = Names::requested(object);
    let accepted = Names::new(object.field(&["status", "acceptedNames"]));
    let mut conflict = None;
    let mut take = |(field, reason, requested, accepted): Name<'_>, is_taken: bool| {
        if requested != accepted && is_taken {
            conflict = Some((reason, in_use(requested)));
        } else if !requested.is_empty() {
            next[field] = requested.into();
        }
    };
    let plural = ("plural", "PluralConflict", &*requested.plural, &*accepted.plural);
    take(plural, resources(&requested.plural));
    let singular = ("singular", "SingularConflict", &*requested.singular, &*accepted.singular);
    take(singular, resources(&requested.singular));
    let kind = ("kind", "KindConflict", &*requested.kind, &*accepted.kind);
    take(kind, kinds(&requested.kind));
    let list_kind = ("listKind", "ListKindConflict", &*requested.list_kind, &*accepted.list_kind);
    take(list_kind, kinds(&requested.list_kind));
    let new = requested.short_names.iter();
    let new = new.filter(|name| !accepted.short_names.contains(name));
    let theirs: Vec<String> = new.filter(|name| resources(name)).map(|name| in_use(name)).collect();
    let message = match theirs.as_slice() {
        [] => {
            copy_names(object, "shortNames", next);
            return conflict;
        }
        [one] => one.clone(),
        several => format!("[{}]", several.join(", ")),
    };
    // Of several conflicts, upstream reports that of the kinds.
    let of_kinds = conflict.filter(|(reason, _)| reason.contains("Kind"));
    of_kinds.or(Some(("ShortNamesConflict", message)))
}

/// Updates the accepted names and the naming conditions in a CRD's status.
fn accept_names(object: &Value, taken: &[&Names], status: &mut Value, now: Timestamp) {
    let accepted = object.field(&["status", "acceptedNames"]).cloned();
    let mut next = accepted.unwrap_or_else(|| json!({}));
    let conflict = take_names(object, taken, &mut next);
    copy_names(object, "categories", &mut next);
    status.set(&["acceptedNames"], next);
    let accepted = match &conflict {
        None => ("NamesAccepted", "True", "NoConflicts", "no conflicts found"),
        Some((reason, message)) => ("NamesAccepted", "False", *reason, message.as_str()),
    };
    set_condition(status, accepted, now);
    let mut conditions = status.list(&["conditions"]).iter();
    let known = conditions.any(|one| one.text(&["type"]) == "Established");
    if conflict.is_some() && !known {
        let condition = ("Established", "False", "NotAccepted", "not all names are accepted");
        set_condition(status, condition, now);
    }
}

/// Copies `field` from a CRD's `spec.names` into its accepted names, or removes it from them if it is unset.
fn copy_names(object: &Value, field: &str, accepted: &mut Value) {
    match object.field(&["spec", "names", field]) {
        Some(names) => accepted[field] = names.clone(),
        None => {
            accepted.remove_field(&[field]);
        }
    }
}

/// Adds the cleanup finalizer and the condition `Terminating` to a CRD whose deletion begins.
pub fn begin_termination(object: &mut Value, now: Timestamp) {
    let mut status = object.get("status").cloned().unwrap_or_else(|| json!({}));
    let message = "CustomResourceDefinition marked for deletion; CustomResource deletion will begin soon";
    let condition = ("Terminating", "True", "InstanceDeletionPending", message);
    set_condition(&mut status, condition, now);
    object.set(&["status"], status);
    if !object.finalizers().any(|name| name == CLEANUP_FINALIZER) {
        let mut finalizers = object.list(&["metadata", "finalizers"]).to_vec();
        finalizers.push(CLEANUP_FINALIZER.into());
        object.set(&["metadata", "finalizers"], finalizers);
    }
}

#[cfg(test)]
mod tests {
    use features::Features;
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    fn crd(names: Value) -> Value {
        json!({
            "metadata": {"name": "widgets.example.org"},
            "spec": {"group": "example.org", "names": names, "versions": [
                {"name": "v1", "schema": {"openAPIV3Schema": {"type": "object"}}},
            ]},
        })
    }

    fn conditions(status: &Value) -> Vec<String> {
        let text = |one: &Value, field: &str| one.text(&[field]).to_owned();
        let conditions = status.list(&["conditions"]).iter();
        conditions
            .map(|one| {
                format!(
                    "{}={} {}: {}",
                    text(one, "type"),
                    text(one, "status"),
                    text(one, "reason"),
                    text(one, "message")
                )
            })
            .collect()
    }

    const NOW: Timestamp = Timestamp::UNIX_EPOCH;

    #[test]
    fn crd_names_without_conflicts_are_accepted_at_once() {
        let names = json!({"plural": "widgets", "singular": "widget", "kind": "Widget", "listKind": "WidgetList"});
        let mut object = crd(names.clone());
        let status = next_status(&object, [], NOW).expect("it has none");
        assert_eq!(status["acceptedNames"], names);
        assert_eq!(
            conditions(&status),
            [
                "NamesAccepted=True NoConflicts: no conflicts found",
                "Established=True InitialNamesAccepted: the initial names have been accepted",
            ]
        );
        object["status"] = status;
        assert_eq!(next_status(&object, [], NOW), None);
    }

    #[test]
    fn names_taken_by_other_crds_are_rejected() {
        let taken = Names::new(Some(&json!({"plural": "gadgets", "shortNames": ["w"], "kind": "Widget"})));
        let names = json!({"plural": "widgets", "singular": "widget", "kind": "Widget", "shortNames": ["w"]});
        let status = next_status(&crd(names), [&taken], NOW).expect("it has none");
        assert_eq!(
            status["acceptedNames"],
            json!({"plural": "widgets", "singular": "widget", "listKind": "WidgetList"})
        );
        assert_eq!(
            conditions(&status),
            [
                "NamesAccepted=False KindConflict: \"Widget\" is already in use",
                "Established=False NotAccepted: not all names are accepted",
            ]
        );
    }

    #[test]
    fn non_structural_schema_from_an_older_server_is_reported_in_a_condition() {
        let mut object = crd(json!({"plural": "widgets", "kind": "Widget"}));
        object["spec"]["versions"][0]["schema"] = json!({"openAPIV3Schema": {"properties": {}}});
        let status = next_status(&object, [], NOW).expect("it has none");
        let last = conditions(&status).pop();
        let why = "spec.versions[0].schema.openAPIV3Schema.type: Required value: must not be empty at the root";
        assert_eq!(last, Some(format!("NonStructuralSchema=True Violations: {why}")));
    }

    /// Generates schemas for `spec`, about half of which are structural.
    fn any_spec() -> impl Strategy<Value = Value> {
        let fields = proptest::sample::select(vec![
            json!({"type": "string"}),
            json!({"type": "integer"}),
            json!({"type": "string", "pattern": "a+"}),
            json!({"x-kubernetes-int-or-string": true}),
            json!({"type": "string", "pattern": "("}),
            json!({"type": "string", "anyOf": [{"type": "string"}]}),
            json!({}),
        ]);
        (fields, proptest::bool::weighted(0.2)).prop_map(|(field, preserves)| {
            let schema = json!({"openAPIV3Schema": {"type": "object", "properties": {"a": field}}});
            json!({
                "group": "example.org", "scope": "Cluster", "preserveUnknownFields": preserves,
                "names": {"plural": "widgets", "singular": "widget", "kind": "Widget", "listKind": "WidgetList"},
                "versions": [{"name": "v1", "served": true, "storage": true, "schema": schema}],
            })
        })
    }

    proptest! {
        #[test]
        fn non_structural_schema_condition_agrees_with_a_full_schema_check_after_each_update(stored in any_spec(), updates in vec(any_spec(), 1..6)) {
            let mut object = json!({"metadata": {"name": "widgets.example.org"}, "spec": stored});
            object["status"] = next_status(&object, [], NOW).expect("it has none");
            for spec in updates {
                let (mut updated, mut errors) = (object.clone(), api_machinery::FieldErrors::new());
                updated["spec"] = spec;
                crate::validate_crd_update(&updated, &object, Features::NEWEST, &mut errors);
                prop_assert!(errors.is_empty() || !structural_violations(&updated).is_empty(), "{errors:?}");
                if errors.is_empty() {
                    object = updated;
                }
                if let Some(status) = next_status(&object, [], NOW) {
                    object["status"] = status;
                }
                prop_assert_eq!(has_condition(&object, "NonStructuralSchema"), !structural_violations(&object).is_empty());
            }
        }
    }

    #[test]
    fn deleting_a_crd_adds_the_cleanup_finalizer_once() {
        let mut object = crd(json!({}));
        begin_termination(&mut object, NOW);
        begin_termination(&mut object, NOW);
        assert_eq!(object["metadata"]["finalizers"], json!([CLEANUP_FINALIZER]));
        assert!(has_condition(&object, "Terminating"));
    }
}
