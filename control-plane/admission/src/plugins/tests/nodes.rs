//! Tests which writes NodeRestriction allows a node.

use super::*;

#[tokio::test]
async fn node_may_modify_only_its_own_node_object() {
    let mut cluster = Cluster::new();
    cluster.user =
        UserInfo { name: "system:node:n".into(), groups: vec!["system:nodes".into()], ..UserInfo::default() };
    let node = |name: &str, labels: Value| json!({"metadata": {"name": name, "labels": labels}});
    let own = json!({"kubernetes.io/hostname": "n", "example.org/any": "x", "node.kubernetes.io/x": "y"});
    let (made, _) = cluster.write("nodes", node("n", own.clone()), None).await.expect("admitted");
    assert_eq!(made["spec"]["taints"], json!([{"key": "node.kubernetes.io/not-ready", "effect": "NoSchedule"}]));
    let check = async |object: Value, expect: &str| cluster.refused("nodes", object, expect).await;
    check(node("m", own), "nodes \"m\" is forbidden: node \"n\" is not allowed to modify node \"m\"").await;
    check(
        node("n", json!({"node-restriction.kubernetes.io/x": "y"})),
        "nodes \"n\" is forbidden: node \"n\" is not allowed to set the following labels: node-restriction.kubernetes.io/x",
    )
    .await;
    let [one, two] = [json!(["10.42.0.0/24"]), json!(["10.42.0.0/24", "::/1"])].map(|ranges| {
        let mut node = made.clone();
        node["spec"]["podCIDRs"] = ranges;
        node
    });
    let refused = cluster.write("nodes", two, Some(one)).await;
    assert!(refused.is_err_and(|why| why.ends_with("modify podCIDRs")));
    let mut tainted = made.clone();
    tainted["spec"]["taints"] = json!([]);
    let refused = cluster.write("nodes", tainted, Some(made)).await.expect_err("refused");
    assert_eq!(refused, "nodes \"n\" is forbidden: node \"n\" is not allowed to modify taints");
    let plain = "pods \"p\" is forbidden: pod does not have \"kubernetes.io/config.mirror\" annotation, node \"n\" can only create mirror pods";
    cluster.refused("pods", pod(json!({})), plain).await;
    let status = |phase: &str, node: &str| {
        let mut pod = pod(json!({"nodeName": node}));
        pod["status"]["phase"] = phase.into();
        pod
    };
    cluster.write("pods/status", status("Running", "n"), Some(status("", "n"))).await.expect("its own pod");
    let refused = cluster.write("pods/status", status("Running", "m"), Some(status("", "m"))).await;
    assert!(
        refused.is_err_and(|e| { e.contains("can only update pod status for pods with spec.nodeName set to itself") })
    );
}

#[tokio::test]
async fn mirror_pod_must_not_reference_api_objects() {
    let mut cluster = Cluster::new();
    cluster.user =
        UserInfo { name: "system:node:n".into(), groups: vec!["system:nodes".into()], ..UserInfo::default() };
    cluster.objects.put("", "nodes", json!({"metadata": {"name": "n", "uid": "u"}}));
    let owner = json!({"apiVersion": "v1", "kind": "Node", "name": "n", "uid": "u", "controller": true});
    let mirror = |volume: Value| {
        let mut pod = pod(json!({"nodeName": "n", "volumes": [volume]}));
        pod["metadata"]["annotations"] = json!({"kubernetes.io/config.mirror": "x"});
        pod["metadata"]["ownerReferences"] = json!([owner]);
        pod
    };
    let fine = [
        json!({"name": "v", "hostPath": {"path": "/"}}),
        json!({"name": "v", "emptyDir": {}}),
        json!({"name": "v", "projected": {"sources": [{"downwardAPI": {}}]}}),
    ];
    for volume in fine {
        let made = cluster.write("pods", mirror(volume), None).await;
        made.expect("names nothing");
    }
    let secrets = "a mirror pod may not reference secrets";
    let other = "node \"n\" can not create pods that reference";
    for (volume, expect) in [
        (json!({"csi": {"driver": "d", "nodePublishSecretRef": {"name": "other"}}}), secrets.to_owned()),
        (json!({"iscsi": {"secretRef": {"name": "other"}}}), secrets.to_owned()),
        (json!({"csi": {"driver": "d"}}), format!("{other} csidrivers (via CSI volumes)")),
        (json!({"projected": {"sources": [{"podCertificate": {}}]}}), format!("{other} podcertificates")),
    ] {
        let expect = format!("pods \"p\" is forbidden: {expect}");
        cluster.refused("pods", mirror(volume), &expect).await;
    }
    let refused = cluster.write("pods", mirror(json!({"name": "v", "new": {}})), None).await;
    assert!(refused.is_err_and(|e| e.ends_with("unknown volume type for volume  \"v\"")));
}

#[tokio::test]
async fn node_can_set_its_node_key_annotation_but_not_change_it() {
    let mut cluster = Cluster::new();
    cluster.user =
        UserInfo { name: "system:node:n".into(), groups: vec!["system:nodes".into()], ..UserInfo::default() };
    let node = |key: Option<&str>| {
        let annotations = key.map(|key| json!({"xebec.io/node-key": key}));
        json!({"metadata": {"name": "n", "annotations": annotations}})
    };
    for resource in ["nodes", "nodes/status"] {
        for (old, new, admitted) in [
            (None, Some("a"), true),
            (Some("a"), Some("a"), true),
            (Some("a"), Some("b"), false),
            (Some("a"), None, false),
        ] {
            let written = cluster.write(resource, node(new), Some(node(old))).await;
            assert_eq!(written.is_ok(), admitted, "{old:?} {new:?}: {written:?}");
        }
    }
}

#[tokio::test]
async fn node_may_request_only_the_pod_certificates_that_its_own_pods_mount() {
    let mut cluster = Cluster::new();
    cluster.user =
        UserInfo { name: "system:node:n".into(), groups: vec!["system:nodes".into()], ..UserInfo::default() };
    let metadata = |namespace: &str, name: &str| json!({"namespace": namespace, "name": name, "uid": name});
    cluster.objects.put("", "nodes", json!({"metadata": {"name": "n", "uid": "n"}}));
    cluster.objects.put("", "serviceaccounts", json!({"metadata": metadata("a", "s")}));
    for (name, node) in [("p", "n"), ("far", "m")] {
        let volumes = json!([{"projected": {"sources": [{"podCertificate": {"signerName": "a.io/b"}}]}}]);
        let spec = json!({"nodeName": node, "serviceAccountName": "s", "volumes": volumes});
        cluster.objects.put("", "pods", json!({"metadata": metadata("a", name), "spec": spec}));
    }
    for (field, value, expected) in [
        ("podName", "p", ""),
        ("podName", "far", "is not running on node"),
        ("podName", "missing", "not found"),
        ("nodeName", "m", "is not the requesting node"),
        ("serviceAccountName", "default", "differs from running pod"),
        ("podUID", "x", "spec.podUID"),
        ("nodeUID", "x", "spec.nodeUID"),
        ("serviceAccountUID", "x", "spec.serviceAccountUID"),
        ("signerName", "a.io/c", "mounts no podCertificate of the signer"),
    ] {
        let mut request = json!({"metadata": metadata("a", "r"), "spec": {"signerName": "a.io/b", "podName": "p", "podUID": "p",
            "serviceAccountName": "s", "serviceAccountUID": "s", "nodeName": "n", "nodeUID": "n"}});
        request["spec"][field] = value.into();
        let outcome = cluster.write("certificates.k8s.io:podcertificaterequests", request, None).await;
        let why = outcome.err().unwrap_or_default();
        assert!(why.contains(expected) && why.is_empty() == expected.is_empty(), "{field}: {why}");
    }
}
