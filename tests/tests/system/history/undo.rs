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
fn fields_derived_by_admission_and_controllers_survive_an_undo() -> Result<()> {
    let cluster = Cluster::control_plane()?;
    let kubectl = &cluster.kubectl()?;
    let shows = |object: &str, path: &str, part: &str| {
        until(object, || contains(&kubectl.run(&format!("get {object} -o jsonpath={path}"))?, part))
    };
    let delete_and_undo = |object: &str, is_over: &dyn Fn() -> Result<String>| {
        kubectl.run(&format!("delete {object}"))?;
        until("the deletion is over", is_over)?;
        xebec(kubectl, &format!("undo {object} --yes"))
    };
    shows("sa/default", "{.metadata.name}", "default")?;
    kubectl.run_with(APPLY, include_str!("derived.yaml"))?;

    kubectl.run("create priorityclass usual --value=7 --global-default")?;
    delete_and_undo("pod/spread", &|| kubectl.fail("get pod/spread", ""))?;
    shows("pod/spread", "{.spec.priority}", "7")?;

    shows("sts/db", "{.status.currentRevision}", "db-")?;
    kubectl.run("set image sts/db db=db:2")?;
    delete_and_undo("sts/db", &|| kubectl.fail("get pod/db-0", ""))?;
    shows("pods -l app=db", "{..image}", "db:1 db:2")?;

    // Every token begins with these characters in base64.
    shows("secret/token", "{.data.token}", "ZXlK")?;
    let plan = delete_and_undo("sa/default", &|| {
        kubectl.run("get sa/default")?;
        kubectl.fail("get secret/token", "")
    })?;
    contains(&plan, "it gets a new token")?;
    shows("secret/token", "{.data.token}", "ZXlK")
}
