//! Table-driven tests of a node's permissions.

use api_client::fake::Objects;
use serde_json::json;

use super::*;

fn reader() -> Arc<Objects> {
    let pod = |name: &str, node: &str| {
        json!({
            "metadata": {"namespace": "default", "name": name},
            "spec": {
                "nodeName": node,
                "serviceAccountName": format!("sa-{name}"),
                "imagePullSecrets": [{"name": format!("pull-{name}")}],
                "volumes": [
                    {"name": "a", "secret": {"secretName": format!("volume-{name}")}},
                    {"name": "b", "projected": {"sources": [
                        {"secret": {"name": format!("projected-{name}")}},
                        {"configMap": {"name": format!("projected-{name}")}},
                    ]}},
                    {"name": "c", "persistentVolumeClaim": {"claimName": format!("claim-{name}")}},
                    {"name": "d", "ephemeral": {}},
                ],
                "resourceClaims": [{"name": "r", "resourceClaimName": format!("device-{name}")}],
                "containers": [{
                    "env": [{"valueFrom": {"secretKeyRef": {"name": format!("key-{name}")}}}],
                    "envFrom": [{"configMapRef": {"name": format!("env-{name}")}}],
                }],
            },
            "status": {
                "resourceClaimStatuses": [{"name": "t", "resourceClaimName": format!("made-{name}")}],
                "extendedResourceClaimStatus": {"resourceClaimName": format!("extended-{name}")},
                "nodeAllocatableResourceClaimStatuses": [{"resourceClaimName": "reported"}],
            },
        })
    };
    let volume = json!({
        "metadata": {"name": "pv"},
        "spec": {
            "claimRef": {"namespace": "default", "name": "claim-mine"},
            "csi": {
                "nodePublishSecretRef": {"name": "csi", "namespace": "default"},
                "nodeStageSecretRef": {"name": "stage", "namespace": "drivers"},
                "controllerPublishSecretRef": {"name": "controller", "namespace": "drivers"},
            },
        },
    });
    let old_volume = json!({
        "metadata": {"name": "old"},
        "spec": {
            "claimRef": {"namespace": "default", "name": "claim-mine"},
            "azureFile": {"secretName": "azure"},
        },
    });
    let mut mirror = pod("mirror", "n1");
    mirror["metadata"]["annotations"] = json!({"kubernetes.io/config.mirror": "x"});
    let objects = Objects::default();
    objects.put("", "pods", pod("mine", "n1"));
    objects.put("", "pods", pod("other", "n2"));
    objects.put("", "pods", mirror);
    objects.put("", "persistentvolumes", volume);
    objects.put("", "persistentvolumes", old_volume);
    let others = json!({
        "metadata": {"name": "others"},
        "spec": {"claimRef": {"namespace": "default", "name": "claim-other"}},
    });
    objects.put("", "persistentvolumes", others);
    for (name, node) in [("a1", "n1"), ("a2", "n2")] {
        let attachment = json!({"metadata": {"name": name}, "spec": {"nodeName": node}});
        objects.put("storage.k8s.io", "volumeattachments", attachment);
    }
    Arc::new(objects)
}

fn decide(user: &UserInfo, request: &str, field_selector: &str) -> Decision {
    let (verb, rest) = request.split_once(' ').expect("VERB PATH");
    let (group, rest) = rest.split_once(':').unwrap_or(("", rest));
    let mut parts = rest.split('/').chain(std::iter::repeat(""));
    let [namespace, resource, name, subresource] = std::array::from_fn(|_| parts.next().unwrap_or_default());
    NodeAuthorizer::new(reader(), Features::NEWEST).decide(
        user,
        &AccessQuery {
            verb,
            is_resource: true,
            group,
            namespace,
            resource,
            name,
            subresource,
            field_selector,
            ..AccessQuery::default()
        },
    )
}

#[test]
fn a_node_may_read_the_objects_that_its_pods_need() {
    let user = UserInfo { name: "system:node:n1".into(), groups: vec![GROUP.into()], ..UserInfo::default() };
    let check = |request: &str, expect: bool| {
        let decision = decide(&user, request, "");
        assert_eq!(decision.is_allowed(), expect, "{request}: {}", decision.reason);
    };
    for kind in ["pull", "volume", "projected", "key"] {
        check(&format!("get default/secrets/{kind}-mine"), true);
        check(&format!("watch default/secrets/{kind}-mine"), true);
        check(&format!("get default/secrets/{kind}-other"), false);
        check(&format!("get elsewhere/secrets/{kind}-mine"), false);
        check(&format!("get default/secrets/{kind}-mirror"), false);
    }
    check("get default/secrets/csi", true);
    check("get drivers/secrets/stage", true);
    check("get default/secrets/stage", false);
    check("get default/secrets/azure", true);
    // The driver's controller needs it, and that is no node.
    check("get drivers/secrets/controller", false);
    for kind in ["device", "made", "extended"] {
        let path = "get resource.k8s.io:default/resourceclaims";
        check(&format!("{path}/{kind}-mine"), true);
        check(&format!("{path}/{kind}-other"), false);
    }
    check("get resource.k8s.io:default/resourceclaims/reported", false);
    check("list default/secrets", false);
    check("update default/secrets/key-mine", false);
    check("get default/configmaps/env-mine", true);
    check("get default/configmaps/projected-mine", true);
    check("get default/configmaps/env-other", false);
    check("create default/serviceaccounts/sa-mine/token", true);
    check("create default/serviceaccounts/sa-other/token", false);
    check("get default/pods/mine", true);
    check("get default/pods/other", false);
    check("list /pods", false);
    check("get /nodes/n1", true);
    check("get /nodes/n2", false);
    check("update coordination.k8s.io:kube-node-lease/leases/n1", true);
    check("update coordination.k8s.io:kube-node-lease/leases/n2", false);
    check("update coordination.k8s.io:default/leases/n1", false);
    check("list /services", true);
    check("create authentication.k8s.io:/tokenreviews", true);
    check("delete /namespaces/default", false);
    assert!(decide(&user, "list /pods", "spec.nodeName=n1").is_allowed());
    assert!(!decide(&user, "list /pods", "spec.nodeName=n2").is_allowed());
    let hidden = r"status.phase!=a\,spec.nodeName=n1";
    assert!(!decide(&user, "list /pods", hidden).is_allowed());
    let impostor = UserInfo { groups: Vec::new(), ..user };
    assert!(!decide(&impostor, "get default/pods/mine", "").is_allowed());
}

#[test]
fn a_node_may_read_the_claims_and_volumes_of_its_pods() {
    let user = UserInfo { name: "system:node:n1".into(), groups: vec![GROUP.into()], ..UserInfo::default() };
    let check = |request: &str, expect: bool| {
        let decision = decide(&user, request, "");
        assert_eq!(decision.is_allowed(), expect, "{request}");
    };
    check("get default/persistentvolumeclaims/claim-mine", true);
    check("get default/persistentvolumeclaims/mine-d", true);
    check("get default/persistentvolumeclaims/claim-other", false);
    check("watch default/persistentvolumeclaims/claim-mine", true);
    check("watch default/persistentvolumeclaims/claim-other", false);
    check("watch default/persistentvolumeclaims", false);
    check("update default/persistentvolumeclaims/claim-mine", false);
    check("patch default/persistentvolumeclaims/claim-mine/status", true);
    check("patch default/persistentvolumeclaims/claim-other/status", false);
    check("get /persistentvolumes/pv", true);
    check("get /persistentvolumes/others", false);
    check("watch /persistentvolumes/pv", false);
    check("update /persistentvolumes/pv", false);
    for (attachment, own) in [("a1", true), ("a2", false)] {
        let path = format!("storage.k8s.io:/volumeattachments/{attachment}");
        check(&format!("get {path}"), own);
        check(&format!("watch {path}"), false);
        check(&format!("update {path}"), false);
        check(&format!("patch {path}/status"), false);
    }
    for verb in ["get", "update", "patch", "delete"] {
        check(&format!("{verb} storage.k8s.io:/csinodes/n1"), true);
        check(&format!("{verb} storage.k8s.io:/csinodes/n2"), false);
    }
    check("list storage.k8s.io:/csinodes", false);
    check("watch storage.k8s.io:/csidrivers", true);
    check("update storage.k8s.io:/csidrivers/d", false);
}

#[test]
fn a_node_may_create_resource_slices_and_list_only_its_own() {
    let user = UserInfo { name: "system:node:n1".into(), groups: vec![GROUP.into()], ..UserInfo::default() };
    for (verb, selector, expect) in [
        ("create", "", true),
        ("list", "spec.nodeName=n1", true),
        ("list", "spec.nodeName=n2", false),
        ("deletecollection", "", false),
    ] {
        let decision = decide(&user, &format!("{verb} resource.k8s.io:/resourceslices"), selector);
        assert_eq!(decision.is_allowed(), expect, "{verb} {selector}");
    }
}
