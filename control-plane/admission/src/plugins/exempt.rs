//! Decides which writes are exempt from webhooks and policies. Token and access reviews are exempt from all policies, and from all webhooks
//! if the feature gate `ExcludeAdmissionWebhookVirtualResources` is on. Webhooks and policies that are stored in the API also skip the
//! writes that configure them, and the writes that the control plane needs to keep running, so that a bad configuration can be corrected.

use features::Gate;
use validation::is_review;

use crate::interfaces::Attributes;

const CONFIGURATION: &str = "admissionregistration.k8s.io";
/// The user name and group of the API server's loopback client, which has all permissions.
const LOOPBACK_CLIENT: (&str, &str) = ("system:apiserver", "system:masters");
/// The names of the Leases of the scheduler and the controller manager.
const COMPONENTS: [&str; 2] = ["kube-scheduler", "kube-controller-manager"];

pub(super) fn is_exempt_from_policies(write: &Attributes) -> bool {
    is_review(&write.group, &write.resource)
}

pub(super) fn is_exempt_from_webhooks(write: &Attributes) -> bool {
    is_review(&write.group, &write.resource) && write.features.enabled(Gate::ExcludeAdmissionWebhookVirtualResources)
}

/// Returns whether the write is exempt from the admission webhooks and policies that are stored in the API. Webhooks and policies that are
/// loaded from manifest files still apply to it.
pub(super) fn is_exempt(write: &Attributes) -> bool {
    write.group == CONFIGURATION || is_loopback_client(write) || is_heartbeat_lease(write)
}

/// Returns whether the write comes from the API server itself, which maintains every cluster's bootstrap objects (namespaces, roles, the
/// endpoints of `kubernetes`).
fn is_loopback_client(write: &Attributes) -> bool {
    write.user.name == LOOPBACK_CLIENT.0 && write.user.is_in_group(LOOPBACK_CLIENT.1)
}

/// Returns whether the write is to the Lease of a node or a control plane component. A webhook that is down must not make nodes appear to
/// be down.
fn is_heartbeat_lease(write: &Attributes) -> bool {
    write.is("coordination.k8s.io", "leases")
        && match write.namespace.as_str() {
            "kube-node-lease" => true,
            "kube-system" => COMPONENTS.contains(&write.name.as_str()),
            _ => false,
        }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use auth::UserInfo;
    use features::Features;

    use super::*;

    fn check(user: &str, resource: &str, name: &str, expect: bool) {
        let (group, resource) = resource.split_once('/').expect("a slash");
        let (namespace, name) = name.split_once('/').expect("a slash");
        let write = Attributes {
            group: group.into(),
            resource: resource.into(),
            namespace: namespace.into(),
            name: name.into(),
            user: Arc::new(UserInfo {
                name: user.into(),
                groups: vec!["system:masters".into()],
                ..UserInfo::default()
            }),
            ..Attributes::default()
        };
        assert_eq!(is_exempt(&write), expect, "{write:?}");
    }

    #[test]
    fn control_plane_writes_are_exempt_from_webhooks_and_policies() {
        const LEASES: &str = "coordination.k8s.io/leases";
        check("a", "admissionregistration.k8s.io/x", "/c", true);
        check("system:apiserver", "/configmaps", "a/c", true);
        check("a", "/configmaps", "a/c", false);
        check("n", LEASES, "kube-node-lease/n", true);
        check("s", LEASES, "kube-system/kube-scheduler", true);
        check("s", LEASES, "kube-system/other", false);
        check("s", LEASES, "a/kube-scheduler", false);
    }

    #[test]
    fn token_reviews_always_skip_policies_and_skip_webhooks_only_with_the_feature_gate() {
        let mut review = Attributes {
            group: "authentication.k8s.io".into(),
            resource: "tokenreviews".into(),
            ..Attributes::default()
        };
        for is_on in [false, true] {
            review.features = Features::NEWEST.with(Gate::ExcludeAdmissionWebhookVirtualResources, is_on);
            assert!(is_exempt_from_policies(&review));
            assert_eq!(is_exempt_from_webhooks(&review), is_on);
        }
    }
}
