//! Tests that `xebec undo` reverts deletions and updates of an application's objects.

use anyhow::{Result, ensure};
use serde_json::json;
use tests::{Cluster, Kubectl, contains};

use super::{changes, fails, get, until, xebec};

const SHOP: &str = include_str!("shop.yaml");
const APPLY: &str = "apply --server-side -f -";
const NO_SECRETS: &str = "
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata: {name: no-secrets}
spec:
  matchConstraints: {resourceRules: [{apiGroups: [''], apiVersions: [v1], operations: [CREATE], resources: [secrets]}]}
  validations: [{expression: 'false', message: no new Secrets}]
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata: {name: no-secrets}
spec: {policyName: no-secrets, validationActions: [Deny]}
";

/// Installs the test application, with a finished Job and a Secret that its Widget owns.
fn install(kubectl: &Kubectl) -> Result<()> {
    until("the application is applied", || kubectl.run_with(APPLY, SHOP))?;
    kubectl.run(r#"-n shop patch widget db --subresource=status --type=merge -p '{"status":{"done":true}}'"#)?;
    let uid = &get(kubectl, "-n shop widget/db")?["metadata"]["uid"];
    let owner = json!({"apiVersion": "example.com/v1", "kind": "Widget", "name": "db", "uid": uid, "controller": true});
    let metadata = json!({"name": "db", "namespace": "shop", "ownerReferences": [owner]});
    let secret = json!({"apiVersion": "v1", "kind": "Secret", "metadata": metadata, "stringData": {"password": "p"}});
    until("the quota is known", || kubectl.run_with(APPLY, &secret.to_string()))?;
    until("the Job's pod ends", || {
        let pod = kubectl.run("-n shop get pods -l job-name -o name")?;
        kubectl.run(&format!(r#"-n shop patch {pod} --subresource=status -p '{{"status":{{"phase":"Succeeded"}}}}'"#))
    })?;
    kubectl.run("-n shop wait job/migrate --for=condition=Complete --timeout=60s").map(drop)
}

fn state(kubectl: &Kubectl) -> Result<String> {
    let fields = "{.metadata.name} {.metadata.uid} {.metadata.ownerReferences} {.spec} {.data} {.status.done} {.status.succeeded}";
    let objects = kubectl.run(&format!(
        r#"-n shop get svc,deploy,rs,job,quota,secret,widget -o 'jsonpath={{range .items[*]}}{fields}{{"\n"}}{{end}}'"#
    ))?;
    Ok(format!(
        "{objects}{}{}",
        get(kubectl, "-n shop endpoints/outside")?["subsets"],
        get(kubectl, "-n shop sa/default")?["imagePullSecrets"]
    ))
}

fn is_as(kubectl: &Kubectl, expected: &str) -> Result<()> {
    let found = state(kubectl)?;
    ensure!(found == expected, "found\n{found}\nexpected\n{expected}");
    Ok(())
}

#[test]
fn undo_of_a_deletion_restores_everything_that_was_deleted_with_it() -> Result<()> {
    let cluster = Cluster::control_plane()?;
    let kubectl = &cluster.kubectl()?;
    install(kubectl)?;
    let before = state(kubectl)?;
    for (object, flags) in [
        ("deploy/web", "--cascade=background"),
        ("deploy/web", "--cascade=foreground"),
        ("widget/db", ""),
        ("svc/outside", ""),
        ("sa/ci", ""),
        ("crd/widgets.example.com", ""),
        ("namespace/shop", ""),
    ] {
        kubectl.run(&format!("-n shop delete {object} {flags} --wait=false"))?;
        fails(kubectl, &format!("undo -n shop {object}"), "add --yes")?;
        contains(&xebec(kubectl, &format!("undo -n shop {object} --yes"))?, "is undone.")?;
        is_as(kubectl, &before)?;
        contains(&xebec(kubectl, &format!("undo -n shop {object} --yes"))?, "nothing to undo")?;
    }
    until("the Deployment has its pods, and the Job has none", || {
        let pods = kubectl.run("-n shop get pods -o name")?;
        ensure!(pods.lines().count() == 3 && pods.contains("shell") && !pods.contains("migrate"), "{pods}");
        Ok(())
    })?;

    // An undo that admission stops halfway goes on later.
    kubectl.run_with(APPLY, NO_SECRETS)?;
    kubectl.run("delete namespace shop")?;
    until("the policy applies", || kubectl.fail("create secret generic x --dry-run=server", ""))?;
    fails(kubectl, "undo ns/shop --yes", "no new Secrets")?;
    fails(kubectl, "undo ns/shop --yes", "`xebec undo --change ")?;
    contains(&kubectl.fail("-n shop get deploy/web", "")?, "not found")?;
    contains(&xebec(kubectl, "undo ns/shop --yes --partial")?, "except for 2 objects")?;
    kubectl.run_with("delete -f -", NO_SECRETS)?;
    until("the policy is gone", || xebec(kubectl, "undo ns/shop --yes"))?;
    is_as(kubectl, &before)?;

    // The fields have their earlier managers.
    kubectl.run_with(APPLY, &SHOP.replace("replicas: 2", "replicas: 3"))?;
    let log = std::fs::read_to_string(cluster.data_dir().join("server/audit.log"))?;
    let is_restoration = |line: &str| {
        ["\"create\"", "/widgets\"", "\"xebec/", "kubernetes-admin"].iter().all(|part| line.contains(part))
    };
    ensure!(log.lines().any(is_restoration), "the audit log lacks the undo's writes");
    Ok(())
}

#[test]
fn undo_overwrites_a_newer_change_only_with_the_overwrite_flag() -> Result<()> {
    let cluster = Cluster::control_plane()?;
    let kubectl = &cluster.kubectl()?;
    install(kubectl)?;
    kubectl.run("-n shop set image deploy/web web=web:2")?;
    contains(&xebec(kubectl, "history -n shop deploy web")?, "web:2")?;
    xebec(kubectl, "undo -n shop deploy/web --yes")?;
    ensure!(get(kubectl, "-n shop deploy/web")?["spec"]["template"]["spec"]["containers"][0]["image"] == "web:1");
    kubectl.run_with(APPLY, &SHOP.replace("web, image: \"web:1", "web, image: \"web:3"))?;

    kubectl.run("-n shop scale deploy/web --replicas=0")?;
    let undo = format!("undo --yes --change={}", changes(kubectl, "-n shop deploy/web")?[0]["id"]);
    kubectl.run("-n shop label deploy/web later=kept")?;
    kubectl.run("-n shop scale deploy/web --replicas=1")?;
    fails(kubectl, &undo, "spec.replicas changed again")?;
    xebec(kubectl, &format!("{undo} --overwrite"))?;
    let web = get(kubectl, "-n shop deploy/web")?;
    ensure!(web["spec"]["replicas"] == 2 && web["metadata"]["labels"]["later"] == "kept", "{web}");

    let address = kubectl.run("-n shop get svc/web -o jsonpath={.spec.clusterIP}")?;
    kubectl.run("delete namespace shop")?;
    fails(kubectl, "undo -n shop svc/web --yes", "xebec undo namespace/shop")?;
    kubectl.run(&format!("create service clusterip other --tcp=80 --clusterip={address}"))?;
    kubectl.run("create namespace shop")?;
    kubectl.run("-n shop create secret generic db --from-literal=password=newer")?;
    ensure!(changes(kubectl, "-n shop")?.len() == 2, "the new namespace has inherited history");
    fails(kubectl, "undo ns/shop --yes --partial", "a newer namespace")?;
    contains(&xebec(kubectl, "undo ns/shop --yes --overwrite")?, &format!("another Service has {address}"))?;
    ensure!(get(kubectl, "-n shop secret/db")?["data"]["password"] == "cA==");

    // Only its ID means a creation.
    fails(kubectl, "undo svc/other --yes", "no update or deletion")?;
    xebec(kubectl, &format!("undo --yes --change={}", changes(kubectl, "svc/other")?[0]["id"]))?;
    contains(&kubectl.fail("get svc/other", "")?, "not found")
}

#[test]
fn undo_accepts_kubectl_type_names_and_makes_one_plan_for_several_objects() -> Result<()> {
    let cluster = Cluster::control_plane()?;
    let kubectl = &cluster.kubectl()?;
    kubectl.run("create deployment web --image=none")?;
    kubectl.run("create ingress web --rule=a/b=c:80")?;
    for (types, count) in [
        ("deployments.v1.apps/web", 1),
        ("Deployment.apps web", 1),
        ("ingress.networking/web", 1),
        ("deploy,ing", 2),
        ("deploy/web ing/web", 2),
        ("all", 1),
        ("pods.v1.", 0),
    ] {
        ensure!(changes(kubectl, types)?.len() == count, "{types}");
    }
    for (command, message) in [
        ("history deplyoment/web", r#"resource type "deplyoment""#),
        ("history deploy.batch", "resource type"),
        ("history secert/db --purge --yes", "resource type"),
        ("history 4711", "--change 4711"),
    ] {
        fails(kubectl, command, message)?;
    }
    kubectl.run("delete deploy,ing web")?;
    fails(kubectl, "undo deploy/web svc/web --yes", "no update or deletion of svc/web")?;
    contains(&xebec(kubectl, "undo deploy,ing web --yes")?, "2 changes are undone.")?;
    kubectl.run("get deploy,ing web")?;
    a_period_is_undone(kubectl)
}

/// Checks the flags `--since` and `--user`, and what the command says if all of its objects conflict.
fn a_period_is_undone(kubectl: &Kubectl) -> Result<()> {
    let undo = format!("undo --since={} --user=intern --yes", jiff::Timestamp::now());
    kubectl.run("--as=intern --as-group=system:masters label deploy,ing web by=intern")?;
    kubectl.run("label deploy,ing web by=admin later=kept --overwrite")?;
    fails(kubectl, &undo, "because of the conflicts")?;
    fails(kubectl, &format!("{undo} --partial"), "nothing was changed")?;
    contains(&xebec(kubectl, &format!("{undo} --overwrite"))?, "2 changes are undone.")?;
    ensure!(get(kubectl, "ing/web")?["metadata"]["labels"] == json!({"later": "kept"}));
    kubectl.run("--as=intern --as-group=system:masters label ing web repaired=yes")?;
    contains(&xebec(kubectl, &format!("{undo} --overwrite --partial"))?, "are left alone")
}

#[test]
fn undo_that_does_less_than_it_was_asked_fails_unless_it_is_partial() -> Result<()> {
    let cluster = Cluster::control_plane()?;
    let kubectl = &cluster.kubectl()?;
    for name in ["one", "two", "three"] {
        kubectl.run(&format!("create configmap {name}"))?;
    }
    let period = format!("undo -n default --since={} --yes", jiff::Timestamp::now());
    kubectl.run("delete configmap one two")?;
    xebec(kubectl, "undo -n default configmap/one --yes")?;
    kubectl.run("delete configmap three")?;
    fails(kubectl, &period, "are undone, but the plan leaves out the changes that followed an earlier undo")?;
    kubectl.run("get configmap one two")?;
    fails(kubectl, &period, "nothing was changed")?;
    xebec(kubectl, &format!("{period} --partial"))?;

    tests::eventually("a pod is admitted", std::time::Duration::from_secs(60), || kubectl.run("run web --image=old"))?;
    kubectl.run("delete pod web")?;
    kubectl.run("run web --image=new")?;
    fails(kubectl, "undo -n default pod/web --yes", "leaves out objects")?;

    kubectl.run_with("create -f -", r#"{"apiVersion": "v1", "kind": "Node", "metadata": {"name": "gone"}}"#)?;
    kubectl.run("delete node gone")?;
    fails(kubectl, "undo node/gone --yes", "leaves out objects")
}
