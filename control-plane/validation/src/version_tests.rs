//! Tests of the validation that differs between the versions of Kubernetes.

use api_machinery::{FieldErrors, ObjectExt, Timestamp};
use features::{Features, KubernetesVersion};
use serde_json::{Value, json};

use crate::check::{created, stored, updated};
use crate::{RestStrategy, strategy_for};

/// Calls `produce` under Kubernetes 1.36 and under 1.37, and asserts that its messages contain `expected[0]` and `expected[1]`
/// respectively. An empty string means that there must be no messages.
#[track_caller]
fn check(produce: impl Fn(Features) -> Vec<String>, expected: [&str; 2]) {
    for (version, expected) in [KubernetesVersion::V1_36, KubernetesVersion::V1_37].into_iter().zip(expected) {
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
fn errors_about_csi_attach_required_and_attach_error_length_are_corrected_in_1_37() {
    let driver = |attach: bool| json!({"spec": {"attachRequired": attach}});
    let errors =
        |features| updated(&*strategy_for("storage.k8s.io", "CSIDriver", features), driver(false), &driver(true));
    check(errors, ["spec.attachedRequired", "spec.attachRequired"]);
    let attachment = json!({"status": {"attachError": {"message": "x".repeat(1025)}}});
    let errors = |features| status_errors(&*strategy_for("storage.k8s.io", "VolumeAttachment", features), &attachment);
    check(errors, ["more than 262144 bytes", "more than 1024 bytes"]);
}

#[test]
fn negative_capacity_ranges_and_attribute_names_with_two_slashes_are_rejected_since_1_37() {
    let errors = |device: &Value, features| {
        let spec = json!({"driver": "a.io", "nodeName": "n", "pool": {"name": "p", "resourceSliceCount": 1}, "devices": [device]});
        created(&*strategy_for("resource.k8s.io", "ResourceSlice", features), json!({"spec": spec}))
    };
    let capacity = json!({"value": "8", "requestPolicy": {"default": "1", "validRange": {"min": "-1"}}});
    let device = json!({"name": "d", "allowMultipleAllocations": true, "capacity": {"c": capacity}});
    check(|features| errors(&device, features), ["", "must not be negative"]);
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
    check(errors, ["may not change podCIDR", "field cannot be cleared once set"]);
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
