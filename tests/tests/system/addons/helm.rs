//! Tests HelmCharts with the real `helm` binary: values, repositories, adoption of existing releases, permissions, interrupted runs, and
//! data that must not be deleted.

mod release;

use std::fs;
use std::path::PathBuf;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use serde_json::{Value, json};
use tests::{Cluster, Kubectl, Process, contains, eventually, free_port, from_conda, run, xebec};

use super::{WAIT_TIMEOUT, folder, prints};

/// The template of the test chart. Its hook pod never finishes in a cluster without a node.
const TEMPLATE: &str = r#"
apiVersion: v1
kind: ConfigMap
metadata: {name: "{{ .Release.Name }}"}
data: {shown: "{{ .Release.Revision }}:{{ .Values.a }}:{{ .Values.b }}:{{ .Values.c }}"}
{{ if .Values.fail }}{{ fail .Values.fail }}{{ end }}
{{ range .Values.claims }}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: "{{ . }}"{{ if eq . "unmarked" }}, annotations: {helm.sh/resource-policy: keep} {{ end }} }
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi} } }
{{ end }}
{{ if .Values.elsewhere }}
---
{apiVersion: v1, kind: ConfigMap, metadata: {name: dashboard, namespace: "{{ .Values.elsewhere }}"} }
---
{apiVersion: v1, kind: ConfigMap, metadata: {name: installed, annotations: {helm.sh/hook: post-install} }, data: {shown: "yes"} }
{{ end }}
{{ if .Values.extra }}
---
{{ toYaml .Values.extra }}
{{ end }}
{{ with .Values.text }}
---
{{ . }}
{{ end }}
{{ if .Values.hook }}
---
apiVersion: v1
kind: Pod
metadata: {name: hook, annotations: {helm.sh/hook: "pre-install,pre-upgrade"} }
spec: {containers: [{name: main, image: none}]}
{{ end }}
"#;
const STATIC: &str = "https://%{KUBERNETES_API}%/static/app-1.0.0.tgz";

struct Setup {
    cluster: Cluster,
    kubectl: Kubectl,
    programs: PathBuf,
}

impl Setup {
    /// Starts a cluster whose directory `server/static` holds a Helm repository with the test chart `app`. Returns `None` if Helm is not
    /// installed.
    fn new() -> Result<Option<Self>> {
        let Some(programs) = from_conda() else {
            tests::skip::because("helm is not installed");
            return Ok(None);
        };
        let programs = programs.join("bin");
        let cluster = Cluster::control_plane_with_programs(std::slice::from_ref(&programs))?;
        let setup = Self { kubectl: cluster.kubectl()?, cluster, programs };
        let chart = setup.cluster.data_dir().join("server/static/app");
        fs::create_dir_all(chart.join("templates"))?;
        fs::write(chart.join("Chart.yaml"), "{apiVersion: v2, name: app, version: 1.0.0}")?;
        fs::write(chart.join("templates/all.yaml"), TEMPLATE)?;
        setup.sh("helm package app && helm repo index .")?;
        prints(&setup.kubectl, "get helmcharts,helmchartconfigs -A -o name", "")?;
        Ok(Some(setup))
    }

    fn shell(&self, line: &str) -> Command {
        let mut shell = Command::new("sh");
        shell.args(["-c", &format!("PATH=$0:$PATH; {line}")]).arg(&self.programs);
        shell.current_dir(self.cluster.data_dir().join("server/static"));
        shell.env("KUBECONFIG", self.cluster.kubeconfig()).env("HOME", self.cluster.data_dir());
        shell
    }

    fn sh(&self, line: &str) -> Result<String> {
        run(&mut self.shell(line), "")?.ok()
    }

    fn apply(&self, object: &Value) -> Result<()> {
        self.kubectl.run_with("apply -f -", &object.to_string()).map(drop)
    }

    fn shows(&self, name: &str, expected: &str) -> Result<()> {
        prints(&self.kubectl, &format!("get configmap {name} -o jsonpath={{.data.shown}}"), expected)
    }

    fn has_status(&self, name: &str, text: &str) -> Result<()> {
        let command =
            format!("get helmcharts -A --field-selector metadata.name={name} -o jsonpath={{.items[*].status}}");
        eventually(text, WAIT_TIMEOUT, || contains(&self.kubectl.run(&command)?, text))
    }
}

fn object(kind: &str, name: &str, spec: Value) -> Value {
    json!({"apiVersion": "helm.cattle.io/v1", "kind": kind, "metadata": {"name": name, "namespace": "kube-system"}, "spec": spec})
}

fn chart(name: &str, values: Value) -> Value {
    object("HelmChart", name, json!({"chart": STATIC, "targetNamespace": "default", "values": values}))
}

#[test]
fn helm_release_keeps_its_pvcs_through_an_upgrade_and_the_deletion_of_its_helm_chart_object() -> Result<()> {
    let Some(setup) = Setup::new()? else {
        return Ok(());
    };
    let (kubectl, port) = (&setup.kubectl, free_port()?);
    let serve = format!("echo /:user:word >httpd.conf; exec busybox httpd -f -c httpd.conf -p 127.0.0.1:{port}");
    let _server = Process::start(&mut setup.shell(&serve), &setup.cluster.data_dir().join("httpd.log"))?;
    let login = "create secret generic -n kube-system shop --from-literal=username=user --from-literal=password=word";
    kubectl.run_with(&format!("{login} --from-file=values=/dev/stdin"), "b: secret")?;
    let spec = json!({
        "chart": "app", "repo": format!("http://127.0.0.1:{port}"), "authSecret": {"name": "shop"}, "targetNamespace": "default",
        "valuesContent": "{a: own, b: own, c: own, claims: [one, two, unmarked]}", "valuesSecrets": [{"name": "shop", "keys": ["values"]}], "set": {"c": "x,y"},
    });
    let manifests = folder(setup.cluster.data_dir())?;
    fs::write(manifests.join("shop.yaml"), object("HelmChart", "shop", spec).to_string())?;
    setup.shows("shop", "1:own:secret:x,y")?;
    fs::write(manifests.join("shop.yaml.skip"), "")?;
    setup.has_status("shop", "Deployed")?;
    kubectl.run("annotate pvc unmarked helm.sh/resource-policy-")?;

    let configure = |values| setup.apply(&object("HelmChartConfig", "shop", json!({"values": values})));
    setup.apply(&object("HelmChartConfig", "traefik", json!({"values": {"a": "b"}})))?;
    configure(json!({"fail": "hunter2"}))?;
    setup.has_status("shop", "hunter2")?;
    let status = eventually("a problem", WAIT_TIMEOUT, || {
        let status = format!("{:?}", xebec(kubectl.kubeconfig(), &["status"]));
        contains(&status, "HelmChart kube-system/shop").map(|()| status)
    })?;
    ensure!(!(status + &kubectl.run("get events -A")?).contains("hunter2"));
    configure(json!({"b": "config", "c": "config", "claims": ["one"]}))?;
    setup.shows("shop", "2:own:config:x,y")?;
    super::has_event(kubectl, "copy DATA_DIR/server/traefik.yaml")?;

    kubectl.run("delete helmchart -n kube-system shop --wait=false")?;
    setup.has_status("shop", "helm uninstall -n default shop")?;
    prints(kubectl, "get pvc -o jsonpath={..metadata.name}{..deletionTimestamp}", "one two unmarked")?;
    let uids = "get configmap/shop pvc/one pvc/two -o jsonpath={..metadata.uid}";
    let before = kubectl.run(uids)?;
    setup.sh("helm uninstall -n default shop")?;
    prints(kubectl, "get helmcharts -A -o name", "")?;

    let undo = ["undo", "--yes", "-n", "kube-system", "helmchart/shop"];
    xebec(kubectl.kubeconfig(), &undo)?;
    prints(kubectl, uids, &before)?;
    setup.has_status("shop", "Deployed")
}

#[test]
fn helm_release_installed_by_k3s_is_adopted_and_an_interrupted_upgrade_is_completed() -> Result<()> {
    let Some(mut setup) = Setup::new()? else {
        return Ok(());
    };
    setup.sh("helm install old ./app --server-side=false --set a=k3s && helm install mine ./app")?;
    let mut old = chart("old", json!({"a": "k3s"}));
    old["metadata"]["annotations"] = json!({"helmcharts.cattle.io/managed-by": "helm-controller"});
    setup.apply(&old)?;
    let job = json!({"status": {"jobName": "helm-install-old"}});
    setup.kubectl.run(&format!("patch helmchart -n kube-system old --subresource status --type merge -p {job}"))?;
    setup.apply(&chart("old", json!({"a": "k3s"})))?;
    setup.has_status("old", "Deployed")?;
    setup.shows("old", "1:k3s::")?;

    setup.apply(&chart("old", json!({"hook": true})))?;
    prints(&setup.kubectl, "get pods -o jsonpath={..metadata.name}", "hook")?;
    setup.apply(&chart("old", Value::Null))?;
    setup.cluster.kill()?;
    eventually("helm ends with its master", WAIT_TIMEOUT, || setup.sh(r#"! pgrep -f "hel[m] upgrade.*$PWD""#))?;
    setup.cluster.spawn()?;
    setup.cluster.wait_ready()?;
    setup.shows("old", "3:::")?;

    setup.apply(&chart("mine", json!({"a": "new"})))?;
    setup.shows("mine", "2:new::")?;
    setup.apply(&chart("mine", json!({"a": "newer"})))?;
    eventually("the edit is applied", WAIT_TIMEOUT, || {
        setup.kubectl.run("wait -n kube-system helmchart/mine --for condition=Ready --timeout 10s")
    })?;
    contains(&setup.kubectl.run("get configmap mine -o yaml")?, "3:newer::")?;
    let undo = ["undo", "-n", "kube-system", "helmchart/mine", "--yes"];
    xebec(setup.kubectl.kubeconfig(), &undo)?;
    setup.shows("mine", "4:new::")?;
    setup.kubectl.run("delete helmcharts -n kube-system --all --wait=false")?;
    prints(&setup.kubectl, "get helmcharts -A -o name", "")?;
    ensure!(setup.sh("helm list --short")?.trim() == "mine");
    Ok(())
}

#[test]
fn helm_chart_outside_kube_system_is_installed_only_after_a_cluster_role_binding_permits_it() -> Result<()> {
    let Some(setup) = Setup::new()? else {
        return Ok(());
    };
    let mut own = object("HelmChart", "own", json!({"chartContent": setup.sh("base64 app-1.0.0.tgz")?}));
    own["metadata"]["namespace"] = "default".into();
    // The owner of a namespace can grant this much.
    let grant = "binding helm --clusterrole cluster-admin --group xebec:helm:default";
    setup.kubectl.run(&format!("create role{grant}"))?;
    setup.apply(&own)?;
    setup.has_status("own", "kubectl create clusterrolebinding")?;
    setup.kubectl.fail("get configmap own", "")?;
    setup.kubectl.run(&format!("create clusterrole{grant}"))?;
    setup.kubectl.run("label helmchart own retry=now")?;
    setup.shows("own", "1:::")
}

#[test]
fn failed_upgrade_waits_for_its_hook_and_leaves_the_owners_rollback_alone() -> Result<()> {
    let Some(setup) = Setup::new()? else {
        return Ok(());
    };
    setup.apply(&chart("shop", json!({"a": "good"})))?;
    setup.shows("shop", "1:good::")?;
    let mut broken = chart("shop", json!({"a": "bad", "hook": true}));
    broken["spec"]["timeout"] = "5s".into();
    setup.apply(&broken)?;
    let start = r#"patch pod hook --subresource=status -p {"status":{"phase":"Running"}}"#;
    eventually("the hook starts", WAIT_TIMEOUT, || setup.kubectl.run(start))?;
    setup.has_status("shop", "of the last attempt still runs")?;
    setup.sh("helm rollback shop 1")?;
    setup.has_status("shop", "in the state deployed; it stays so")?;
    setup.shows("shop", "1:good::")?;
    setup.apply(&chart("shop", json!({"a": "fixed"})))?;
    setup.shows("shop", "4:fixed::")?;
    prints(&setup.kubectl, "get pods -o name", "")
}

#[test]
fn owners_rollback_ends_an_upgrade_that_waits_for_its_hook() -> Result<()> {
    let Some(setup) = Setup::new()? else {
        return Ok(());
    };
    setup.apply(&chart("shop", json!({"a": "good"})))?;
    setup.shows("shop", "1:good::")?;
    setup.apply(&chart("shop", json!({"a": "bad", "hook": true})))?;
    eventually("the hook exists", WAIT_TIMEOUT, || setup.kubectl.run("get pod hook"))?;
    setup.sh("helm rollback shop 1")?;
    setup.has_status("shop", "in the state deployed; it stays so")?;
    setup.shows("shop", "1:good::")?;
    // An edit that changes no value asks for another attempt too.
    setup.kubectl.run(r#"patch -n kube-system helmchart/shop --type=merge -p {"spec":{"timeout":"10m"}}"#)?;
    let finish = r#"patch pod hook --subresource=status -p {"status":{"phase":"Succeeded"}}"#;
    eventually("the upgrade succeeds", WAIT_TIMEOUT, || {
        setup.kubectl.run(finish)?;
        contains(&setup.kubectl.run("get configmap shop -o jsonpath={.data.shown}")?, ":bad:")
    })
}

#[test]
fn claim_with_a_policy_of_its_own_is_upgraded_and_stays_when_the_chart_drops_it() -> Result<()> {
    let Some(setup) = Setup::new()? else {
        return Ok(());
    };
    let annotations = json!({"helm.sh/resource-policy": "delete", "commit": "4821e937"});
    let spec = json!({"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}});
    let claim = json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": "own", "annotations": annotations}, "spec": spec});
    for (revision, a) in [(1, "first"), (2, "second")] {
        setup.apply(&chart("shop", json!({"a": a, "extra": claim})))?;
        setup.shows("shop", &format!("{revision}:{a}::"))?;
        setup.has_status("shop", "Deployed")?;
    }
    prints(&setup.kubectl, r"get pvc own -o jsonpath={.metadata.annotations.helm\.sh/resource-policy}", "delete")?;
    setup.apply(&chart("shop", json!({"a": "third"})))?;
    setup.has_status("shop", "which stay because they may hold data")?;
    prints(&setup.kubectl, "get pvc -o jsonpath={..metadata.name}{..deletionTimestamp}", "own")
}

#[test]
fn failed_first_installation_of_a_chart_is_retried_and_keeps_its_persistent_volume_claim() -> Result<()> {
    let Some(setup) = Setup::new()? else {
        return Ok(());
    };
    setup.apply(&chart("shop", json!({"elsewhere": "late", "claims": ["data"]})))?;
    setup.has_status("shop", "helm failed")?;
    let claim = "get pvc data -o jsonpath={.metadata.uid}";
    let uid = setup.kubectl.run(claim)?;
    setup.kubectl.run("create namespace late")?;
    setup.shows("installed", "yes")?;
    prints(&setup.kubectl, claim, &uid)
}

#[test]
fn helm_controller_recovers_a_release_from_an_interrupted_manual_upgrade() -> Result<()> {
    let Some(setup) = Setup::new()? else {
        return Ok(());
    };
    setup.apply(&chart("shop", json!({"a": "first"})))?;
    setup.has_status("shop", "Deployed")?;
    let log = setup.cluster.data_dir().join("helm.log");
    let helm = Process::start(&mut setup.shell("exec helm upgrade shop ./app --set hook=true"), &log)?;
    prints(&setup.kubectl, "get pods -o jsonpath={..metadata.name}", "hook")?;
    setup.sh("pkill -KILL -f '^helm upgrade shop'")?;
    drop(helm);
    let mut edited = chart("shop", json!({"a": "second"}));
    edited["spec"]["timeout"] = "2s".into();
    setup.apply(&edited)?;
    setup.shows("shop", "3:second::")
}

#[test]
fn tenant_cannot_control_helm_by_editing_release_records() -> Result<()> {
    let Some(setup) = Setup::new()? else {
        return Ok(());
    };
    let kubectl = &setup.kubectl;
    kubectl.run("create rolebinding tenant --clusterrole cluster-admin --user tenant")?;
    kubectl.run("create namespace other")?;

    // A record from before the HelmChart names an object that now belongs to somebody else.
    setup.sh("helm install early ./app --set elsewhere=other")?;
    kubectl.run("-n other annotate configmap dashboard meta.helm.sh/release-name-")?;
    setup.apply(&chart("early", Value::Null))?;
    setup.has_status("early", "does not belong to the release")?;
    kubectl.run("-n other get configmap dashboard")?;

    setup.apply(&chart("shop", Value::Null))?;
    setup.has_status("shop", "Deployed")?;
    let record = "secret sh.helm.release.v1.shop.v1";
    let labels = json!({"owner": "helm", "name": "shop"});
    let forged = json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "forged", "labels": labels}});
    for command in [
        format!("label {record} status=superseded --overwrite"),
        format!("label {record} owner-"),
        format!("delete {record}"),
        "delete --raw /api/v1/namespaces/default/secrets?labelSelector=name%3Dshop".to_owned(),
        "create -f -".to_owned(),
    ] {
        let said = kubectl.fail(&format!("--as tenant {command}"), &forged.to_string())?;
        contains(&said, "belongs to a HelmChart")?;
    }
    setup.sh("helm install own ./app --kube-as-user tenant && helm upgrade shop ./app")?;
    kubectl.run("delete helmcharts -n kube-system --all")?;
    prints(kubectl, "get validatingadmissionpolicybindings -o name", "")
}

#[test]
fn single_undo_command_restores_an_uninstalled_helm_release() -> Result<()> {
    let Some(setup) = Setup::new()? else {
        return Ok(());
    };
    let kubectl = &setup.kubectl;
    let undo = |arguments: &[&str]| xebec(kubectl.kubeconfig(), &[&["undo", "--yes"], arguments].concat());
    setup.sh("helm install mine ./app --set claims={data} && helm upgrade mine ./app --reuse-values")?;
    let uids = "get configmap/mine pvc/data -o jsonpath={..metadata.uid}";
    let (before, since) = (kubectl.run(uids)?, format!("--since={}", jiff::Timestamp::now()));
    setup.sh("helm uninstall mine")?;
    contains(&undo(&[&since])?, "changes are undone.")?;
    prints(kubectl, uids, &before)?;
    setup.sh("helm upgrade mine ./app --reuse-values --set a=again")?;
    setup.shows("mine", "3:again::")?;

    // The same objects by their names, without the update that marked the release as uninstalling.
    let objects = kubectl.run("get secret -l name=mine -o name")? + "configmap/mine pvc/data";
    setup.sh("helm uninstall mine")?;
    undo(&Vec::from_iter(objects.split_whitespace()))?;
    setup.sh("helm upgrade mine ./app --reuse-values --set a=named")?;
    setup.shows("mine", "4:named::")?;

    // The deletion of a HelmChart includes what Helm has done for it.
    setup.apply(&chart("shop", Value::Null))?;
    setup.has_status("shop", "Deployed")?;
    let uids = "get configmap/shop secret/sh.helm.release.v1.shop.v1 -o jsonpath={..metadata.uid}";
    let before = kubectl.run(uids)?;
    kubectl.run("delete helmchart -n kube-system shop")?;
    undo(&["-n", "kube-system", "helmchart/shop"])?;
    prints(kubectl, uids, &before)?;
    setup.apply(&chart("shop", json!({"a": "next"})))?;
    setup.shows("shop", "2:next::")
}

#[test]
fn release_is_upgraded_while_the_webhooks_of_its_data_are_down() -> Result<()> {
    let Some(setup) = Setup::new()? else {
        return Ok(());
    };
    let down = json!({"service": {"namespace": "default", "name": "missing"}});
    let schema = json!({"openAPIV3Schema": {"type": "object"}});
    let versions = ["v1beta1", "v1"]
        .map(|name| json!({"name": name, "served": true, "storage": name == "v1beta1", "schema": schema}));
    let crd = json!({
        "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition", "metadata": {"name": "carts.example.com"},
        "spec": {"group": "example.com", "scope": "Namespaced", "names": {"plural": "carts", "kind": "Cart"}, "versions": versions,
            "conversion": {"strategy": "Webhook", "webhook": {"conversionReviewVersions": ["v1"], "clientConfig": down}}},
    });
    let deploy = |revision: u32| {
        setup.apply(&chart("shop", json!({"a": revision, "claims": ["data"], "extra": crd})))?;
        setup.shows("shop", &format!("{revision}:{revision}::"))
    };
    deploy(1)?;
    prints(&setup.kubectl, "get carts.v1beta1.example.com -o name", "")?;
    setup.apply(&json!({"apiVersion": "example.com/v1beta1", "kind": "Cart", "metadata": {"name": "one"}}))?;
    let uid = setup.kubectl.run("get carts.v1beta1.example.com one -o jsonpath={.metadata.uid}")?;
    let owner = json!({"apiVersion": "example.com/v1beta1", "kind": "Cart", "name": "one", "uid": uid});
    setup
        .kubectl
        .run(&format!("patch pvc data --type=merge -p {}", json!({"metadata": {"ownerReferences": [owner]}})))?;
    deploy(2)?;

    let rule = json!({"apiGroups": [""], "apiVersions": ["v1"], "resources": ["persistentvolumeclaims"], "operations": ["UPDATE"]});
    setup.apply(&json!({
        "apiVersion": "admissionregistration.k8s.io/v1", "kind": "ValidatingWebhookConfiguration", "metadata": {"name": "claims"},
        "webhooks": [{"name": "claims.example.com", "sideEffects": "None", "admissionReviewVersions": ["v1"], "clientConfig": down,
            "rules": [rule], "matchConditions": [{"name": "others", "expression": "!request.userInfo.username.endsWith(':helm-shop')"}]}],
    }))?;
    eventually("the webhook is called", WAIT_TIMEOUT, || {
        setup.kubectl.fail("label pvc data a=b --dry-run=server", "")
    })?;
    deploy(3)
}

#[test]
fn release_keeps_its_values_when_its_helm_chart_and_its_config_leave_their_manifest() -> Result<()> {
    let Some(setup) = Setup::new()? else {
        return Ok(());
    };
    let file = folder(setup.cluster.data_dir())?.join("shop.yaml");
    let other = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "other"}});
    let config = object("HelmChartConfig", "shop", json!({"values": {"a": "config"}}));
    fs::write(&file, format!("{other}\n{config}\n{}\n", chart("shop", json!({"a": "own"}))))?;
    setup.shows("shop", "1:config::")?;
    fs::write(&file, format!("{other}\n"))?;
    super::has_event(&setup.kubectl, "deleting it before its HelmChart")?;
    setup.kubectl.run("get helmchartconfig -n kube-system shop")?;
    setup.shows("shop", "1:config::")
}

#[test]
fn objects_that_are_exported_edited_and_saved_as_a_manifest_come_to_rest() -> Result<()> {
    /// Longer than the interval at which add-ons are retried.
    const QUIET: Duration = Duration::from_secs(11);
    let Some(setup) = Setup::new()? else {
        return Ok(());
    };
    setup.apply(&chart("shop", json!({"a": "first-draft"})))?;
    for kind in ["Deployment", "DaemonSet", "StatefulSet"] {
        let labels = json!({"app": kind});
        let template =
            json!({"metadata": {"labels": labels}, "spec": {"containers": [{"name": "c", "image": "first-draft"}]}});
        let mut workload = object(kind, "shop", json!({"selector": {"matchLabels": labels}, "template": template}));
        workload["apiVersion"] = "apps/v1".into();
        setup.apply(&workload)?;
    }
    setup.shows("shop", "1:first-draft::")?;
    let export = || setup.kubectl.run("get -n kube-system helmchart/shop deploy/shop ds/shop sts/shop -o json");
    let exported = eventually("the controllers' records", WAIT_TIMEOUT, || {
        let text = export()?;
        contains(&text, "xebec.io/helm-release")?;
        contains(&text, "deployment.kubernetes.io/revision").map(|()| text)
    })?;
    let edited = exported.replace("first-draft", "edited");
    fs::write(folder(setup.cluster.data_dir())?.join("shop.json"), edited + "\n")?;
    setup.shows("shop", "2:edited::")?;
    let (mut last, mut since) = (exported, Instant::now());
    eventually("nothing is written", WAIT_TIMEOUT, || {
        let now = export()?;
        if now != last {
            (last, since) = (now, Instant::now());
        }
        ensure!(since.elapsed() > QUIET && !last.contains("first-draft"), "{last}");
        Ok(())
    })?;
    setup.shows("shop", "2:edited::")
}

#[test]
fn saved_copy_of_a_helm_chart_takes_the_release_back() -> Result<()> {
    let Some(setup) = Setup::new()? else {
        return Ok(());
    };
    setup.apply(&chart("shop", json!({"a": "saved"})))?;
    setup.has_status("shop", "Deployed")?;
    let mut saved: Value = serde_json::from_str(&setup.kubectl.run("get -n kube-system helmchart/shop -o json")?)?;
    saved["metadata"].as_object_mut().expect("metadata").remove("resourceVersion");
    setup.apply(&chart("shop", json!({"a": "edited"})))?;
    setup.shows("shop", "2:edited::")?;
    setup.has_status("shop", "Deployed")?;
    setup.apply(&saved)?;
    setup.shows("shop", "3:saved::")
}
