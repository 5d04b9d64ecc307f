//! Finds the objects that pods and volumes refer to, for both the node authorizer and admission.
//!
//! The fields that hold references are derived from the schema ([`References`]), once for each kind.
//!
//! Upstream: `pkg/api/v1/pod/util.go`.

use std::sync::LazyLock;

use serde_json::Value;

use crate::{ObjectExt, References, Referent, Schema};

/// The annotation that marks a mirror pod, the API's copy of a static pod. Such a pod must not grant its node any access.
pub const MIRROR_ANNOTATION: &str = "kubernetes.io/config.mirror";

static POD: LazyLock<[(Referent, References); 5]> = LazyLock::new(|| {
    [
        Referent::Secret,
        Referent::ConfigMap,
        Referent::ServiceAccount,
        Referent::PersistentVolumeClaim,
        Referent::ResourceClaim,
    ]
    .map(|referent| (referent, fields_of("Pod", referent)))
});
static VOLUME_SECRETS: LazyLock<References> = LazyLock::new(|| fields_of("PersistentVolume", Referent::Secret));

fn fields_of(kind: &str, referent: Referent) -> References {
    // These fields are the same in all versions, which a test checks.
    let schema = Schema::newest();
    let root = schema.kind("", "v1", kind);
    References::new(schema, root.expect("a kind of the core"), referent)
}

/// Returns the pod fields that refer by name to objects of the kind `referent`.
pub fn pod_references(referent: Referent) -> &'static References {
    let found = POD.iter().find(|(known, _)| *known == referent);
    &found.expect("every kind is listed").1
}

pub fn is_mirror(pod: &Value) -> bool {
    pod.field(&["metadata", "annotations", MIRROR_ANNOTATION]).is_some()
}

/// Returns whether the pod refers to the object `name` of the kind `referent` in its own namespace.
pub fn pod_names(pod: &Value, referent: Referent, name: &str) -> bool {
    pod_references(referent).any(pod, &mut |found| found.name == name)
        || referent == Referent::PersistentVolumeClaim && is_ephemeral_claim(pod, name)
}

/// Returns whether the claim `name` belongs to one of the pod's ephemeral volumes, whose claims are named `POD-VOLUME`.
pub fn is_ephemeral_claim(pod: &Value, name: &str) -> bool {
    let volume = name.strip_prefix(pod.name());
    let volume = volume.and_then(|rest| rest.strip_prefix('-'));
    volume.is_some_and(|volume| {
        let mut volumes = pod.list(&["spec", "volumes"]).iter();
        volumes.any(|v| v.get("ephemeral").is_some() && v.text(&["name"]) == volume)
    })
}

/// Returns whether the PersistentVolume `volume` refers to the Secret `name` in `namespace` in a field that a node needs in order to mount
/// it. Secrets that only the driver's controller uses do not count.
pub fn volume_names_secret(volume: &Value, namespace: &str, name: &str) -> bool {
    let claim_namespace = volume.text(&["spec", "claimRef", "namespace"]);
    VOLUME_SECRETS.any(volume, &mut |secret| {
        let own = match secret.namespace {
            "" => claim_namespace,
            own => own,
        };
        // Some are for the driver's controller alone.
        let for_nodes = || !secret.path_steps().any(|(field, _)| field.starts_with("controller"));
        secret.name == name && own == namespace && for_nodes()
    })
}
