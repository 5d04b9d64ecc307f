//! Decides which API writes are still accepted while the store is low on disk space: those that free space, that keep nodes and controllers
//! working, or that a master makes when it starts. It does no I/O.

use api_server::{Compare, Op, Txn};

use crate::disk::is_terminating;

/// The prefixes of the store keys that may still be created and updated while the masters are low on disk space.
const WRITABLE: [&str; 10] = [
    "/registry/leases/",
    "/registry/minions/",
    // What a start brings up to date.
    "/registry/clusterroles/",
    "/registry/clusterrolebindings/",
    "/registry/roles/kube-",
    "/registry/rolebindings/kube-",
    "/registry/configmaps/kube-system/xebec-config",
    "/registry/configmaps/kube-system/extension-apiserver-authentication",
    "/registry/configmaps/kube-public/cluster-info",
    "/xebec/",
];

/// The prefixes of the keys that may still be updated while disk space is low. They cover pods, the workloads through which pods are scaled
/// down, and the objects that must be updated before or after a pod is deleted.
const UPDATABLE: [&str; 15] = [
    "/registry/pods/",
    "/registry/deployments/",
    "/registry/replicasets/",
    "/registry/statefulsets/",
    "/registry/daemonsets/",
    "/registry/controllers/",
    "/registry/jobs/",
    "/registry/cronjobs/",
    "/registry/poddisruptionbudgets/",
    "/registry/resourcequotas/",
    "/registry/persistentvolumeclaims/",
    "/registry/persistentvolumes/",
    "/registry/volumeattachments/",
    "/registry/services/endpoints/",
    "/registry/endpointslices/",
];

/// Returns whether a transaction is accepted even while disk space is low. Only its first operation is examined, because the other
/// operations only update allocations and quotas to match it.
pub fn is_essential(txn: &Txn) -> bool {
    let Some(Op::Put { key, value, .. }) = txn.then.first() else {
        return true;
    };
    let among = |prefixes: &[&str]| prefixes.iter().any(|p| key.starts_with(p.as_bytes()));
    let is_update = txn
        .compares
        .iter()
        .any(|compare| matches!(compare, Compare::ModRevision { key: compared, revision: 1.. } if compared == key));
    among(&WRITABLE) || is_update && (among(&UPDATABLE) || is_terminating(value))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn low_disk_allows_writes_that_free_space_and_rejects_new_objects() {
        let (create, update) = (0, 7);
        let terminating = r#"{"metadata":{"deletionTimestamp":"2030-01-01T00:00:00Z"}}"#;
        for (key, revision, value, essential) in [
            ("pods/a/b", update, "{}", true),
            ("pods/a/b", create, "{}", false),
            ("deployments/a/b", update, "{}", true),
            ("leases/kube-node-lease/n", create, "{}", true),
            ("minions/n", update, "{}", true),
            ("configmaps/a/b", update, "{}", false),
            ("events/a/b", update, "{}", false),
            ("example.com/widgets/a/b", update, "{}", false),
            ("example.com/widgets/a/b", update, terminating, true),
            ("namespaces/a", update, terminating, true),
            ("configmaps/a/b", create, terminating, false),
        ] {
            let key = bytes::Bytes::from(format!("/registry/{key}"));
            let put = Op::Put { key: key.clone(), value: value.into(), lease: 0 };
            let mut txn = Txn {
                compares: vec![Compare::ModRevision { key: key.clone(), revision }],
                then: vec![put],
                ..Txn::default()
            };
            assert_eq!(is_essential(&txn), essential, "{key:?} at {revision}: {value}");
            txn.then.insert(0, Op::Delete { key });
            assert!(is_essential(&txn), "a deletion with what goes along");
        }
    }
}
