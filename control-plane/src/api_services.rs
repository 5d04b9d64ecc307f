//! An APIService for each group that the API server serves itself: `kubectl get apiservices` shows them as `Local`.
//!
//! Upstream: `staging/src/k8s.io/kube-aggregator/pkg/controllers/autoregister`.

use api_client::{Client, DeleteOptions};
use api_machinery::Status;
use features::{Features, Gate};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, Time};
use k8s_openapi::jiff::Timestamp;
use k8s_openapi::kube_aggregator::pkg::apis::apiregistration::v1::{
    APIService, APIServiceCondition, APIServiceSpec, APIServiceStatus,
};

/// The label that marks an APIService as managed by the API server. The value `onstart` means that the APIService is created at startup and
/// is not kept up to date afterwards.
const AUTOMANAGED: (&str, &str) = ("kube-aggregator.kubernetes.io/automanaged", "onstart");

/// The data of a built-in APIService: its group, its version, and upstream's group priority and version priority.
type Row = (&'static str, &'static str, i32, i32);

/// The local APIServices. As upstream, the group of APIServices itself is not included.
#[rustfmt::skip]
const LOCAL: [Row; 21] = [
    ("", "v1", 18_000, 1),
    ("apps", "v1", 17_800, 15),
    ("events.k8s.io", "v1", 17_750, 15),
    ("authentication.k8s.io", "v1", 17_700, 15),
    ("authorization.k8s.io", "v1", 17_600, 15),
    ("autoscaling", "v1", 17_500, 15),
    ("autoscaling", "v2", 17_500, 30),
    ("batch", "v1", 17_400, 15),
    ("certificates.k8s.io", "v1", 17_300, 15),
    ("networking.k8s.io", "v1", 17_200, 15),
    ("policy", "v1", 17_100, 15),
    ("rbac.authorization.k8s.io", "v1", 17_000, 15),
    ("storage.k8s.io", "v1", 16_800, 15),
    ("admissionregistration.k8s.io", "v1", 16_700, 15),
    ("apiextensions.k8s.io", "v1", 16_700, 15),
    ("scheduling.k8s.io", "v1", 16_600, 15),
    ("coordination.k8s.io", "v1", 16_500, 15),
    ("node.k8s.io", "v1", 16_300, 15),
    ("discovery.k8s.io", "v1", 16_200, 15),
    ("resource.k8s.io", "v1", 16_200, 21),
    ("flowcontrol.apiserver.k8s.io", "v1", 16_100, 21),
];

/// The local APIServices of the groups that are served only while a feature gate is on.
const GATED: [(Gate, Row); 1] = [(Gate::StorageVersionMigrator, ("storagemigration.k8s.io", "v1", 15_800, 15))];

/// Creates the missing APIServices of the built-in API groups, and deletes those of groups whose feature gate is off. A failed write is
/// only logged, because only tools that list APIServices would notice.
pub async fn ensure(client: Client, features: Features) {
    let ensured = LOCAL.map(|row| ensure_one(&client, row));
    let mut responses = futures::future::join_all(ensured).await;
    for (gate, row) in GATED {
        responses.push(if features.enabled(gate) {
            ensure_one(&client, row).await
        } else {
            remove(&client, &format!("{}.{}", row.1, row.0)).await
        });
    }
    for response in responses {
        if let Err(status) = response {
            tracing::warn!(%status, "failed to write a local APIService");
        }
    }
}

/// Deletes an APIService if it is a local one, which means that it has no `spec.service`. A missing APIService is not an error.
async fn remove(client: &Client, name: &str) -> Result<(), Status> {
    let removed = async {
        let spec = client.get::<APIService>(None, name).await?.spec;
        if spec.is_some_and(|spec| spec.service.is_some()) {
            return Ok(());
        }
        let options = DeleteOptions::default();
        client.delete::<APIService>(None, name, &options).await
    };
    match removed.await {
        Err(status) if status.is_not_found() => Ok(()),
        response => response,
    }
}

async fn ensure_one(client: &Client, row: Row) -> Result<(), Status> {
    let wanted = local(row, Timestamp::now());
    let name = wanted.metadata.name.clone().unwrap_or_default();
    let mut held = match client.get::<APIService>(None, &name).await {
        Ok(found) if found.status.as_ref().is_some_and(|s| s.conditions.is_some()) => {
            return Ok(());
        }
        Ok(found) => found,
        Err(status) if status.is_not_found() => match client.create(None, &wanted).await {
            // Another master was faster.
            Err(status) if status.is_already_exists() => return Ok(()),
            response => response?,
        },
        Err(status) => return Err(status),
    };
    held.status = wanted.status;
    client.update_status(&held, &held.status).await.map(drop)
}

fn local((group, version, group_priority, priority): Row, now: Timestamp) -> APIService {
    APIService {
        metadata: ObjectMeta {
            name: Some(format!("{version}.{group}")),
            labels: Some([(AUTOMANAGED.0.to_owned(), AUTOMANAGED.1.to_owned())].into()),
            ..ObjectMeta::default()
        },
        spec: Some(APIServiceSpec {
            group: Some(group.to_owned()).filter(|group| !group.is_empty()),
            version: Some(version.to_owned()),
            group_priority_minimum: group_priority,
            version_priority: priority,
            ..APIServiceSpec::default()
        }),
        status: Some(APIServiceStatus {
            conditions: Some(vec![APIServiceCondition {
                type_: "Available".to_owned(),
                status: "True".to_owned(),
                reason: Some("Local".to_owned()),
                message: Some("Local APIServices are always available".to_owned()),
                last_transition_time: Some(Time(Timestamp::from_second(now.as_second()).unwrap_or(now))),
            }]),
        }),
    }
}
