//! The context that the parts of a pod spec share during validation.

use std::collections::{BTreeSet, HashMap};

use api_machinery::{FieldPath, ObjectExt};
use features::Features;
use serde_json::Value;

/// The pod or pod template that is being validated, with the data that the checks of its spec share.
pub(super) struct PodContext<'s> {
    /// The whole pod or pod template that is being validated, with its `metadata` and `spec`.
    pub holder: &'s Value,
    /// Whether the object being validated is a pod rather than a pod template. Templates are checked less strictly, because missing fields
    /// may still be set when a pod is created.
    pub is_pod: bool,
    pub spec: &'s Value,
    /// The pod spec before the update that is being validated, or `None` on a create.
    pub old: Option<&'s Value>,
    /// The volumes of the pod spec that passed validation, by name.
    pub volumes: HashMap<&'s str, &'s Value>,
    /// The names of the claims in the spec's `resourceClaims`.
    pub claims: BTreeSet<&'s str>,
    pub features: Features,
}

impl<'s> PodContext<'s> {
    pub fn of(holder: &'s Value, is_pod: bool, old: Option<&'s Value>, features: Features) -> Self {
        let spec = holder.field(&["spec"]).unwrap_or(&Value::Null);
        let claims = spec.list(&["resourceClaims"]).iter();
        let claims = claims.map(|claim| claim.text(&["name"]));
        Self {
            holder,
            is_pod,
            spec,
            old: old.and_then(|old| old.field(&["spec"])),
            volumes: HashMap::new(),
            claims: claims.filter(|name| !name.is_empty()).collect(),
            features,
        }
    }

    /// The pod's name; templates have none.
    pub fn pod_name(&self) -> &'s str {
        if self.is_pod { self.holder.name() } else { "" }
    }

    /// Returns the pod's `terminationGracePeriodSeconds`, which limits how long a lifecycle hook may sleep.
    pub fn grace_seconds(&self) -> i64 {
        let seconds = self.spec.number(&["terminationGracePeriodSeconds"]);
        seconds.unwrap_or_default()
    }

    /// Returns whether the pod uses the node's user namespace, so that root in its containers is root on the node.
    pub fn shares_users(&self) -> bool {
        self.spec.field(&["hostUsers"]) != Some(&Value::Bool(false))
    }
}

/// Calls `visit` for every container with its field path, in upstream's order.
pub(crate) fn each_container<'s>(
    spec: &'s Value,
    path: &FieldPath<'_>,
    mut visit: impl FnMut(&'s Value, &FieldPath<'_>),
) {
    for list in ["initContainers", "containers", "ephemeralContainers"] {
        let path = path.child(list);
        for (i, container) in spec.list(&[list]).iter().enumerate() {
            visit(container, &path.index(i));
        }
    }
}
