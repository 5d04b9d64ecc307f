//! Table columns of the kinds that configure the API server: webhooks, admission policies, API services, flow control, CRDs and migrations.

use serde_json::Value;

use super::cells::{self, NONE, UNSET};
use super::{AGE, ColumnSet, NAME};
use crate::meta::ObjectExt;
use crate::selector::LabelSelector;
use crate::table::Column;

pub(super) static WEBHOOK_CONFIGURATION: ColumnSet =
    ColumnSet::new(&[NAME, Column::integer("Webhooks", "Number of webhooks."), AGE], |object, now| {
        vec![cells::name(object), object.list(&["webhooks"]).len().into(), cells::age(object, now)]
    });

const PARAM_KIND: Column = Column::text("ParamKind", "Kind of the objects that the policy is parameterized with.");

pub(super) static VALIDATING_POLICY: ColumnSet = ColumnSet::new(
    &[NAME, Column::integer("Validations", "Number of validation rules."), PARAM_KIND, AGE],
    |object, now| {
        let rules = object.list(&["spec", "validations"]).len();
        vec![cells::name(object), rules.into(), param_kind(object).into(), cells::age(object, now)]
    },
);

pub(super) static MUTATING_POLICY: ColumnSet = ColumnSet::new(
    &[NAME, Column::integer("Mutations", "Number of mutation rules."), PARAM_KIND, AGE],
    |object, now| {
        let rules = object.list(&["spec", "mutations"]).len();
        vec![cells::name(object), rules.into(), param_kind(object).into(), cells::age(object, now)]
    },
);

fn param_kind(policy: &Value) -> String {
    match policy.field(&["spec", "paramKind"]) {
        Some(kind) => format!("{}/{}", kind.api_version(), kind.kind()),
        None => UNSET.to_owned(),
    }
}

pub(super) static POLICY_BINDING: ColumnSet = ColumnSet::new(
    &[
        NAME,
        Column::text("PolicyName", "The policy that is bound."),
        Column::text("ParamRef", "The objects that it is parameterized with."),
        AGE,
    ],
    |object, now| {
        let policy = cells::text(object, &["spec", "policyName"]);
        vec![cells::name(object), policy, param_ref(object).into(), cells::age(object, now)]
    },
);

fn param_ref(binding: &Value) -> String {
    let Some(reference) = binding.field(&["spec", "paramRef"]) else {
        return UNSET.to_owned();
    };
    match (reference.text(&["name"]), reference.text(&["namespace"])) {
        ("", _) => match LabelSelector::from_object(reference.field(&["selector"])) {
            Ok(selector) if !selector.is_nothing() => selector.to_string(),
            _ => UNSET.to_owned(),
        },
        (name, "") => format!("*/{name}"),
        (name, namespace) => format!("{namespace}/{name}"),
    }
}

pub(super) static API_SERVICE: ColumnSet = ColumnSet::new(
    &[
        NAME,
        Column::text("Service", "The Service that serves this API, or this server."),
        Column::text("Available", "Whether the API is available."),
        AGE,
    ],
    |object, now| {
        let service = object.field(&["spec", "service"]);
        let service = service.map(|s| format!("{}/{}", s.text(&["namespace"]), s.text(&["name"])));
        let available = match cells::condition(object, "Available") {
            None => "Unknown".to_owned(),
            Some(condition) => match (condition.text(&["status"]), condition.text(&["reason"])) {
                (status @ "True", _) | (status, "") => status.to_owned(),
                (status, reason) => format!("{status} ({reason})"),
            },
        };
        vec![
            cells::name(object),
            service.unwrap_or_else(|| "Local".to_owned()).into(),
            available.into(),
            cells::age(object, now),
        ]
    },
);

pub(super) static FLOW_SCHEMA: ColumnSet = ColumnSet::new(
    &[
        NAME,
        Column::text("PriorityLevel", "The level in which matching requests queue."),
        Column::text("MatchingPrecedence", "The lower, the earlier it is asked."),
        Column::text("DistinguisherMethod", "What makes a flow."),
        AGE,
        Column::text("MissingPL", "Whether the level is missing."),
    ],
    |object, now| {
        let dangling = cells::condition(object, "Dangling").map_or("?", |c| c.text(&["status"]));
        vec![
            cells::name(object),
            cells::text(object, &["spec", "priorityLevelConfiguration", "name"]),
            cells::number(object, &["spec", "matchingPrecedence"]),
            cells::text_or(object, &["spec", "distinguisherMethod", "type"], NONE),
            cells::age(object, now),
            dangling.into(),
        ]
    },
);

pub(super) static PRIORITY_LEVEL: ColumnSet = ColumnSet::new(
    &[
        NAME,
        Column::text("Type", "Whether requests are limited."),
        Column::text("NominalConcurrencyShares", "The level's share of all seats."),
        Column::text("Queues", "Number of queues."),
        Column::text("HandSize", "Queues that one flow may use."),
        Column::text("QueueLengthLimit", "Requests that one queue holds."),
        AGE,
    ],
    |object, now| {
        let queuing =
            |field: &str| cells::value_or(object, &["spec", "limited", "limitResponse", "queuing", field], NONE);
        vec![
            cells::name(object),
            cells::text(object, &["spec", "type"]),
            cells::value_or(object, &["spec", "limited", "nominalConcurrencyShares"], NONE),
            queuing("queues"),
            queuing("handSize"),
            queuing("queueLengthLimit"),
            cells::age(object, now),
        ]
    },
);

pub(super) static MIGRATION: ColumnSet = ColumnSet::new(
    &[
        Column::text("Name", "Name of the migration."),
        Column::text("Resource", "The resource whose objects are written again."),
        Column::text("Status", "Running, Succeeded or Failed."),
    ],
    |object, _| {
        let resource = match ["resource", "group"].map(|part| object.text(&["spec", "resource", part])) {
            [resource, ""] => resource.to_owned(),
            parts => parts.join("."),
        };
        let mut states = ["Failed", "Succeeded", "Running"].into_iter();
        let state = states.find(|state| cells::condition_is_true(object, state));
        vec![cells::name(object), resource.into(), state.unwrap_or("Unknown").into()]
    },
);

pub(super) static CUSTOM_RESOURCE_DEFINITION: ColumnSet = ColumnSet::new(
    &[
        NAME,
        Column::text("Scope", "Cluster or Namespaced."),
        Column::text("Versions", "The versions that are served."),
        Column::text("Created At", "When the object was created.").dated(),
        Column::text("Group", "The API group of the custom resources.").wide(),
        Column::text("Kind", "The kind of the custom resources.").wide(),
        Column::text("ShortNames", "The short names of the resource.").wide(),
        Column::boolean("Established", "Whether the resource is served.").wide(),
    ],
    |object, _| {
        let served = object.list(&["spec", "versions"]).iter();
        let served = served.filter(|version| version.flag(&["served"]));
        let mut versions: Vec<String> = served
            .map(|version| {
                let mark = if version.flag(&["storage"]) { "(storage)" } else { "" };
                format!("{}{mark}", version.text(&["name"]))
            })
            .collect();
        versions.sort();
        let short_names = object.list(&["spec", "names", "shortNames"]).iter();
        let short_names: Vec<&str> = short_names.filter_map(Value::as_str).collect();
        vec![
            cells::name(object),
            cells::text(object, &["spec", "scope"]),
            versions.join(",").into(),
            object.creation_timestamp().into(),
            cells::text(object, &["spec", "group"]),
            cells::text(object, &["spec", "names", "kind"]),
            short_names.join(",").into(),
            cells::condition_is_true(object, "Established").into(),
        ]
    },
);

#[cfg(test)]
mod tests {
    use expect_test::expect;
    use serde_json::json;

    use super::super::check::check;
    use super::*;

    #[test]
    fn api_service_row_shows_its_availability_and_priority_level_row_shows_its_queuing_limits() {
        check(&API_SERVICE, json!({"metadata": {}}), expect!["x | Local | Unknown | 10m"]);
        check(
            &API_SERVICE,
            json!({"metadata": {}, "spec": {"service": {"namespace": "n", "name": "s"}},
                "status": {"conditions": [{"type": "Available", "status": "False", "reason": "R"}]}}),
            expect!["x | n/s | False (R) | 10m"],
        );
        check(
            &PRIORITY_LEVEL,
            json!({"metadata": {}, "spec": {"type": "Limited", "limited": {"nominalConcurrencyShares": 5, "limitResponse": {"queuing": {"queues": 64}}}}}),
            expect!["x | Limited | 5 | 64 | <none> | <none> | 10m"],
        );
    }

    #[test]
    fn crd_and_storage_migration_table_rows_have_the_expected_cells() {
        check(
            &CUSTOM_RESOURCE_DEFINITION,
            json!({"metadata": {}, "spec": {"scope": "Cluster", "group": "a.io", "names": {"kind": "A", "shortNames": ["a", "b"]},
                "versions": [{"name": "v2", "served": true}, {"name": "v1", "served": true, "storage": true}, {"name": "v0"}]}}),
            expect!["x | Cluster | v1(storage),v2 | 2026-01-01T00:00:00Z | a.io | A | a,b | false"],
        );
        check(
            &MIGRATION,
            json!({"metadata": {}, "spec": {"resource": {"group": "apps", "resource": "deployments"}},
                "status": {"conditions": [{"type": "Running", "status": "False"}, {"type": "Succeeded", "status": "True"}]}}),
            expect!["x | deployments.apps | Succeeded"],
        );
    }
}
