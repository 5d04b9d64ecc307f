//! Tests the permissions that admission checks: who may grant permissions, bind roles and attest for signers.

use super::*;

#[tokio::test]
async fn user_cannot_grant_rbac_permissions_that_the_user_does_not_have() {
    let cluster = Cluster::new();
    let resource = "rbac.authorization.k8s.io:roles";
    let role = json!({
        "metadata": {"namespace": "a", "name": "r"},
        "rules": [{"verbs": ["get"], "apiGroups": [""], "resources": ["secrets"]}],
    });
    let reason = concat!(
        "roles.rbac.authorization.k8s.io \"r\" is forbidden: user \"jane\" (groups=[]) is attempting to grant RBAC ",
        "permissions not currently held:\n{APIGroups:[\"\"], Resources:[\"secrets\"], Verbs:[\"get\"]}",
    );
    cluster.refused(resource, role.clone(), reason).await;
    let group = "rbac.authorization.k8s.io";
    cluster.objects.put(group, "roles", role.clone());
    let binding = |name: &str, user: &str| {
        json!({
            "metadata": {"namespace": "a", "name": name},
            "roleRef": {"apiGroup": group, "kind": "Role", "name": "r"},
            "subjects": [{"kind": "User", "name": user, "apiGroup": group}],
        })
    };
    let refused = cluster.write("rbac.authorization.k8s.io:rolebindings", binding("b", "joe"), None).await;
    assert!(refused.is_err_and(|e| e.contains("is attempting to grant RBAC permissions not currently held")));
    let mut early = binding("b", "joe");
    early["roleRef"]["name"] = "later".into();
    let reason = "rolebindings.rbac.authorization.k8s.io \"later\" not found";
    cluster.refused("rbac.authorization.k8s.io:rolebindings", early, reason).await;
    cluster.objects.put(group, "rolebindings", binding("b", "jane"));
    cluster.write(resource, role, None).await.expect("now it is held");
}

/// Grants the test user jane one RBAC rule, in all namespaces.
fn allow(cluster: &Cluster, rule: Value) {
    let group = "rbac.authorization.k8s.io";
    let role = json!({"metadata": {"name": "extra"}, "rules": [rule]});
    let binding = json!({
        "metadata": {"name": "extra"},
        "roleRef": {"apiGroup": group, "kind": "ClusterRole", "name": "extra"},
        "subjects": [{"kind": "User", "name": "jane", "apiGroup": group}],
    });
    cluster.objects.put(group, "clusterroles", role);
    cluster.objects.put(group, "clusterrolebindings", binding);
}

#[tokio::test]
async fn escalate_permission_for_a_named_role_allows_updating_but_not_creating_that_role() {
    let cluster = Cluster::new();
    let group = "rbac.authorization.k8s.io";
    let rule = json!({"verbs": ["escalate"], "apiGroups": [group], "resources": ["roles"], "resourceNames": ["r"]});
    allow(&cluster, rule);
    let role = |verb: &str| {
        json!({
            "metadata": {"namespace": "a", "name": "r"},
            "rules": [{"verbs": [verb], "apiGroups": [""], "resources": ["secrets"]}],
        })
    };
    let resource = "rbac.authorization.k8s.io:roles";
    let changed = cluster.write(resource, role("get"), Some(role("list")));
    changed.await.expect("it may be changed");
    let made = cluster.write(resource, role("get"), None).await;
    assert!(made.is_err_and(|e| e.contains("not currently held")));
}

#[tokio::test]
async fn trust_bundle_update_needs_attest_permission_unless_only_finalizers_change() {
    let cluster = Cluster::new();
    let resource = "certificates.k8s.io:clustertrustbundles";
    let bundle = |finalizers: Value, text: &str| {
        json!({
            "metadata": {"name": "example.org:s:b", "finalizers": finalizers},
            "spec": {"signerName": "example.org/s", "trustBundle": text},
        })
    };
    let (old, freed) = (bundle(json!(["x/y"]), "a"), bundle(json!([]), "a"));
    let freed = cluster.write(resource, freed, Some(old.clone())).await;
    freed.expect("nothing is attested");
    let refused = "clustertrustbundles.certificates.k8s.io \"example.org:s:b\" is forbidden: user not permitted to attest for signerName \"example.org/s\"";
    let changed = cluster.write(resource, bundle(json!([]), "b"), Some(old));
    assert_eq!(changed.await.expect_err("refused"), refused);
    cluster.refused(resource, bundle(json!([]), "a"), refused).await;
    let rule = json!({"verbs": ["attest"], "apiGroups": ["certificates.k8s.io"], "resources": ["signers"], "resourceNames": ["example.org/*"]});
    allow(&cluster, rule);
    let made = cluster.write(resource, bundle(json!([]), "a"), None).await;
    made.expect("its signers may be attested for");
}
