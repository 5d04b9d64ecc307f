//! The CertificateSigningRequest controllers: they approve the requests that nodes make for themselves, sign approved requests, and delete
//! old ones.
//!
//! These are three controllers over one kind. `request` parses a request, and `signing` builds the certificate. Beside them,
//! `trust_bundle` publishes the CA, and `pod_request_cleaner` deletes old PodCertificateRequests.
//!
//! Upstream: `pkg/controller/certificates`.

mod approval;
mod cleaner;
mod node_names;
mod pod_request_cleaner;
mod request;
mod serving_names;
mod signing;
mod subject;
mod trust_bundle;

use k8s_openapi::api::certificates::v1::CertificateSigningRequest;

pub(crate) use approval::{start_client as start_client_approval, start_serving as start_serving_approval};
pub(crate) use cleaner::start as start_cleaning;
pub(crate) use pod_request_cleaner::start as start_pod_request_cleaning;
pub use serving_names::MASTER_NAMES;
pub(crate) use signing::start as start_signing;
pub(crate) use trust_bundle::start as start_trust_bundle;

const API_CLIENT: &str = "kubernetes.io/kube-apiserver-client";
const KUBELET_CLIENT: &str = "kubernetes.io/kube-apiserver-client-kubelet";
const KUBELET_SERVING: &str = "kubernetes.io/kubelet-serving";
/// The type of a condition that the approver sets on a CertificateSigningRequest. The condition's message lists, separated by spaces, the
/// requested DNS names and IP addresses that the signer must leave out of the certificate.
const NAMES_OMITTED: &str = "NamesOmitted";

fn has_condition(request: &CertificateSigningRequest, kind: &str) -> bool {
    let conditions = request.status.iter().filter_map(|s| s.conditions.as_ref()).flatten();
    conditions.into_iter().any(|c| c.type_ == kind && c.status != "False")
}

fn is_issued(request: &CertificateSigningRequest) -> bool {
    request.status.as_ref().and_then(|s| s.certificate.as_ref()).is_some_and(|c| !c.0.is_empty())
}
