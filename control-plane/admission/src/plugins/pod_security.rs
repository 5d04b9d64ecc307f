//! PodSecurity: applies the Pod Security Standards that a namespace's labels `pod-security.kubernetes.io/*` select.
//!
//! The mode `enforce` rejects pods that violate its level. The mode `warn` warns the user, also about the pod templates of workloads;
//! unless it is set, it has the level of `enforce`. The mode `audit` annotates the audit log. Without labels the configuration's defaults
//! apply, and without those everything is allowed.
//!
//! Upstream: `staging/src/k8s.io/pod-security-admission/admission`.

mod checks;
mod configuration;
mod policy;

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;

use api_client::ObjectReader;
use api_machinery::{ObjectExt, Status, go_quote};
use dyn_async::dyn_async;
use features::Features;
use serde_json::Value;

use super::forbid;
use crate::interfaces::{Admission, Attributes, Operation};
use crate::recorder::AuditLevel;
use checks::{Violation, violations};
pub(super) use configuration::Configuration;
use policy::{Level, Policy};

/// The maximum number of existing pods that are checked when a namespace's policy becomes stricter.
const EXISTING_PODS_LIMIT: usize = 3000;

/// The kinds that have a pod template: group, resource, and the path of the template.
const TEMPLATES: [(&str, &str, &[&str]); 9] = [
    ("", "replicationcontrollers", &["spec", "template"]),
    ("", "podtemplates", &["template"]),
    ("apps", "deployments", &["spec", "template"]),
    ("apps", "replicasets", &["spec", "template"]),
    ("apps", "statefulsets", &["spec", "template"]),
    ("apps", "daemonsets", &["spec", "template"]),
    ("batch", "jobs", &["spec", "template"]),
    ("batch", "cronjobs", &["spec", "jobTemplate", "spec", "template"]),
    ("", "pods", &[]),
];

/// The pod subresources that Pod Security admission skips, because they cannot change the pod's spec. Every other subresource is checked,
/// including future ones.
const NO_POD: [&str; 8] = ["attach", "binding", "eviction", "exec", "log", "portforward", "proxy", "status"];

pub(super) struct PodSecurity {
    pub(super) reader: Arc<dyn ObjectReader>,
    pub(super) configuration: Configuration,
}

/// Returns a description of the pod's violations of the policy, if it has any.
fn violation(policy: Policy, pod: &Value, features: Features) -> Option<String> {
    let found: Vec<String> = violations(policy, pod, features).iter().map(Violation::to_string).collect();
    (!found.is_empty()).then(|| {
        let policy = go_quote(&policy.to_string());
        format!("PodSecurity {policy}: {}", found.join(", "))
    })
}

impl PodSecurity {
    /// Enforces the namespace's policy on a pod, and adds warnings and audit annotations for both pods and templates.
    fn evaluate(&self, attributes: &Attributes, pod: &Value) -> Result<(), Status> {
        let recorder = &attributes.recorder;
        let Configuration { defaults, exemptions } = &self.configuration;
        if let Some(reason) = exemptions.reason(&attributes.namespace, &attributes.user.name, pod) {
            recorder.annotate(AuditLevel::Metadata, "pod-security.kubernetes.io/exempt", || reason.into());
            return Ok(());
        }
        let namespace = self.reader.get("", "namespaces", "", &attributes.namespace);
        let policies = namespace.map_or(*defaults, |namespace| defaults.in_namespace(&namespace));
        if let Some(found) = violation(policies.audit, pod, attributes.features) {
            let key = "pod-security.kubernetes.io/audit-violations";
            recorder.annotate(AuditLevel::Metadata, key, || format!("would violate {found}"));
        }
        if attributes.resource == "pods" {
            let key = "pod-security.kubernetes.io/enforce-policy";
            recorder.annotate(AuditLevel::Metadata, key, || policies.enforce.to_string());
            if let Some(found) = violation(policies.enforce, pod, attributes.features) {
                return Err(forbid(attributes, format!("violates {found}")));
            }
        }
        if let Some(found) = violation(policies.warn, pod, attributes.features) {
            recorder.warn(format!("would violate {found}"));
        }
        Ok(())
    }

    /// Returns warnings about existing pods that violate the namespace's new policy.
    fn existing(&self, namespace: &Value, old: &Value, features: Features) -> Vec<String> {
        let Configuration { defaults, exemptions } = &self.configuration;
        let [new, old] = [namespace, old].map(|one| defaults.in_namespace(one).enforce);
        if new == old || new.level == Level::Privileged || (new.minor == old.minor && new.level < old.level) {
            return Vec::new();
        }
        if exemptions.reason(namespace.name(), "", &Value::Null).is_some() {
            return vec![format!(
                "namespace {} is exempt from Pod Security, and the policy (enforce={new}) will be ignored",
                go_quote(namespace.name())
            )];
        }
        let mut by_reason: BTreeMap<String, (String, usize)> = BTreeMap::new();
        let mut checked = 0;
        self.reader.visit("", "pods", Some(namespace.name()), &mut |pod| {
            if checked == EXISTING_PODS_LIMIT || exemptions.reason("", "", pod).is_some() {
                return;
            }
            checked += 1;
            let reasons: Vec<String> = violations(new, pod, features).into_iter().map(|v| v.reason).collect();
            if !reasons.is_empty() {
                by_reason.entry(reasons.join(", ")).or_insert_with(|| (pod.name().into(), 0)).1 += 1;
            }
        });
        if by_reason.is_empty() {
            return Vec::new();
        }
        let mut warnings: Vec<String> = by_reason
            .into_iter()
            .map(|(reason, (pod, count))| match count {
                1 => format!("{pod}: {reason}"),
                2 => format!("{pod} (and 1 other pod): {reason}"),
                _ => format!("{pod} (and {} other pods): {reason}", count - 1),
            })
            .collect();
        warnings.sort();
        let (name, policy) = (go_quote(namespace.name()), go_quote(&new.to_string()));
        let head = format!("existing pods in namespace {name} violate the new PodSecurity enforce level {policy}");
        warnings.insert(0, head);
        warnings
    }
}

/// Returns the pod or pod template in the written object. Returns `None` if it has none, or if no field that the Pod Security checks read
/// can have changed.
fn pod_of(attributes: &Attributes) -> Option<&Value> {
    let path = template_of(attributes)?;
    let pod = attributes.object.as_ref()?.field(path)?;
    let old = attributes.old.as_ref().and_then(|old| old.field(path));
    let same = old.is_some_and(|old| match path {
        [] => same_images(pod, old),
        _ => old["spec"] == pod["spec"] && old["metadata"]["annotations"] == pod["metadata"]["annotations"],
    });
    (!same).then_some(pod)
}

/// Returns the field path at which the written object holds a pod or a pod template, or `None` if it holds neither.
fn template_of(attributes: &Attributes) -> Option<&'static [&'static str]> {
    let (_, resource, path) =
        TEMPLATES.iter().find(|(group, resource, _)| attributes.group == *group && attributes.resource == *resource)?;
    let counts = match *resource {
        "pods" => !NO_POD.contains(&attributes.subresource.as_str()),
        _ => attributes.subresource.is_empty(),
    };
    counts.then_some(*path)
}

/// Returns whether the pod still has the same containers with the same images. No other update can make a pod less compliant.
fn same_images(pod: &Value, old: &Value) -> bool {
    let own = ["containers", "initContainers"];
    let before: HashSet<_> = images(old, "ephemeralContainers").collect();
    own.iter().all(|list| images(pod, list).eq(images(old, list)))
        && images(pod, "ephemeralContainers").all(|container| before.contains(&container))
}

/// Returns the name and image of each container in the pod's `list`.
fn images<'p>(pod: &'p Value, list: &str) -> impl Iterator<Item = (&'p str, &'p str)> {
    let containers = pod.list(&["spec", list]).iter();
    containers.map(|container| (container.text(&["name"]), container.text(&["image"])))
}

#[dyn_async]
impl Admission for PodSecurity {
    fn name(&self) -> &'static str {
        "PodSecurity"
    }

    fn handles(&self, attributes: &Attributes) -> bool {
        matches!(attributes.operation, Operation::Create | Operation::Update)
            && (attributes.is("", "namespaces") || template_of(attributes).is_some())
    }

    async fn admit(&self, attributes: &mut Attributes) -> Result<(), Status> {
        if let ("namespaces", Some(namespace)) = (attributes.resource.as_str(), &attributes.object) {
            let old = attributes.old.as_deref().unwrap_or(&Value::Null);
            let warnings = self.existing(namespace, old, attributes.features).into_iter();
            warnings.for_each(|sentence| attributes.recorder.warn(sentence));
        }
        Ok(())
    }

    async fn validate(&self, attributes: &Attributes) -> Result<(), Status> {
        match attributes.resource.as_str() {
            "namespaces" => {
                let Some(namespace) = &attributes.object else {
                    return Ok(());
                };
                let errors = policy::label_errors(namespace);
                let known = attributes.old.as_ref().is_some_and(|old| policy::label_errors(old) == errors);
                if errors.is_empty() || known {
                    return Ok(());
                }
                Err(Status::invalid("", "Namespace", namespace.name(), &errors))
            }
            _ => pod_of(attributes).map_or(Ok(()), |pod| self.evaluate(attributes, pod)),
        }
    }
}

#[cfg(test)]
mod tests {
    use features::KubernetesVersion;
    use serde_json::json;

    use super::*;

    #[test]
    fn user_namespace_relaxes_pod_security_checks_but_windows_does_not() {
        for said in [json!({}), json!({"os": {"name": "windows"}}), json!({"hostUsers": false})] {
            let mut pod = json!({"spec": said});
            pod["spec"]["containers"] = json!([{"name": "c", "securityContext": {"runAsUser": 0}}]);
            let reasons: Vec<String> =
                violations(Policy { level: Level::Restricted, minor: None }, &pod, Features::NEWEST)
                    .into_iter()
                    .map(|violation| violation.reason)
                    .collect();
            let expect = [
                "allowPrivilegeEscalation != false",
                "unrestricted capabilities",
                "runAsNonRoot != true",
                "runAsUser=0",
                "seccompProfile",
            ];
            let expect = expect.into_iter().filter(|reason| said["hostUsers"] != false || !reason.starts_with("runAs"));
            assert_eq!(reasons, Vec::from_iter(expect), "{said}");
        }
    }

    #[test]
    fn pod_security_checks_an_updated_pod_again_when_its_images_change() {
        let pod = |image: &str, debuggers: &[&str]| {
            let named = |name: &&str| json!({"name": name, "image": "tools"});
            let debuggers: Vec<Value> = debuggers.iter().map(named).collect();
            json!({"spec": {"containers": [{"name": "c", "image": image}], "ephemeralContainers": debuggers}})
        };
        let old = pod("a", &["x"]);
        assert!(same_images(&pod("a", &["x"]), &old));
        assert!(!same_images(&pod("b", &["x"]), &old));
        assert!(!same_images(&pod("a", &["x", "y"]), &old));
    }

    #[test]
    fn newer_sysctls_are_allowed_only_if_cluster_and_namespace_policy_versions_are_new_enough() {
        let pod = json!({"spec": {"securityContext": {"sysctls": [{"name": "net.ipv4.tcp_notsent_lowat"}]}}});
        for (version, minor, is_allowed) in [
            (KubernetesVersion::V1_36, None, false),
            (KubernetesVersion::V1_36, Some(37), false),
            (KubernetesVersion::V1_37, Some(36), false),
            (KubernetesVersion::V1_37, None, true),
        ] {
            let features = Features::of(version);
            let found = violations(Policy { level: Level::Baseline, minor }, &pod, features);
            assert_eq!(found.is_empty(), is_allowed, "{version} {minor:?}");
        }
    }
}
