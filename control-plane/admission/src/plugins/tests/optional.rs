//! Tests of the admission plugins that are off by default, and of the configuration of Pod Security.

use features::Features;

use super::*;
use crate::plugins::options::{OFF_BY_DEFAULT, ON_BY_DEFAULT};

/// Creates a test cluster in which `plugin` is the only admission plugin. Its `configuration`, if any, is written to a separate file that
/// the AdmissionConfiguration refers to.
fn only(plugin: &str, configuration: Option<Value>) -> Cluster {
    let folder = tempfile::tempdir().unwrap();
    let file = configuration.map(|configuration| {
        let plugins = json!([{"name": plugin, "path": "plugin.yaml"}]);
        let all =
            json!({"apiVersion": "apiserver.config.k8s.io/v1", "kind": "AdmissionConfiguration", "plugins": plugins});
        std::fs::write(folder.path().join("plugin.yaml"), configuration.to_string()).unwrap();
        std::fs::write(folder.path().join("all.yaml"), all.to_string()).unwrap();
        folder.path().join("all.yaml")
    });
    let mut cluster = Cluster::new();
    let options = AdmissionOptions::load(&[plugin.into()], &[], file.as_deref(), Features::NEWEST).unwrap();
    cluster.plugins = admission_plugins(&AdmissionContext { options, ..admission_context(&cluster.objects) });
    cluster.plugins.retain(|one| one.name() == plugin);
    cluster
}

impl Cluster {
    /// Runs a write through admission, and asserts that the outcome contains `expect`. The outcome is the admitted object's spec, or the
    /// rejection message.
    async fn gives(&self, resource: &str, new: Value, old: Option<Value>, expect: &str) {
        let outcome = self.write(resource, new, old).await;
        let found = outcome.map_or_else(|error| error, |(object, _)| format!("admitted {}", object["spec"]));
        assert!(found.contains(expect), "expected {expect} in {found}");
    }

    fn set_namespace(&self, field: &str, values: Value) {
        self.objects.put("", "namespaces", json!({"metadata": {"name": "a", field: values}}));
    }
}

#[test]
fn every_admission_plugin_is_listed_as_on_by_default_or_off_by_default_or_always_on() {
    let context = admission_context(&Arc::default());
    let mut names = PLUGINS.map(|row| row(&context).name()).to_vec();
    let own =
        ["CertificateRequester", "PodCertificateSigning", "RBACEscalation", "ParamPermissions", "DevicePermissions"];
    let mut known = [&ON_BY_DEFAULT[..], &OFF_BY_DEFAULT, &own].concat();
    names.sort_unstable();
    known.sort_unstable();
    assert_eq!(names, known);
}

#[tokio::test]
async fn each_optional_admission_plugin_that_needs_no_configuration_enforces_its_rule() {
    let image = |image: &str| pod(json!({"initContainers": [{"image": image, "imagePullPolicy": "Never"}]}));
    let ips = |ips: Value| json!({"spec": {"externalIPs": ips}});
    let apart = |key: &str| {
        pod(
            json!({"affinity": {"podAntiAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [{"topologyKey": key}]}}}),
        )
    };
    let gpu = pod(json!({"containers": [{"resources": {"requests": {"cpu": "1", "example.org/gpu": "1"}}}]}));
    let owned = |blocks: bool| json!({"metadata": {"ownerReferences": [{"uid": "1", "blockOwnerDeletion": blocks}]}});
    #[rustfmt::skip]
    let cases = [
        ("AlwaysPullImages", "pods", image("a"), None, r#""a","imagePullPolicy":"Always""#),
        ("AlwaysPullImages", "pods", image("a"), Some(image("a")), r#""a","imagePullPolicy":"Never""#),
        ("AlwaysPullImages", "pods", image("b"), Some(image("a")), r#""b","imagePullPolicy":"Always""#),
        ("AlwaysPullImages", "pods", pod(json!({"volumes": [{"image": {}}]})), None, r#"{"pullPolicy":"Always"}"#),
        ("DenyServiceExternalIPs", "services", ips(json!(["a"])), None, "is denied"),
        ("DenyServiceExternalIPs", "services", ips(json!(["a"])), Some(ips(json!(["a", "b"]))), "admitted"),
        ("LimitPodHardAntiAffinityTopology", "pods", apart("zone"), None, "has TopologyKey zone"),
        ("LimitPodHardAntiAffinityTopology", "pods", apart("kubernetes.io/hostname"), None, "admitted"),
        ("ExtendedResourceToleration", "pods", gpu, None, r#"[{"key":"example.org/gpu","operator":"Exists","effect":"NoSchedule"}]"#),
        ("OwnerReferencesPermissionEnforcement", "secrets", owned(false), None, "admitted"),
        ("OwnerReferencesPermissionEnforcement", "secrets", owned(false), Some(json!({})), "you can't delete"),
        ("OwnerReferencesPermissionEnforcement", "secrets", owned(true), None, "cannot set blockOwnerDeletion"),
        ("OwnerReferencesPermissionEnforcement", "secrets", owned(true), Some(owned(true)), "admitted"),
    ];
    for (plugin, resource, new, old, expect) in cases {
        only(plugin, None).gives(resource, new, old, expect).await;
    }
}

#[tokio::test]
async fn namespace_restricts_the_node_selectors_and_tolerations_of_its_pods() {
    let selectors =
        json!({"podNodeSelectorPluginConfig": {"clusterDefaultNodeSelector": "pool=a", "a": "pool=a, disk=ssd"}});
    let cluster = only("PodNodeSelector", Some(selectors));
    for (selector, expect) in [
        (json!({"disk": "ssd"}), r#"{"disk":"ssd","pool":"a"}"#),
        (json!({"pool": "b"}), "conflicts with its namespace"),
        (json!({"disk": "hdd"}), "whitelist"),
    ] {
        cluster.gives("pods", pod(json!({"nodeSelector": selector})), None, expect).await;
    }
    cluster.set_namespace("annotations", json!({"scheduler.alpha.kubernetes.io/node-selector": "disk=ssd"}));
    cluster.gives("pods", pod(json!({})), None, r#"{"disk":"ssd"}"#).await;

    let (cluster, list) = (only("PodTolerationRestriction", None), r#"[{"key":"team","operator":"Exists"}]"#);
    let annotations = json!({"scheduler.alpha.kubernetes.io/defaultTolerations": list, "scheduler.alpha.kubernetes.io/tolerationsWhitelist": list});
    cluster.set_namespace("annotations", annotations);
    for (own, expect) in
        [(json!({"key": "team", "value": "a"}), list), (json!({"operator": "Exists"}), "namespace whitelist")]
    {
        cluster.gives("pods", pod(json!({"tolerations": [own]})), None, expect).await;
    }
}

#[tokio::test]
async fn pod_security_applies_configured_defaults_policy_versions_and_exemptions() {
    let configuration = json!({
        "apiVersion": "pod-security.admission.config.k8s.io/v1", "kind": "PodSecurityConfiguration",
        "defaults": {"enforce": "baseline", "enforce-version": "v1.28"}, "exemptions": {"runtimeClasses": ["kata"], "usernames": ["joe"]},
    });
    let mut cluster = only("PodSecurity", Some(configuration));
    let sysctl = pod(json!({"securityContext": {"sysctls": [{"name": "net.ipv4.tcp_fin_timeout"}]}}));
    cluster.gives("pods", sysctl.clone(), None, "\"baseline:v1.28\": forbidden sysctls").await;
    cluster.gives("pods", pod(json!({"hostPID": true, "runtimeClassName": "kata"})), None, "admitted").await;
    let non_root = pod(json!({"securityContext": {"runAsNonRoot": true}}));
    for (level, version, pod, expect) in [
        ("baseline", "v1.29", &sysctl, "admitted"),
        ("restricted", "v1.7", &non_root, "admitted"),
        ("restricted", "v1.8", &non_root, "allowPrivilegeEscalation"),
        ("restricted", "v1.99", &non_root, "unrestricted capabilities"),
    ] {
        let labels =
            json!({"pod-security.kubernetes.io/enforce": level, "pod-security.kubernetes.io/enforce-version": version});
        cluster.set_namespace("labels", labels);
        cluster.gives("pods", pod.clone(), None, expect).await;
    }
    cluster.user.name = "joe".into();
    cluster.gives("pods", non_root, None, "admitted").await;
}
