//! Tests what a user can change through each subresource if that user has no other permissions.

use api_client::Verb;
use api_machinery::KindTable;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use features::{Features, Gate};
use rcgen::{CertificateParams, KeyPair};
use serde_json::{Value, json};

use crate::testing::cluster::{APPLY, Cluster, JSON, MERGE, Outcome, STRATEGIC};

const PODS: &str = "/api/v1/namespaces/default/pods";
const REQUESTS: &str = "/apis/certificates.k8s.io/v1/certificatesigningrequests";
const CERTIFICATES: &str = "certificates.k8s.io";

fn pod(name: &str, resources: Value) -> Value {
    json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name, "labels": {"a": "old"}},
        "spec": {"containers": [{"name": "c", "image": "i", "resources": resources}]}})
}

fn refused(outcome: Outcome, code: u16, part: &str) {
    let (found, message) = outcome.expect_err(part);
    assert!(found == code && message.contains(part), "{found} {message}");
}

/// Returns a minimal valid spec for a kind. The status test fails if a kind with a status is missing here.
fn spec_of(kind: &str) -> Value {
    let template = json!({"metadata": {"labels": {"a": "b"}},
        "spec": {"restartPolicy": "Always", "containers": [{"name": "c", "image": "i"}]}});
    let workload = json!({"selector": {"matchLabels": {"a": "b"}}, "template": template});
    let mut once = json!({"template": template});
    once["template"]["spec"]["restartPolicy"] = "Never".into();
    let rule = json!({"apiGroups": [""], "apiVersions": ["v1"], "operations": ["CREATE"], "resources": ["pods"]});
    match kind {
        "Namespace" | "Node" | "PodDisruptionBudget" | "ResourceQuota" => json!({}),
        "PersistentVolumeClaim" => {
            json!({"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}})
        }
        "PersistentVolume" => {
            json!({"accessModes": ["ReadWriteOnce"], "capacity": {"storage": "1Gi"}, "hostPath": {"path": "/x"}})
        }
        "Pod" => template["spec"].clone(),
        "ReplicationController" => json!({"selector": {"a": "b"}, "template": template}),
        "Service" => json!({"ports": [{"port": 80}]}),
        "DaemonSet" | "Deployment" | "ReplicaSet" | "StatefulSet" => workload,
        "Job" => once,
        "CronJob" => json!({"schedule": "* * * * *", "jobTemplate": {"spec": once}}),
        "HorizontalPodAutoscaler" => {
            json!({"maxReplicas": 2, "scaleTargetRef": {"apiVersion": "apps/v1", "kind": "Deployment", "name": "d"}})
        }
        "CertificateSigningRequest" => {
            let key = KeyPair::generate().expect("a key");
            let request = CertificateParams::default().serialize_request(&key);
            let pem = request.and_then(|request| request.pem()).expect("a request");
            json!({"request": STANDARD.encode(pem), "signerName": "example.com/s", "usages": ["client auth"]})
        }
        "ValidatingAdmissionPolicy" => {
            json!({"matchConstraints": {"resourceRules": [rule]}, "validations": [{"expression": "true"}]})
        }
        "CustomResourceDefinition" => {
            json!({"group": "example.com", "scope": "Cluster", "names": {"plural": "ps", "kind": "P"},
            "versions": [{"name": "v1", "served": true, "storage": true, "schema": {"openAPIV3Schema": {"type": "object"}}}]})
        }
        "APIService" => {
            json!({"group": "example.com", "version": "v1", "groupPriorityMinimum": 100, "versionPriority": 1})
        }
        "FlowSchema" => json!({"priorityLevelConfiguration": {"name": "p"}}),
        "PriorityLevelConfiguration" => {
            json!({"type": "Limited", "limited": {"limitResponse": {"type": "Reject"}}})
        }
        "Ingress" => json!({"defaultBackend": {"service": {"name": "s", "port": {"number": 80}}}}),
        "ServiceCIDR" => json!({"cidrs": ["10.1.0.0/24"]}),
        "CSINode" => json!({"drivers": []}),
        "ResourceClaim" => json!({"devices": {}}),
        "DeviceTaintRule" => {
            json!({"deviceSelector": {"driver": "example.com"}, "taint": {"key": "k", "effect": "None"}})
        }
        "StorageVersionMigration" => json!({"resource": {"group": "", "resource": "podtemplates"}}),
        "VolumeAttachment" => {
            json!({"attacher": "a", "nodeName": "n", "source": {"persistentVolumeName": "v"}})
        }
        other => panic!("{other} has a status: say here what an object of it needs"),
    }
}

/// Returns the metadata fields that a status update of `kind` cannot change, because upstream's status strategy keeps their old values.
fn kept_metadata(kind: &str) -> &'static [&'static str] {
    match kind {
        "Pod" => &["ownerReferences"],
        "Deployment" => &["labels"],
        "APIService"
        | "CSINode"
        | "DeviceTaintRule"
        | "FlowSchema"
        | "PriorityLevelConfiguration"
        | "ResourceClaim"
        | "ServiceCIDR"
        | "StorageVersionMigration"
        | "ValidatingAdmissionPolicy"
        | "VolumeAttachment" => &["annotations", "finalizers", "labels", "ownerReferences"],
        _ => &[],
    }
}

#[tokio::test]
async fn status_update_changes_only_the_fields_that_upstream_allows() {
    let cluster = Cluster::start().await;
    // A PodCertificateRequest is left out, because it needs a signed request, and its status needs permission for the signer.
    let kinds = KindTable::of(Features::NEWEST.with(Gate::PodCertificateRequest, false));
    let wanted = json!({
        "annotations": {"x": "new"},
        "finalizers": ["example.com/new"],
        "labels": {"x": "new"},
        "ownerReferences": [{"apiVersion": "v1", "kind": "ConfigMap", "name": "new", "uid": "u"}],
    });
    for kind in kinds.iter().filter(|kind| kind.is_stored() && kind.has_status()) {
        let version = kind.api_version(&kind.versions[0]);
        let root = if kind.group.is_empty() { "api" } else { "apis" };
        let namespace = if kind.namespaced { "/namespaces/default" } else { "" };
        let path = format!("/{root}/{version}{namespace}/{}", kind.plural);
        let name = match kind.kind.as_ref() {
            "CustomResourceDefinition" => "ps.example.com",
            "APIService" => "v1.example.com",
            _ => "p",
        };
        let object = json!({"metadata": {"name": name}, "spec": spec_of(&kind.kind)});
        let old = cluster.post(&path, &object).await;
        let user = format!("status-of-{}", kind.plural);
        let status = format!("{}/status", kind.plural);
        cluster.grant(&user, &["patch"], &kind.group, &[&status]).await;
        let patch = json!({"metadata": wanted, "spec": null});
        let path = format!("{path}/{name}/status");
        let new = cluster.by(&user, Verb::Patch, &path, MERGE, &patch).await;
        let new = new.unwrap_or_else(|rejection| panic!("{path}: {rejection:?}"));
        assert_eq!(new["spec"], old["spec"], "{path}");
        let changes = |field: &&str| new["metadata"][*field] != old["metadata"][*field];
        let fields = ["annotations", "finalizers", "labels", "ownerReferences"];
        let kept: Vec<&str> = fields.into_iter().filter(|field| !changes(field)).collect();
        assert_eq!(kept, kept_metadata(&kind.kind), "{path}");
    }
}

#[tokio::test]
async fn csr_approval_cannot_set_the_certificate_and_csr_status_cannot_approve() {
    let cluster = Cluster::start().await;
    for (user, verb, part) in [("approver", "approve", "approval"), ("signer", "sign", "status")] {
        cluster.grant(user, &[verb], CERTIFICATES, &["signers"]).await;
        let part = format!("certificatesigningrequests/{part}");
        cluster.grant(user, &["update", "patch"], CERTIFICATES, &[&part]).await;
    }
    let request = json!({"metadata": {"name": "r"}, "spec": spec_of("CertificateSigningRequest")});
    let mut request = cluster.post(REQUESTS, &request).await;
    let approved = json!([{"type": "Approved", "status": "True", "reason": "r"}]);
    let status = json!({"certificate": "eA==", "conditions": approved});
    request["status"] = status.clone();
    request["metadata"]["resourceVersion"] = Value::Null;
    let (approval, status_path) = (format!("{REQUESTS}/r/approval"), format!("{REQUESTS}/r/status"));
    let may_not_add = "updates may not add a condition of type \"Approved\"";
    let conditions = json!({"status": {"conditions": approved}});
    let signed = cluster.by("signer", Verb::Patch, &status_path, MERGE, &conditions).await;
    refused(signed, 422, may_not_add);
    let signed = cluster.by("signer", Verb::Put, &status_path, JSON, &request).await;
    refused(signed, 422, may_not_add);
    for (verb, media, body) in [(Verb::Patch, MERGE, &json!({"status": status})), (Verb::Put, JSON, &request)] {
        let new = cluster.by("approver", verb, &approval, media, body).await.expect("approved");
        assert_eq!(new["status"]["certificate"], Value::Null);
        assert_eq!(new["status"]["conditions"][0]["type"], "Approved");
        assert!(new["status"]["conditions"][0]["lastTransitionTime"].is_string());
    }
    let reverted = cluster.by("approver", Verb::Patch, &approval, MERGE, &json!({"status": null})).await;
    refused(reverted, 422, "updates may not remove a condition of type \"Approved\"");
}

/// Returns one request for each way of updating the spec field `field` of the pod `name`, such as a PUT or a patch. Each request is given
/// as its verb, media type and body. `strategic` is the field's value for requests that merge lists by key, and `whole` is its value for
/// those that replace it.
fn variants(name: &str, field: &str, strategic: Value, whole: Value) -> Vec<(Verb, &'static str, Value)> {
    let mut put = pod(name, json!({}));
    put["metadata"]["labels"]["a"] = "new".into();
    put["spec"]["containers"][0]["image"] = "new".into();
    let mut apply = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": {}});
    apply["spec"][field] = strategic.clone();
    put["spec"][field] = whole.clone();
    let labels = json!({"labels": {"a": "new"}});
    vec![
        (Verb::Patch, STRATEGIC, json!({"metadata": labels, "spec": {field: strategic}})),
        (Verb::Patch, MERGE, json!({"metadata": labels, "spec": {field: whole}})),
        (
            Verb::Patch,
            "application/json-patch+json",
            json!([
                {"op": "add", "path": "/metadata/labels/a", "value": "new"},
                {"op": "add", "path": format!("/spec/{field}"), "value": whole},
            ]),
        ),
        (Verb::Patch, APPLY, apply),
        (Verb::Put, JSON, put),
    ]
}

#[tokio::test]
async fn ephemeralcontainers_subresource_changes_only_ephemeral_containers() {
    let cluster = Cluster::start().await;
    cluster.grant("helper", &["patch", "update"], "", &["pods/ephemeralcontainers"]).await;
    let look = json!([{"name": "look", "image": "tools", "targetContainerName": "c"}]);
    for (i, (verb, media, body)) in variants("p", "ephemeralContainers", look.clone(), look).into_iter().enumerate() {
        let name = format!("p{i}");
        let old = cluster.post(PODS, &pod(&name, json!({}))).await;
        let body = body.to_string().replace("\"name\":\"p\"", &format!("\"name\":\"{name}\""));
        let body = serde_json::from_str(&body).expect("JSON");
        let path = format!("{PODS}/{name}/ephemeralcontainers?fieldManager=m");
        let new = cluster.by("helper", verb, &path, media, &body).await.expect(media);
        assert_eq!(new["spec"]["ephemeralContainers"][0]["image"], "tools", "{media}");
        assert_eq!(new["spec"]["containers"], old["spec"]["containers"], "{media}");
        assert_eq!(new["metadata"]["labels"], old["metadata"]["labels"], "{media}");
        assert_eq!((&new["metadata"]["generation"], &old["metadata"]["generation"]), (&json!(2), &json!(1)));
    }
}

#[tokio::test]
async fn ephemeral_container_is_subject_to_pod_security() {
    let cluster = Cluster::start().await;
    let pod_before = pod("p", json!({}));
    cluster.post(PODS, &pod_before).await;
    let label = json!({"metadata": {"labels": {"pod-security.kubernetes.io/enforce": "baseline"}}});
    let namespace = "/api/v1/namespaces/default";
    cluster.ask(Verb::Patch, namespace, MERGE, &label).await.expect("labelled");
    // A read waits for the cache, which admission looks at.
    cluster.get(namespace).await;
    let with = |context: Value| {
        let container = json!({"name": "look", "image": "tools", "securityContext": context});
        json!({"spec": {"ephemeralContainers": [container]}})
    };
    let path = format!("{PODS}/p/ephemeralcontainers");
    let privileged = with(json!({"privileged": true}));
    let outcome = cluster.ask(Verb::Patch, &path, STRATEGIC, &privileged).await;
    refused(outcome, 403, "violates PodSecurity \"baseline:latest\": privileged (container \"look\"");
    let plain = with(json!({}));
    cluster.ask(Verb::Patch, &path, STRATEGIC, &plain).await.expect("allowed");
}

#[tokio::test]
async fn resize_subresource_changes_only_container_resources() {
    let cluster = Cluster::start().await;
    cluster.grant("sizer", &["patch", "update"], "", &["pods/resize"]).await;
    let size = |cpu: &str| json!({"requests": {"cpu": cpu}, "limits": {"cpu": "1"}});
    let strategic = json!([{"name": "c", "resources": {"requests": {"cpu": "200m"}}}]);
    let whole = json!([{"name": "c", "image": "new", "resources": size("200m")}]);
    for (i, (verb, media, body)) in variants("p", "containers", strategic, whole).into_iter().enumerate() {
        let name = format!("p{i}");
        let old = cluster.post(PODS, &pod(&name, size("100m"))).await;
        let body = body.to_string().replace("\"name\":\"p\"", &format!("\"name\":\"{name}\""));
        let mut body: Value = serde_json::from_str(&body).expect("JSON");
        if media == "application/json" {
            // A resize can change volumes too, so a whole pod must keep them.
            body["spec"]["volumes"] = old["spec"]["volumes"].clone();
        }
        let path = format!("{PODS}/{name}/resize?fieldManager=m&force=true");
        let new = cluster.by("sizer", verb, &path, media, &body).await.expect(media);
        let container = |pod: &Value| pod["spec"]["containers"][0].clone();
        assert_eq!(container(&new)["resources"], size("200m"), "{media}");
        assert_eq!(container(&new)["image"], container(&old)["image"], "{media}");
        assert_eq!(new["metadata"]["labels"], old["metadata"]["labels"], "{media}");
        assert_eq!(new["metadata"]["generation"], 2, "{media}");
    }
}

#[tokio::test]
async fn resize_respects_node_capacity_limit_ranges_and_quota() {
    let cluster = Cluster::start().await;
    let node = json!({"metadata": {"name": "n"}, "status": {"capacity": {"cpu": "2", "memory": "2Gi", "pods": "9"}}});
    let node = cluster.post("/api/v1/nodes", &node).await;
    assert_eq!(node["status"]["allocatable"]["cpu"], "2", "a node keeps the status that it is created with");
    let mut bound = pod("p", json!({"requests": {"cpu": "100m"}}));
    bound["spec"]["nodeName"] = "n".into();
    cluster.post(PODS, &bound).await;
    let resize = async |cpu: &str| {
        let resources = json!({"requests": {"cpu": cpu}});
        let patch = json!({"spec": {"containers": [{"name": "c", "resources": resources}]}});
        cluster.ask(Verb::Patch, &format!("{PODS}/p/resize"), STRATEGIC, &patch).await
    };
    refused(
        resize("3").await,
        403,
        "node didn't have enough allocatable resources: cpu, requested: 3000, allocatable: 2000",
    );
    let range = json!({"metadata": {"name": "r"}, "spec": {"limits": [{"type": "Pod", "max": {"cpu": "1"}}]}});
    let ranges = "/api/v1/namespaces/default/limitranges";
    cluster.post(ranges, &range).await;
    refused(resize("1500m").await, 403, "maximum cpu usage per Pod is 1");
    cluster.ask(Verb::Delete, &format!("{ranges}/r"), JSON, &Value::Null).await.expect("deleted");
    let quota = json!({"metadata": {"name": "q"}, "spec": {"hard": {"requests.cpu": "500m"}}});
    cluster.post("/api/v1/namespaces/default/resourcequotas", &quota).await;
    refused(resize("600m").await, 403, "exceeded quota: q");
    resize("400m").await.expect("resized");
}

#[tokio::test]
async fn pod_can_be_bound_through_the_legacy_bindings_route() {
    let cluster = Cluster::start().await;
    cluster.post(PODS, &pod("p", json!({}))).await;
    let binding = |kind: &str| json!({"apiVersion": "v1", "kind": "Binding", "metadata": {"name": "p", "labels": {"b": "c"}}, "target": {"kind": kind, "name": "n"}});
    let path = "/api/v1/namespaces/default/bindings";
    let outcome = cluster.ask(Verb::Post, path, JSON, &binding("Pod")).await;
    refused(outcome, 500, "target.kind: Unsupported value: \"Pod\": supported values: \"<empty>\", \"Node\"");
    cluster.post(path, &binding("Node")).await;
    let pod = cluster.get(&format!("{PODS}/p")).await;
    assert_eq!((&pod["spec"]["nodeName"], &pod["metadata"]["labels"]["b"]), (&json!("n"), &json!("c")));
    refused(cluster.ask(Verb::Post, path, JSON, &binding("Node")).await, 409, "already assigned to node \"n\"");
}

#[tokio::test]
async fn scale_rejects_replicas_that_are_not_a_number() {
    let cluster = Cluster::start().await;
    let path = "/apis/apps/v1/namespaces/default/deployments";
    let deployment = json!({"metadata": {"name": "d"}, "spec": spec_of("Deployment")});
    cluster.post(path, &deployment).await;
    let scale = format!("{path}/d/scale");
    let body = json!({"apiVersion": "autoscaling/v1", "kind": "Scale", "metadata": {"name": "d"}, "spec": {"replicas": "three"}});
    refused(cluster.ask(Verb::Put, &scale, JSON, &body).await, 400, "replicas");
    let patch = json!({"spec": {"replicas": "three"}});
    refused(cluster.ask(Verb::Patch, &scale, MERGE, &patch).await, 422, "replicas");
    let patch = json!({"spec": {"replicas": 3}});
    let scaled = cluster.ask(Verb::Patch, &scale, MERGE, &patch).await.expect("scaled");
    assert_eq!(scaled["spec"]["replicas"], 3);
}

/// Checks which field managers own the replica count after writes to the `scale` subresource. The expected owners are those that
/// kube-apiserver 1.36 gives.
#[tokio::test]
async fn writes_through_the_scale_subresource_update_the_field_managers_of_replicas() {
    let cluster = Cluster::start().await;
    let path = "/apis/apps/v1/namespaces/default/deployments/d";
    let mut object = json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "d"}, "spec": spec_of("Deployment")});
    object["spec"]["replicas"] = 1.into();
    let create = format!("{path}?fieldManager=creator");
    let created = cluster.ask(Verb::Patch, &create, APPLY, &object).await;
    created.expect("created");
    for (media_type, query, replicas, expected) in [
        (MERGE, "a", 1, Some("creator")),
        (MERGE, "a", 2, Some("a")),
        (MERGE, "b", 2, Some("a")),
        (MERGE, "b", 0, Some("")),
        (MERGE, "a", 3, Some("")),
        (APPLY, "c", 4, None),
        (APPLY, "c&force=true", 4, Some("c")),
        (APPLY, "c", 0, Some("c")),
        (APPLY, "c", 1, Some("c")),
        (MERGE, "a", 2, Some("a")),
    ] {
        let scale = json!({"apiVersion": "autoscaling/v1", "kind": "Scale", "metadata": {"name": "d"}, "spec": {"replicas": replicas}});
        let url = format!("{path}/scale?fieldManager={query}");
        let outcome = cluster.ask(Verb::Patch, &url, media_type, &scale).await;
        let Some(expected) = expected else {
            refused(outcome, 409, "before-first-apply");
            continue;
        };
        outcome.expect("scaled");
        let object = cluster.get(path).await;
        let entries = object["metadata"]["managedFields"].as_array();
        let mut owners = Vec::new();
        for entry in entries.expect("entries") {
            if entry["fieldsV1"]["f:spec"]["f:replicas"].is_object() {
                assert_eq!(entry["time"].is_null(), entry["subresource"] == "scale");
                owners.extend(entry["manager"].as_str());
            }
        }
        assert_eq!(owners.join(" "), expected, "{query} {replicas}");
        assert_eq!(object["spec"]["replicas"], replicas);
    }
}

#[tokio::test]
async fn namespace_finalize_subresource_changes_only_the_finalizers() {
    let cluster = Cluster::start().await;
    let path = "/api/v1/namespaces/default/finalize";
    let mut namespace = cluster.get("/api/v1/namespaces/default").await;
    namespace["spec"]["finalizers"] = json!(["nonsense"]);
    namespace["status"]["phase"] = "Terminating".into();
    let outcome = cluster.ask(Verb::Put, path, JSON, &namespace).await;
    refused(outcome, 422, "name is neither a standard finalizer name nor is it fully qualified");
    namespace["spec"]["finalizers"] = json!(["example.com/f"]);
    let changed = cluster.ask(Verb::Put, path, JSON, &namespace).await.expect("changed");
    assert_eq!(
        (&changed["spec"]["finalizers"][0], &changed["status"]["phase"]),
        (&json!("example.com/f"), &json!("Active"))
    );
}
