//! The objects of the training load. Most functions return the path at which an object is applied, and the object.

use serde_json::{Value, json};

use crate::load::objects::{hash, new_time};

pub const PIPELINE_VERSION: &str = "ci.example.com/v1";
pub const PIPELINES: &str = "/apis/ci.example.com/v1/pipelines";
pub const OLDER_PIPELINES: &str = "/apis/ci.example.com/v1beta1/pipelines";
const RBAC: &str = "rbac.authorization.k8s.io/v1";
const ADMISSION: &str = "admissionregistration.k8s.io/v1";

/// Returns the path of a collection in a namespace, or outside of all namespaces if that is empty.
pub fn collection(namespace: &str, api_version: &str, plural: &str) -> String {
    let root = if api_version == "v1" { "api" } else { "apis" };
    let scope = if namespace.is_empty() { String::new() } else { format!("namespaces/{namespace}/") };
    format!("/{root}/{api_version}/{scope}{plural}")
}

fn object(namespace: &str, [api_version, kind, plural]: [&str; 3], name: &str, mut content: Value) -> (String, Value) {
    content["apiVersion"] = api_version.into();
    content["kind"] = kind.into();
    content["metadata"]["name"] = name.into();
    content["metadata"]["labels"]["app.kubernetes.io/part-of"] = "ci".into();
    (format!("{}/{name}", collection(namespace, api_version, plural)), content)
}

/// Returns what the platform has before its first tenant: a CRD, and an admission policy.
pub fn platform() -> [(String, Value); 3] {
    let rule = json!({"apiGroups": ["apps"], "apiVersions": ["v1"], "operations": ["CREATE", "UPDATE"], "resources": ["deployments"]});
    let policy = json!({"spec": {
        "matchConstraints": {"resourceRules": [rule]},
        "validations": [{"expression": "object.spec.template.spec.containers.all(c, c.image.startsWith('images.example.com/'))"}],
    }});
    let binding = json!({"spec": {"policyName": "images", "validationActions": ["Deny"]}});
    let crd = ["apiextensions.k8s.io/v1", "CustomResourceDefinition", "customresourcedefinitions"];
    [
        object("", crd, "pipelines.ci.example.com", pipeline_definition()),
        object("", [ADMISSION, "ValidatingAdmissionPolicy", "validatingadmissionpolicies"], "images", policy),
        object(
            "",
            [ADMISSION, "ValidatingAdmissionPolicyBinding", "validatingadmissionpolicybindings"],
            "images",
            binding,
        ),
    ]
}

fn pipeline_definition() -> Value {
    let by_name = |properties: Value| {
        json!({
            "type": "array", "maxItems": 200, "x-kubernetes-list-type": "map", "x-kubernetes-list-map-keys": ["name"],
            "items": {"type": "object", "required": ["name"], "properties": properties},
        })
    };
    let name = json!({"type": "string", "maxLength": 63, "pattern": "^[a-z][-a-z0-9]*$"});
    let spec = json!({
        "type": "object", "x-kubernetes-validations": [{"rule": "self.stages.all(stage, stage.retries < 10)"}],
        "properties": {"commit": {"type": "string"}, "stages": by_name(json!({
            "name": name, "retries": {"type": "integer", "minimum": 0, "default": 2},
            "script": {"type": "array", "items": {"type": "string"}},
            "variables": {"type": "object", "additionalProperties": {"type": "string"}},
        }))},
    });
    let time = json!({"type": "string", "format": "date-time"});
    let status = json!({"type": "object", "properties": {"seenAt": time, "stages": by_name(json!({
        "name": name, "phase": {"type": "string", "enum": ["Running", "Passed"]}, "startedAt": time, "cached": {"type": "boolean"},
    }))}});
    let version = |name: &str| {
        json!({
            "name": name, "served": true, "storage": name == "v1", "subresources": {"status": {}},
            "additionalPrinterColumns": [{"name": "Commit", "type": "string", "jsonPath": ".spec.commit"}],
            "schema": {"openAPIV3Schema": {"type": "object", "properties": {"spec": spec, "status": status}}},
        })
    };
    json!({"spec": {
        "group": "ci.example.com", "scope": "Namespaced", "names": {"kind": "Pipeline", "plural": "pipelines"},
        "versions": [version("v1"), version("v1beta1")],
    }})
}

/// Returns a tenant's namespace, its limits, and the account `deployer` with its permissions.
pub fn home(name: &str) -> [(String, Value); 6] {
    let labels = json!({"pod-security.kubernetes.io/enforce": "baseline"});
    let limits = json!({"spec": {"limits": [{"type": "Container", "default": {"memory": "128Mi"}}]}});
    let rule = json!({"apiGroups": ["", "apps", "batch", "ci.example.com"], "resources": ["*"], "verbs": ["*"]});
    let binding = json!({
        "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "Role", "name": "deployer"},
        "subjects": [{"kind": "ServiceAccount", "name": "deployer", "namespace": name}],
    });
    [
        object("", ["v1", "Namespace", "namespaces"], name, json!({"metadata": {"labels": labels}})),
        object(
            name,
            ["v1", "ResourceQuota", "resourcequotas"],
            "tenant",
            json!({"spec": {"hard": {"services": "10"}}}),
        ),
        object(name, ["v1", "LimitRange", "limitranges"], "tenant", limits),
        object(name, ["v1", "ServiceAccount", "serviceaccounts"], "deployer", json!({})),
        object(name, [RBAC, "Role", "roles"], "deployer", json!({"rules": [rule]})),
        object(name, [RBAC, "RoleBinding", "rolebindings"], "deployer", binding),
    ]
}

fn template(app: &str, version: usize) -> Value {
    let secret = json!({"name": "PASSWORD", "valueFrom": {"secretKeyRef": {"name": "web", "key": "password"}}});
    let container = json!({
        "name": "c", "image": format!("images.example.com/{app}:{version}"), "args": ["--listen=:8443", "--log-format=json"],
        "env": [secret, {"name": "COMMIT", "value": hash(version, 1)}], "ports": [{"name": "https", "containerPort": 8443}],
        "startupProbe": {"tcpSocket": {"port": "https"}}, "resources": {"requests": {"cpu": "25m"}},
        "volumeMounts": [{"name": "settings", "mountPath": "/etc/app", "readOnly": true}],
    });
    let spread = json!({
        "maxSkew": 1, "topologyKey": "kubernetes.io/hostname", "whenUnsatisfiable": "ScheduleAnyway",
        "labelSelector": {"matchLabels": {"app": app}},
    });
    json!({"metadata": {"labels": {"app": app}}, "spec": {
        "containers": [container], "topologySpreadConstraints": [spread], "serviceAccountName": "deployer",
        "volumes": [{"name": "settings", "configMap": {"name": "web"}}],
    }})
}

/// Returns the objects of one version of a tenant's application. The name of its StatefulSet is that of the namespace, because the
/// simulated nodes know pods by their names alone.
pub fn application(namespace: &str, replicas: usize, version: usize) -> [(String, Value); 5] {
    let workload = |app: &str, replicas: usize| json!({"spec": {"replicas": replicas, "selector": {"matchLabels": {"app": app}}, "template": template(app, version)}});
    let settings = json!({"data": {"app.yaml": format!("commit: \"{}\"\n", hash(version, 1)).repeat(10 * replicas)}});
    let service = json!({"spec": {"selector": {"app": "web"}, "ports": [{"port": 443, "targetPort": "https"}]}});
    [
        object(namespace, ["v1", "Secret", "secrets"], "web", json!({"data": {"password": hash(version, 2)}})),
        object(namespace, ["v1", "ConfigMap", "configmaps"], "web", settings),
        object(namespace, ["v1", "Service", "services"], "web", service),
        object(namespace, ["apps/v1", "Deployment", "deployments"], "web", workload("web", replicas)),
        object(namespace, ["apps/v1", "StatefulSet", "statefulsets"], namespace, workload(namespace, 1)),
    ]
}

pub fn job(namespace: &str) -> (String, Value) {
    let mut template = template("tests", 0);
    template["spec"]["restartPolicy"] = "Never".into();
    object(namespace, ["batch/v1", "Job", "jobs"], "tests", json!({"spec": {"template": template}}))
}

/// Returns a Secret with a build's result, of which one in ten is large.
pub fn artifact(number: usize) -> Value {
    let parts = if number.is_multiple_of(10) { 5000 } else { 50 };
    let content: String = (0..parts).map(|part| hash(number, part)).collect();
    json!({"metadata": {"generateName": "artifact-"}, "data": {"archive": content}})
}

pub fn pipeline(namespace: &str, stages: usize, version: usize) -> (String, Value) {
    let stage = |at| json!({"name": format!("stage-{at}"), "script": ["make", "make check"], "variables": {"KEY": hash(at, 3)}});
    let spec = json!({"commit": hash(version, 1), "stages": (0..stages).map(stage).collect::<Value>()});
    object(namespace, [PIPELINE_VERSION, "Pipeline", "pipelines"], &format!("of-{stages}"), json!({"spec": spec}))
}

pub fn pipeline_status(stages: usize, phase: &str) -> Value {
    let now = new_time();
    let stage = |at: usize| json!({"name": format!("stage-{at}"), "phase": phase, "startedAt": now, "cached": at > 3});
    json!({"seenAt": now, "stages": (0..stages).map(stage).collect::<Value>()})
}
