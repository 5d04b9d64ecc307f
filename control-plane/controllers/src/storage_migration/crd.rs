//! The status of a CustomResourceDefinition whose objects are migrated: its condition `StorageMigrating`, and its `storedVersions`.

use api_client::{Client, Verb, escape, is_not_found};
use api_machinery::{Status, decode_response};
use bytes::Bytes;
use k8s_openapi::jiff::Timestamp;
use serde_json::{Value, json};

use crate::support::conditions;

const MIGRATING: &str = "StorageMigrating";

pub(super) async fn mark_migrating(client: &Client, name: &str, migration: &str, now: Timestamp) -> Result<(), Status> {
    let message = format!("Migration {migration} is running");
    patch_status(client, name, |crd| with_condition(crd, true, ("MigrationRunning", &message), now)).await
}

pub(super) async fn mark_finished(
    client: &Client,
    name: &str,
    has_succeeded: bool,
    now: Timestamp,
) -> Result<(), Status> {
    patch_status(client, name, |crd| finished(crd, has_succeeded, now)).await
}

/// Patches the status of the CRD `name` with the value that `status` computes from the CRD. The patch fails if the CRD changes in the
/// meantime. It does nothing if there is no such CRD, as for a built-in resource.
async fn patch_status(client: &Client, name: &str, status: impl FnOnce(&Value) -> Value) -> Result<(), Status> {
    let path = format!("/apis/apiextensions.k8s.io/v1/customresourcedefinitions/{}", escape(name));
    let crd: Value = match client.raw(Verb::Get, path.clone(), "application/json", Bytes::new()).await {
        Err(status) if is_not_found(&status) => return Ok(()),
        body => decode_response(&body?).map_err(Status::internal_error)?,
    };
    let patch = json!({"metadata": {"resourceVersion": crd["metadata"]["resourceVersion"]}, "status": status(&crd)});
    let patched =
        client.raw(Verb::Patch, format!("{path}/status"), "application/merge-patch+json", patch.to_string().into());
    patched.await.map(drop)
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

fn with_condition(crd: &Value, holds: bool, why: (&str, &str), now: Timestamp) -> Value {
    let own = json!(conditions::new(MIGRATING, holds, why, crd["metadata"]["generation"].as_i64(), now));
    let others = items(&crd["status"]["conditions"]).filter(|c| c["type"] != MIGRATING);
    json!({"conditions": Vec::from_iter(others.chain([&own]))})
}

/// Returns a CRD's status after a storage migration has ended. Old versions are removed from `storedVersions` only if the migration has
/// succeeded and the CRD has not changed since it began. Otherwise some objects may still be stored in those versions.
fn finished(crd: &Value, has_succeeded: bool, now: Timestamp) -> Value {
    if !has_succeeded {
        return with_condition(crd, false, ("MigrationFailed", "The migration has failed"), now);
    }
    let mut conditions = items(&crd["status"]["conditions"]);
    let began = conditions.find(|c| c["type"] == MIGRATING && c["status"] == "True");
    let is_unchanged = began.is_some_and(|c| c["observedGeneration"] == crd["metadata"]["generation"]);
    let message = if is_unchanged {
        "The migration has succeeded and the stored versions have been updated"
    } else {
        "The migration has succeeded but the stored versions have not been updated due to a generation mismatch"
    };
    let mut status = with_condition(crd, false, ("MigrationSucceeded", message), now);
    if is_unchanged {
        let stored = items(&crd["spec"]["versions"]).filter(|version| version["storage"] == true);
        status["storedVersions"] = stored.map(|version| version["name"].clone()).collect();
    }
    status
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn crd_stored_versions_are_trimmed_only_after_a_successful_migration_of_an_unchanged_crd() {
        let now = Timestamp::UNIX_EPOCH;
        for (generation, has_succeeded, expected) in
            [(1, true, json!(["v2"])), (2, true, Value::Null), (1, false, Value::Null)]
        {
            let mut crd = json!({"metadata": {"generation": 1}, "spec": {"versions": [{"name": "v1"}, {"name": "v2", "storage": true}]},
                "status": {"conditions": [{"type": "Established"}]}});
            crd["status"] = with_condition(&crd, true, ("", ""), now);
            crd["metadata"]["generation"] = generation.into();
            let status = finished(&crd, has_succeeded, now);
            assert_eq!(status["storedVersions"], expected, "{generation} {has_succeeded}");
            let types = Vec::from_iter(items(&status["conditions"]).map(|c| c["type"].clone()));
            assert_eq!(types, ["Established", MIGRATING]);
        }
    }
}
