//! Tests admission policies as users see them: CEL expressions that reject, warn about and mutate writes.

use api_client::Verb;
use serde_json::{Value, json};

use super::pod;
use crate::cluster::{Cluster, JSON, MERGE, Outcome};

const GROUP: &str = "/apis/admissionregistration.k8s.io/v1";
const MAPS: &str = "/api/v1/namespaces/default/configmaps";

fn map(name: &str, data: Value) -> Value {
    json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name}, "data": data})
}

pub(super) fn constraints(group: &str, resource: &str) -> Value {
    json!({"resourceRules": [
        {"apiGroups": [group], "apiVersions": ["*"], "operations": ["*"], "resources": [resource]},
    ]})
}

/// Creates and binds a policy, which matches ConfigMaps unless its spec says otherwise.
pub(super) async fn enforce(cluster: &Cluster, kind: &str, name: &str, mut spec: Value, mut binding: Value) {
    if spec["matchConstraints"].is_null() {
        spec["matchConstraints"] = constraints("", "configmaps");
    }
    let metadata = json!({"name": name});
    let policy = json!({"metadata": metadata, "spec": spec});
    let path = format!("{GROUP}/{kind}admissionpolicies");
    cluster.post(&path, &policy).await;
    binding["policyName"] = name.into();
    if kind == "validating" && binding["validationActions"].is_null() {
        binding["validationActions"] = json!(["Deny"]);
    }
    let binding = json!({"metadata": metadata, "spec": binding});
    let path = format!("{GROUP}/{kind}admissionpolicybindings");
    cluster.post(&path, &binding).await;
}

async fn create(cluster: &Cluster, path: &str, object: &Value) -> Outcome {
    cluster.ask(Verb::Post, path, JSON, object).await
}

#[track_caller]
fn refused(outcome: Outcome, code: u16, part: &str) {
    let (found, message) = outcome.expect_err(part);
    assert!(found == code && message.contains(part), "{found} {message}");
}

#[tokio::test]
async fn validating_policy_rejects_objects_that_fail_its_expressions() {
    let cluster = Cluster::start().await;
    let spec = json!({
        "variables": [{"name": "size", "expression": "has(object.data) ? size(object.data) : 0"}],
        "matchConditions": [{"name": "not-system", "expression": "!object.metadata.name.startsWith('kube-')"}],
        "validations": [
            {"expression": "variables.size <= 1", "messageExpression": "string(variables.size) + ' are too many'"},
            {"expression": "object.metadata.name != 'no'", "message": "not this name", "reason": "Forbidden"},
        ],
    });
    enforce(&cluster, "validating", "small", spec, json!({})).await;
    let two = json!({"a": "1", "b": "2"});
    refused(
        create(&cluster, MAPS, &map("a", two.clone())).await,
        422,
        "configmaps \"a\" is forbidden: ValidatingAdmissionPolicy 'small' with binding 'small' denied request: 2 are too many",
    );
    refused(create(&cluster, MAPS, &map("no", json!({}))).await, 403, "denied request: not this name");
    cluster.post(MAPS, &map("a", json!({"a": "1"}))).await;
    cluster.post(MAPS, &map("kube-a", two.clone())).await;
    let patch = json!({"data": two.clone()});
    let path = format!("{MAPS}/a");
    let outcome = cluster.ask(Verb::Patch, &path, MERGE, &patch).await;
    refused(outcome, 422, "2 are too many");
    // A dry run is checked alike.
    let object = map("b", two);
    let outcome = create(&cluster, &format!("{MAPS}?dryRun=All"), &object).await;
    refused(outcome, 422, "2 are too many");
    // The policy ends with its binding.
    let path = format!("{GROUP}/validatingadmissionpolicybindings/small");
    let deleted = cluster.ask(Verb::Delete, &path, JSON, &Value::Null).await;
    deleted.expect("deleted");
    cluster.get(&format!("{GROUP}/validatingadmissionpolicybindings")).await;
    cluster.post(MAPS, &object).await;
}

#[tokio::test]
async fn policy_expressions_can_read_the_request_its_namespace_and_the_users_permissions() {
    let cluster = Cluster::start().await;
    let labels = json!({"team": "red"});
    let namespace = json!({"metadata": {"name": "red", "labels": labels}});
    cluster.post("/api/v1/namespaces", &namespace).await;
    let spec = json!({"validations": [{
        "expression": "request.operation == 'CREATE' && request.userInfo.username == 'admin' && \
                       request.resource.resource == 'configmaps' && oldObject == null && \
                       namespaceObject.metadata.labels.team == 'red' && \
                       authorizer.requestResource.check('delete').allowed() && \
                       !authorizer.serviceAccount('red', 'x').group('').resource('secrets').check('get').allowed()",
    }]});
    let only_red = json!({"matchResources": {"namespaceSelector": {"matchLabels": labels}}});
    enforce(&cluster, "validating", "knows", spec, only_red).await;
    cluster.post(MAPS, &map("a", json!({}))).await;
    let there = "/api/v1/namespaces/red/configmaps";
    cluster.post(there, &map("a", json!({}))).await;
    let path = format!("{there}/a");
    let deleted = cluster.ask(Verb::Delete, &path, JSON, &Value::Null).await;
    refused(deleted, 422, "failed expression");
}

#[tokio::test]
async fn policy_is_evaluated_with_the_parameters_that_its_binding_refers_to() {
    let cluster = Cluster::start().await;
    let spec = json!({
        "paramKind": {"apiVersion": "v1", "kind": "ConfigMap"},
        "matchConstraints": constraints("", "pods"),
        "validations": [{"expression": "object.metadata.name.startsWith(params.data.prefix)"}],
    });
    let binding = json!({"paramRef": {"name": "limits", "parameterNotFoundAction": "Deny"}});
    enforce(&cluster, "validating", "named", spec, binding).await;
    let pods = "/api/v1/namespaces/default/pods";
    let why = "failed to configure binding: no params found for policy binding with `Deny` parameterNotFoundAction";
    refused(create(&cluster, pods, &pod("a-pod")).await, 422, why);
    cluster.post(MAPS, &map("limits", json!({"prefix": "a-"}))).await;
    cluster.post(pods, &pod("a-pod")).await;
    refused(
        create(&cluster, pods, &pod("b-pod")).await,
        422,
        "failed expression: object.metadata.name.startsWith(params.data.prefix)",
    );
}

#[tokio::test]
async fn policy_is_evaluated_with_each_parameter_object_that_its_binding_selects() {
    let cluster = Cluster::start().await;
    let spec = json!({
        "paramKind": {"apiVersion": "v1", "kind": "ConfigMap"},
        "matchConstraints": constraints("", "pods"),
        "validations": [{"expression": "object.metadata.name != params.metadata.name"}],
    });
    let reference = json!({"selector": {"matchLabels": {"reserved": "yes"}}, "parameterNotFoundAction": "Deny"});
    enforce(&cluster, "validating", "reserved", spec, json!({"paramRef": reference})).await;
    let pods = "/api/v1/namespaces/default/pods";
    refused(create(&cluster, pods, &pod("b")).await, 422, "no params found");
    for (name, reserved) in [("a", "yes"), ("b", "no"), ("c", "yes")] {
        cluster.post(MAPS, &json!({"metadata": {"name": name, "labels": {"reserved": reserved}}})).await;
    }
    cluster.post(pods, &pod("b")).await;
    for name in ["a", "c"] {
        refused(create(&cluster, pods, &pod(name)).await, 422, "failed expression");
    }
}

#[tokio::test]
async fn admission_policy_expression_error_rejects_the_write_unless_the_failure_policy_is_ignore() {
    for (policy, expect) in [("Fail", Some("no such key: missing")), ("Ignore", None)] {
        let cluster = Cluster::start().await;
        let spec = json!({
            "failurePolicy": policy,
            "validations": [{"expression": "object.data.missing == 'x'"}],
        });
        enforce(&cluster, "validating", "p", spec, json!({})).await;
        let outcome = create(&cluster, MAPS, &map("a", json!({"k": "v"}))).await;
        match expect {
            Some(part) => refused(outcome, 422, part),
            None => drop(outcome.expect("it goes on")),
        }
    }
}

#[tokio::test]
async fn admission_policies_are_validated_on_creation() {
    let cluster = Cluster::start().await;
    let path = format!("{GROUP}/validatingadmissionpolicies");
    let mut policy = json!({"metadata": {"name": "p"}, "spec": {
        "matchConstraints": constraints("", "pods"),
        "validations": [{"expression": "object.x +"}, {"expression": "1"}],
    }});
    let outcome = create(&cluster, &path, &policy).await;
    refused(outcome, 422, "spec.validations[0].expression");
    policy["spec"]["variables"] = vec![json!({"name": "a", "expression": "1"}); 1001].into();
    let outcome = create(&cluster, &path, &policy).await;
    refused(outcome, 422, "must have at most 1000 items");
    // No policy can keep itself from being fixed.
    let spec = json!({
        "matchConstraints": constraints("*", "*"),
        "validations": [{"expression": "false"}],
    });
    enforce(&cluster, "validating", "nothing", spec, json!({})).await;
    refused(create(&cluster, MAPS, &map("a", json!({}))).await, 422, "failed expression");
    let path = format!("{path}/nothing");
    let deleted = cluster.ask(Verb::Delete, &path, JSON, &Value::Null).await;
    deleted.expect("deleted");
}

#[tokio::test]
async fn a_mutating_policy_changes_objects() {
    let cluster = Cluster::start().await;
    let spec = json!({
        "reinvocationPolicy": "Never",
        "mutations": [
            {"patchType": "JSONPatch", "jsonPatch": {"expression":
                "[JSONPatch{op: 'add', path: '/metadata/labels', value: {'made-by': request.userInfo.username}}]"}},
            {"patchType": "ApplyConfiguration", "applyConfiguration": {"expression":
                "Object{spec: Object.spec{initContainers: [Object.spec.initContainers{name: 'first', image: 'i'}]}}"}},
        ],
        "matchConstraints": {"resourceRules": [
            {"apiGroups": [""], "apiVersions": ["v1"], "operations": ["CREATE"], "resources": ["pods"]},
        ]},
    });
    enforce(&cluster, "mutating", "adds", spec, json!({})).await;
    let pods = "/api/v1/namespaces/default/pods";
    let made = cluster.post(pods, &pod("p")).await;
    assert_eq!(made["metadata"]["labels"], json!({"made-by": "admin"}));
    let added = &made["spec"]["initContainers"][0];
    assert_eq!(added["name"], "first");
    assert_eq!(added["terminationMessagePolicy"], "File", "{added}");
    assert!(added["volumeMounts"].is_array(), "plugins run again");
    assert_eq!(made["spec"]["containers"][0]["name"], "c");
}

#[tokio::test]
async fn a_mutating_policy_is_reinvoked_only_with_reinvocation_policy_if_needed() {
    for (policy, expect) in [("Never", "i"), ("IfNeeded", "ii")] {
        let cluster = Cluster::start().await;
        let expression = "[JSONPatch{op: 'add', path: '/data/count', value: object.data.?count.orValue('') + 'i'}]";
        let spec = json!({
            "reinvocationPolicy": policy,
            "mutations": [{"patchType": "JSONPatch", "jsonPatch": {"expression": expression}}],
            "matchConstraints": {"resourceRules": [
                {"apiGroups": [""], "apiVersions": ["v1"], "operations": ["CREATE"], "resources": ["configmaps"]},
            ]},
        });
        enforce(&cluster, "mutating", "counts", spec, json!({})).await;
        let made = cluster.post(MAPS, &map("a", json!({"k": "v"}))).await;
        assert_eq!(made["data"]["count"], expect, "{policy}");
    }
}

#[tokio::test]
async fn apply_configuration_of_a_mutating_admission_policy_cannot_replace_an_atomic_list() {
    let cluster = Cluster::start().await;
    let spec = json!({
        "reinvocationPolicy": "Never",
        "mutations": [{"patchType": "ApplyConfiguration", "applyConfiguration": {"expression":
            "Object{spec: Object.spec{containers: [Object.spec.containers{name: 'c', args: ['x']}]}}"}}],
        "matchConstraints": {"resourceRules": [
            {"apiGroups": [""], "apiVersions": ["v1"], "operations": ["CREATE"], "resources": ["pods"]},
        ]},
    });
    enforce(&cluster, "mutating", "p", spec, json!({})).await;
    let pods = "/api/v1/namespaces/default/pods";
    let outcome = create(&cluster, pods, &pod("p")).await;
    refused(
        outcome,
        403,
        "error applying patch: invalid ApplyConfiguration: may not mutate atomic arrays, maps or structs: .spec.containers[0].args",
    );
}

/// Replaces with `null` everything in a value that differs between runs: UIDs, resource versions and times. Field managers are sorted by
/// time and then by name, so the managers in this test write in the order of their names to get a stable order.
fn repeatable(value: &mut Value) {
    match value {
        Value::Array(items) => items.iter_mut().for_each(repeatable),
        Value::Object(members) => {
            for (name, value) in members {
                let varies = matches!(&**name, "uid" | "resourceVersion") || name.to_lowercase().contains("time");
                if varies { *value = Value::Null } else { repeatable(value) }
            }
        }
        _ => {}
    }
}

/// Returns every kind of write of a pod: verb, path, media type and body. The body of a PUT is merged into the last response.
fn writes_of_a_pod() -> Vec<(Verb, &'static str, &'static str, Value)> {
    const STRATEGIC: &str = "application/strategic-merge-patch+json";
    let mut new = pod("p");
    new["spec"]["automountServiceAccountToken"] = false.into();
    new["spec"]["volumes"] = json!([{"name": "v", "emptyDir": {}}]);
    let labels = |labels| json!({"metadata": {"labels": labels}});
    let status = |ready| json!({"status": {"podIP": "10.0.0.1", "conditions": [{"type": "Ready", "status": ready}]}});
    let other = json!([{"manager": "a", "operation": "Update", "apiVersion": "v1", "fieldsType": "FieldsV1", "fieldsV1": {"f:spec": {}}}]);
    vec![
        (Verb::Post, "?fieldManager=a", JSON, new),
        (Verb::Post, "/p/binding", JSON, json!({"metadata": {"name": "p"}, "target": {"name": "n"}})),
        (Verb::Patch, "/p?fieldManager=b", MERGE, labels(json!({"x": "1", "y": "1"}))),
        (Verb::Patch, "/p?fieldManager=c", MERGE, labels(json!({"x": "2", "y": null}))),
        (Verb::Patch, "/p/status?fieldManager=d", STRATEGIC, status("False")),
        (Verb::Patch, "/p/status?fieldManager=d", STRATEGIC, status("True")),
        (Verb::Patch, "/p/status?fieldManager=e", MERGE, json!({"spec": {"hostname": "h"}})),
        (Verb::Put, "/p/status?fieldManager=e", JSON, status("False")),
        (Verb::Put, "/p?fieldManager=f", JSON, labels(json!({"z": "1"}))),
        (Verb::Put, "/p?fieldManager=g", JSON, json!({})),
        (Verb::Put, "/p?fieldManager=g", JSON, json!({"metadata": {"managedFields": other}})),
        (Verb::Delete, "/p", JSON, json!({})),
        (Verb::Delete, "/p", JSON, json!({"gracePeriodSeconds": 0})),
    ]
}

/// Performs the writes of `writes_of_a_pod` and returns their responses.
async fn life_of_a_pod(cluster: &Cluster) -> Vec<String> {
    let (mut last, mut responses) = (Value::Null, Vec::new());
    for (verb, path, media, mut body) in writes_of_a_pod() {
        if verb == Verb::Put {
            body = api_machinery::apply_merge_patch(&last, &body);
        }
        let path = format!("/api/v1/namespaces/default/pods{path}");
        let mut response = cluster.ask(verb, &path, media, &body).await.expect(&path);
        let wrote = response["metadata"]["resourceVersion"] != last["metadata"]["resourceVersion"];
        last = response.clone();
        repeatable(&mut response);
        responses.push(format!("{path} {wrote} {response}"));
    }
    responses
}

#[tokio::test]
async fn writes_give_the_same_result_whether_or_not_a_policy_reads_their_managed_fields() {
    let cluster = Cluster::start().await;
    let unparsed = life_of_a_pod(&cluster).await;
    let spec = json!({
        "matchConstraints": constraints("", "pods/*"),
        "validations": [
            {"expression": "object == null || object.kind != 'Pod' || size(object.metadata.managedFields) > 0"},
            {"expression": "oldObject == null || size(oldObject.metadata.managedFields) > 0"},
            {"expression": "oldObject == null || size(oldObject.spec.volumes) > 0"},
        ],
    });
    enforce(&cluster, "validating", "owners", spec, json!({})).await;
    for (parsed, unparsed) in life_of_a_pod(&cluster).await.iter().zip(&unparsed) {
        assert_eq!(parsed, unparsed);
    }
}

#[tokio::test]
async fn mutating_admission_sees_the_labels_that_a_job_takes_from_its_template() {
    let cluster = Cluster::start().await;
    let expression = "[JSONPatch{op: 'add', path: '/metadata/labels/team', value: 'red'}]";
    let spec = json!({
        "matchConstraints": constraints("batch", "jobs"), "reinvocationPolicy": "Never",
        "mutations": [{"patchType": "JSONPatch", "jsonPatch": {"expression": expression}}],
    });
    let binding = json!({"matchResources": {"objectSelector": {"matchLabels": {"app": "a"}}}});
    enforce(&cluster, "mutating", "team", spec, binding).await;
    let mut template = json!({"metadata": {"labels": {"app": "a"}}, "spec": pod("p")["spec"]});
    template["spec"]["restartPolicy"] = "Never".into();
    let job = json!({"metadata": {"name": "j"}, "spec": {"template": template}});
    let created = cluster.post("/apis/batch/v1/namespaces/default/jobs", &job).await;
    assert_eq!(created["metadata"]["labels"], json!({"app": "a", "team": "red"}));
}

#[tokio::test]
async fn policy_sees_a_service_with_its_addresses_and_node_ports_and_a_rejected_one_keeps_none() {
    const SERVICES: &str = "/api/v1/namespaces/default/services";
    let cluster = Cluster::start().await;
    let spec = json!({
        "matchConstraints": constraints("", "services"),
        "validations": [
            {"expression": "object.spec.clusterIP != 'None' && object.spec.ipFamilies == ['IPv4']", "message": "headless"},
            {"expression": "object.spec.ports.all(port, !has(port.nodePort))", "message": "has a node port"},
        ],
    });
    enforce(&cluster, "validating", "closed", spec, json!({})).await;
    let service = |kind: &str, address: &str| {
        let spec = json!({"type": kind, "clusterIP": address, "ports": [{"port": 80}]});
        json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": "web"}, "spec": spec})
    };
    let dry_run = format!("{SERVICES}?dryRun=All");
    let address =
        create(&cluster, &dry_run, &service("ClusterIP", "")).await.expect("admitted")["spec"]["clusterIP"].take();
    let address = address.as_str().expect("an address");
    for path in [SERVICES, &dry_run] {
        refused(create(&cluster, path, &service("NodePort", address)).await, 422, "has a node port");
    }
    cluster.post(SERVICES, &service("ClusterIP", address)).await;
    for query in ["", "?dryRun=All"] {
        let (path, patch) = (format!("{SERVICES}/web{query}"), json!({"spec": {"type": "NodePort"}}));
        refused(cluster.ask(Verb::Patch, &path, MERGE, &patch).await, 422, "has a node port");
    }
}

#[tokio::test]
async fn policy_is_shown_no_node_port_that_another_service_holds() {
    const SERVICES: &str = "/api/v1/namespaces/default/services";
    let cluster = Cluster::start().await;
    let service = |name: String, ports: Value| {
        let metadata = json!({"name": name, "annotations": {"nodePort": r#"{"nodePort":32000}"#}});
        json!({"apiVersion": "v1", "kind": "Service", "metadata": metadata, "spec": {"type": "NodePort", "ports": ports}})
    };
    let held = (30000..31400).map(|port| json!({"name": format!("p{port}"), "port": port, "nodePort": port}));
    cluster.post(SERVICES, &service("holder".into(), held.collect())).await;
    let validation = json!({"expression": "object.spec.ports[0].nodePort >= 31400"});
    let spec = json!({"matchConstraints": constraints("", "services"), "validations": [validation]});
    enforce(&cluster, "validating", "upper-half", spec, json!({})).await;
    cluster.post(SERVICES, &service("named".into(), json!([{"port": 80, "nodePort": 32000}]))).await;
    for index in 0..20 {
        cluster.post(SERVICES, &service(format!("s{index}"), json!([{"port": 80}]))).await;
    }
}
