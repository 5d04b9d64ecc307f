//! The target of an autoscaler: any object with a `scale` subresource, found by the kind that the autoscaler names.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use api_client::{Client, Verb, is_conflict, is_not_found};
use api_machinery::{Status, decode_response, go_quote};
use bytes::Bytes;
use k8s_openapi::api::autoscaling::v1::{Scale, ScaleSpec};
use k8s_openapi::api::autoscaling::v2::CrossVersionObjectReference;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::resources::{ApiResource, Discovered, discover_group};

/// How long discovery results are cached. An unknown kind triggers a new discovery at once.
const DISCOVERY_TTL: Duration = Duration::from_secs(30);
/// The maximum number of attempts to update a scale when writes conflict.
const ATTEMPTS: usize = 5;

/// A cache of the discovered kinds of each requested API group.
#[derive(Default)]
pub(super) struct Kinds(Mutex<HashMap<String, (Instant, Arc<Discovered>)>>);

impl Kinds {
    /// Returns the API resource that serves `kind` in `group`, from cached or fresh discovery.
    pub(super) async fn find(&self, client: &Client, group: &str, kind: &str) -> Result<ApiResource, String> {
        let named = |known: &Discovered| {
            let mut all = known.resources.iter();
            all.find(|resource| resource.kind == kind).cloned()
        };
        let known = self.0.lock().get(group).cloned();
        let fresh = known.filter(|(since, _)| since.elapsed() < DISCOVERY_TTL);
        if let Some(found) = fresh.and_then(|(_, known)| named(&known)) {
            return Ok(found);
        }
        let known = match discover_group(client, group).await {
            Err(status) if !is_not_found(&status) => return Err(status.message),
            known => known.unwrap_or_default(),
        };
        let found = named(&known).ok_or_else(|| {
            let (kind, group) = (go_quote(kind), go_quote(group));
            format!("no matches for kind {kind} in group {group}")
        })?;
        let known = (Instant::now(), Arc::new(known));
        self.0.lock().insert(group.to_owned(), known);
        Ok(found)
    }
}

/// The object that an autoscaler scales, with its `scale` subresource.
pub(super) struct Target {
    path: String,
    pub(super) scale: Scale,
}

impl Target {
    /// Reads the `scale` subresource of the object that `reference` names.
    pub(super) async fn read(
        client: &Client,
        kinds: &Kinds,
        namespace: &str,
        reference: &CrossVersionObjectReference,
    ) -> Result<Self, String> {
        let version = reference.api_version.as_deref().unwrap_or_default();
        let group = match version.matches('/').count() {
            0 => "",
            1 => version.split_once('/').map_or("", |(group, _)| group),
            _ => return Err(format!("unexpected GroupVersion string: {version}")),
        };
        let resource = kinds.find(client, group, &reference.kind).await?;
        let path = resource.path(Some(namespace), &reference.name);
        let path = format!("{path}/scale");
        let scale = get(client, &path).await.map_err(|status| status.message)?;
        Ok(Self { path, scale })
    }

    /// Returns the target's desired number of replicas.
    pub(super) fn wanted(&self) -> i32 {
        self.scale.spec.as_ref().and_then(|s| s.replicas).unwrap_or(0)
    }

    /// Returns the target's current number of replicas.
    pub(super) fn running(&self) -> i32 {
        self.scale.status.as_ref().map_or(0, |s| s.replicas)
    }

    /// Returns the label selector of the target's pods, or an empty string if it has none.
    pub(super) fn selector(&self) -> &str {
        let status = self.scale.status.as_ref();
        status.and_then(|s| s.selector.as_deref()).unwrap_or_default()
    }

    /// Updates the target's desired number of replicas.
    pub(super) async fn set(&mut self, client: &Client, replicas: i32) -> Result<(), Status> {
        let mut attempts = 0;
        loop {
            attempts += 1;
            self.scale.spec = Some(ScaleSpec { replicas: Some(replicas) });
            let body = serde_json::to_vec(&self.scale).map_err(Status::internal_error)?;
            let put = client.raw(Verb::Put, self.path.clone(), "application/json", body.into());
            match put.await {
                // Others write the object, too: the number counts all the same.
                Err(status) if is_conflict(&status) && attempts < ATTEMPTS => {
                    self.scale = get(client, &self.path).await?;
                }
                result => return result.map(drop),
            }
        }
    }
}

async fn get(client: &Client, path: &str) -> Result<Scale, Status> {
    let asked = client.raw(Verb::Get, path.to_owned(), "application/json", Bytes::new());
    decode_response(&asked.await?).map_err(Status::internal_error)
}
