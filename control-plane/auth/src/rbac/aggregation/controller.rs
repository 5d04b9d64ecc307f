//! The cluster role aggregation controller, which keeps aggregated ClusterRoles up to date. It runs only on the master that is the leader.

use std::sync::Arc;
use std::time::Duration;

use api_client::{AdminKind, Client, ObjectKey, ObjectReader, Pacer, RawEvent, User, Verb, escape};
use api_machinery::{ObjectExt, Status};
use bytes::Bytes;
use futures::StreamExt;
use health::Health;
use serde_json::json;

use super::aggregated_rules;
use crate::rbac::policy::GROUP;

const CONTROLLER: &str = "clusterrole-aggregation-controller";
const PLURAL: &str = "clusterroles";
/// The maximum number of watch events that are handled as one batch.
const BATCH: usize = 256;
/// The initial backoff after a failed write. It doubles up to `LAST_RETRY`.
const FIRST_RETRY: Duration = Duration::from_millis(100);
const LAST_RETRY: Duration = Duration::from_secs(60);

/// Watches all ClusterRoles, and updates the rules of aggregated ClusterRoles when they are out of date. It runs until the future is
/// dropped.
///
/// # Errors
///
/// Fails if the watch cannot be started.
pub async fn aggregate_cluster_roles(
    client: Client,
    reader: Arc<dyn ObjectReader>,
    health: Health,
) -> Result<(), Status> {
    let pacer = Pacer::start(&health, "hot-loop-roles");
    let client = client.as_user(User::controller(CONTROLLER));
    let mut events = client.backend().watch(GROUP, PLURAL)?.ready_chunks(BATCH);
    let mut backoff = health::Backoff::new(FIRST_RETRY, LAST_RETRY);
    let mut retry: Option<Duration> = None;
    loop {
        tokio::select! {
            batch = events.next() => {
                let is_change = |e: &RawEvent| matches!(e, RawEvent::Applied { .. } | RawEvent::Deleted { .. });
                match batch {
                    None => return Ok(()),
                    Some(batch) if !batch.iter().any(is_change) => continue,
                    Some(_) => {}
                }
            }
            () = tokio::time::sleep(retry.unwrap_or_default()), if retry.is_some() => {}
        }
        retry = if aggregate(&client, &*reader, &pacer).await {
            backoff.reset();
            None
        } else {
            Some(backoff.next_delay())
        };
    }
}

/// Updates all aggregated roles. Returns `false` if a role could not be written. The remaining roles are still written, because they may
/// have lost permissions.
async fn aggregate(client: &Client, reader: &dyn ObjectReader, pacer: &Pacer) -> bool {
    let mut is_done = true;
    let all = reader.list(AdminKind::CLUSTER_ROLES, None);
    for role in &all {
        let Some(rules) = aggregated_rules(role, &all) else {
            continue;
        };
        // With the version that was read: a role that changed meanwhile comes again.
        let metadata = json!({"name": role.name(), "resourceVersion": role.resource_version()});
        let patch =
            json!({"apiVersion": format!("{GROUP}/v1"), "kind": "ClusterRole", "metadata": metadata, "rules": rules});
        let name = escape(role.name());
        let path = format!("/apis/{GROUP}/v1/{PLURAL}/{name}?fieldManager={CONTROLLER}&force=true");
        let body = Bytes::from(patch.to_string());
        let write = client.raw(Verb::Patch, path, "application/apply-patch+yaml", body);
        match pacer.run(ObjectKey::new("", role.name()), write).await {
            Err(status) if !status.is_conflict() && !status.is_not_found() => {
                tracing::warn!(%status, role = role.name(), "failed to aggregate a ClusterRole; retrying");
                is_done = false;
            }
            _ => {}
        }
    }
    is_done
}
