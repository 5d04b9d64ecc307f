//! Defaults of pod specs and pod templates, as upstream sets them in `core/v1`.
//!
//! Upstream: `pkg/apis/core/v1/defaults.go`.

use api_machinery::{ObjectExt, ObjectMutExt, Quantity};
use component_helpers::resource::{Field, Options, aggregate_containers, is_pod_level, quantities};
use features::{Features, Gate};
use serde_json::{Map, Value, json};

use super::image_name::is_latest;
use super::resources::is_huge_pages;
use super::values::{each, fill, fill_entries, fill_number, fill_text, get_mut, map_in, set};
use super::{http_protocol, volume_defaults};

const CONTAINER_LISTS: [&str; 3] = ["containers", "initContainers", "ephemeralContainers"];
const OLD_ANNOTATIONS: [&str; 4] = [
    "pod.alpha.kubernetes.io/init-containers",
    "pod.beta.kubernetes.io/init-containers",
    "pod.alpha.kubernetes.io/init-container-statuses",
    "pod.beta.kubernetes.io/init-container-statuses",
];

/// Applies the defaults to the pod template at `path`, such as `spec.template`.
pub(super) fn template(object: &mut Value, path: &[&str]) {
    if let Some(template) = get_mut(object, path) {
        drop_old_annotations(template);
        if let Some(spec) = map_in(template, "spec") {
            pod_spec(spec);
        }
    }
}

/// Applies the spec defaults that pods and templates share.
pub(super) fn pod_spec(spec: &mut Value) {
    fill_text(spec, "restartPolicy", "Always");
    fill(spec, "terminationGracePeriodSeconds", 30);
    fill_text(spec, "dnsPolicy", "ClusterFirst");
    // It asks for what every pod gets. Validation rejects the other value.
    if spec.text(&["podNetwork"]) == "Default" {
        spec.remove_field(&["podNetwork"]);
    }
    mirror_service_account(spec);
    fill(spec, "securityContext", Map::new());
    fill_text(spec, "schedulerName", "default-scheduler");
    for list in CONTAINER_LISTS {
        each(spec, list).for_each(container);
    }
    each(spec, "volumes").for_each(volume_defaults::volume);
}

/// Applies the defaults of a pod, which are more than those of a template.
pub(super) fn pod(pod: &mut Value, features: Features) {
    drop_old_annotations(pod);
    let Some(spec) = map_in(pod, "spec") else {
        return;
    };
    pod_spec(spec);
    if spec.number(&["terminationGracePeriodSeconds"]).is_some_and(|seconds| seconds < 0) {
        set(spec, "terminationGracePeriodSeconds", 1);
    }
    let host_network = spec.flag(&["hostNetwork"]);
    for list in ["containers", "initContainers"] {
        for container in each(spec, list) {
            if let Some(resources) = container.get_mut("resources") {
                fill_entries(resources, "limits", "requests");
            }
            if host_network {
                host_ports(container);
            }
        }
    }
    fill(spec, "enableServiceLinks", true);
    if features.enabled(Gate::H2CContainerProbe) {
        http_protocol::fill_default(spec);
    }
    whole_pod(pod, Moment::Decoding, features);
}

/// Removes the obsolete annotations in which init containers used to be declared, so that readers of a pod do not see its init containers
/// twice.
fn drop_old_annotations(holder: &mut Value) {
    let annotations = get_mut(holder, &["metadata", "annotations"]);
    let Some(annotations) = annotations.and_then(Value::as_object_mut) else {
        return;
    };
    let count = annotations.len();
    annotations.retain(|key, _| !OLD_ANNOTATIONS.contains(&key.as_str()));
    if annotations.is_empty() && count > 0 {
        holder.remove_field(&["metadata", "annotations"]);
    }
}

/// The stage of a request at which defaults are applied to pod-level resources.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Moment {
    Decoding,
    /// Pod-level resources get their defaults when the pod is created, after admission, because admission may add containers. This is used
    /// if the feature gate `PodLevelResourcesFixDefaulting` is on.
    Creation,
}

/// Sets the defaults of the pod-level resources of a new or resized pod. Call it once the pod's containers no longer change. It does
/// nothing if the gate `PodLevelResourcesFixDefaulting` is off, because the defaults were then set when the pod was decoded.
pub fn default_pod_level_resources(pod: &mut Value, features: Features) {
    whole_pod(pod, Moment::Creation, features);
}

/// Applies the defaults of a pod's `spec.resources`. Missing requests are derived from the containers' requests and the pod's limits, and
/// missing limits from the containers' limits. With the feature gate `PodLevelResourcesFixDefaulting` this happens when the pod is created,
/// and without it when the pod is decoded. At any other `moment` the function does nothing.
fn whole_pod(pod: &mut Value, moment: Moment, features: Features) {
    let of = |pod: &'_ Value, list: &str| quantities(pod.field(&["spec", "resources", list]));
    let mut requests = of(pod, "requests");
    let mut limits = of(pod, "limits");
    if requests.is_empty() && limits.is_empty() {
        return;
    }
    let is_creation = moment == Moment::Creation;
    if is_creation != features.enabled(Gate::PodLevelResourcesFixDefaulting) {
        return;
    }
    let container_limits = || aggregate_containers(pod, Field::Limits, Options::default());
    for (name, amount) in container_limits() {
        if is_huge_pages(&name) && !requests.contains_key(&name) {
            limits.entry(name).or_insert(amount);
        }
    }
    if is_creation || !limits.is_empty() {
        let shared = aggregate_containers(pod, Field::Requests, Options::default()).into_iter();
        let shared = shared.filter(|(name, _)| is_pod_level(name) && !is_huge_pages(name));
        let own = limits.clone().into_iter();
        for (name, amount) in shared.chain(own.filter(|(name, _)| is_pod_level(name))) {
            requests.entry(name).or_insert(amount);
        }
    }
    for (name, sum) in container_limits() {
        let lists = ["containers", "initContainers"].map(|list| pod.list(&["spec", list]));
        let has_limit = |container: &Value| container.field(&["resources", "limits", &name]).is_some();
        if let Some(request) = requests.get(&name)
            && is_creation
            && is_pod_level(&name)
            && lists.into_iter().flatten().all(has_limit)
        {
            limits.entry(name).or_insert(sum.max(*request));
        }
    }
    for (list, amounts) in [("requests", requests), ("limits", limits)] {
        for (name, amount) in amounts {
            let path = ["spec", "resources", list, &name];
            if pod.field(&path).is_none() {
                pod.set(&path, amount.to_string());
            }
        }
    }
}

/// Keeps `serviceAccountName` and its old alias `serviceAccount` equal, because clients read either.
pub(super) fn mirror_service_account(spec: &mut Value) {
    let name = |field: &str| spec.get(field).and_then(Value::as_str).filter(|name| !name.is_empty());
    if let Some(account) = name("serviceAccountName").or_else(|| name("serviceAccount")).map(str::to_owned) {
        set(spec, "serviceAccountName", account.as_str());
        set(spec, "serviceAccount", account.as_str());
    }
}

fn host_ports(container: &mut Value) {
    for port in each(container, "ports") {
        if let Some(number) = port.get("containerPort").and_then(Value::as_i64) {
            fill_number(port, "hostPort", number);
        }
    }
}

fn container(container: &mut Value) {
    let image = container.get("image").and_then(Value::as_str).unwrap_or_default();
    let policy = pull_policy(image);
    fill_text(container, "imagePullPolicy", policy);
    fill_text(container, "terminationMessagePath", "/dev/termination-log");
    fill_text(container, "terminationMessagePolicy", "File");
    fill(container, "resources", Map::new());
    for list in ["limits", "requests"] {
        whole_thousandths(get_mut(container, &["resources", list]));
    }
    each(container, "ports").for_each(|port| fill_text(port, "protocol", "TCP"));
    for variable in each(container, "env") {
        if let Some(reference) = get_mut(variable, &["valueFrom", "fieldRef"]) {
            fill_text(reference, "apiVersion", "v1");
        }
        if let Some(reference) = get_mut(variable, &["valueFrom", "resourceFieldRef"]) {
            fill(reference, "divisor", "0");
        }
    }
    for name in ["livenessProbe", "readinessProbe", "startupProbe"] {
        if let Some(probe) = get_mut(container, &[name]) {
            fill_number(probe, "timeoutSeconds", 1);
            fill_number(probe, "periodSeconds", 10);
            fill_number(probe, "successThreshold", 1);
            fill_number(probe, "failureThreshold", 3);
            handler(probe);
        }
    }
    for name in ["postStart", "preStop"] {
        if let Some(hook) = get_mut(container, &["lifecycle", name]) {
            handler(hook);
        }
    }
}

/// Rounds resource quantities up to whole thousandths.
fn whole_thousandths(amounts: Option<&mut Value>) {
    let amounts = amounts.and_then(Value::as_object_mut);
    for (_, value) in amounts.into_iter().flatten() {
        // Most texts show that they are whole.
        let text = value.as_str().filter(|text| text.contains(['n', 'u', 'e', '.']));
        if let Some(Ok(amount)) = text.map(Quantity::parse) {
            let rounded = Quantity::from_milli(amount.milli_value(), amount.format());
            if rounded != amount && amount.sign() > 0 {
                *value = rounded.to_string().into();
            }
        }
    }
}

fn handler(handler: &mut Value) {
    if let Some(get) = get_mut(handler, &["httpGet"]) {
        fill_text(get, "path", "/");
        fill_text(get, "scheme", "HTTP");
    }
    if let Some(grpc) = get_mut(handler, &["grpc"]) {
        fill(grpc, "service", json!(""));
    }
}

/// Returns the default pull policy of an image: `Always` for `latest`, and `IfNotPresent` otherwise.
pub(super) fn pull_policy(image: &str) -> &'static str {
    if is_latest(image) { "Always" } else { "IfNotPresent" }
}

#[cfg(test)]
mod tests {

    use features::KubernetesVersion;

    use super::*;

    #[test]
    fn resource_quantities_are_rounded_up_to_thousandths() {
        for (given, expect) in [("100u", "1m"), ("1500u", "2m"), ("1.5", "1.5"), ("1e3", "1e3"), ("1Gi", "1Gi")] {
            let mut amounts = json!({"cpu": given});
            whole_thousandths(Some(&mut amounts));
            assert_eq!(amounts["cpu"], expect, "{given}");
        }
    }

    #[test]
    fn pod_level_requests_are_defaulted_from_containers_and_limits() {
        let mut object = json!({"spec": {"resources": {"limits": {"cpu": "2", "memory": "1Gi"}},
            "containers": [{"name": "c", "resources": {"requests": {"cpu": "500m"}}}]}});
        whole_pod(&mut object, Moment::Decoding, Features::of(KubernetesVersion::V1_36));
        let expect = json!({"limits": {"cpu": "2", "memory": "1Gi"}, "requests": {"cpu": "500m", "memory": "1Gi"}});
        assert_eq!(object["spec"]["resources"], expect);
    }

    #[test]
    fn pod_defaults_are_applied() {
        let mut object = json!({"spec": {"hostNetwork": true, "serviceAccountName": "a", "containers": [{
            "name": "c", "image": "i:1", "ports": [{"containerPort": 80}],
            "resources": {"limits": {"cpu": "1", "memory": "1Gi"}, "requests": {"cpu": "500m"}},
            "env": [{"name": "E", "valueFrom": {"fieldRef": {"fieldPath": "metadata.name"}}}],
            "livenessProbe": {"httpGet": {"port": 80}, "periodSeconds": 3}}]}});
        pod(&mut object, Features::NEWEST);
        assert_eq!(
            object["spec"],
            json!({
                "hostNetwork": true, "serviceAccountName": "a", "serviceAccount": "a", "restartPolicy": "Always",
                "terminationGracePeriodSeconds": 30, "dnsPolicy": "ClusterFirst", "securityContext": {},
                "schedulerName": "default-scheduler", "enableServiceLinks": true,
                "containers": [{
                    "name": "c", "image": "i:1", "imagePullPolicy": "IfNotPresent",
                    "terminationMessagePath": "/dev/termination-log", "terminationMessagePolicy": "File",
                    "ports": [{"containerPort": 80, "hostPort": 80, "protocol": "TCP"}],
                    "resources": {"limits": {"cpu": "1", "memory": "1Gi"}, "requests": {"cpu": "500m", "memory": "1Gi"}},
                    "env": [{"name": "E", "valueFrom": {"fieldRef": {"apiVersion": "v1", "fieldPath": "metadata.name"}}}],
                    "livenessProbe": {"httpGet": {"port": 80, "path": "/", "scheme": "HTTP", "protocol": "HTTP1"}, "periodSeconds": 3,
                        "timeoutSeconds": 1, "successThreshold": 1, "failureThreshold": 3}}]})
        );
    }

    #[test]
    fn pod_level_resources_are_defaulted_at_creation_not_decoding_if_the_gate_is_on() {
        let features = Features::NEWEST.with(Gate::PodLevelResourcesFixDefaulting, true);
        let container = |limits: Value| json!({"name": "c", "resources": {"limits": limits}});
        let stated = json!({"requests": {"cpu": "3"}});
        let containers = [json!({"cpu": "1", "memory": "1Gi"}), json!({"cpu": "1"})].map(container);
        let mut object = json!({"spec": {"resources": stated, "containers": containers}});
        pod(&mut object, features);
        assert_eq!(object["spec"]["resources"], stated);
        default_pod_level_resources(&mut object, features);
        let expect = json!({"requests": {"cpu": "3", "memory": "1Gi"}, "limits": {"cpu": "3"}});
        assert_eq!(object["spec"]["resources"], expect);
    }
}
