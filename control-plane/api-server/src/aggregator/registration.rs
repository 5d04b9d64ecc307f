//! Registers an APIService for every group and version of custom resources, as built-in groups have, because clients and people look there
//! for all served APIs. These APIServices are created and deleted with the CRDs; those that others have registered are left alone.
//!
//! Upstream: `pkg/controlplane/controller/crdregistration`.

use std::collections::BTreeSet;
use std::sync::Arc;

use api_client::{Client, Verb};
use api_machinery::{ObjectExt, Status};
use bytes::Bytes;
use serde_json::{Value, json};

use super::{GROUP, PLURAL};
use crate::registry::crd::Crds;

/// The label that marks an APIService as managed automatically for a CRD.
const AUTOMANAGED: (&str, &str) = ("kube-aggregator.kubernetes.io/automanaged", "true");
/// The group priority of the APIServices for CRDs. As upstream, it sorts them after the built-in groups.
const GROUP_PRIORITY: i64 = 1000;
const VERSION_PRIORITY: i64 = 100;

/// A set of API groups, each paired with a version.
pub(super) type GroupVersions = BTreeSet<(String, String)>;

/// Returns the groups and versions in which custom resources are served.
pub(super) fn desired(crds: &Crds) -> GroupVersions {
    let served = crds.values().flat_map(|crd| {
        let spec = &crd.spec;
        let served = spec.versions.iter().filter(|version| version.served);
        served.map(|version| (spec.group.to_string(), version.name.to_string()))
    });
    served.collect()
}

/// Creates the `desired` APIServices that are missing, and deletes the managed ones that no CRD needs any more.
///
/// # Errors
///
/// Returns the error of the first rejected write.
pub(super) async fn register(client: &Client, desired: &GroupVersions, existing: &[Arc<Value>]) -> Result<(), Status> {
    let collection = format!("/apis/{GROUP}/v1/{PLURAL}");
    let name_of = |(group, version): &(String, String)| format!("{version}.{group}");
    for location in desired {
        let name = name_of(location);
        if existing.iter().any(|service| service.name() == name) {
            continue;
        }
        let body = Bytes::from(local(location, &name).to_string());
        let made = client.raw(Verb::Post, collection.clone(), "application/json", body);
        match made.await {
            Err(status) if !status.is_already_exists() => return Err(status),
            _ => {}
        }
    }
    let names: BTreeSet<String> = desired.iter().map(name_of).collect();
    let left = existing
        .iter()
        .filter(|service| service.label(AUTOMANAGED.0) == Some(AUTOMANAGED.1) && !names.contains(service.name()));
    for service in left {
        let path = format!("{collection}/{}", service.name());
        let options = json!({"preconditions": {"uid": service.uid()}});
        let body = Bytes::from(options.to_string());
        let gone = client.raw(Verb::Delete, path, "application/json", body);
        match gone.await {
            Err(status) if !status.is_not_found() && !status.is_conflict() => return Err(status),
            _ => {}
        }
    }
    Ok(())
}

fn local((group, version): &(String, String), name: &str) -> Value {
    json!({
        "apiVersion": format!("{GROUP}/v1"),
        "kind": "APIService",
        "metadata": {"name": name, "labels": {AUTOMANAGED.0: AUTOMANAGED.1}},
        "spec": {
            "group": group,
            "version": version,
            "groupPriorityMinimum": GROUP_PRIORITY,
            "versionPriority": VERSION_PRIORITY,
        },
    })
}

#[cfg(test)]
mod tests {
    use api_client::User;
    use api_client::fake::Calls;

    use super::*;

    #[tokio::test]
    async fn api_services_are_created_and_deleted_with_their_crds() {
        let calls = Arc::new(Calls::default());
        let client = Client::new(calls.clone(), User::component("admin"));
        let desired = GroupVersions::from([("a.io".to_owned(), "v1".to_owned())]);
        register(&client, &desired, &[]).await.expect("registered");
        let made = calls.take();
        assert_eq!(made.len(), 1);
        assert_eq!(made[0].1.name(), "v1.a.io");

        let own = Arc::new(made[0].1.clone());
        let others = Arc::new(json!({"metadata": {"name": "v1.others.io"}}));
        let existing = [own, others];
        let again = register(&client, &desired, &existing).await;
        again.expect("nothing to do");
        assert_eq!(calls.take(), []);

        let none = register(&client, &GroupVersions::new(), &existing).await;
        none.expect("taken away");
        let gone = calls.take();
        let paths: Vec<&str> = gone.iter().map(|(path, _)| path.as_str()).collect();
        assert_eq!(paths, ["/apis/apiregistration.k8s.io/v1/apiservices/v1.a.io"]);
    }
}
