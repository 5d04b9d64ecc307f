//! Keeps a [`State`] current from the API server's caches. Pods and namespaces are watched only while a policy exists.

use std::sync::Arc;

use api_client::{Backend, RawEvent, WatchStream};
use api_machinery::Status;
use futures::stream::{BoxStream, SelectAll};
use futures::{FutureExt, StreamExt};
use k8s_openapi::api::core::v1 as core;
use k8s_openapi::api::networking::v1::NetworkPolicy;
use network_policy::{Budget, Key, Pod, State, Update};
use tokio::task::coop::{consume_budget, unconstrained};

const POLICIES: (&str, &str) = ("networking.k8s.io", "networkpolicies");

/// A function that turns the JSON of a watched NetworkPolicy, pod or namespace into an update for the nodes. Its second argument says
/// whether the object was deleted.
type Parse = fn(&[u8], bool) -> serde_json::Result<Update>;

/// A change of the NetworkPolicies, pods or namespaces that must be sent to the nodes.
pub(super) enum Change {
    /// Incremental updates to the state that the nodes have. Updates of NetworkPolicies come last in the list, because they may depend on
    /// the updates of pods.
    Updates(Vec<Update>),
    Everything,
}

pub(super) struct Source {
    backend: Arc<dyn Backend>,
    state: State,
    budget: Budget,
    /// The merged watch streams of the objects that NetworkPolicy enforcement needs. There are none until `drain` is first called.
    watches: SelectAll<BoxStream<'static, (Parse, RawEvent)>>,
    /// The watch event that [`Self::ready`] has received and that has not been applied yet.
    next: Option<(Parse, RawEvent)>,
}

impl Source {
    pub(super) fn new(backend: Arc<dyn Backend>) -> Self {
        Self { backend, state: State::default(), budget: Budget::default(), watches: SelectAll::new(), next: None }
    }

    pub(super) fn state(&self) -> &State {
        &self.state
    }

    /// Waits until a watch event is pending for [`Self::drain`]. It is cancel-safe.
    pub(super) async fn ready(&mut self) {
        if self.next.is_none() {
            self.next = self.watches.next().await;
        }
    }

    /// Applies all pending watch events to the state, and returns the change to send to the nodes.
    pub(super) async fn drain(&mut self) -> Result<Change, Status> {
        let had_policies = !self.state.policies.is_empty();
        let mut updates = Vec::new();
        let mut must_reload = self.watches.is_empty();
        // Unconstrained: a task that has used up its budget would take a watch with events for an empty one.
        while !must_reload
            && let Some((parse, event)) =
                (self.next.take()).or_else(|| unconstrained(self.watches.next()).now_or_never().flatten())
        {
            must_reload = matches!(event, RawEvent::Restarted);
            if let Some(update) = update(parse, &event) {
                match self.budget.apply(update, &mut self.state) {
                    Some(changes) => updates.extend(changes),
                    None => must_reload = true,
                }
            }
            consume_budget().await;
        }
        if must_reload || had_policies == self.state.policies.is_empty() {
            self.reload().await?;
            return Ok(Change::Everything);
        }
        // Stable, so that the updates of one object keep their order.
        updates.sort_by_key(|one| matches!(one, Update::Policy(_) | Update::PolicyDeleted(_)));
        Ok(Change::Updates(updates))
    }

    async fn reload(&mut self) -> Result<(), Status> {
        *self = Self::new(self.backend.clone());
        self.load(POLICIES, policy).await?;
        if !self.state.policies.is_empty() {
            self.load(("", "pods"), pod).await?;
            self.load(("", "namespaces"), namespace).await?;
        }
        Ok(())
    }

    async fn load(&mut self, (group, plural): (&str, &str), parse: Parse) -> Result<(), Status> {
        let mut watch: WatchStream = self.backend.watch(group, plural)?;
        loop {
            let event = match watch.next().await {
                Some(RawEvent::Synced) => break,
                None | Some(RawEvent::Restarted) => {
                    return Err(Status::internal_error(format!("the watch of {plural} ended")));
                }
                Some(event) => event,
            };
            if let Some(update) = update(parse, &event) {
                self.budget.apply(update, &mut self.state);
            }
            consume_budget().await;
        }
        let events = watch.map(move |event| (parse, event));
        self.watches.push(events.boxed());
        Ok(())
    }
}

fn update(parse: Parse, event: &RawEvent) -> Option<Update> {
    let parsed = match event {
        RawEvent::Applied { json } => parse(json, false),
        RawEvent::Deleted { json } => parse(json, true),
        RawEvent::Synced | RawEvent::Restarted => return None,
    };
    // One object must not stop the enforcement of all others.
    let parsed = parsed.inspect_err(|error| {
        tracing::error!(%error, "failed to parse an object that NetworkPolicies need");
    });
    parsed.ok()
}

fn policy(json: &[u8], is_deleted: bool) -> serde_json::Result<Update> {
    let policy: NetworkPolicy = serde_json::from_slice(json)?;
    Ok(if is_deleted { Update::PolicyDeleted(Key::from(&policy.metadata)) } else { Update::Policy((&policy).into()) })
}

/// Builds the update for a pod's watch event. An unscheduled pod is treated as deleted, because it concerns no node.
fn pod(json: &[u8], is_deleted: bool) -> serde_json::Result<Update> {
    let pod = Pod::from(&serde_json::from_slice::<core::Pod>(json)?);
    Ok(if is_deleted || pod.node.is_empty() { Update::PodDeleted(pod.key) } else { Update::Pod(pod) })
}

fn namespace(json: &[u8], is_deleted: bool) -> serde_json::Result<Update> {
    let namespace: core::Namespace = serde_json::from_slice(json)?;
    Ok(if is_deleted {
        Update::NamespaceDeleted(Key::from(&namespace.metadata).name)
    } else {
        Update::Namespace((&namespace).into())
    })
}
