//! Tests what an undo restores, and that it never guesses when a name could refer to two different changes.

use anyhow::{Context, Result};
use api_machinery::ObjectExt;
use history::api::{Action, Effect, Query};
use serde_json::{Value, json};

use super::{
    BLOCKED, MASTERS, changes, create_namespace, from_now, from_now_by, label, named, object, plan, says, undo,
};
use crate::fixture::{Api, Cluster, fails};
use crate::{selector, template};

fn pod(name: &str, is_privileged: bool) -> Value {
    let container = json!({"name": "c", "image": "i", "securityContext": {"privileged": is_privileged}});
    json!({"metadata": {"name": name}, "spec": {"containers": [container]}})
}

/// Sets the Pod Security level of the namespace `shop`.
async fn enforce(api: &Api, level: Option<&str>) -> Result<()> {
    api.merge("namespaces/shop", label("pod-security.kubernetes.io/enforce", level)).await.map(drop)
}

#[tokio::test]
async fn undo_of_a_namespace_warns_of_objects_that_the_same_user_deleted_just_before() -> Result<()> {
    let cluster = Cluster::without_nodes().await;
    let api = &cluster.api();
    let shop = &create_namespace(api, "shop").await?;
    shop.create("configmaps", named("old")).await?;
    shop.create("configmaps", named("pruned")).await?;
    shop.remove("configmaps/old").await?;
    shop.as_user("flux", MASTERS).remove("configmaps/pruned").await?;
    api.as_user("flux", MASTERS).remove("namespaces/shop").await?;

    let warning = undo(api, &object("namespace/shop")).await?.warnings.concat();
    assert!(warning.contains("/pruned, does not come back"), "{warning}");
    shop.as_user("flux", MASTERS).create("configmaps", named("later")).await?;
    let ids = warning.split([' ', '`']).skip_while(|word| *word != "--change").nth(1).context("no IDs")?;
    let ids = ids.split(',').map(str::parse).collect::<Result<Vec<u64>, _>>()?;
    assert_eq!(ids.len(), 2, "{warning}");
    undo(api, &Query { changes: ids, ..Query::default() }).await?;
    shop.get("configmaps/pruned").await?;
    shop.get("configmaps/later").await?;
    cluster.stop().await;
    Ok(())
}

#[tokio::test]
async fn undo_does_not_guess_which_change_an_ambiguous_name_means() -> Result<()> {
    let cluster = Cluster::without_nodes().await;
    let api = &cluster.api();
    let shop = create_namespace(api, "shop").await?;
    shop.create("pods", pod("tools", true)).await?;
    enforce(api, Some("baseline")).await?;
    api.remove("namespaces/shop").await?;

    // The same request continues after the obstacle was removed, and afterwards means that repair.
    let namespace = &object("namespace/shop");
    fails(undo(api, namespace).await, "violates PodSecurity")?;
    enforce(api, Some("privileged")).await?;
    says(&undo(api, namespace).await?, "continues an earlier undo")?;
    shop.get("pods/tools").await?;
    assert_eq!(plan(api, namespace).await?.steps[0].effect, Effect::Revert);

    api.remove("namespaces/shop").await?;
    api.create("namespaces", named("shop")).await?;
    enforce(api, Some("restricted")).await?;
    let known = changes(api, namespace.clone()).await?;
    let deletion = known.iter().find(|change| change.action == Action::Delete);
    for change in [deletion.context("no deletion")?, &known[0]] {
        fails(undo(api, namespace).await, &format!("xebec undo --change {}", change.id))?;
    }
    assert_eq!(changes(api, namespace.clone()).await?, known, "something was written");
    cluster.stop().await;
    Ok(())
}

#[tokio::test]
async fn undo_keeps_a_recreated_object_if_admission_would_reject_the_deleted_original() -> Result<()> {
    let cluster = Cluster::without_nodes().await;
    let api = &create_namespace(&cluster.api(), "shop").await?;
    api.create("pods", pod("web", true)).await?;
    let period = Query { objects: object("pods").objects, ..from_now() };
    api.remove("pods/web").await?;
    let replacement = api.create("pods", pod("web", false)).await?;
    enforce(api, Some("baseline")).await?;

    fails(undo(api, &period).await, "violates PodSecurity")?;
    fails(undo(api, &Query { partial: true, ..period.clone() }).await, BLOCKED)?;
    assert_eq!(api.get("pods/web").await?.uid(), replacement.uid());

    enforce(api, None).await?;
    undo(api, &period).await?;
    assert_eq!(api.get("pods/web").await?["spec"]["containers"][0]["securityContext"]["privileged"], true);
    cluster.stop().await;
    Ok(())
}

#[tokio::test]
async fn one_undo_restores_objects_deleted_from_several_namespaces_and_at_cluster_scope() -> Result<()> {
    let cluster = Cluster::without_nodes().await;
    let api = &cluster.api();
    let mut objects = Vec::new();
    for name in ["a", "b"] {
        let api = create_namespace(api, name).await?;
        api.create("configmaps", named(name)).await?;
        let map = api.merge(&format!("configmaps/{name}"), label("app", "shop")).await?;
        let class = api.create("priorityclasses", json!({"metadata": {"name": name}, "value": 1})).await?;
        objects.push((api.clone(), format!("configmaps/{name}"), map));
        objects.push((api, format!("priorityclasses/{name}"), class));
    }
    let period = from_now_by("intern");
    for (api, target, _) in &objects {
        api.as_user("intern", MASTERS).remove(target).await?;
    }

    let plan = undo(&api.in_namespace(""), &period).await?;
    for (api, target, before) in &objects {
        let after = api.get(target).await?;
        assert_eq!(after.uid(), before.uid(), "{plan:?}");
        assert_eq!(after.label("app"), before.label("app"));
    }
    cluster.stop().await;
    Ok(())
}

#[tokio::test]
async fn fields_derived_by_admission_and_controllers_survive_an_undo() -> Result<()> {
    let cluster = Cluster::without_nodes().await;
    let api = &create_namespace(&cluster.api(), "shop").await?;
    let mut spread = pod("spread", false);
    spread["metadata"]["labels"] = json!({"app": "spread"});
    let mut term = json!({"topologyKey": "zone", "labelSelector": {}, "matchLabelKeys": ["app"]});
    spread["spec"]["affinity"] = json!({"podAntiAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [term]}});
    term["maxSkew"] = 1.into();
    term["whenUnsatisfiable"] = "DoNotSchedule".into();
    spread["spec"]["topologySpreadConstraints"] = json!([term]);
    api.create("pods", spread).await?;
    api.create("priorityclasses", json!({"metadata": {"name": "usual"}, "value": 7, "globalDefault": true})).await?;
    api.remove("pods/spread").await?;
    undo(api, &object("pod/spread")).await?;
    assert_eq!(api.get("pods/spread").await?["spec"]["priority"], 7);

    let spec = json!({"replicas": 2, "podManagementPolicy": "Parallel", "selector": selector("db"), "template": template("db", "db:1"),
        "updateStrategy": {"type": "RollingUpdate", "rollingUpdate": {"partition": 1}}});
    api.create("statefulsets", json!({"metadata": {"name": "db"}, "spec": spec})).await?;
    api.eventually("statefulsets/db", |set| set.text(&["status", "currentRevision"]).starts_with("db-")).await;
    api.merge("statefulsets/db", json!({"spec": {"template": template("db", "db:2")}})).await?;
    api.eventually("statefulsets/db", |set| set["status"]["observedGeneration"] == 2).await;
    api.remove("statefulsets/db").await?;
    api.eventually_gone("pods/db-0").await;
    undo(api, &object("sts/db")).await?;
    for (pod, image) in [("pods/db-0", "db:1"), ("pods/db-1", "db:2")] {
        api.eventually(pod, |pod| pod["spec"]["containers"][0]["image"] == image).await;
    }

    let metadata = json!({"name": "token", "annotations": {"kubernetes.io/service-account.name": "default"}});
    api.create("secrets", json!({"metadata": metadata, "type": "kubernetes.io/service-account-token"})).await?;
    // Every token begins with these characters in base64.
    let has_token = |secret: &Value| secret.text(&["data", "token"]).starts_with("ZXlK");
    api.eventually("secrets/token", has_token).await;
    api.delete("serviceaccounts/default").await?;
    api.eventually("serviceaccounts/default", |_| true).await;
    api.eventually_gone("secrets/token").await;
    says(&undo(api, &object("sa/default")).await?, "it gets a new token")?;
    api.eventually("secrets/token", has_token).await;
    cluster.stop().await;
    Ok(())
}

#[tokio::test]
async fn undo_restores_a_priority_class_before_the_pod_that_names_it() -> Result<()> {
    let cluster = Cluster::without_nodes().await;
    let api = &create_namespace(&cluster.api(), "shop").await?;
    api.create("priorityclasses", json!({"metadata": {"name": "urgent"}, "value": 7})).await?;
    let mut urgent = pod("web", false);
    urgent["spec"]["priorityClassName"] = "urgent".into();
    api.create("pods", urgent).await?;
    let period = from_now();
    api.remove("pods/web").await?;
    api.remove("priorityclasses/urgent").await?;

    undo(&api.in_namespace(""), &period).await?;
    assert_eq!(api.get("pods/web").await?["spec"]["priority"], 7);
    cluster.stop().await;
    Ok(())
}

/// Returns pairs of objects that admission accepts only in this order, each with its resource. All are to be called `name`.
fn ordered_by_admission(name: &str) -> [[(&'static str, Value); 2]; 6] {
    let naming = |field: &str| {
        let mut pod = pod(name, false);
        pod["spec"][field] = name.into();
        ("pods", pod)
    };
    let claim = json!({"spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "2Gi"}}}});
    let limit = json!({"spec": {"limits": [{"type": "PersistentVolumeClaim", "max": {"storage": "1Gi"}}]}});
    let none_of = |resource: &str| ("resourcequotas", json!({"spec": {"hard": {resource: "0"}}}));
    [
        [("priorityclasses", json!({"value": 7})), naming("priorityClassName")],
        [("runtimeclasses", json!({"handler": "runc"})), naming("runtimeClassName")],
        [("serviceaccounts", json!({})), naming("serviceAccountName")],
        [("persistentvolumeclaims", claim.clone()), ("limitranges", limit)],
        [("persistentvolumeclaims", claim), none_of("persistentvolumeclaims")],
        [("secrets", json!({})), none_of("secrets")],
    ]
}

#[tokio::test]
async fn undo_restores_objects_in_an_order_that_admission_accepts_whichever_was_deleted_first() -> Result<()> {
    let cluster = Cluster::without_nodes().await;
    for (name, deletions) in [("forwards", [0_usize, 1]), ("backwards", [1, 0])] {
        for (row, pair) in ordered_by_admission(name).into_iter().enumerate() {
            let api = &create_namespace(&cluster.api(), &format!("{name}-{row}")).await?;
            let targets = deletions.map(|at| format!("{}/{name}", pair[at].0));
            for (resource, mut body) in pair {
                body["metadata"]["name"] = name.into();
                api.create(resource, body).await?;
            }
            let period = from_now();
            for target in &targets {
                api.remove(target).await?;
            }
            undo(&api.in_namespace(""), &period).await.with_context(|| format!("{targets:?}"))?;
            for target in &targets {
                api.get(target).await?;
            }
        }
    }
    cluster.stop().await;
    Ok(())
}

#[tokio::test]
async fn undo_runs_the_stages_after_a_rejected_write_only_if_it_is_partial() -> Result<()> {
    let cluster = Cluster::without_nodes().await;
    let api = &cluster.api();
    let shop = create_namespace(api, "shop").await?;
    shop.create("pods", pod("tools", true)).await?;
    // A PodDisruptionBudget is restored after the pods.
    let spec = json!({"minAvailable": 1, "selector": selector("web")});
    shop.create("poddisruptionbudgets", json!({"metadata": {"name": "web"}, "spec": spec})).await?;
    enforce(api, Some("baseline")).await?;
    let period = from_now_by("intern");
    for target in ["pods/tools", "poddisruptionbudgets/web"] {
        shop.as_user("intern", MASTERS).remove(target).await?;
    }

    for (partial, budgets) in [(false, 0), (true, 1)] {
        fails(undo(&shop, &Query { partial, ..period.clone() }).await, "violates PodSecurity")?;
        assert_eq!(shop.list("poddisruptionbudgets").await?.len(), budgets, "partial: {partial}");
    }
    cluster.stop().await;
    Ok(())
}

#[tokio::test]
async fn undo_of_a_helm_chart_restores_a_manually_uninstalled_release_and_nothing_else() -> Result<()> {
    const CHARTS: &str = "/apis/helm.cattle.io/v1/namespaces/shop/helmcharts";
    let cluster = Cluster::without_nodes().await;
    let api = &create_namespace(&cluster.api(), "shop").await?;
    let version =
        json!({"name": "v1", "served": true, "storage": true, "schema": {"openAPIV3Schema": {"type": "object"}}});
    let names = json!({"plural": "helmcharts", "kind": "HelmChart"});
    let spec = json!({"group": "helm.cattle.io", "scope": "Namespaced", "names": names, "versions": [version]});
    let crd = json!({"metadata": {"name": "helmcharts.helm.cattle.io"}, "spec": spec});
    api.create("/apis/apiextensions.k8s.io/v1/customresourcedefinitions", crd).await?;
    api.eventually(CHARTS, |_| true).await;
    api.create(CHARTS, json!({"apiVersion": "helm.cattle.io/v1", "kind": "HelmChart", "metadata": {"name": "db"}}))
        .await?;
    let records = ["sh.helm.release.v1.other.v1", "sh.helm.release.v1.db.v1"];
    for record in records {
        api.create("secrets", named(record)).await?;
    }
    api.remove(&format!("{CHARTS}/db")).await?;
    for record in records {
        api.remove(&format!("secrets/{record}")).await?;
    }

    undo(api, &object("helmchart/db")).await?;
    let secrets = api.list("secrets").await?;
    assert_eq!(Vec::from_iter(secrets.iter().map(ObjectExt::name)), [records[1]]);
    cluster.stop().await;
    Ok(())
}

#[tokio::test]
async fn undo_covers_custom_resources_that_are_stored_in_a_version_that_is_no_longer_served() -> Result<()> {
    const CRDS: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
    let [old, new] = ["v1", "v2"].map(|version| format!("/apis/example.com/{version}/namespaces/shop/things"));
    let cluster = Cluster::without_nodes().await;
    let api = &create_namespace(&cluster.api(), "shop").await?;
    let schema = json!({"openAPIV3Schema": {"type": "object"}});
    let only = |served| {
        ["v1", "v2"]
            .map(|name| json!({"name": name, "served": name == served, "storage": name == served, "schema": schema}))
    };
    let names = json!({"plural": "things", "kind": "Thing"});
    let spec = json!({"group": "example.com", "scope": "Namespaced", "names": names, "versions": only("v1")});
    api.create(CRDS, json!({"metadata": {"name": "things.example.com"}, "spec": spec})).await?;
    api.eventually(&old, |_| true).await;
    for name in ["deleted", "edited"] {
        api.create(&old, json!({"apiVersion": "example.com/v1", "kind": "Thing", "metadata": {"name": name}})).await?;
    }
    api.merge(&format!("{CRDS}/things.example.com"), json!({"spec": {"versions": only("v2")}})).await?;
    api.eventually(&new, |_| true).await;

    let since = from_now();
    api.remove(&format!("{new}/deleted")).await?;
    api.merge(&format!("{new}/edited"), label("by", "mistake")).await?;
    undo(api, &since).await?;
    let things = api.list(&new).await?;
    assert_eq!(Vec::from_iter(things.iter().map(ObjectExt::name)), ["deleted", "edited"]);
    assert!(things[1]["metadata"]["labels"]["by"].is_null(), "{things:?}");
    cluster.stop().await;
    Ok(())
}
