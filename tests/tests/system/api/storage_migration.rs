//! Tests that a StorageVersionMigration rewrites custom resources in the new storage version, so that the old version can be retired.

use std::time::Duration;

use anyhow::{Result, ensure};
use serde_json::json;
use tests::{Cluster, Kubectl, eventually};

const TIMEOUT: Duration = Duration::from_secs(120);

fn apply_crd(kubectl: &Kubectl, storage: &str) -> Result<()> {
    let version = |name| json!({"name": name, "served": true, "storage": name == storage, "schema": {"openAPIV3Schema": {"type": "object"}}});
    let crd = json!({"apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition", "metadata": {"name": "things.example.com"},
        "spec": {"group": "example.com", "scope": "Namespaced", "names": {"plural": "things", "kind": "Thing"}, "versions": [version("v1"), version("v2")]}});
    kubectl.run_with("apply -f -", &crd.to_string()).map(drop)
}

/// Creates the StorageVersionMigration `name` for the test's custom resource, and waits until it has succeeded. Returns the
/// resourceVersions that the objects have afterwards.
fn migrate(kubectl: &Kubectl, name: &str) -> Result<String> {
    let migration = json!({"apiVersion": "storagemigration.k8s.io/v1", "kind": "StorageVersionMigration", "metadata": {"name": name},
        "spec": {"resource": {"group": "example.com", "resource": "things"}}});
    kubectl.run_with("create -f -", &migration.to_string())?;
    eventually("the migration succeeds", TIMEOUT, || {
        let status = kubectl.run(&format!("get storageversionmigration {name} -o jsonpath={{.status}}"))?;
        ensure!(status.contains("StorageVersionMigrationSucceeded"), "{status}");
        Ok(())
    })?;
    versions(kubectl)
}

fn versions(kubectl: &Kubectl) -> Result<String> {
    kubectl.run("get things -o jsonpath={.items[*].metadata.resourceVersion}")
}

#[test]
fn storage_version_migration_rewrites_each_object_once_and_trims_the_stored_versions() -> Result<()> {
    let cluster = Cluster::control_plane()?;
    let kubectl = cluster.kubectl()?;
    let unknown = json!({"apiVersion": "storagemigration.k8s.io/v1", "kind": "StorageVersionMigration", "metadata": {"name": "unknown"},
        "spec": {"resource": {"group": "absent.example.com", "resource": "things"}}});
    kubectl.run_with("create -f -", &unknown.to_string())?;
    eventually("a migration runs while it waits for its resource", TIMEOUT, || {
        let status = kubectl.run("get storageversionmigration unknown -o jsonpath={.status}")?;
        ensure!(status.contains("MigrationRunning"), "{status}");
        Ok(())
    })?;
    apply_crd(&kubectl, "v1")?;
    for name in ["a", "b"] {
        let thing =
            json!({"apiVersion": "example.com/v1", "kind": "Thing", "metadata": {"name": name, "labels": {"a": "b"}}});
        eventually("the kind is served", TIMEOUT, || {
            kubectl.run_with("apply --validate=false -f -", &thing.to_string())
        })?;
    }
    let before = versions(&kubectl)?;
    apply_crd(&kubectl, "v2")?;

    let after = migrate(&kubectl, "first")?;
    let rewritten = before.split(' ').zip(after.split(' ')).filter(|(old, new)| old != new);
    ensure!(rewritten.count() == 2, "{before} became {after}");
    let stored = kubectl.run("get crd things.example.com -o jsonpath={.status.storedVersions[*]}")?;
    ensure!(stored == "v2", "{stored}");
    ensure!(migrate(&kubectl, "second")? == after, "objects were written again");
    Ok(())
}
