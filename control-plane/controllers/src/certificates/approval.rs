//! Approves the certificates that nodes request: their first client certificate, its renewals, and serving certificates for names that only
//! this node has.
//!
//! Client and serving certificates are two controllers with separate identities. Kubernetes' own controller may not approve serving
//! certificates, and an administrator who wants to approve them by hand removes the second controller's role.
//!
//! A certificate cannot be revoked, so an approval is based on what the store holds, and never on an informer alone.
//!
//! Upstream: `pkg/controller/certificates/approver`.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::{Duration, Instant};

use api_client::{Change, Client, EventType, Informer, ObjectKey, User};
use dyn_async::dyn_async;
use futures::try_join;
use k8s_openapi::api::authorization::v1::{ResourceAttributes, SubjectAccessReview, SubjectAccessReviewSpec};
use k8s_openapi::api::certificates::v1::{CertificateSigningRequest, CertificateSigningRequestCondition};
use k8s_openapi::api::core::v1::{ConfigMap, Endpoints, Node};
use k8s_openapi::api::networking::v1::ServiceCIDR;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use parking_lot::Mutex;

use super::node_names::{Decision, Requester, Reservations, proven_key};
use super::request::{ParsedCsr, check, is_self, node_name, read};
use super::serving_names::{KnownNames, MASTER_NAMES, Objection, Taken, claimed_names};
use super::{KUBELET_CLIENT, KUBELET_SERVING, NAMES_OMITTED, has_condition, is_issued};
use crate::context::{Context, Controller, Queue, enqueue_on_change};
use crate::error::{Error, Outcome};
use crate::support::Meta;

const SELF_NODE: (&str, &str) =
    ("selfnodeclient", "Auto approving self kubelet client certificate after SubjectAccessReview.");
const NODE: (&str, &str) = ("nodeclient", "Auto approving kubelet client certificate after SubjectAccessReview.");
const SERVING: &str = "Auto approving kubelet serving certificate for the node's own addresses.";
/// The group of all bootstrap tokens.
const BOOTSTRAPPERS: &str = "system:bootstrappers";
/// The interval at which a certificate request is checked again while its node name is reserved for another machine, which has got a
/// certificate but has not registered yet.
const RESERVED_RETRY: Duration = Duration::from_secs(1);
/// The user name under which the controllers that approve CertificateSigningRequests read other objects. Upstream's informers use this
/// identity, which may list everything. The controllers' own roles cover only CertificateSigningRequests.
const READER: &str = "system:kube-controller-manager";

pub(crate) fn start_client(context: &Context, queue: &Queue) -> Arc<dyn Controller> {
    start(context, queue, KUBELET_CLIENT)
}

pub(crate) fn start_serving(context: &Context, queue: &Queue) -> Arc<dyn Controller> {
    start(context, queue, KUBELET_SERVING)
}

fn start(context: &Context, queue: &Queue, signer: &'static str) -> Arc<dyn Controller> {
    let requests = context.informer::<CertificateSigningRequest>();
    enqueue_on_change(&requests, queue);
    let nodes = context.informer::<Node>();
    let names = Arc::new(Mutex::new(Reservations::default()));
    let (reserved, waiting, keys) = (names.clone(), requests.clone(), queue.clone());
    nodes.on_change(move |change| {
        if signer == KUBELET_SERVING && may_free_names(change) {
            let pending = waiting.list().into_iter().filter(|request| !is_issued(request));
            pending.for_each(|request| keys.add(ObjectKey::of(request.as_ref())));
        }
        if let Change::Deleted(node) = change {
            reserved.lock().release(node.name());
        }
    });
    Arc::new(Approval {
        context: context.clone(),
        signer,
        requests,
        nodes,
        reader: context.client.as_user(User::component(READER)),
        names,
        queue: queue.clone(),
    })
}

/// Returns whether this change of a Node may allow a pending CertificateSigningRequest to be approved. That is the case if the Node was
/// deleted, or if its labels or the names and addresses that it claims have changed.
fn may_free_names(change: &Change<Node>) -> bool {
    match change {
        Change::Applied { old, new } => {
            old.as_ref().is_some_and(|old| old.labels() != new.labels() || claimed_names(old) != claimed_names(new))
        }
        Change::Deleted(_) => true,
    }
}

struct Approval {
    context: Context,
    /// The signer whose requests this approver handles. It ignores requests to other signers.
    signer: &'static str,
    requests: Informer<CertificateSigningRequest>,
    nodes: Informer<Node>,
    reader: Client,
    names: Arc<Mutex<Reservations>>,
    queue: Queue,
}

#[dyn_async]
impl Controller for Approval {
    async fn reconcile(&self, key: &ObjectKey) -> Outcome {
        let Some(request) = self.requests.get(key) else {
            return Ok(());
        };
        if is_issued(&request) || has_condition(&request, "Approved") || has_condition(&request, "Denied") {
            return Ok(());
        }
        let signer = request.spec.signer_name.as_str();
        if signer != self.signer {
            return Ok(());
        }
        let parsed = read(&request)?;
        if check(signer, &parsed, request.spec.usages.as_deref().unwrap_or_default()).is_err() {
            return Ok(());
        }
        if signer == KUBELET_SERVING {
            return self.serving(&request, &parsed).await;
        }
        let candidates = if is_self(&request, &parsed) { vec![SELF_NODE, NODE] } else { vec![NODE] };
        for (subresource, message) in candidates {
            if may(&self.context.client, &request, subresource).await? {
                return self.client(&request, &parsed, message).await;
            }
        }
        Err(Error::NotReady(format!("recognized csr \"{}\" but subject access review was not approved", key.name)))
    }
}

impl Approval {
    /// Approves a request for a node's client certificate, unless the requester uses a join token or an old certificate to ask for a node
    /// name that belongs to another machine.
    async fn client(&self, request: &CertificateSigningRequest, parsed: &ParsedCsr, message: &str) -> Outcome {
        let requester = Requester { key: proven_key(request), renews: is_self(request, parsed) };
        let mut groups = request.spec.groups.iter().flatten();
        if !requester.renews && !groups.any(|group| group == BOOTSTRAPPERS) {
            return self.approve(request, message).await;
        }
        let name = node_name(parsed).unwrap_or_default();
        let node = self.reader.list_one::<Node>(None, name).await?;
        let now = Instant::now();
        let decision = self.names.lock().decide(name, node.as_ref(), requester, now);
        match decision {
            Decision::Approve => self.approve(request, message).await,
            Decision::Wait => {
                self.queue.add_after(ObjectKey::of(request), RESERVED_RETRY);
                Ok(())
            }
            Decision::Deny => {
                let message = format!(
                    "the Node {name:?} belongs to another machine; if that machine is gone or was reinstalled, free the \
                     name with `kubectl delete node {name}`"
                );
                let (csr, user) = (request.name(), request.spec.username.as_deref());
                tracing::warn!(csr, user, "denied a node's certificate request: {message}");
                self.decide(request, "Denied", "NodeNameInUse", &message).await
            }
        }
    }

    async fn serving(&self, request: &CertificateSigningRequest, parsed: &ParsedCsr) -> Outcome {
        if !is_self(request, parsed) {
            return Ok(());
        }
        // A request that waits is looked at often. The informer spares it a list of all Nodes each time.
        self.review(request, parsed, &self.nodes.list()).await?;
        let nodes = self.reader.list::<Node>(None).await?;
        let nodes = Vec::from_iter(nodes.into_iter().map(Arc::new));
        let (node, omitted) = self.review(request, parsed, &nodes).await?;
        let mut request = request.clone();
        if !omitted.is_empty() {
            let names: Vec<_> = omitted.iter().map(|taken| taken.name.as_str()).collect();
            self.add_condition(&mut request, NAMES_OMITTED, "NamesOfOthers", &names.join(" "));
        }
        for taken in omitted {
            let message = format!("{taken}, and is left out");
            self.warn(&node, &request, "ServingCertificateNameOmitted", &message);
        }
        self.approve(&request, SERVING).await
    }

    /// Reviews a node's request for a serving certificate. Returns the requesting Node, and the requested names that are left out of the
    /// certificate because they belong to others. Returns an error if the request cannot be approved yet, for example because the Node does
    /// not exist.
    async fn review(
        &self,
        request: &CertificateSigningRequest,
        parsed: &ParsedCsr,
        nodes: &[Arc<Node>],
    ) -> Outcome<(Arc<Node>, Vec<Taken>)> {
        let name = node_name(parsed);
        let node = nodes.iter().find(|node| Some(node.name()) == name);
        // The node may register, and post its addresses, after it has asked.
        let node = node.ok_or_else(|| Error::NotReady(format!("{} has no Node yet", parsed.common_name)))?;
        let (masters, api, service_cidrs) = try_join!(
            self.reader.list_one::<ConfigMap>(Some("kube-system"), MASTER_NAMES),
            self.reader.list_one::<Endpoints>(Some("default"), "kubernetes"),
            self.reader.list::<ServiceCIDR>(None),
        )?;
        let subsets = api.iter().flat_map(|api| &api.subsets).flatten();
        let api_addresses = subsets.flat_map(|subset| &subset.addresses).flatten();
        let specs = service_cidrs.iter().flat_map(|cidr| &cidr.spec);
        let ranges = specs.flat_map(|spec| &spec.cidrs).flatten();
        let mut claimants = HashMap::<String, Vec<String>>::new();
        for node in nodes {
            for name in claimed_names(node) {
                claimants.entry(name).or_default().push(node.name().into());
            }
        }
        let known = KnownNames {
            cluster_domain: &self.context.options.cluster_domain,
            all_nodes_are_on_masters: self.context.options.is_test_cluster,
            masters: masters.and_then(|map| map.data).unwrap_or_default(),
            api_addresses: api_addresses.map(|address| address.ip.clone()).collect(),
            service_ranges: ranges.filter_map(|range| range.parse().ok()).collect(),
            load_balancer_pool: &self.context.options.load_balancer_pool,
            nodes_with: &|name| claimants.get(name).cloned().unwrap_or_default(),
        };
        let omitted = known.review(node, parsed).map_err(|objection| {
            if !matches!(objection, Objection::NotListed(_)) {
                let fix = "correct the node's addresses, or run `kubectl certificate approve` if you trust the node";
                let message = format!("{objection}; {fix}");
                self.warn(node, request, "ServingCertificateNotApproved", &message);
            }
            Error::NotReady(objection.to_string())
        })?;
        Ok((node.clone(), omitted))
    }

    fn warn(&self, node: &Node, request: &CertificateSigningRequest, reason: &str, message: &str) {
        let message = format!("Certificate request {}: {message}", request.name());
        let recorder = &self.context.recorder;
        recorder.record_for(node, EventType::Warning, reason, message);
    }

    async fn approve(&self, request: &CertificateSigningRequest, message: &str) -> Outcome {
        self.decide(request, "Approved", "AutoApproved", message).await
    }

    async fn decide(
        &self,
        request: &CertificateSigningRequest,
        decision: &str,
        reason: &str,
        message: &str,
    ) -> Outcome {
        let mut request = request.clone();
        self.add_condition(&mut request, decision, reason, message);
        self.context.client.update_subresource(&request, "approval").await?;
        Ok(())
    }

    fn add_condition(&self, request: &mut CertificateSigningRequest, kind: &str, reason: &str, message: &str) {
        let now = Some(Time(self.context.now()));
        request.status.get_or_insert_default().conditions.get_or_insert_default().push(
            CertificateSigningRequestCondition {
                type_: kind.into(),
                status: "True".into(),
                reason: Some(reason.into()),
                message: Some(message.into()),
                last_update_time: now.clone(),
                last_transition_time: now,
            },
        );
    }
}

/// Returns whether the requester may get its certificate without manual approval. It uses a SubjectAccessReview to check the permission to
/// create `subresource` of `certificatesigningrequests`.
async fn may(client: &Client, request: &CertificateSigningRequest, subresource: &str) -> Outcome<bool> {
    let spec = &request.spec;
    let extra: Option<BTreeMap<String, Vec<String>>> = spec.extra.clone();
    let review = SubjectAccessReview {
        spec: SubjectAccessReviewSpec {
            user: spec.username.clone(),
            uid: spec.uid.clone(),
            groups: spec.groups.clone(),
            extra,
            resource_attributes: Some(ResourceAttributes {
                group: Some("certificates.k8s.io".into()),
                resource: Some("certificatesigningrequests".into()),
                verb: Some("create".into()),
                subresource: Some(subresource.into()),
                version: Some("*".into()),
                ..ResourceAttributes::default()
            }),
            ..SubjectAccessReviewSpec::default()
        },
        ..SubjectAccessReview::default()
    };
    let result = client.create(None, &review).await?;
    Ok(result.status.is_some_and(|status| status.allowed))
}
