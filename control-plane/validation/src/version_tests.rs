//! Tests of the validation that differs between the versions of Kubernetes.

use api_machinery::{FieldErrors, ObjectExt, Timestamp};
use features::{Features, KubernetesVersion};
use serde_json::{Value, json};

use crate::check::{created, stored, updated};
use crate::{RestStrategy, strategy_for};

/// Calls `produce` under each Kubernetes version from the oldest on, and asserts that its messages contain that version's entry of
/// `expected`. An empty string means that there must be no messages.
#[track_caller]
fn check<const N: usize>(produce: impl Fn(Features) -> Vec<String>, expected: [&str; N]) {
    for (version, expected) in KubernetesVersion::SUPPORTED.into_iter().zip(expected) {
        let found = produce(Features::of(version)).join("\n");
        assert!(found.contains(expected) && found.is_empty() == expected.is_empty(), "{version}: {found}");
    }
}

fn status_errors(strategy: &dyn RestStrategy, object: &Value) -> Vec<String> {
    let mut errors = FieldErrors::new();
    strategy.validate_status_update(object, object, &mut errors);
    errors.iter().map(ToString::to_string).collect()
}

fn pod(container: Value) -> Value {
    let mut pod = json!({"metadata": {"name": "p"}, "spec": {"containers": [{"name": "c", "image": "i"}]}});
    json_patch::merge(&mut pod["spec"]["containers"][0], &container);
    pod
}

#[test]
fn image_volume_of_a_pod_template_needs_a_reference_in_1_37_but_not_in_1_36() {
    let mut spec = pod(json!({}))["spec"].take();
    spec["volumes"] = json!([{"name": "v", "image": {}}]);
    let errors = |features| created(&*strategy_for("", "PodTemplate", features), json!({"template": {"spec": spec}}));
    check(errors, ["", "image.reference: Required value"]);
}

#[test]
fn container_status_may_report_a_uid_above_the_int32_range_since_1_37() {
    let mut pod = pod(json!({}));
    pod["status"] = json!({"containerStatuses": [{"name": "c", "user": {"linux": {"uid": u32::MAX, "gid": 0}}}]});
    check(
        |features| status_errors(&*strategy_for("", "Pod", features), &pod),
        ["must be between 0 and 2147483647", ""],
    );
}

#[test]
fn since_1_37_pod_status_update_that_omits_resource_claim_statuses_keeps_the_old_ones() {
    let old = json!({"status": {"resourceClaimStatuses": [{"name": "kept"}]}});
    let claims = |features| {
        let mut pod = json!({"status": {}});
        strategy_for("", "Pod", features).prepare_status_update(&mut pod, &old, Timestamp::UNIX_EPOCH);
        let claims = pod.list(&["status", "resourceClaimStatuses"]).iter();
        claims.map(Value::to_string).collect()
    };
    check(claims, ["", "kept"]);
}

#[test]
fn pod_with_cap_sys_admin_and_no_privilege_escalation_is_rejected_on_create_but_not_on_update() {
    let context = json!({"allowPrivilegeEscalation": false, "capabilities": {"add": ["CAP_SYS_ADMIN"]}});
    let strategy = &*strategy_for("", "Pod", Features::NEWEST);
    let pod = pod(json!({"securityContext": context}));
    assert_eq!(created(strategy, pod.clone()).len(), 1);
    let (old, mut errors) = (stored(strategy, pod), FieldErrors::new());
    let mut new = old.clone();
    new["spec"]["containers"][0]["image"] = "newer".into();
    strategy.ratchet_update(&new, &old, Features::NEWEST, &mut errors);
    assert!(errors.is_empty(), "{errors:?}");
}

#[test]
fn autoscaler_may_scale_to_zero_since_1_37() {
    let metric =
        json!({"type": "External", "external": {"metric": {"name": "m"}, "target": {"type": "Value", "value": "1"}}});
    let spec = json!({"minReplicas": 0, "maxReplicas": 1, "metrics": [metric],
        "scaleTargetRef": {"apiVersion": "apps/v1", "kind": "Deployment", "name": "d"}});
    let errors =
        |features| created(&*strategy_for("autoscaling", "HorizontalPodAutoscaler", features), json!({"spec": spec}));
    check(errors, ["must be greater than or equal to 1", ""]);
}

#[test]
fn errors_about_csi_attach_required_and_attach_error_length_are_corrected_in_later_versions() {
    let driver = |attach: bool| json!({"spec": {"attachRequired": attach}});
    let errors =
        |features| updated(&*strategy_for("storage.k8s.io", "CSIDriver", features), driver(false), &driver(true));
    check(errors, ["spec.attachedRequired", "spec.attachedRequired", "spec.attachRequired"]);
    let attachment = json!({"status": {"attachError": {"message": "x".repeat(1025)}}});
    let errors = |features| status_errors(&*strategy_for("storage.k8s.io", "VolumeAttachment", features), &attachment);
    check(errors, ["more than 262144 bytes", "more than 1024 bytes"]);
}

#[test]
fn attribute_names_with_two_slashes_are_rejected_since_1_37() {
    let errors = |device: &Value, features| {
        let spec = json!({"driver": "a.io", "nodeName": "n", "pool": {"name": "p", "resourceSliceCount": 1}, "devices": [device]});
        created(&*strategy_for("resource.k8s.io", "ResourceSlice", features), json!({"spec": spec}))
    };
    let device = json!({"name": "d", "attributes": {"a.io/b/c": {"int": 1}}});
    check(|features| errors(&device, features), ["", "must not contain more than one slash"]);
}

#[test]
fn node_selector_of_a_device_must_have_exactly_one_term_since_1_37() {
    let term = json!({"matchExpressions": [{"key": "a", "operator": "Exists"}]});
    let spec = json!({"driver": "a.io", "perDeviceNodeSelection": true, "pool": {"name": "p", "resourceSliceCount": 1},
        "devices": [{"name": "d", "nodeSelector": {"nodeSelectorTerms": [term, term]}}]});
    let errors =
        |features| created(&*strategy_for("resource.k8s.io", "ResourceSlice", features), json!({"spec": spec}));
    check(errors, ["", "must have exactly one node selector term"]);
}

#[test]
fn replication_controller_warnings_describe_the_old_template_in_1_36_and_the_new_in_1_37() {
    let controller = |generation: i64, selector: Value| json!({"metadata": {"generation": generation}, "spec": {"template": {"spec": {"nodeSelector": selector}}}});
    let old = controller(1, json!({"beta.kubernetes.io/os": "linux"}));
    let warnings =
        |features| strategy_for("", "ReplicationController", features).warnings(&controller(2, json!({})), Some(&old));
    check(warnings, ["beta.kubernetes.io/os", ""]);
}

#[test]
fn webhook_rule_that_names_token_reviews_causes_a_warning_since_1_37() {
    let rules = json!([{"apiGroups": ["*"], "resources": ["*"]}, {"apiGroups": ["*"], "resources": ["tokenreviews"]}]);
    let strategy = |features| strategy_for("admissionregistration.k8s.io", "ValidatingWebhookConfiguration", features);
    let warnings = |features| strategy(features).warnings(&json!({"webhooks": [{"rules": rules}]}), None);
    check(warnings, ["", "webhooks[0].rules[1]: requests for tokenreviews.authentication.k8s.io"]);
}

fn update_errors(kind: &str, object: &Value, old: &Value, features: Features) -> Vec<String> {
    let mut errors = FieldErrors::new();
    strategy_for("", kind, features).validate_update(object, old, &mut errors);
    errors.iter().map(ToString::to_string).collect()
}

#[test]
fn since_1_37_update_may_keep_cap_sys_admin_with_allow_privilege_escalation_false() {
    let context = json!({"allowPrivilegeEscalation": false, "capabilities": {"add": ["CAP_SYS_ADMIN"]}});
    let pod = pod(json!({"securityContext": context}));
    let errors = |features| {
        let mut errors = update_errors("Pod", &pod, &pod, features);
        errors.retain(|error| error.contains("CAP_SYS_ADMIN"));
        errors
    };
    check(errors, ["CAP_SYS_ADMIN", ""]);
    check(|features| created(&*strategy_for("", "Pod", features), pod.clone()), ["CAP_SYS_ADMIN"; 2]);
}

#[test]
fn pod_cidrs_of_a_node_cannot_be_cleared() {
    let old = json!({"spec": {"podCIDRs": ["10.0.0.0/24"]}});
    let errors = |features| update_errors("Node", &json!({"spec": {}}), &old, features);
    check(errors, ["may not change podCIDR", "may not change podCIDR", "field cannot be cleared once set"]);
}

#[test]
fn quota_update_may_keep_an_invalid_amount_but_not_introduce_one() {
    let quota = |pods: &str| json!({"spec": {"hard": {"pods": pods}}});
    let errors = |old, features| update_errors("ResourceQuota", &quota("1500m"), &quota(old), features);
    check(|features| errors("1500m", features), ["", ""]);
    check(|features| errors("1", features), ["must be an integer"; 2]);
}

#[test]
fn selinux_change_policy_may_be_mount_option_since_1_37() {
    let mut pod = pod(json!({}));
    pod["spec"]["securityContext"] = json!({"seLinuxChangePolicy": "MountOption"});
    let errors = |features| created(&*strategy_for("", "Pod", features), pod.clone());
    check(errors, ["supported values: \"Recursive\"", ""]);
}

#[test]
fn fields_of_the_gates_that_1_38_turns_on_are_validated() {
    let container = |patch: Value| json!({"containers": pod(patch)["spec"]["containers"]});
    let probe = |action: Value| container(json!({"livenessProbe": action}));
    let signal = |name: &str, os: Value| json!({"os": os, "containers": container(json!({"lifecycle": {"stopSignal": name}}))["containers"]});
    let volume = |kind: &str, source: Value| json!({"volumes": [{"name": "v", kind: source}]});
    let limits = |cpu: &str| json!({"limits": {"cpu": cpu}, "requests": {"cpu": "1"}});
    let init = |cpu| json!({"resources": limits("2"), "initContainers": [{"name": "i", "image": "i", "resources": limits(cpu)}]});
    for (spec, expected) in [
        (probe(json!({"httpGet": {"port": 1, "protocol": "HTTP2"}})), ""),
        (probe(json!({"httpGet": {"port": 1, "protocol": "HTTP2", "scheme": "HTTPS"}})), "only supported with HTTP"),
        (probe(json!({"httpGet": {"port": 1, "protocol": "HTTP2", "host": "a"}})), "host: Invalid value"),
        (probe(json!({"grpc": {"port": 1, "mode": "tls"}})), "grpc.mode: Unsupported value"),
        (signal("SIGRTMIN+3", json!({"name": "linux"})), ""),
        (signal("SIGUSR1", json!({"name": "windows"})), "stopSignal: Unsupported value"),
        (signal("SIGUSR1", Value::Null), "empty `spec.os.name`"),
        (volume("emptyDir", json!({"mode": 0o1777})), ""),
        (volume("emptyDir", json!({"mode": 0o2000})), "between 0 and 01777"),
        (volume("secret", json!({"secretName": "s", "defaultUser": -1})), "secret.defaultUser: Invalid value"),
        (init("2"), ""),
        (init("3"), "spec.initContainers[0].resources.limits[cpu]"),
        (json!({"podNetwork": "Default"}), ""),
        (json!({"podNetwork": "Isolated"}), "spec.podNetwork: Forbidden"),
    ] {
        let mut pod = pod(json!({}));
        json_patch::merge(&mut pod["spec"], &spec);
        let found = created(&*strategy_for("", "Pod", Features::of(KubernetesVersion::V1_38)), pod).join("\n");
        assert!(found.contains(expected) && found.is_empty() == expected.is_empty(), "{spec}: {found}");
    }
}

#[test]
fn recreate_strategy_and_the_annotations_of_pod_groups_begin_with_1_38() {
    let workload = |annotations: Value, strategy: &str| {
        let labels = json!({"a": "b"});
        let template = json!({"metadata": {"labels": labels}, "spec": pod(json!({}))["spec"]});
        let spec =
            json!({"selector": {"matchLabels": labels}, "template": template, "updateStrategy": {"type": strategy}});
        json!({"metadata": {"name": "w", "annotations": annotations}, "spec": spec})
    };
    let errors = |kind, object: &Value, features| created(&*strategy_for("apps", kind, features), object.clone());
    let recreated = workload(json!({}), "Recreate");
    check(|features| errors("StatefulSet", &recreated, features), ["or 'OnDelete'", "or 'OnDelete'", ""]);
    let half = workload(json!({"scheduling.k8s.io/workload-name": "w"}), "");
    check(|features| errors("Deployment", &half, features), ["", "", "group-template-name]: Required value"]);
}

#[test]
fn resize_may_change_only_the_size_of_a_volume_in_memory_and_only_since_1_38() {
    let with = |medium: &str, size: &str| {
        let mut pod = pod(json!({}));
        pod["spec"]["volumes"] = json!([{"name": "v", "emptyDir": {"medium": medium, "sizeLimit": size}}]);
        stored(&*strategy_for("", "Pod", Features::NEWEST), pod)
    };
    let resize = crate::subresource_update_for("", "pods", "resize").expect("a subresource");
    let outcome = |old: &Value, requested: &Value, features| {
        let mut errors = FieldErrors::new();
        let mut new = resize.of(requested, old, &mut errors);
        resize.strategy.prepare(&mut new, old, Timestamp::now(), features);
        resize.strategy.validate(&new, old, features, &mut errors);
        let size = new["spec"]["volumes"][0]["emptyDir"]["sizeLimit"].to_string();
        errors.iter().map(ToString::to_string).chain([size]).collect()
    };
    check(|features| outcome(&with("Memory", "1Mi"), &with("Memory", "2Mi"), features), ["1Mi", "1Mi", "2Mi"]);
    check(|features| outcome(&with("", "1Mi"), &with("", "2Mi"), features), ["1Mi", "1Mi", "only mutable for memory"]);
    check(|features| outcome(&with("Memory", "1Mi"), &with("", "1Mi"), features), ["1Mi", "1Mi", "only sizeLimit"]);
}
