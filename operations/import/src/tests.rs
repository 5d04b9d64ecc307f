//! Tests of the import's converter with stored values that the system tests do not cover, because their upstream cluster does not write
//! such values.

use api_machinery::ObjectExt;
use cluster_settings::{ClusterSettings, Values};
use prost::Message;
use serde_json::{Value, json};

use crate::{Converter, Credentials, EncryptionConfig, Report};

fn converter() -> Converter {
    Converter::new("/registry", EncryptionConfig::default())
}

fn convert(converter: &mut Converter, path: &str, stored: impl AsRef<[u8]>) -> Option<Value> {
    let converted = converter.convert(format!("/registry/{path}").as_bytes(), stored.as_ref());
    Some(serde_json::from_slice(&converted.unwrap()?.1).unwrap())
}

/// Returns a protobuf-encoded object of this kind that has only the name `a`.
fn protobuf(api_version: &str, kind: &str) -> Vec<u8> {
    let field = |number: u8, bytes: &[u8]| [&[number << 3 | 2, bytes.len() as u8], bytes].concat();
    let meta = [field(1, api_version.as_bytes()), field(2, kind.as_bytes())].concat();
    let object = "a".to_owned().encode_to_vec().encode_to_vec();
    [b"k8s\0".to_vec(), field(1, &meta), field(2, &object)].concat()
}

#[test]
fn import_converts_an_object_stored_in_an_older_api_version_or_reports_that_it_cannot() {
    for (resource, group, kind, stored, expect) in [
        ("endpointslices", "discovery.k8s.io", "EndpointSlice", "v1beta1", Some("v1")),
        ("mutatingadmissionpolicies", "admissionregistration.k8s.io", "MutatingAdmissionPolicy", "v1beta1", Some("v1")),
        ("ipaddresses", "networking.k8s.io", "IPAddress", "v1beta1", Some("v1")),
        ("horizontalpodautoscalers", "autoscaling", "HorizontalPodAutoscaler", "v1", Some("v2")),
        ("resourceclaims", "resource.k8s.io", "ResourceClaim", "v1beta2", Some("v1")),
        ("resourceclaims", "resource.k8s.io", "ResourceClaim", "v1beta1", None),
        ("ingress", "networking.k8s.io", "Ingress", "v1beta1", None),
        ("podgroups", "scheduling.k8s.io", "PodGroup", "v1alpha2", None),
    ] {
        let stored = format!("{group}/{stored}");
        let json = json!({"apiVersion": stored, "kind": kind, "metadata": {"name": "a"}});
        for value in [protobuf(&stored, kind), json.to_string().into_bytes()] {
            let mut converter = converter();
            let object = convert(&mut converter, &format!("{resource}/a"), value);
            let expect = expect.map(|version| format!("{group}/{version}"));
            assert_eq!(object.as_ref().map(Value::api_version), expect.as_deref());
            assert_eq!(converter.finish().1.has_unsupported(), expect.is_none());
        }
    }
}

#[test]
fn import_detects_the_settings_of_k3s_from_its_nodes_and_removes_the_k3s_finalizers() {
    let line = json!([
        "server",
        "--cluster-cidr",
        "10.8.0.0/16",
        "--disable",
        "traefik,coredns",
        "--disable-network-policy",
        "--disable=servicelb"
    ]);
    let node = json!({"apiVersion": "v1", "kind": "Node", "spec": {"podCIDRs": ["10.8.0.0/25"]}, "metadata": {
        "name": "a", "finalizers": ["wrangler.cattle.io/node", "example.com/own"], "annotations": {"k3s.io/node-args": line.to_string()},
    }});
    let mut converter = converter();
    let node = convert(&mut converter, "minions/a", node.to_string()).unwrap();
    assert!(node.finalizers().eq(["example.com/own"]));
    let sources = converter.finish().1.sources;
    let settings = sources.settings(true, &Values::new()).unwrap();
    assert_eq!(settings.cluster_cidrs[0].to_string(), "10.8.0.0/16");
    assert_eq!(settings.node_cidr_mask_ipv4, 25);
    assert!(settings.service_proxy && !settings.network_policy && !settings.service_lb && !settings.dns);
    let other = [("cluster-cidr".to_owned(), "10.9.0.0/16".to_owned())].into();
    let error = sources.settings(true, &other).unwrap_err().to_string();
    assert!(error.contains("--cluster-cidr"), "{error}");
}

#[test]
fn import_keeps_the_backend_that_flannel_uses_and_the_embedded_registry() {
    for (flags, in_use, expected) in [
        ("--flannel-backend=vxlan --flannel-backend=wireguard-native", None, "wireguard"),
        ("--flannel-conf=/etc/flannel.json", Some("wireguard"), "wireguard"),
        ("--flannel-backend=none --flannel-backend=none", Some("vxlan"), "none"),
    ] {
        let line = json!(Vec::from_iter(["server", "--embedded-registry"].into_iter().chain(flags.split(' '))));
        let mut annotations = json!({"k3s.io/node-args": line.to_string()});
        if let Some(backend) = in_use {
            annotations["flannel.alpha.coreos.com/backend-type"] = backend.into();
        }
        let node = json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": "a", "annotations": annotations}});
        let mut converter = converter();
        convert(&mut converter, "minions/a", node.to_string());
        let values = Values::from(converter.finish().1.sources.settings(true, &Values::new()).unwrap());
        assert_eq!([&values["network-backend"], &values["embedded-registry"]], [expected, "true"], "{flags}");
    }
}

#[test]
fn ciphertext_of_any_length_fails_to_decrypt_with_a_wrong_key() {
    for provider in ["aescbc", "aesgcm", "secretbox"] {
        let keys = json!({"keys": [{"name": "a:b", "secret": format!("{}=", "A".repeat(43))}]});
        let config = json!({"kind": "EncryptionConfiguration", "resources": [{"providers": [{provider: keys}]}]});
        let config = EncryptionConfig::parse(&config.to_string()).unwrap();
        for length in 0..100 {
            let value = format!("k8s:enc:{provider}:v1:a:b:{}", "x".repeat(length));
            let error = config.decrypt(b"/a", value.as_bytes()).unwrap_err();
            assert!(matches!(error, crate::EncryptionError::WrongKey(..)));
        }
    }
}

#[test]
fn import_clears_load_balancer_addresses_only_of_services_that_k3s_servicelb_served() {
    let mut converter = converter();
    for name in ["a", "b"] {
        let service = json!({"apiVersion": "v1", "kind": "Service", "metadata": {"namespace": "n", "name": name},
            "spec": {"type": "LoadBalancer"}, "status": {"loadBalancer": {"ingress": [{"ip": "192.0.2.1"}]}}});
        convert(&mut converter, &format!("services/specs/n/{name}"), service.to_string());
    }
    let labels = json!({"svccontroller.k3s.cattle.io/svcnamespace": "n", "svccontroller.k3s.cattle.io/svcname": "a"});
    let set = json!({"apiVersion": "apps/v1", "kind": "DaemonSet", "metadata": {"name": "svclb-a", "labels": labels}});
    convert(&mut converter, "daemonsets/kube-system/svclb-a", set.to_string());
    let services = converter.finish().0.into_values();
    assert!(services.map(|json| String::from_utf8_lossy(&json).contains("192.0.2.1")).eq([false, true]));
}

#[test]
fn import_keeps_a_field_of_a_newer_kubernetes_version_but_does_not_add_it_where_missing() {
    let stored = protobuf("storage.k8s.io/v1", "CSINode");
    let old = convert(&mut converter(), "csinodes/a", stored).unwrap();
    assert_eq!(old.get("status"), None);
    let stored = json!({"apiVersion": "storage.k8s.io/v1", "kind": "CSINode", "metadata": {"name": "a"}, "status": {}});
    let new = convert(&mut converter(), "csinodes/a", stored.to_string()).unwrap();
    assert_eq!(new.get("status"), Some(&json!({})));
}

#[test]
fn import_names_every_object_that_depends_on_k3s_and_edits_none() {
    let mut converter = converter();
    for name in 'a'..='z' {
        let plan = json!({"apiVersion": "upgrade.cattle.io/v1", "kind": "Plan",
            "metadata": {"namespace": "n", "name": name}, "spec": {"upgrade": {"image": "rancher/k3s-upgrade"}}});
        let imported = convert(&mut converter, &format!("upgrade.cattle.io/plans/n/{name}"), plan.to_string());
        assert_eq!(imported, Some(plan));
    }
    let survey = converter.finish().1;
    let settings = ClusterSettings::new(&Values::new(), false).unwrap();
    let report = Report { survey: &survey, credentials: &Credentials::default(), settings: &settings }.to_string();
    assert_eq!(report.matches("Plan n/").count(), 26, "{report}");
    assert!(report.contains("Delete the Plans"), "{report}");
}

#[test]
fn import_refuses_a_pod_that_would_lose_its_isolation() {
    for (spec, is_moved) in [
        (json!({"podNetwork": "Isolated"}), false),
        (json!({"securityContext": {"seccompProfile": {"type": "OCI", "oci": {"ref": "a"}}}}), false),
        (json!({"volumes": [{"name": "v", "emptyDir": {"mode": 448}}]}), true),
    ] {
        let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "p", "namespace": "a"}, "spec": spec});
        let mut converter = converter();
        assert_eq!(convert(&mut converter, "pods/a/p", pod.to_string()).is_some(), is_moved, "{spec}");
        assert_eq!(converter.finish().1.has_unsupported(), !is_moved);
    }
}
