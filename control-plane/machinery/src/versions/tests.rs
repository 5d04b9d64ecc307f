//! Tests of the fields and kinds that depend on the version of Kubernetes or on a feature gate.

use features::{Features, Gate};
use serde_json::{Value, json};

use super::*;
use crate::{Form, KindTable, ObjectExt, References, Referent, Schema, TypeId, decode};

const OLD: Features = Features::of(KubernetesVersion::V1_36);
const NEW: Features = Features::of(KubernetesVersion::V1_37);

fn object(api_version: &str, kind: &str, mut rest: Value) -> Value {
    rest["apiVersion"] = api_version.into();
    rest["kind"] = kind.into();
    rest
}

fn group_and_version(object: &Value) -> (&str, &str) {
    let stated = object.api_version();
    stated.split_once('/').unwrap_or(("", stated))
}

fn type_of(object: &Value) -> TypeId {
    let (group, version) = group_and_version(object);
    let id = Schema::of(NEW.version()).kind(group, version, object.kind());
    id.expect("a built-in kind")
}

fn pod(spec: Value) -> Value {
    object("v1", "Pod", json!({"spec": spec}))
}

fn projecting(source: Value) -> Value {
    pod(json!({"volumes": [{"projected": {"sources": [{"secret": {}}, source]}}]}))
}

fn stateful_set(rolling_update: Value) -> Value {
    let spec = json!({"updateStrategy": {"rollingUpdate": rolling_update}});
    object("apps/v1", "StatefulSet", json!({"spec": spec}))
}

fn autoscaler(minimum: u32, condition: Value) -> Value {
    let rest = json!({"spec": {"minReplicas": minimum}, "status": {"conditions": [condition]}});
    object("autoscaling/v2", "HorizontalPodAutoscaler", rest)
}

#[test]
fn line_of_an_embedded_data_file_applies_only_to_the_kubernetes_versions_in_its_prefix() {
    let table = "a\n<=36 b\n>=37 c\n>=37 <=37 d\n>=38 e\n";
    let of = |features: Features| lines_of(table, features.version()).collect::<String>();
    assert_eq!([of(OLD), of(NEW)], ["ab", "acd"]);
}

#[test]
fn field_added_in_a_later_kubernetes_version_is_reported_as_unknown() {
    for (features, unknown) in [(OLD, 1), (NEW, 0)] {
        let mut pod = pod(json!({"volumes": [{"emptyDir": {"mode": 448}}]}));
        let (schema, id) = (Schema::of(features.version()), type_of(&pod));
        let found = decode(schema, id, &mut pod, Form::Complete).expect("decodes");
        assert_eq!(found.len(), unknown, "{features}");
    }
}

#[test]
fn disabled_fields_are_dropped_unless_the_old_object_uses_their_feature() {
    let container = |container: Value| pod(json!({"initContainers": [container]}));
    let lease = |spec: Value| object("coordination.k8s.io/v1", "Lease", json!({"spec": spec}));
    let slice = |attribute: Value| {
        let spec = json!({"devices": [{"attributes": {"x": attribute, "y": {"int": 1}}}]});
        object("resource.k8s.io/v1", "ResourceSlice", json!({"spec": spec}))
    };
    let cron_job = |volume: Value| {
        let job = json!({"spec": {"template": {"spec": {"volumes": [{"emptyDir": volume}]}}}});
        object("batch/v1", "CronJob", json!({"spec": {"jobTemplate": job}}))
    };
    let mount = |mount: Value| {
        let status = json!({"containerStatuses": [{"volumeMounts": [mount]}]});
        object("v1", "Pod", json!({"status": status}))
    };
    let none = || json!({});
    #[rustfmt::skip]
    let cases = [
        (OLD, pod(json!({"schedulingGroup": {"podGroupName": "g"}})), pod(none())),
        (OLD, projecting(json!({"clusterTrustBundle": {"path": "a"}})), projecting(none())),
        (OLD, projecting(json!({"podCertificate": {"keyPath": "a"}})), projecting(none())),
        (OLD, container(json!({"lifecycle": {"stopSignal": "SIGINT"}})), container(none())),
        (OLD, mount(json!({"volumeStatus": {"image": {}}})), mount(none())),
        (OLD, stateful_set(json!({"maxUnavailable": 2})), stateful_set(none())),
        (NEW.with(Gate::MaxUnavailableStatefulSet, false), stateful_set(json!({"maxUnavailable": 2})), stateful_set(none())),
        (NEW, lease(json!({"preferredHolder": "a"})), lease(none())),
        (NEW, slice(json!({"ints": [1]})), slice(none())),
        (NEW, cron_job(json!({"mode": 448})), cron_job(none())),
    ];
    for (features, with, without) in &cases {
        let disabled = DisabledFields::new(type_of(with), *features);
        for (old, expected) in [(None, without), (Some(without), without), (Some(with), with)] {
            let mut written = with.clone();
            disabled.drop_from(&mut written, old);
            assert_eq!(written, *expected, "{features}, old: {old:?}");
        }
    }
}

#[test]
fn fields_of_a_disabled_feature_are_dropped_if_the_old_object_uses_only_another_feature() {
    let old = projecting(json!({"clusterTrustBundle": {"path": "a"}}));
    let mut written = old.clone();
    written["spec"]["schedulingGroup"] = json!({"podGroupName": "g"});
    DisabledFields::new(type_of(&old), OLD).drop_from(&mut written, Some(&old));
    assert_eq!(written, old);
}

#[test]
fn fields_that_a_kubernetes_version_lacks_are_reported_unless_server_set_or_defaulted() {
    let bundle = projecting(json!({"clusterTrustBundle": {"path": "a"}}));
    let validations = json!([{"expression": "true", "message": "a.includes(b)"}, {"expression": "[1].includes (1)"}]);
    let policy = object(
        "admissionregistration.k8s.io/v1",
        "ValidatingAdmissionPolicy",
        json!({"spec": {"validations": validations}}),
    );
    let mode = pod(json!({"volumes": [{"emptyDir": {"mode": 448}}]}));
    let patch = json!({"spec": {"template": {"$patch": "replace", "spec": bundle["spec"]}}});
    let revision = object("apps/v1", "ControllerRevision", json!({"data": patch}));
    #[rustfmt::skip]
    let cases = [
        (OLD, revision.clone(), "data.spec.template.spec.volumes[0].projected.sources[1].clusterTrustBundle"),
        (NEW, revision, ""),
        (OLD, bundle.clone(), "spec.volumes[0].projected.sources[1].clusterTrustBundle"),
        (NEW, bundle, ""),
        (OLD, policy.clone(), "spec.validations[1].expression"),
        (NEW, policy, ""),
        (OLD, mode, "spec.volumes[0].emptyDir.mode"),
        (OLD, pod(json!({"ofNoVersion": 1})), ""),
        (OLD, stateful_set(json!({"maxUnavailable": 2})), "spec.updateStrategy.rollingUpdate.maxUnavailable"),
        (OLD, stateful_set(json!({"maxUnavailable": 1})), ""),
        (OLD, autoscaler(0, json!({})), "spec.minReplicas"),
        (NEW, autoscaler(0, json!({})), ""),
        (OLD, autoscaler(1, json!({"observedGeneration": 1})), ""),
        (OLD, object("storage.k8s.io/v1", "CSINode", json!({"status": {}})), ""),
    ];
    let kinds = KindTable::all();
    for (features, object, expected) in cases {
        let kind = kinds.kind(group_and_version(&object).0, object.kind());
        let found = unavailable(kind.expect("a built-in kind"), &object, features);
        assert_eq!(found.join(" "), expected, "{features}: {object}");
    }
}

#[test]
fn server_set_fields_of_a_newer_kubernetes_version_are_removed_from_stored_objects() {
    let stored = autoscaler(1, json!({"observedGeneration": 1}));
    for (features, expected) in [(OLD, autoscaler(1, json!({}))), (NEW, stored.clone())] {
        let mut read = stored.clone();
        StaleFields::new(type_of(&stored), features.version()).remove_from(&mut read);
        assert_eq!(read, expected, "{features}");
    }
}

#[test]
fn kinds_are_served_only_if_the_kubernetes_version_and_feature_gates_allow_them() {
    let missing = |features: Features| {
        let (all, served) = (KindTable::all(), KindTable::of(features));
        let missing = all.iter().filter(|kind| served.kind(&kind.group, &kind.kind).is_none());
        let mut names: Vec<String> = missing.map(|kind| kind.kind.to_string()).collect();
        names.sort();
        names.join(" ")
    };
    let new = "ClusterTrustBundle DeviceTaintRule PodCertificateRequest StorageVersionMigration";
    assert_eq!(missing(OLD), new);
    assert_eq!(missing(OLD.with(Gate::ClusterTrustBundle, true)), new);
    assert_eq!(missing(NEW), "");
    let without = NEW.with(Gate::StorageVersionMigrator, false);
    assert_eq!(missing(without), "StorageVersionMigration");
}

/// `Schema::newest` is used for these types and references in clusters of every version.
#[test]
fn metadata_types_and_references_to_other_objects_are_the_same_in_all_versions() {
    let described = |schema: &'static Schema| {
        let mut lines = Vec::new();
        for (_, definition) in schema.definitions().filter(|(_, definition)| definition.name.contains(".meta.v1.")) {
            for field in &definition.fields {
                let element = schema.element_definition(field.ty);
                // Only OpenAPI says whether a field is required, and it uses the cluster's own version.
                let flags = field.flags & !crate::schema::REQUIRED;
                lines.push(format!("{} {} {} {flags} {element:?}", definition.name, field.name, field.number));
            }
        }
        for kind in ["Pod", "PersistentVolume"] {
            let root = schema.kind("", "v1", kind).expect(kind);
            for referent in [
                Referent::Secret,
                Referent::ConfigMap,
                Referent::ServiceAccount,
                Referent::PersistentVolumeClaim,
                Referent::ResourceClaim,
            ] {
                lines.extend(References::new(schema, root, referent).paths());
            }
        }
        lines
    };
    for version in KubernetesVersion::SUPPORTED {
        assert_eq!(described(Schema::of(version)), described(Schema::newest()), "{version}");
    }
}

#[test]
fn lowering_from_1_38_names_what_objects_would_lose() {
    let probing = |protocol: &str| pod(json!({"containers": [{"livenessProbe": {"httpGet": {"protocol": protocol}}}]}));
    let recreated = object("apps/v1", "StatefulSet", json!({"spec": {"updateStrategy": {"type": "Recreate"}}}));
    let of_devices = |kind: &str, rest: Value| object("resource.k8s.io/v1", kind, rest);
    let ranged = |step: &str| {
        let capacity = json!({"m": {"requestPolicy": {"validRange": {"min": "1", "step": step}}}});
        of_devices("ResourceSlice", json!({"spec": {"devices": [{"capacity": capacity}]}}))
    };
    let skipping = json!({"status": {"allocation": {"devices": {"results": [{"skipNodeOperations": ["*"]}]}}}});
    let masking = json!({"spec": {"selectors": [{"cel": {"expression": "cidr('::/0').isMask()"}}]}});
    let newest = Features::of(KubernetesVersion::V1_38);
    let lost = |object: &Value, from: Features| {
        let table = KindTable::of(newest);
        let kind = table.iter().find(|kind| kind.kind == object.kind()).expect("a built-in kind");
        Change::of(kind, object, from, NEW).lost_fields.join(" ")
    };
    for (object, expected) in [
        (probing("HTTP1"), ""),
        (
            object("apps/v1", "Deployment", json!({"spec": {"template": {"spec": probing("HTTP1")["spec"]}}})),
            "spec.template.spec.containers[0].livenessProbe.httpGet.protocol",
        ),
        (probing("HTTP2"), "spec.containers[0].livenessProbe.httpGet.protocol"),
        (object("v1", "Pod", json!({"status": {"containerStatuses": [{"stopSignal": "SIGTERM"}]}})), ""),
        (recreated.clone(), "spec.updateStrategy.type"),
        (ranged("2Gi"), ""),
        (ranged("500m"), "spec.devices[0].capacity[m].requestPolicy.validRange.step"),
        (of_devices("DeviceTaintRule", json!({"spec": {"deviceSelector": {"all": true}}})), "spec.deviceSelector.all"),
        (of_devices("ResourceClaim", skipping), "status.allocation.devices.results[0].skipNodeOperations"),
        (of_devices("DeviceClass", masking), "spec.selectors[0].cel.expression"),
    ] {
        assert_eq!(lost(&object, newest), expected);
    }
    let switched_off = newest.with(Gate::StatefulSetRecreateStrategy, false);
    assert_eq!(lost(&recreated, switched_off), "spec.updateStrategy.type");
}
