//! Tests that a HelmChart says the truth about its release, and that neither its upgrades nor its owner's rollback lose data.

use anyhow::{Result, ensure};
use serde_json::{Value, json};
use tests::{contains, eventually};

use super::{Setup, WAIT_TIMEOUT, chart, prints};

#[test]
fn upgrade_that_would_delete_a_database_changes_nothing_until_the_annotation_names_it() -> Result<()> {
    let Some(setup) = Setup::new()? else {
        return Ok(());
    };
    let labels = json!({"app": "db"});
    let database = json!({"apiVersion": "apps/v1", "kind": "StatefulSet", "metadata": {"name": "db"}, "spec": {
        "replicas": 0, "selector": {"matchLabels": labels}, "persistentVolumeClaimRetentionPolicy": {"whenDeleted": "Delete"},
        "template": {"metadata": {"labels": labels}, "spec": {"containers": [{"name": "main", "image": "none"}]}}}});
    for (revision, a) in [(1, "first"), (2, "second")] {
        setup.apply(&chart("shop", json!({"a": a, "extra": database, "claims": ["data"]})))?;
        setup.shows("shop", &format!("{revision}:{a}::"))?;
    }
    // As version 0.7 has left it.
    setup.kubectl.run("annotate statefulset db helm.sh/resource-policy=keep")?;
    let drop_database = |a: &str| {
        setup.apply(&chart("shop", json!({"a": a})))?;
        let uid = setup.kubectl.run("get statefulset db -o jsonpath={.metadata.uid}")?;
        let annotate =
            format!("annotate -n kube-system helmchart/shop --overwrite xebec.io/helm-may-delete=StatefulSet/db@{uid}");
        setup.has_status("shop", &annotate).map(|()| annotate)
    };
    let annotate = drop_database("third")?;
    setup.shows("shop", "2:second::")?;
    setup.kubectl.run(&annotate)?;
    setup.shows("shop", "3:third::")?;
    prints(&setup.kubectl, "get statefulsets -o name", "")?;

    setup.apply(&chart("shop", json!({"a": "fourth"})))?;
    setup.shows("shop", "4:fourth::")?;
    setup.has_status("shop", "may hold data: PersistentVolumeClaim default/data")?;
    setup.kubectl.run("delete pvc data")?;
    prints(&setup.kubectl, "get -n kube-system helmchart/shop -o jsonpath={.status.conditions[*].message}", "")?;

    // The annotation does not cover the next database of that name.
    setup.apply(&chart("shop", json!({"a": "fifth", "extra": database})))?;
    setup.shows("shop", "5:fifth::")?;
    drop_database("sixth")?;
    setup.shows("shop", "5:fifth::")
}

#[test]
fn failed_upgrade_names_the_rollback_which_reaches_no_retry_and_keeps_the_claim() -> Result<()> {
    let Some(setup) = Setup::new()? else {
        return Ok(());
    };
    setup.apply(&chart("shop", json!({"a": "good"})))?;
    setup.shows("shop", "1:good::")?;
    // Helm creates Services after claims.
    let invalid = json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": "no-ports"}});
    setup.apply(&chart("shop", json!({"a": "bad", "claims": ["data"], "extra": invalid})))?;
    prints(&setup.kubectl, "get pvc -o jsonpath={..metadata.name}", "data")?;
    let failed = || setup.kubectl.run("get secrets -l status=failed -o jsonpath={.items[*].metadata.uid}");
    let mut seen = std::collections::BTreeSet::new();
    eventually("two retries", WAIT_TIMEOUT, || {
        seen.extend(failed()?.split_whitespace().map(str::to_owned));
        ensure!(seen.len() > 2);
        Ok(())
    })?;
    eventually("only the last failure has a record", WAIT_TIMEOUT, || {
        ensure!(failed()?.split_whitespace().count() == 1);
        Ok(())
    })?;
    setup.has_status("shop", "run `helm rollback -n default shop 1`")?;
    setup.sh("! helm rollback shop")?;
    setup.sh("helm rollback -n default shop 1")?;
    setup.shows("shop", "1:good::")?;
    setup.has_status("shop", "in the state deployed; it stays so")?;
    prints(&setup.kubectl, "get pvc -o jsonpath={..metadata.name}{..deletionTimestamp}", "data")
}

#[test]
fn claim_of_an_interrupted_upgrade_is_protected_while_its_hook_is_awaited() -> Result<()> {
    let Some(mut setup) = Setup::new()? else {
        return Ok(());
    };
    setup.apply(&chart("shop", json!({"a": "good"})))?;
    setup.shows("shop", "1:good::")?;
    let hook = json!({
        "apiVersion": "v1", "kind": "Pod", "metadata": {"name": "hook", "annotations": {"helm.sh/hook": "post-upgrade"}},
        "spec": {"containers": [{"name": "main", "image": "none"}]},
    });
    setup.apply(&chart("shop", json!({"claims": ["data"], "extra": hook})))?;
    prints(&setup.kubectl, "get pods -o jsonpath={.items[*].metadata.name}", "hook")?;
    setup.cluster.kill()?;
    setup.cluster.spawn()?;
    eventually("the claim is kept", WAIT_TIMEOUT, || {
        contains(&setup.kubectl.run("get pvc data -o jsonpath={.metadata.annotations}")?, "keep")
    })
}

#[test]
fn helm_chart_is_ready_only_while_deployed_and_owns_its_release_after_a_replacement() -> Result<()> {
    let Some(setup) = Setup::new()? else {
        return Ok(());
    };
    setup.apply(&chart("shop", json!({"a": "first"})))?;
    setup.has_status("shop", "Deployed")?;
    setup.sh("! helm upgrade shop ./app --set hook=true --timeout 1s")?;
    setup.has_status("shop", "has left the release in the state failed")?;
    setup.sh("helm rollback shop 1")?;
    setup.has_status("shop", "Deployed")?;

    setup.kubectl.run_with("replace -f -", &chart("shop", json!({"fail": "broken"})).to_string())?;
    setup.has_status("shop", "broken")?;
    setup.kubectl.run("delete helmchart -n kube-system shop")?;
    ensure!(setup.sh("helm list --short")?.trim().is_empty());
    Ok(())
}

#[test]
fn charts_that_wait_for_their_hooks_block_no_other_chart() -> Result<()> {
    let Some(setup) = Setup::new()? else {
        return Ok(());
    };
    for name in ["one", "two"] {
        let mut waiting = chart(name, json!({"hook": true}));
        waiting["spec"]["targetNamespace"] = name.into();
        waiting["spec"]["createNamespace"] = true.into();
        setup.apply(&waiting)?;
    }
    prints(&setup.kubectl, "get pods -A -o jsonpath={.items[*].metadata.name}", "hook hook")?;
    setup.kubectl.run("create configmap shop --from-literal=shown=kubectl")?;
    let mut taking = chart("shop", Value::Null);
    taking["spec"]["takeOwnership"] = true.into();
    setup.apply(&taking)?;
    setup.shows("shop", "1:::")
}

#[test]
fn helm_chart_is_not_ready_without_its_release_while_the_repositories_of_others_hang() -> Result<()> {
    let Some(setup) = Setup::new()? else {
        return Ok(());
    };
    setup.apply(&chart("shop", json!({"a": "first"})))?;
    setup.has_status("shop", "Deployed")?;
    let repository = std::net::TcpListener::bind("127.0.0.1:0")?;
    let mut downloads = Vec::new();
    for name in ["one", "two"] {
        let mut hanging = chart(name, Value::Null);
        hanging["spec"] = json!({"repo": format!("http://{}", repository.local_addr()?), "chart": name});
        setup.apply(&hanging)?;
        downloads.push(repository.accept()?);
    }
    setup.sh("helm uninstall shop")?;
    setup.has_status("shop", "Progressing")?;
    drop((repository, downloads));
    setup.shows("shop", "1:first::")
}

#[test]
fn wait_for_a_hook_on_a_lost_node_ends_when_its_node_is_deleted() -> Result<()> {
    let Some(setup) = Setup::new()? else {
        return Ok(());
    };
    let kubectl = &setup.kubectl;
    setup.apply(&json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": "lost"}}))?;
    let mut waiting = chart("shop", json!({"hook": true}));
    waiting["spec"]["timeout"] = "5s".into();
    setup.apply(&waiting)?;
    let binding =
        json!({"apiVersion": "v1", "kind": "Binding", "metadata": {"name": "hook"}, "target": {"name": "lost"}});
    eventually("the hook starts", WAIT_TIMEOUT, || {
        kubectl.run_with("create --raw /api/v1/namespaces/default/pods/hook/binding -f -", &binding.to_string())?;
        kubectl.run(r#"patch pod hook --subresource=status -p {"status":{"phase":"Running"}}"#)
    })?;
    setup.has_status("shop", "if its node is lost, delete that Node")?;
    setup.apply(&chart("shop", json!({"a": "next"})))?;
    kubectl.run("delete node lost")?;
    setup.shows("shop", "1:next::")
}

#[test]
fn release_with_yaml_that_only_helm_accepts_is_upgraded_and_keeps_its_claim() -> Result<()> {
    let Some(setup) = Setup::new()? else {
        return Ok(());
    };
    let list = "apiVersion: v1\nkind: List\nitems:\n- apiVersion: v1\n  kind: PersistentVolumeClaim\n  metadata:\n    name: \"data\"# odd\n  \
                spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}\n";
    setup.apply(&chart("shop", json!({"text": list})))?;
    setup.has_status("shop", "Deployed")?;
    setup.apply(&chart("shop", json!({"a": "next"})))?;
    setup.shows("shop", "2:next::")?;
    setup.has_status("shop", "may hold data: PersistentVolumeClaim default/data")?;
    prints(&setup.kubectl, "get pvc -o jsonpath={..metadata.name}{..deletionTimestamp}", "data")
}

#[test]
fn imported_helm_chart_gets_the_values_that_k3s_has_not_applied_and_takes_its_role_binding_along() -> Result<()> {
    let Some(setup) = Setup::new()? else {
        return Ok(());
    };
    let kubectl = &setup.kubectl;
    setup.sh("helm install old ./app --server-side=false --set a=applied")?;
    kubectl.run("create job -n kube-system helm-install-old --image none")?;
    kubectl.run("create clusterrolebinding helm-kube-system-old --clusterrole cluster-admin --serviceaccount kube-system:helm-old")?;
    let mut old = chart("old", json!({"a": "pending"}));
    old["metadata"]["annotations"] = json!({"helmcharts.cattle.io/managed-by": "helm-controller"});
    setup.apply(&old)?;
    let job = json!({"status": {"jobName": "helm-install-old"}});
    kubectl.run(&format!("patch helmchart -n kube-system old --subresource status --type merge -p {job}"))?;
    setup.apply(&chart("old", json!({"a": "pending"})))?;
    setup.shows("old", "2:pending::")?;
    prints(kubectl, "get jobs -n kube-system -o name", "")?;
    kubectl.run("delete helmchart -n kube-system old")?;
    contains(&kubectl.fail("get clusterrolebinding helm-kube-system-old", "")?, "NotFound")
}
