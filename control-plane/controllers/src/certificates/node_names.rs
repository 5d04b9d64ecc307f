//! Decides which machine may get a client certificate for a node's name (docs/adr/0065-a-node-is-one-machine.md).
//!
//! An annotation on each Node holds the public key of its machine, and an agent signs its certificate requests with the matching private
//! key. Kubelets, and agents older than Xebec 0.3, have no such key. For them kubeadm's rule applies: no other machine gets a certificate
//! for the name while its Node is Ready.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use aws_lc_rs::signature::{ED25519, UnparsedPublicKey};
use k8s_openapi::api::certificates::v1::CertificateSigningRequest;
use k8s_openapi::api::core::v1::Node;

use crate::support::{Meta, is_ready_node};

/// The annotation on Nodes and certificate signing requests that holds the machine's Ed25519 public key, in hexadecimal.
const KEY: &str = "xebec.io/node-key";
/// The annotation on a certificate request that holds the signature of `spec.request` by the machine's node key.
const SIGNATURE: &str = "xebec.io/node-key-signature";
/// How long a name is reserved for a machine that got a certificate and has not registered yet.
const RESERVED_FOR: Duration = Duration::from_secs(60);

/// The machine that requests a certificate for a node name.
#[derive(Debug, Clone, Copy)]
pub(super) struct Requester<'a> {
    /// The public key of the requesting machine, if it has signed its certificate request with the matching private key.
    pub(super) key: Option<&'a str>,
    /// Whether the requester is renewing its certificate, that is, it authenticated with a certificate for the node name that it requests.
    pub(super) renews: bool,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Decision {
    Approve,
    /// Another machine is about to register under this name, so the request is retried later.
    Wait,
    Deny,
}

/// Returns the machine's public key from an annotation of the CertificateSigningRequest, if another annotation holds a valid signature of
/// the request by that key. Returns `None` if the signature is missing or invalid.
pub(super) fn proven_key(request: &CertificateSigningRequest) -> Option<&str> {
    let key = request.annotation(KEY)?;
    let signature = hex::decode(request.annotation(SIGNATURE)?).ok()?;
    let verifier = UnparsedPublicKey::new(&ED25519, hex::decode(key).ok()?);
    let verified = verifier.verify(&request.spec.request.0, &signature);
    verified.is_ok().then_some(key)
}

/// The node names that were granted recently, each with the requester's node key (if any) and the time at which the reservation expires. If
/// two machines request the same name at once, this ensures that only one gets a certificate.
#[derive(Default)]
pub(super) struct Reservations(HashMap<String, (Option<String>, Instant)>);

impl Reservations {
    pub(super) fn decide(
        &mut self,
        name: &str,
        node: Option<&Node>,
        requester: Requester<'_>,
        now: Instant,
    ) -> Decision {
        self.0.retain(|_, (_, until)| now < *until);
        match (node.and_then(|node| node.annotation(KEY)), requester.key) {
            (Some(owner), Some(key)) if owner == key => return Decision::Approve,
            (Some(_), Some(_)) => return Decision::Deny,
            // A renewal needs no node key: the node's current certificate proves its name.
            _ if requester.renews => return Decision::Approve,
            (Some(_), None) => return Decision::Deny,
            (None, _) if node.is_some_and(is_ready_node) => return Decision::Deny,
            (None, _) => {}
        }
        let key = requester.key.map(str::to_owned);
        if self.0.get(name).is_some_and(|(holder, _)| *holder != key) {
            return Decision::Wait;
        }
        self.0.insert(name.to_owned(), (key, now + RESERVED_FOR));
        Decision::Approve
    }

    /// Releases a node name after its Node was deleted, so that another machine may get a client certificate for that name.
    pub(super) fn release(&mut self, name: &str) {
        self.0.remove(name);
    }
}

#[cfg(test)]
mod tests {
    use aws_lc_rs::signature::{Ed25519KeyPair, KeyPair};
    use serde_json::json;

    use super::Decision::{Approve, Deny, Wait};
    use super::*;

    fn node(key: Option<&str>, ready: &str) -> Node {
        let annotations = key.map(|key| json!({KEY: key}));
        let node = json!({"metadata": {"annotations": annotations},
            "status": {"conditions": [{"type": "Ready", "status": ready}]}});
        serde_json::from_value(node).expect("a node")
    }

    #[test]
    fn a_node_name_is_granted_only_to_the_machine_that_owns_it() {
        // The Node's key and Ready condition; the requester's key, and whether it renews.
        let table = [
            (Some("a"), "True", Some("a"), false, Approve),
            (Some("a"), "Unknown", Some("b"), false, Deny),
            (Some("a"), "Unknown", None, false, Deny),
            (Some("a"), "True", Some("b"), true, Deny),
            (Some("a"), "True", None, true, Approve),
            (None, "True", Some("b"), false, Deny),
            (None, "True", None, false, Deny),
            (None, "True", None, true, Approve),
            (None, "True", Some("a"), true, Approve),
            (None, "Unknown", None, false, Approve),
        ];
        for (owner, ready, key, renews, expected) in table {
            let (node, requester) = (node(owner, ready), Requester { key, renews });
            let found = Reservations::default().decide("n", Some(&node), requester, Instant::now());
            assert_eq!(found, expected, "{owner:?} {ready} {requester:?}");
        }
    }

    #[test]
    fn second_machine_that_requests_a_certificate_for_the_same_node_name_has_to_wait() {
        let (mut names, now) = (Reservations::default(), Instant::now());
        let by = |key| Requester { key: Some(key), renews: false };
        assert_eq!(names.decide("n", None, by("a"), now), Approve);
        assert_eq!(names.decide("n", None, by("b"), now), Wait);
        assert_eq!(names.decide("n", None, by("a"), now), Approve);
        assert_eq!(names.decide("m", None, by("b"), now), Approve);
        let later = now + RESERVED_FOR;
        assert_eq!(names.decide("n", None, by("b"), later), Approve);
        names.release("n");
        assert_eq!(names.decide("n", None, by("c"), later), Approve);
    }

    #[test]
    fn csr_signature_made_with_a_nodes_key_is_not_valid_for_another_csr() {
        let pair = Ed25519KeyPair::generate().expect("a key");
        let key = hex::encode(pair.public_key());
        let mut request = CertificateSigningRequest::default();
        request.spec.request.0 = b"first".to_vec();
        let signature = hex::encode(pair.sign(b"first"));
        let annotations = [(KEY.into(), key.clone()), (SIGNATURE.into(), signature)];
        request.metadata.annotations = Some(annotations.into());
        assert_eq!(proven_key(&request), Some(key.as_str()));
        request.spec.request.0 = b"second".to_vec();
        assert_eq!(proven_key(&request), None);
    }
}
