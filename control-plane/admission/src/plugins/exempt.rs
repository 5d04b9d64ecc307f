//! Writes that no webhook and no policy is asked about: those by which they are configured, and those without which the control
//! plane could not go on to let anybody correct them.

use crate::interfaces::Attributes;

const CONFIGURATION: &str = "admissionregistration.k8s.io";
/// The API server as its own client, with all permissions.
const LOOPBACK_CLIENT: (&str, &str) = ("system:apiserver", "system:masters");
/// The Leases of scheduler and controllers.
const COMPONENTS: [&str; 2] = ["kube-scheduler", "kube-controller-manager"];

pub(super) fn is_exempt(write: &Attributes) -> bool {
    write.group == CONFIGURATION || is_loopback_client(write) || is_heartbeat_lease(write)
}

/// What every cluster has from its start (namespaces, roles, the endpoints of `kubernetes`) is kept by the API server.
fn is_loopback_client(write: &Attributes) -> bool {
    write.user.name == LOOPBACK_CLIENT.0 && write.user.is_in_group(LOOPBACK_CLIENT.1)
}

/// Leases of nodes and components: a webhook that is down must not make nodes look so.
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
    fn the_control_plane_cannot_lock_itself_out() {
        const LEASES: &str = "coordination.k8s.io/leases";
        check("a", "admissionregistration.k8s.io/x", "/c", true);
        check("system:apiserver", "/configmaps", "a/c", true);
        check("a", "/configmaps", "a/c", false);
        check("n", LEASES, "kube-node-lease/n", true);
        check("s", LEASES, "kube-system/kube-scheduler", true);
        check("s", LEASES, "kube-system/other", false);
        check("s", LEASES, "a/kube-scheduler", false);
    }
}
