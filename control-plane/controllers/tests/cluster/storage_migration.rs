//! Tests that a StorageVersionMigration rewrites custom resources in the new storage version, so that the old version can be retired.

use anyhow::Result;
use serde_json::{Value, json};

use crate::fixture::{Api, Cluster, until};

const CRD: &str = "customresourcedefinitions/things.example.com";
const THINGS: &str = "/apis/example.com/v1/namespaces/default/things";

fn crd(storage: &str) -> Value {
    let version = |name| json!({"name": name, "served": true, "storage": name == storage, "schema": {"openAPIV3Schema": {"type": "object"}}});
    json!({"metadata": {"name": "things.example.com"},
        "spec": {"group": "example.com", "scope": "Namespaced", "names": {"plural": "things", "kind": "Thing"}, "versions": [version("v1"), version("v2")]}})
}

/// Creates a StorageVersionMigration for the resource `things` of `group`, and waits until its status has `reason`.
async fn migrate(api: &Api, name: &str, group: &str, reason: &str) -> Result<()> {
    let migration = json!({"metadata": {"name": name}, "spec": {"resource": {"group": group, "resource": "things"}}});
    api.create("storageversionmigrations", migration).await?;
    let has_reason = |migration: &Value| migration["status"].to_string().contains(reason);
    api.eventually(&format!("storageversionmigrations/{name}"), has_reason).await;
    Ok(())
}

async fn versions(api: &Api) -> Result<Vec<Value>> {
    Ok(api.list(THINGS).await?.iter().map(|thing| thing["metadata"]["resourceVersion"].clone()).collect())
}

#[tokio::test]
async fn storage_version_migration_rewrites_each_object_once_and_trims_the_stored_versions() -> Result<()> {
    let cluster = Cluster::without_nodes().await;
    let api = &cluster.api();
    // A migration runs while it waits for its resource.
    migrate(api, "unknown", "absent.example.com", "MigrationRunning").await?;
    api.create("customresourcedefinitions", crd("v1")).await?;
    for name in ["a", "b"] {
        let thing =
            json!({"apiVersion": "example.com/v1", "kind": "Thing", "metadata": {"name": name, "labels": {"a": "b"}}});
        until("the kind is served", async || api.create(THINGS, thing.clone()).await).await;
    }
    let before = versions(api).await?;
    api.merge(CRD, crd("v2")).await?;

    migrate(api, "first", "example.com", "StorageVersionMigrationSucceeded").await?;
    let after = versions(api).await?;
    let rewritten = before.iter().zip(&after).filter(|(old, new)| old != new);
    assert_eq!(rewritten.count(), 2, "{before:?} became {after:?}");
    assert_eq!(api.get(CRD).await?["status"]["storedVersions"], json!(["v2"]));
    migrate(api, "second", "example.com", "StorageVersionMigrationSucceeded").await?;
    assert_eq!(versions(api).await?, after, "objects were written again");
    cluster.stop().await;
    Ok(())
}
