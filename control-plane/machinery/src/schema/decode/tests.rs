//! Table-driven tests of decoding objects by their schema.

use features::KubernetesVersion;
use serde_json::json;

use super::*;

fn id(api: &str) -> TypeId {
    let parts: Vec<&str> = api.split('/').collect();
    Schema::newest().kind(parts[0], parts[1], parts[2]).expect("a known kind")
}

#[track_caller]
fn check(api: &str, mut value: Value, expect: Value) {
    let unknown = decode(Schema::newest(), id(api), &mut value, Form::Complete).expect("decodes");
    assert_eq!(unknown, vec![]);
    assert_eq!(value, expect);
    let again = decode(Schema::newest(), id(api), &mut value, Form::Complete).expect("decodes");
    assert_eq!((again, &value), (vec![], &expect), "decoding is idempotent");
}

#[track_caller]
fn check_error(api: &str, mut value: Value, expect: &str) {
    let error = decode(Schema::newest(), id(api), &mut value, Form::Complete).expect_err("does not fit");
    assert_eq!(error.to_string(), expect);
}

#[test]
fn decoding_normalises_objects_as_a_round_trip_through_upstreams_go_types_would() {
    check(
        "/v1/ConfigMap",
        json!({"kind": "ConfigMap", "metadata": {"name": "a", "creationTimestamp": null, "labels": {}},
            "data": {"a": null, "b": "x"}, "binaryData": {"c": "YW\nJj", "d": null}, "immutable": false}),
        json!({"kind": "ConfigMap", "metadata": {"name": "a"}, "data": {"a": "", "b": "x"},
            "binaryData": {"c": "YWJj", "d": ""}, "immutable": false}),
    );
    check(
        "/v1/Pod",
        json!({"metadata": {}, "spec": {"hostNetwork": false, "enableServiceLinks": false, "containers": [
            {"name": "a", "image": "", "args": [], "resources": {"limits": {"cpu": 0.5, "memory": "1024Mi"}}}]}}),
        json!({"metadata": {}, "spec": {"enableServiceLinks": false, "containers": [
            {"name": "a", "resources": {"limits": {"cpu": "500m", "memory": "1Gi"}}}]}, "status": {}}),
    );
    check(
        "apps/v1/ReplicaSet",
        json!({"metadata": {"name": "a", "deletionTimestamp": "2026-01-02T03:04:05.5+01:00"}, "spec": {"replicas": 0}}),
        json!({"metadata": {"name": "a", "deletionTimestamp": "2026-01-02T02:04:05Z"},
            "spec": {"replicas": 0, "selector": null, "template": {"metadata": {}, "spec": {"containers": null}}},
            "status": {"replicas": 0}}),
    );
}

#[test]
fn crd_schemas_nested_in_union_fields_such_as_items_are_decoded_too() {
    let definition = |schema: Value| {
        json!({"metadata": {"name": "a"}, "spec": {"group": "g", "names": {"kind": "A", "plural": "as"}, "scope": "Cluster",
            "versions": [{"name": "v1", "served": true, "storage": true, "schema": {"openAPIV3Schema": schema}}]}})
    };
    let decoded = |schema: Value| {
        let mut value = definition(schema);
        let id = id("apiextensions.k8s.io/v1/CustomResourceDefinition");
        let unknown = decode(Schema::newest(), id, &mut value, Form::Complete)?;
        assert_eq!(unknown, vec![]);
        Ok::<_, DecodeError>(value["spec"]["versions"][0]["schema"]["openAPIV3Schema"].take())
    };
    let inner = json!({"type": "string", "foo": 1, "nullable": false, "items": {"bar": 2}, "example": {"foo": 1}});
    let clean = json!({"type": "string", "items": {}, "example": {"foo": 1}});
    for (stated, left) in [
        (json!({"items": inner}), json!({"items": clean})),
        (json!({"items": [inner]}), json!({"items": [clean]})),
        (json!({"additionalProperties": inner}), json!({"additionalProperties": clean})),
        (json!({"additionalProperties": false}), json!({"additionalProperties": false})),
        (json!({"dependencies": {"a": inner, "b": ["c"]}}), json!({"dependencies": {"a": clean, "b": ["c"]}})),
    ] {
        assert_eq!(decoded(stated), Ok(left));
    }
    for (wrong, message) in [
        (json!({"items": {"type": 5}}), "cannot unmarshal number into Go struct field"),
        (json!({"additionalProperties": 5}), "boolean or JSON schema expected"),
    ] {
        let error = decoded(wrong).expect_err("does not fit").to_string();
        assert!(error.contains(message), "{error}");
    }
}

#[test]
fn unknown_fields_are_pruned_and_reported() {
    let mut value = json!({"bogus": 1, "metadata": {"name": "a", "Labels": {}}, "spec": {"foo": {"a": 1},
        "template": {"spec": {"containers": [{"name": "a"}, {"name": "b", "imagee": "x", "env": [{"x": 1}]}]}}}});
    let found = decode(Schema::newest(), id("apps/v1/Deployment"), &mut value, Form::Partial).expect("decodes");
    assert_eq!(
        strict_decoding_message(&found),
        "strict decoding error: unknown field \"bogus\", unknown field \"metadata.Labels\", \
         unknown field \"spec.foo\", unknown field \"spec.template.spec.containers[1].imagee\", \
         unknown field \"spec.template.spec.containers[1].env[0].x\""
    );
    assert_eq!(
        value,
        json!({"metadata": {"name": "a"}, "spec": {
            "template": {"spec": {"containers": [{"name": "a"}, {"name": "b", "env": [{}]}]}}}})
    );
}

#[test]
fn decoding_of_a_partial_object_keeps_fields_that_are_set_to_empty_false_or_null() {
    let mut value = json!({"metadata": {"labels": {}}, "spec": {"hostNetwork": false, "nodeName": null}});
    let stated = value.clone();
    let unknown = decode(Schema::newest(), id("/v1/Pod"), &mut value, Form::Partial).expect("decodes");
    assert_eq!((unknown, value), (vec![], stated));
}

#[test]
fn wrong_type_errors_match_upstream() {
    let deployment = |spec: Value| json!({"metadata": {"name": "a"}, "spec": spec});
    let container = |container: Value| json!({"spec": {"template": {"spec": {"containers": [container]}}}});
    for (value, expect) in [
        (
            deployment(json!({"replicas": "3"})),
            "json: cannot unmarshal string into Go struct field DeploymentSpec.spec.replicas of type int32",
        ),
        (
            deployment(json!({"replicas": 1.5})),
            "json: cannot unmarshal number 1.5 into Go struct field DeploymentSpec.spec.replicas of type int32",
        ),
        (
            deployment(json!({"replicas": 3_000_000_000u64})),
            "json: cannot unmarshal number 3000000000 into Go struct field DeploymentSpec.spec.replicas of type int32",
        ),
        (
            json!({"metadata": {"labels": {"a": 1}}}),
            "json: cannot unmarshal number into Go struct field ObjectMeta.metadata.labels of type string",
        ),
        (
            json!({"metadata": {"labels": []}}),
            "json: cannot unmarshal array into Go struct field ObjectMeta.metadata.labels of type map[string]string",
        ),
        (
            json!({"spec": "x"}),
            "json: cannot unmarshal string into Go struct field Deployment.spec of type v1.DeploymentSpec",
        ),
        (
            container(json!({"env": [{"name": "a", "value": 5}]})),
            "json: cannot unmarshal number into Go struct field \
             EnvVar.spec.template.spec.containers.env.value of type string",
        ),
        (
            container(json!({"imagePullPolicy": true})),
            "json: cannot unmarshal bool into Go struct field \
             Container.spec.template.spec.containers.imagePullPolicy of type v1.PullPolicy",
        ),
        (
            container(json!({"env": {}})),
            "json: cannot unmarshal object into Go struct field \
             Container.spec.template.spec.containers.env of type []v1.EnvVar",
        ),
        (
            json!({"spec": {"template": {"spec": {"volumes": [{"name": "a", "emptyDir": "x"}]}}}}),
            "json: cannot unmarshal string into Go struct field \
             Volume.spec.template.spec.volumes.VolumeSource.emptyDir of type v1.EmptyDirVolumeSource",
        ),
        (
            container(json!({"resources": {"limits": {"cpu": "lots"}}})),
            "quantities must match the regular expression '^([+-]?[0-9.]+)([eEinumkKMGTP]*[-+]?[0-9]*)$'",
        ),
        (
            json!({"metadata": {"creationTimestamp": 5}}),
            "json: cannot unmarshal number into Go struct field ObjectMeta.metadata.creationTimestamp of type string",
        ),
    ] {
        check_error("apps/v1/Deployment", value, expect);
    }
}

#[test]
fn errors_for_unparsable_strings_match_upstream() {
    check_error("/v1/Secret", json!({"data": {"a": "not base64"}}), "illegal base64 data at input byte 3");
    check_error(
        "/v1/Service",
        json!({"spec": {"ports": [{"port": 80, "targetPort": true}]}}),
        "json: cannot unmarshal bool into Go struct field ServicePort.spec.ports.targetPort of type int32",
    );
}

/// Decoding leaves upstream's own encoding of every type unchanged.
#[test]
fn decoding_leaves_golden_objects_unchanged() {
    for version in KubernetesVersion::SUPPORTED {
        decode_golden_objects(Schema::of(version));
    }
}

fn decode_golden_objects(schema: &Schema) {
    let Some(folder) = testbed_core::skip::golden_objects(schema.version().minor()) else {
        return;
    };
    let entries = std::fs::read_dir(folder).expect("a folder");
    let mut seen = 0;
    let mut wrong = Vec::new();
    for entry in entries {
        let path = entry.expect("readable").path();
        if path.extension().is_none_or(|extension| extension != "json") {
            continue;
        }
        let mut value: Value = serde_json::from_slice(&std::fs::read(&path).expect("readable")).expect("JSON");
        let api = value["apiVersion"].as_str().unwrap_or_default().to_owned();
        let (group, version) = api.split_once('/').unwrap_or(("", &api));
        let kind = value["kind"].as_str().unwrap_or_default().to_owned();
        let Some(id) = schema.kind(group, version, &kind) else {
            continue;
        };
        seen += 1;
        let before = value.clone();
        match decode(schema, id, &mut value, Form::Complete) {
            Ok(unknown) if unknown.is_empty() && value == before => {}
            Ok(unknown) => wrong.push(format!("{api} {kind}: {unknown:?}{}", difference("", &before, &value))),
            Err(error) => wrong.push(format!("{api} {kind}: {error}")),
        }
    }
    assert!(seen > 50, "only {seen} golden objects found");
    assert_eq!(wrong, Vec::<String>::new(), "{}", schema.version());
}

/// The first location where two values differ.
fn difference(path: &str, before: &Value, after: &Value) -> String {
    match (before, after) {
        (Value::Object(before), Value::Object(after)) => {
            let keys = before.keys().chain(after.keys());
            let differs = |key: &&String| before.get(*key) != after.get(*key);
            keys.into_iter().find(differs).map_or(String::new(), |key| {
                let null = Value::Null;
                let of = |map: &Map<String, Value>| map.get(key).unwrap_or(&null).clone();
                difference(&format!("{path}.{key}"), &of(before), &of(after))
            })
        }
        _ => format!(" {path}: {before} became {after}"),
    }
}

#[test]
fn decoding_fails_if_too_many_missing_required_fields_would_get_zero_values() {
    let pod = |n| json!({"spec": {"containers": vec![json!({}); n]}});
    let decode = |mut value| decode(Schema::newest(), id("/v1/Pod"), &mut value, Form::Complete);
    assert_eq!(decode(pod(10_000)), Ok(vec![]));
    assert_eq!(decode(pod(100_000)).expect_err("too many").to_string(), "more than 50000 required fields are missing");
    let nulls = json!({"spec": {"containers": vec![Value::Null; 100_000]}});
    assert!(decode(nulls).is_err());
}
