//! Tests of an admission policy from a manifest file: what it guards, how it is reloaded, and that it blocks a downgrade of the cluster's
//! Kubernetes version but never a master's start.

use std::path::Path;

use anyhow::Result;
use serde_json::json;
use tests::{Cluster, IdentityProvider, contains, eventually};

use super::{WAIT_TIMEOUT, shows, start};

/// Returns the manifest of a ValidatingAdmissionPolicy and its binding, which forbid creating a ConfigMap or a policy binding that is
/// called `name`.
fn forbidding(name: &str) -> String {
    let object = |kind: &str, spec| json!({"apiVersion": "admissionregistration.k8s.io/v1", "kind": kind, "metadata": {"name": "names.static.k8s.io"}, "spec": spec});
    let rule = json!({"apiGroups": ["*"], "apiVersions": ["*"], "operations": ["CREATE"],
        "resources": ["configmaps", "validatingadmissionpolicybindings"]});
    let validation =
        json!({"expression": format!("object.metadata.name != '{name}'"), "message": "the name is forbidden"});
    let policy = json!({"matchConstraints": {"resourceRules": [rule]}, "validations": [validation]});
    let binding = json!({"policyName": "names.static.k8s.io", "validationActions": ["Deny"]});
    format!(
        "{}\n---\n{}\n",
        object("ValidatingAdmissionPolicy", policy),
        object("ValidatingAdmissionPolicyBinding", binding)
    )
}

fn start_with_policies(files: &IdentityProvider, directory: &Path) -> Result<Cluster> {
    let configuration = json!({"apiVersion": "apiserver.config.k8s.io/v1", "kind": "ValidatingAdmissionPolicyConfiguration",
        "staticManifestsDir": directory});
    let plugins = json!({"apiVersion": "apiserver.config.k8s.io/v1", "kind": "AdmissionConfiguration",
        "plugins": [{"name": "ValidatingAdmissionPolicy", "configuration": configuration}]});
    // The oldest version that has static policies, so that a lowering would end them.
    start(&[files.flag("admission-control-config-file", plugins)?, "--kubernetes-version=1.37".to_owned()])
}

#[test]
fn master_starts_and_runs_its_controllers_whatever_a_policy_or_a_quota_rejects() -> Result<()> {
    const ROLE: &str = "role extension-apiserver-authentication-reader -n kube-system";
    let files = IdentityProvider::start()?;
    let directory = tempfile::tempdir()?;
    let manifest = directory.path().join("names.yaml");
    let forbidding_namespaces = forbidding("kube-system").replace("validatingadmissionpolicybindings", "namespaces");
    std::fs::write(&manifest, forbidding_namespaces)?;
    let mut cluster = start_with_policies(&files, directory.path())?;
    let kubectl = cluster.kubectl()?;
    kubectl.run("create quota full -n kube-system --hard=configmaps=0,count/roles.rbac.authorization.k8s.io=0")?;
    kubectl.run("delete configmap kubelet-config -n kube-system")?;
    kubectl.run(&format!("delete {ROLE}"))?;
    kubectl.run("delete service kube-dns -n kube-system")?;
    cluster.stop()?;
    let forbidding_services = forbidding("kubeadm-config").replace("validatingadmissionpolicybindings", "services");
    let forbidding_dns = forbidding_services.replace("name != ", "name != 'kube-dns' && object.metadata.name != ");
    std::fs::write(&manifest, forbidding_dns)?;
    cluster.spawn()?;
    cluster.wait_ready()?;

    kubectl.run(&format!("get {ROLE}"))?;
    kubectl.run("create namespace new")?;
    eventually("the controllers run", WAIT_TIMEOUT, || kubectl.run("get serviceaccount default -n new"))?;
    shows(&cluster, "[!]bootstrap-objects")?;
    shows(&cluster, "the name is forbidden")?;
    std::fs::write(&manifest, forbidding("kubeadm-config"))?;
    shows(&cluster, "\"kubelet-config\" is forbidden: exceeded quota: full")?;
    kubectl.run("delete quota full -n kube-system")?;
    shows(&cluster, "[+]bootstrap-objects")?;
    kubectl.run("get configmap kubelet-config -n kube-system").map(drop)
}

#[test]
fn static_admission_policy_also_guards_policy_bindings_and_survives_an_invalid_file_edit() -> Result<()> {
    let (files, directory) = (IdentityProvider::start()?, tempfile::tempdir()?);
    let manifest = directory.path().join("names.yaml");
    std::fs::write(&manifest, forbidding("first"))?;
    let cluster = start_with_policies(&files, directory.path())?;
    let kubectl = cluster.kubectl()?;
    let forbids = |name: &str| {
        let create = format!("create configmap {name} --dry-run=server");
        contains(&kubectl.fail(&create, "")?, "the name is forbidden")
    };
    forbids("first")?;
    for (name, why) in [("first", "the name is forbidden"), ("mine.static.k8s.io", "are reserved for static")] {
        let binding = json!({"apiVersion": "admissionregistration.k8s.io/v1", "kind": "ValidatingAdmissionPolicyBinding",
            "metadata": {"name": name}, "spec": {"policyName": "p", "validationActions": ["Deny"]}});
        let create = "create --validate=false -f -";
        contains(&kubectl.fail(create, &binding.to_string())?, why)?;
    }

    std::fs::write(&manifest, "kind: Pod")?;
    shows(&cluster, "[!]validating-policy-manifests")?;
    forbids("first")?;
    contains(&kubectl.run("get --raw /metrics")?, "plugin=\"ValidatingAdmissionPolicy\",status=\"failure\"")?;
    std::fs::write(&manifest, forbidding("second"))?;
    eventually("the file is reloaded", WAIT_TIMEOUT, || forbids("second"))?;
    kubectl.run("create configmap first")?;

    let lower = json!({"version": "1.36", "dryRun": true}).to_string();
    let request = "create --raw /xebec/kubernetes-version -f -";
    eventually("the lowering is refused", WAIT_TIMEOUT, || {
        contains(&kubectl.fail(request, &lower)?, "staticManifestsDir")
    })
}
