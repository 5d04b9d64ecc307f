//! CertificateApproval, CertificateSigning, ClusterTrustBundleAttest and CertificateSubjectRestriction: checks who may approve and sign for
//! each signer, and that no certificate grants superuser access.
//!
//! Upstream: `plugin/pkg/admission/certificates`.

use api_machinery::{FieldError, FieldPath, ObjectExt, Status, go_quote};
use auth::{AccessQuery, Authorization, SUPERUSERS, UserInfo};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use dyn_async::dyn_async;
use pki::parse_csr;

use super::forbid;
use super::rbac_escalation::only_for_garbage_collection;
use crate::interfaces::{Admission, Attributes, Operation};

const GROUP: &str = "certificates.k8s.io";
const CLIENT_SIGNER: &str = "kubernetes.io/kube-apiserver-client";

/// Returns whether `user` is authorized for `verb` on `signer`, either by the signer's exact name or by a wildcard for its domain
/// (`DOMAIN/*`).
fn is_authorized(authorization: &Authorization, user: &UserInfo, verb: &str, signer: &str) -> bool {
    let ask = |name: &str| {
        let query =
            AccessQuery { verb, is_resource: true, group: GROUP, resource: "signers", name, ..AccessQuery::default() };
        authorization.decide(user, &query).is_allowed()
    };
    ask(signer) || signer.split_once('/').is_some_and(|(domain, _)| ask(&format!("{domain}/*")))
}

pub(super) struct CertificateApproval {
    pub(super) authorization: Authorization,
}

#[dyn_async]
impl Admission for CertificateApproval {
    fn name(&self) -> &'static str {
        "CertificateApproval"
    }

    fn handles(&self, attributes: &Attributes) -> bool {
        attributes.is(GROUP, "certificatesigningrequests/approval") && attributes.operation == Operation::Update
    }

    async fn validate(&self, attributes: &Attributes) -> Result<(), Status> {
        // Of the old object: the signer cannot be changed by this request.
        let signer = attributes.old.as_ref().map(|old| old.text(&["spec", "signerName"])).unwrap_or_default();
        if is_authorized(&self.authorization, &attributes.user, "approve", signer) {
            return Ok(());
        }
        let reason = format!("user not permitted to approve requests with signerName {}", go_quote(signer));
        Err(forbid(attributes, reason))
    }
}

pub(super) struct CertificateSigning {
    pub(super) authorization: Authorization,
}

#[dyn_async]
impl Admission for CertificateSigning {
    fn name(&self) -> &'static str {
        "CertificateSigning"
    }

    fn handles(&self, attributes: &Attributes) -> bool {
        attributes.is(GROUP, "certificatesigningrequests/status") && attributes.operation == Operation::Update
    }

    async fn validate(&self, attributes: &Attributes) -> Result<(), Status> {
        let (Some(new), Some(old)) = (&attributes.object, &attributes.old) else {
            return Ok(());
        };
        if ["certificate", "conditions"].iter().all(|field| new["status"][field] == old["status"][field]) {
            return Ok(());
        }
        let signer = old.text(&["spec", "signerName"]);
        if is_authorized(&self.authorization, &attributes.user, "sign", signer) {
            return Ok(());
        }
        Err(forbid(attributes, format!("user not permitted to sign requests with signerName {}", go_quote(signer))))
    }
}

/// The admission plugin that lets only a PodCertificateRequest's signer change its status. It rejects other users with 422, because
/// upstream makes this check in the kind's REST strategy.
pub(super) struct PodCertificateSigning {
    pub(super) authorization: Authorization,
}

#[dyn_async]
impl Admission for PodCertificateSigning {
    fn name(&self) -> &'static str {
        "PodCertificateSigning"
    }

    fn handles(&self, attributes: &Attributes) -> bool {
        attributes.is(GROUP, "podcertificaterequests/status") && attributes.operation == Operation::Update
    }

    async fn validate(&self, attributes: &Attributes) -> Result<(), Status> {
        let (Some(new), Some(old)) = (&attributes.object, &attributes.old) else {
            return Ok(());
        };
        let (user, signer) = (&attributes.user, old.text(&["spec", "signerName"]));
        if new["status"] == old["status"] || is_authorized(&self.authorization, user, "sign", signer) {
            return Ok(());
        }
        let why = format!("User {} is not permitted to \"sign\" for signer {}", go_quote(&user.name), go_quote(signer));
        let error = FieldError::forbidden(&FieldPath::root("spec.signerName"), why);
        Err(Status::invalid(GROUP, "PodCertificateRequest", old.name(), &[error]))
    }
}

pub(super) struct ClusterTrustBundleAttest {
    pub(super) authorization: Authorization,
}

#[dyn_async]
impl Admission for ClusterTrustBundleAttest {
    fn name(&self) -> &'static str {
        "ClusterTrustBundleAttest"
    }

    fn handles(&self, attributes: &Attributes) -> bool {
        attributes.is(GROUP, "clustertrustbundles")
            && matches!(attributes.operation, Operation::Create | Operation::Update)
    }

    async fn validate(&self, attributes: &Attributes) -> Result<(), Status> {
        let Some(bundle) = &attributes.object else {
            return Ok(());
        };
        let old = attributes.old.as_ref();
        if old.is_some_and(|old| only_for_garbage_collection(bundle, old)) {
            return Ok(());
        }
        let signer = bundle.text(&["spec", "signerName"]);
        if signer.is_empty() || is_authorized(&self.authorization, &attributes.user, "attest", signer) {
            return Ok(());
        }
        Err(forbid(attributes, format!("user not permitted to attest for signerName {}", go_quote(signer))))
    }
}

pub(super) struct CertificateSubjectRestriction;

#[dyn_async]
impl Admission for CertificateSubjectRestriction {
    fn name(&self) -> &'static str {
        "CertificateSubjectRestriction"
    }

    fn handles(&self, attributes: &Attributes) -> bool {
        attributes.is(GROUP, "certificatesigningrequests") && attributes.operation == Operation::Create
    }

    async fn validate(&self, attributes: &Attributes) -> Result<(), Status> {
        let Some(request) = &attributes.object else {
            return Ok(());
        };
        if request.text(&["spec", "signerName"]) != CLIENT_SIGNER {
            return Ok(());
        }
        let pem = STANDARD.decode(request.text(&["spec", "request"])).unwrap_or_default();
        let summary = parse_csr(&pem).map_err(|error| forbid(attributes, format!("failed to parse CSR: {error}")))?;
        if summary.organizations.iter().any(|o| o == SUPERUSERS) {
            let reason = format!("use of {CLIENT_SIGNER} signer with {SUPERUSERS} group is not allowed");
            return Err(forbid(attributes, reason));
        }
        Ok(())
    }
}

/// The admission plugin that records the requesting user in a new CertificateSigningRequest. Clients may not set those fields themselves.
/// Upstream does this in the registry's storage code for that kind.
pub(super) struct CertificateRequester;

#[dyn_async]
impl Admission for CertificateRequester {
    fn name(&self) -> &'static str {
        "CertificateRequester"
    }

    fn handles(&self, attributes: &Attributes) -> bool {
        attributes.is(GROUP, "certificatesigningrequests") && attributes.operation == Operation::Create
    }

    async fn admit(&self, attributes: &mut Attributes) -> Result<(), Status> {
        let user = attributes.user.clone();
        let Some(spec) = attributes.object.as_mut().and_then(|o| o["spec"].as_object_mut()) else {
            return Ok(());
        };
        for field in ["username", "uid", "groups", "extra"] {
            spec.remove(field);
        }
        spec.insert("username".into(), user.name.as_str().into());
        if !user.uid.is_empty() {
            spec.insert("uid".into(), user.uid.as_str().into());
        }
        if !user.groups.is_empty() {
            spec.insert("groups".into(), user.groups.clone().into());
        }
        if !user.extra.is_empty() {
            spec.insert("extra".into(), serde_json::json!(user.extra));
        }
        Ok(())
    }
}
