//! Registers the node, and watches what becomes of its Node: deleted, lost by a restore, or taken by another machine.
//!
//! Upstream: `pkg/kubelet/kubelet_node_status.go`.

mod spec;

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use futures::StreamExt;
use health::Check;
use k8s_openapi::api::core::v1::Node;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kube::api::{Api, Patch, PatchParams, PostParams};
use kube::{Client, ResourceExt};
use node_core::api;
use node_core::config::AgentConfig;
use node_core::error::{AgentError, NameTaken};
use node_core::tasks::Tasks;
use node_io::retrying_object_watch;
use node_network::LocalNode;
use parking_lot::Mutex;
use serde_json::json;
use tokio::sync::watch;

use crate::enroll::{CertificateSummary, settings};
use crate::node_key;
use crate::node_key::NodeKey;

const RETRY: Duration = Duration::from_secs(1);
/// The interval at which the Node is read even if its watch delivers no event.
const RESYNC_PERIOD: Duration = Duration::from_secs(30);
/// The key of the cluster setting that holds the store's cluster id, which changes with each restore or reset.
const CLUSTER_ID: &str = "store-cluster-id";
/// The annotation that tells a cloud controller manager which of the machine's addresses are its InternalIPs.
const PROVIDED_NODE_IP: &str = "alpha.kubernetes.io/provided-node-ip";
/// The Node annotation that enables the attach/detach controller for this node. Without it, that controller attaches no volume to the node.
const CONTROLLER_ATTACHES: &str = "volumes.kubernetes.io/controller-managed-attach-detach";
/// The labels that are restored whenever somebody changes them. Most charts select nodes by them.
const PLATFORM_LABELS: [&str; 2] = ["kubernetes.io/os", "kubernetes.io/arch"];
/// How long the Node object must be missing before it counts as deleted, rather than as lost in a restore. The delay is needed because,
/// just after a restore, the cluster's settings may still be those of the snapshot, and so not show the restore yet.
const DELETED_AFTER: Duration = Duration::from_secs(60);

/// Whether this machine is a node of the cluster.
#[derive(Debug, Clone)]
pub(crate) enum Registration {
    /// The node has not registered yet in this run of the agent.
    Pending,
    Registered(Arc<Node>),
    /// An administrator has deleted the Node. As with a kubelet, only a restart registers it again.
    Deleted,
}

impl Registration {
    pub(crate) fn node(&self) -> Option<Arc<Node>> {
        match self {
            Self::Registered(node) => Some(node.clone()),
            Self::Pending | Self::Deleted => None,
        }
    }
}

#[derive(Debug, PartialEq, Eq)]
enum Step {
    Create,
    Adopt,
    StayAway,
    Refuse,
}

/// Decides the next step of the node's registration, from the registration `state` and the Node object in the API. `key` is this machine's
/// node key, which is compared with the key on the Node. `restored` says whether the cluster was restored since the Node was last seen.
fn decide(state: &Registration, node: Option<&Node>, key: Option<&str>, restored: bool) -> Step {
    match (node.map(NodeKey::of), state) {
        (None, Registration::Pending) => Step::Create,
        (None, _) if restored => Step::Create,
        (None, _) | (Some(None), Registration::Deleted) => Step::StayAway,
        (Some(Some(owner)), _) if Some(owner) != key => Step::Refuse,
        (Some(_), _) => Step::Adopt,
    }
}

/// What the agent remembers in order to determine why its Node object is missing. Either the cluster was restored from a snapshot without
/// that Node, or somebody has deleted the Node.
#[derive(Debug, Default)]
struct Restores {
    /// The cluster id that the masters reported when the Node was last seen. Masters before version 0.3 report no cluster id.
    seen_under: Option<String>,
    missing_since: Option<Instant>,
    /// Whether the Node was found to have been deleted. If so, the agent does not register it again, even after a later restore of the
    /// cluster.
    deleted: bool,
}

impl Restores {
    fn present(&mut self, cluster_id: Option<String>) {
        *self = Self { seen_under: cluster_id.or(self.seen_under.take()), ..Self::default() };
    }

    /// Returns whether the Node object is missing because the cluster was restored, and not because the Node was deleted. A restore shows
    /// as a `cluster_id` other than the one under which the Node was last seen.
    fn explain_absence(&mut self, cluster_id: Option<&str>, now: Instant) -> bool {
        if cluster_id.is_some() && cluster_id != self.seen_under.as_deref() {
            return !self.deleted;
        }
        self.deleted |= now >= *self.missing_since.get_or_insert(now) + DELETED_AFTER;
        false
    }
}

#[derive(Debug, thiserror::Error)]
enum Error {
    #[error(transparent)]
    Api(#[from] kube::Error),
    #[error(transparent)]
    Key(#[from] std::io::Error),
    #[error(transparent)]
    NameTaken(#[from] NameTaken),
    #[error("the Node was deleted, and this machine is no longer part of the cluster")]
    Deleted,
}

pub(crate) struct Registrar {
    client: Client,
    config: Arc<AgentConfig>,
    architecture: &'static str,
    /// Whether the agent is part of a master. It then waits instead of exiting when its name is taken, since its API must free the name.
    is_master: bool,
    check: Check,
    public_key: OnceLock<String>,
    restores: Mutex<Restores>,
    /// The uid of the Node whose labels the agent has set since it started.
    labelled: Mutex<Option<String>>,
    pub(crate) state: watch::Sender<Registration>,
    /// The Node as it was last seen. Until it has been seen, this has only its name.
    pub(crate) seen: watch::Sender<Arc<Node>>,
    pub(crate) own: watch::Sender<LocalNode>,
    /// Whether an `xebec-fence` guards the node's pods.
    pub(crate) can_promise: watch::Sender<bool>,
}

impl Registrar {
    pub(crate) fn new(client: Client, config: Arc<AgentConfig>, architecture: &'static str, is_master: bool) -> Self {
        let mut unseen = Node::default();
        unseen.metadata.name = Some(config.node_name.clone());
        let fix = "see `xebec status` on a master, and the agent's other checks";
        Self {
            client,
            architecture,
            is_master,
            check: config.health.check("node", fix),
            public_key: OnceLock::new(),
            restores: Mutex::default(),
            labelled: Mutex::default(),
            state: watch::Sender::new(Registration::Pending),
            seen: watch::Sender::new(Arc::new(unseen)),
            own: watch::Sender::new(LocalNode::load(&config.data_dir)),
            can_promise: watch::Sender::new(false),
            config,
        }
    }

    fn nodes(&self) -> Api<Node> {
        Api::all(self.client.clone())
    }

    /// Returns once the node is registered.
    pub(crate) async fn registered(&self) {
        let mut state = self.state.subscribe();
        // The sender lives in `self`.
        let _ = state.wait_for(|state| state.node().is_some()).await;
    }

    /// Registers the node and watches its Node object. It runs for as long as the agent, and ends the agent's run if this machine is not
    /// allowed to register as that node, or if the Node was recreated with a new UID.
    pub(crate) async fn run(self: Arc<Self>, tasks: Tasks) {
        let name = &self.config.node_name;
        let changes = retrying_object_watch(self.nodes(), name, drop);
        let changes = futures::stream::select(changes.map(drop), settings::watch(&self.client).map(drop));
        let mut changes = pin!(changes.ready_chunks(64));
        let mut first_uid = self.seen.borrow().uid();
        let mut can_promise = self.can_promise.subscribe();
        loop {
            let is_pending = first_uid.is_none();
            let pause = match self.reconcile().await {
                Err(Error::NameTaken(taken)) if !(is_pending && self.is_master) => {
                    return tasks.end(Err(taken.into())).await;
                }
                Err(Error::Api(source)) if api::code(&source) == Some(422) && is_pending => {
                    let (name, source) = (name.clone(), Box::new(source));
                    return tasks.end(Err(AgentError::Register { name, source })).await;
                }
                outcome => self.report(outcome),
            };
            // Its CSINode, and what drivers have put on it, are made again as at any start.
            let uid = self.state.borrow().node().and_then(|node| node.uid());
            if uid.is_some_and(|uid| *first_uid.get_or_insert_with(|| uid.clone()) != uid) {
                tracing::info!("the Node has a new uid: restarting the agent");
                return tasks.end(Ok(())).await;
            }
            tokio::select! {
                _ = tokio::time::timeout(pause, changes.next()) => {}
                _ = can_promise.changed() => {}
            }
        }
    }

    /// Reports a registration attempt in the health check, and returns the delay until the next attempt.
    fn report(&self, outcome: Result<(), Error>) -> Duration {
        match outcome {
            Ok(()) => self.check.pass(),
            Err(error @ Error::Deleted) => {
                let fix = "restart the agent to register again, or remove it with `xebec uninstall`";
                self.check.fail_with_fix(error, fix);
            }
            Err(Error::NameTaken(taken)) => {
                let fix = "this master runs no pods until the name is free";
                self.check.fail_with_fix(taken, fix);
            }
            // The check `api-server` reports these.
            Err(Error::Api(error)) if matches!(api::code(&error), None | Some(401 | 409)) => {
                return RETRY;
            }
            Err(error) => {
                let cause = match &error {
                    Error::Api(error) => api::message(error),
                    other => other.to_string(),
                };
                self.check.fail(format_args!("cannot register: {cause}"));
                return RETRY;
            }
        }
        RESYNC_PERIOD
    }

    async fn reconcile(&self) -> Result<(), Error> {
        let name = &self.config.node_name;
        let mut cluster_id = self.cluster_id().await?;
        let found = api::with_heartbeat_timeout(self.nodes().get_opt(name)).await?;
        let mut restored = false;
        if found.is_none() {
            // The restore may happen between the two reads.
            cluster_id = self.cluster_id().await?;
            restored = self.restores.lock().explain_absence(cluster_id.as_deref(), Instant::now());
        }
        let (key, state) = (self.public_key(), self.state.borrow().clone());
        let public = key.as_ref().ok().copied();
        let (node, described) = match (decide(&state, found.as_ref(), public, restored), found) {
            (Step::StayAway, _) => {
                self.state.send_replace(Registration::Deleted);
                return Err(Error::Deleted);
            }
            (Step::Refuse, _) => {
                self.report_name_conflict(key?).await;
                return Err(NameTaken(name.clone()).into());
            }
            (Step::Adopt, Some(node)) => match self.describe(&node, public).await {
                Ok(described) => (described.unwrap_or(node), Ok(())),
                // Another machine may have been faster.
                Err(error) if matches!(api::code(&error), None | Some(404 | 409)) => {
                    return Err(error.into());
                }
                // A cluster that takes no writes still has its nodes.
                Err(error) => (node, Err(error)),
            },
            (Step::Create | Step::Adopt, _) => (self.create(public).await?, Ok(())),
        };
        self.restores.lock().present(cluster_id);
        self.publish(node);
        described?;
        key?;
        Ok(())
    }

    fn public_key(&self) -> std::io::Result<&str> {
        if let Some(key) = self.public_key.get() {
            return Ok(key);
        }
        let key = NodeKey::open(&self.config.data_dir)?.public();
        Ok(self.public_key.get_or_init(|| key))
    }

    async fn cluster_id(&self) -> kube::Result<Option<String>> {
        match settings::fetch(&self.client).await {
            Ok(settings) => Ok(settings.data.unwrap_or_default().remove(CLUSTER_ID)),
            Err(error) if matches!(api::code(&error), Some(403 | 404)) => Ok(None),
            Err(error) => Err(error),
        }
    }

    fn publish(&self, node: Node) {
        let own = self.own.borrow().updated(&node);
        own.save(&self.config.data_dir);
        let is_news = self.state.borrow().node().is_none() || self.own.borrow().pod_cidrs != own.pod_cidrs;
        if let Some(line) = spec::small_range(self.config.kubelet.max_pods, &own.pod_cidrs).filter(|_| is_news) {
            tracing::warn!("{line}");
        }
        self.own.send_if_modified(|known| std::mem::replace(known, own.clone()) != own);
        let node = Arc::new(node);
        if self.state.borrow().node().as_ref() != Some(&node) {
            self.seen.send_replace(node.clone());
            self.state.send_replace(Registration::Registered(node));
        }
    }

    async fn create(&self, key: Option<&str>) -> kube::Result<Node> {
        let annotations = self.annotations(None, key).into_iter();
        let annotations = annotations.filter_map(|(name, value)| Some((name.into(), value?)));
        let node = Node {
            metadata: ObjectMeta {
                name: Some(self.config.node_name.clone()),
                labels: Some(self.labels()),
                annotations: Some(annotations.collect()),
                ..Default::default()
            },
            spec: Some(spec::initial(&self.config.kubelet)),
            status: None,
        };
        let node = api::with_heartbeat_timeout(self.nodes().create(&PostParams::default(), &node)).await?;
        tracing::info!(node = self.config.node_name, "registered the node");
        Ok(node)
    }

    /// Updates the agent's annotations on the Node. Once per run of the agent, it also updates all of the agent's labels. Returns the
    /// updated Node, or `None` if nothing had to be written.
    async fn describe(&self, node: &Node, key: Option<&str>) -> kube::Result<Option<Node>> {
        let (mut labels, mut annotations) = (self.labels(), self.annotations(Some(node), key));
        let is_labelled = *self.labelled.lock() == node.uid();
        labels.retain(|name, _| !is_labelled || PLATFORM_LABELS.contains(&name.as_str()));
        labels.retain(|name, value| node.labels().get(name) != Some(value));
        annotations.retain(|name, value| node.annotations().get(*name) != value.as_ref());
        let provider_id = spec::missing_provider_id(&self.config.kubelet, node);
        let mut described = None;
        if !labels.is_empty() || !annotations.is_empty() || provider_id.is_some() {
            // With the version, so that of two machines only one gets a Node that names no key.
            let metadata =
                json!({"resourceVersion": node.resource_version(), "labels": labels, "annotations": annotations});
            let (mut patch, params) = (json!({"metadata": metadata}), PatchParams::default());
            if let Some(id) = provider_id {
                patch["spec"] = json!({"providerID": id});
            }
            let (nodes, patch) = (self.nodes(), Patch::Merge(patch));
            described = Some(api::with_heartbeat_timeout(nodes.patch(&node.name_any(), &params, &patch)).await?);
        }
        if !is_labelled {
            for line in spec::unapplied(&self.config.kubelet, node) {
                tracing::warn!("{line}");
            }
        }
        *self.labelled.lock() = node.uid();
        Ok(described)
    }

    /// Makes the master log a conflict over the node's name, by claiming the Node in a dry-run request that the master rejects.
    async fn report_name_conflict(&self, key: &str) {
        let patch = Patch::Merge(json!({"metadata": {"annotations": {node_key::ANNOTATION: key}}}));
        let (nodes, params) = (self.nodes(), PatchParams::default().dry_run());
        let _ = api::with_heartbeat_timeout(nodes.patch(&self.config.node_name, &params, &patch)).await;
    }

    /// Returns the annotations that the agent sets on its Node. `key` is the node's public key, if it has one. A value of `None` means that
    /// the annotation must be absent.
    fn annotations(&self, existing: Option<&Node>, key: Option<&str>) -> BTreeMap<&'static str, Option<String>> {
        let config = &self.config;
        let addresses: Vec<String> = config.node_ips.iter().map(ToString::to_string).collect();
        let is_external = config.kubelet.external_cloud_provider;
        let fences = *self.can_promise.borrow() && existing.is_none_or(self_fence::may_promise);
        // A master issues its node's certificates itself.
        let certificate = if self.is_master { None } else { CertificateSummary::annotation(&config.data_dir) };
        BTreeMap::from([
            (CertificateSummary::ANNOTATION, certificate),
            (self_fence::ANNOTATION, fences.then(|| "true".into())),
            (CONTROLLER_ATTACHES, Some("true".into())),
            (node_key::ANNOTATION, key.map(str::to_owned)),
            (PROVIDED_NODE_IP, is_external.then(|| addresses.join(","))),
        ])
    }

    fn labels(&self) -> BTreeMap<String, String> {
        let own = [
            ("kubernetes.io/hostname", self.config.node_name.as_str()),
            ("kubernetes.io/os", "linux"),
            ("kubernetes.io/arch", self.architecture),
            ("beta.kubernetes.io/os", "linux"),
            ("beta.kubernetes.io/arch", self.architecture),
        ];
        let own = own.into_iter().map(|(k, v)| (k.to_string(), v.to_string()));
        let given = self.config.kubelet.node_labels.clone();
        own.chain(given).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::Registration::{Deleted, Pending};
    use super::Step::{Adopt, Create, Refuse, StayAway};
    use super::*;

    #[test]
    fn a_changed_cluster_id_shows_that_the_node_is_missing_due_to_a_restore_not_a_deletion() {
        // The cluster id at some seconds after the Node went missing; whether the last of them means a restore.
        let check = |reads: &[(u64, Option<&str>)], expected: bool| {
            let (mut restores, start) = (Restores::default(), Instant::now());
            restores.present(Some("a".into()));
            restores.present(None);
            let mut restored = false;
            for (second, id) in reads {
                restored = restores.explain_absence(*id, start + Duration::from_secs(*second));
            }
            assert_eq!(restored, expected, "{reads:?}");
        };
        check(&[(0, Some("a"))], false);
        check(&[(0, None)], false);
        check(&[(0, Some("b"))], true);
        check(&[(0, Some("a")), (1, None), (600, Some("b"))], true);
        check(&[(0, Some("a")), (60, Some("a")), (600, Some("b"))], false);
    }

    #[test]
    fn next_registration_step_depends_on_the_agents_state_and_on_which_machine_owns_the_node() {
        let registered = || Registration::Registered(Arc::default());
        let node = |owner: Option<&str>| -> Node {
            let annotations = owner.map(|owner| json!({node_key::ANNOTATION: owner}));
            serde_json::from_value(json!({"metadata": {"annotations": annotations}})).unwrap()
        };
        let (ours, other, of_0_2) = (node(Some("a")), node(Some("b")), node(None));
        let table = [
            (Pending, None, false, Create),
            (Pending, Some(&ours), false, Adopt),
            (Pending, Some(&of_0_2), false, Adopt),
            (Pending, Some(&other), false, Refuse),
            (registered(), None, false, StayAway),
            (registered(), None, true, Create),
            (registered(), Some(&of_0_2), true, Adopt),
            (registered(), Some(&other), true, Refuse),
            (Deleted, None, false, StayAway),
            (Deleted, None, true, Create),
            (Deleted, Some(&ours), true, Adopt),
            (Deleted, Some(&of_0_2), false, StayAway),
            (Deleted, Some(&other), false, Refuse),
        ];
        for (row, (state, node, restored, expected)) in table.into_iter().enumerate() {
            assert_eq!(decide(&state, node, Some("a"), restored), expected, "{row}");
        }
        // Without space for a key on the disk.
        assert_eq!(decide(&Pending, Some(&of_0_2), None, false), Adopt);
        assert_eq!(decide(&Pending, Some(&ours), None, false), Refuse);
    }
}
