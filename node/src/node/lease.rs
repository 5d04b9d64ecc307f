//! Maintains the node's Lease, which tells the cluster that the node is alive, and the health check `api-server`, which shows whether the
//! node can reach the API server. The Lease is alternately renewed and read, so that a rejection or a timeout is noticed within 10 s.
//!
//! Upstream: `staging/src/k8s.io/component-helpers/apimachinery/lease`.

use std::pin::pin;
use std::time::{Duration, Instant};

use health::Check;
use jiff::Timestamp;
use k8s_openapi::api::coordination::v1::{Lease, LeaseSpec};
use k8s_openapi::api::core::v1::Node;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{MicroTime, OwnerReference};
use k8s_openapi::jiff;
use kube::api::{Api, PostParams};
use node_core::api;
use node_core::api::{Failover, Servers};
use node_core::config::fixed::LEASE_DURATION_SECONDS;
use node_core::self_fence::SelfFence;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tokio_util::task::AbortOnDropHandle;

use super::registration::Registration;

/// The namespace of all nodes' Leases.
const NAMESPACE: &str = "kube-node-lease";
/// The interval between two requests for the node's Lease. The requests alternate between renewing the Lease and reading it.
const PERIOD: Duration = Duration::from_secs(4);
/// The duration after which a Lease request fails the health check. The request itself continues.
const SLOW_CALL_THRESHOLD: Duration = Duration::from_secs(4);
/// The retry delay after a failed Lease request.
const RETRY: Duration = Duration::from_secs(1);
/// How long requests to one master may keep failing before the node switches to another master. The failing master may be cut off from the
/// other masters, or have a full disk.
const FAIL_OVER_AFTER: Duration = Duration::from_secs(10);

#[derive(Clone)]
pub(crate) struct LeaseHolder {
    pub(crate) client: kube::Client,
    pub(crate) servers: Servers,
    pub(crate) failover: Failover,
    pub(crate) name: String,
    pub(crate) registration: watch::Receiver<Registration>,
    /// The handle through which each successful Lease renewal is reported to self-fencing, as proof that the node still reaches a master.
    pub(crate) fence: Option<SelfFence>,
    pub(crate) check: Check,
}

impl LeaseHolder {
    /// Keeps renewing the node's Lease. While the node has no Node object, it only reads the Lease. Never returns.
    pub(crate) async fn run(mut self) {
        let api: Api<Lease> = Api::namespaced(self.client.clone(), NAMESPACE);
        let (mut cached_lease, mut renewed, mut failing_since) = (None, None::<Instant>, None);
        let mut search = None;
        loop {
            let sent_at = Instant::now();
            let node = self.registration.borrow_and_update().node();
            let is_due = renewed.is_none_or(|at| at.elapsed() >= 2 * PERIOD);
            let outcome = match node.as_deref().filter(|_| is_due) {
                Some(node) => {
                    let outcome = self.renew(&api, node, cached_lease.take()).await;
                    renewed = outcome.is_ok().then_some(sent_at);
                    outcome.map(Some)
                }
                None => self.timed(api.get_opt(&self.name)).await,
            };
            let pause = match outcome {
                Ok(lease) => {
                    (cached_lease, failing_since) = (lease, None);
                    search = None;
                    self.check.pass();
                    if let Some((fence, at)) = self.fence.as_ref().zip(renewed) {
                        fence.renewed(at);
                    }
                    PERIOD.saturating_sub(sent_at.elapsed())
                }
                Err(error) => {
                    api::report(&self.check, "the node's Lease", &error);
                    // The connection may be older than the certificate on the disk.
                    if failing_since.is_none() && api::code(&error) == Some(401) {
                        self.servers.reconnect();
                    }
                    if failing_since.get_or_insert(sent_at).elapsed() >= FAIL_OVER_AFTER {
                        self.fail_over(&error, &mut search);
                        failing_since = None;
                    }
                    self.postpone_fencing().await;
                    RETRY
                }
            };
            tokio::select! {
                () = sleep(pause) => {}
                Ok(()) = self.registration.changed(), if node.is_none() => {}
            }
        }
    }

    /// Leaves a master that keeps failing. If it does not respond at all, the link may just be slow, so the agent leaves it only once the
    /// `search` has found another master that serves the Lease.
    fn fail_over(&self, error: &kube::Error, search: &mut Option<AbortOnDropHandle<()>>) {
        if api::code(error).is_some() {
            self.servers.fail_over(error);
        } else if search.as_ref().is_none_or(AbortOnDropHandle::is_finished) {
            let name = self.name.clone();
            let read = move |client| {
                let name = name.clone();
                async move {
                    let leases = Api::<Lease>::namespaced(client, NAMESPACE);
                    api::with_heartbeat_timeout(leases.get_opt(&name)).await
                }
            };
            let task = tokio::spawn(self.failover.clone().to_server_that_serves(read));
            *search = Some(AbortOnDropHandle::new(task));
        }
    }

    /// Runs one request with the heartbeat timeout.
    async fn timed<T>(&self, call: impl Future<Output = kube::Result<T>>) -> kube::Result<T> {
        let mut call = pin!(api::with_heartbeat_timeout(call));
        if let Ok(outcome) = timeout(SLOW_CALL_THRESHOLD, &mut call).await {
            return outcome;
        }
        // A known cause says more than this one.
        if self.check.passes() {
            let server = self.servers.current_url();
            self.check.fail(format_args!("no response from {server} within {SLOW_CALL_THRESHOLD:?}"));
        }
        call.await
    }

    async fn renew(&self, api: &Api<Lease>, node: &Node, cached_lease: Option<Lease>) -> kube::Result<Lease> {
        let params = PostParams::default();
        if let Some(lease) = cached_lease {
            match self.timed(api.replace(&self.name, &params, &renewed(lease, node))).await {
                Err(error) if api::is_conflict(&error) || api::is_not_found(&error) => {}
                outcome => return outcome,
            }
        }
        match self.timed(api.get_opt(&self.name)).await? {
            Some(lease) => self.timed(api.replace(&self.name, &params, &renewed(lease, node))).await,
            None => self.timed(api.create(&params, &renewed(Lease::default(), node))).await,
        }
    }

    /// Postpones self-fencing while Lease renewals are rejected, by reading the Node as evidence of contact with a master. This is safe
    /// because masters that cannot write the Lease cannot move the node's pods to other nodes either.
    async fn postpone_fencing(&self) {
        let Some(fence) = &self.fence else { return };
        let (nodes, sent_at) = (Api::<Node>::all(self.client.clone()), Instant::now());
        if let Ok(Ok(node)) = timeout(SLOW_CALL_THRESHOLD, nodes.get(&self.name)).await {
            fence.read_node(&node, sent_at);
        }
    }
}

/// Returns the Lease with its renew time set to now. Its owner reference to the Node is set on every renewal, because the Node may have
/// another UID after a restore of the cluster.
fn renewed(mut lease: Lease, node: &Node) -> Lease {
    let name = node.metadata.name.clone().unwrap_or_default();
    lease.metadata.name = Some(name.clone());
    lease.metadata.owner_references = Some(vec![OwnerReference {
        api_version: "v1".into(),
        kind: "Node".into(),
        name: name.clone(),
        uid: node.metadata.uid.clone().unwrap_or_default(),
        ..Default::default()
    }]);
    lease.spec = Some(LeaseSpec {
        holder_identity: Some(name),
        lease_duration_seconds: Some(LEASE_DURATION_SECONDS),
        renew_time: Some(MicroTime(Timestamp::now())),
        ..Default::default()
    });
    lease
}
