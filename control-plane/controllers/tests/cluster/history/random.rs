//! Tests that an undo of a period reverts random mistakes as a whole, and keeps the changes of other users.

use std::collections::BTreeMap;

use anyhow::{Context, Result, ensure};
use api_machinery::ObjectExt;
use history::api::Query;
use rand::Rng;
use rand::rngs::StdRng;
use serde_json::{Value, json};

use super::provisioner::Provisioner;
use super::volumes::{claim, stateful_set};
use super::{MASTERS, create_namespace, from_now, from_now_by, label, owned_by, says, seeded, undo, writes};
use crate::fixture::{Api, Cluster, until};

/// Returns the UID, the data and the owner's name of each random ConfigMap, by its name.
async fn config_maps(api: &Api) -> Result<BTreeMap<String, Value>> {
    let all = api.list("configmaps?labelSelector=drawn").await?;
    let fields = |map: &Value| json!([map.uid(), map["data"], map["metadata"]["ownerReferences"][0]["name"]]);
    Ok(all.iter().map(|map| (map.name().to_owned(), fields(map))).collect())
}

/// Randomly creates, changes or deletes one ConfigMap. Each ConfigMap is created with a dependent, which the garbage collector deletes
/// together with it.
async fn draw_change(api: &Api, random: &mut StdRng) -> Result<()> {
    let name = ["a", "b", "c"][random.random_range(0..3)];
    let dependent = format!("{name}-dependent");
    let map = |name: &str, owners: Value| json!({"metadata": {"name": name, "labels": {"drawn": "yes"}, "ownerReferences": owners}, "data": {"own": "0"}});
    if api.get(&format!("configmaps/{name}")).await.is_err() {
        let owner = api.create("configmaps", map(name, Value::Null)).await?;
        api.create("configmaps", map(&dependent, owned_by(&owner))).await?;
    } else if random.random_bool(0.4) {
        api.delete(&format!("configmaps/{name}")).await?;
        api.eventually_gone(&format!("configmaps/{dependent}")).await;
    } else {
        let name = if random.random() { name } else { &dependent };
        let patch = json!({"data": {"own": random.random_range(0..3).to_string()}});
        api.merge(&format!("configmaps/{name}"), patch).await?;
    }
    Ok(())
}

#[tokio::test]
async fn undo_reverts_random_changes_and_keeps_the_changes_of_other_users() -> Result<()> {
    let cluster = Cluster::without_nodes().await;
    let api = &create_namespace(&cluster.api(), "shop").await?;
    let mut random = seeded()?;
    api.create("configmaps", json!({"metadata": {"name": "shared"}, "data": {"own": "0"}})).await?;
    for round in 0..4 {
        for _ in 0..3 {
            draw_change(api, &mut random).await?;
        }
        let before = config_maps(api).await?;
        let period = from_now();
        for _ in 0..7 {
            draw_change(api, &mut random).await?;
        }
        let plan = undo(api, &period).await.with_context(|| format!("round {round}"))?;
        assert_eq!(config_maps(api).await?, before, "round {round}: {plan:?}");
        assert!(!writes(&undo(api, &period).await?), "round {round}");
    }

    let period = from_now_by("intern");
    for (user, key, value) in [("intern", "own", "1"), ("operator", "other", "kept"), ("intern", "own", "2")] {
        api.as_user(user, MASTERS).merge("configmaps/shared", json!({"data": {key: value}})).await?;
    }
    let everywhere = &api.in_namespace("");
    assert_eq!(undo(everywhere, &period).await?.changes().count(), 2);
    // What follows an undo may be a repair, which the same request must not revert.
    api.as_user("intern", MASTERS).merge("configmaps/shared", label("repaired", "yes")).await?;
    says(&undo(everywhere, &period).await?, "are left alone")?;
    let shared = api.get("configmaps/shared").await?;
    assert_eq!(shared["data"], json!({"own": "0", "other": "kept"}));
    assert_eq!(shared.label("repaired"), Some("yes"));
    cluster.stop().await;
    Ok(())
}

/// Returns one line for each StatefulSet, claim and pod, for comparing states. A line has the object's name, replicas, owner and deletion
/// timestamp, and its UID unless it is a pod.
///
/// The owners are included because a restored claim is deleted with its StatefulSet only once the controller has adopted it again.
async fn workloads(api: &Api) -> Result<Vec<String>> {
    let mut lines = Vec::new();
    for plural in ["statefulsets", "persistentvolumeclaims", "pods"] {
        for object in api.list(plural).await? {
            let metadata = &object["metadata"];
            let uid = (plural != "pods").then(|| object.uid());
            let owner = &metadata["ownerReferences"][0]["uid"];
            let details = json!([uid, object["spec"]["replicas"], owner, metadata["deletionTimestamp"]]);
            lines.push(format!("{plural}/{} {details}", object.name()));
        }
    }
    Ok(lines)
}

/// Waits until the StatefulSet's controller and the garbage collector have reconciled a change of its replicas.
async fn await_replicas(api: &Api, name: &str, replicas: usize) {
    let is_reconciled = |list: &Value| {
        let items = list.list(&["items"]);
        items.len() == replicas && items.iter().all(|item| item["metadata"]["ownerReferences"].is_array())
    };
    for plural in ["pods", "persistentvolumeclaims"] {
        api.eventually(&format!("{plural}?labelSelector=app={name}"), is_reconciled).await;
    }
}

/// Meanwhile an operator labels the remaining StatefulSets.
#[tokio::test]
async fn undo_reverts_random_scale_downs_and_deletions_of_stateful_sets_and_restores_their_claims() -> Result<()> {
    let cluster = Cluster::without_nodes().await;
    let api = &create_namespace(&cluster.api(), "shop").await?;
    let mut random = seeded()?;
    let intern = api.as_user("intern", MASTERS);
    let names = ["a", "b"];
    for name in names {
        api.create("statefulsets", stateful_set(name, "Delete")).await?;
        await_replicas(api, name, 3).await;
    }
    let before = workloads(api).await?;
    for round in ["round0", "round1", "round2"] {
        let period = from_now_by("intern");
        let mut replicas = [3, 3];
        let mut labelled = Vec::new();
        for _ in 0..4 {
            let at = random.random_range(0..names.len());
            let set = format!("statefulsets/{}", names[at]);
            if replicas[at] == 0 {
                continue;
            } else if random.random_bool(0.3) {
                api.as_user("operator", MASTERS).merge(&set, label(round, "seen")).await?;
                labelled.push(set);
                continue;
            }
            replicas[at] = random.random_range(0..replicas[at]);
            if replicas[at] == 0 {
                intern.remove(&set).await?;
            } else {
                intern.merge(&format!("{set}/scale"), json!({"spec": {"replicas": replicas[at]}})).await?;
            }
            await_replicas(api, names[at], replicas[at]).await;
        }
        let plan = undo(api, &period).await.context(round)?;
        let is_as_before = async || {
            let after = workloads(api).await?;
            ensure!(after == before, "{plan:?}\nfound {after:#?}\nexpected {before:#?}");
            Ok(())
        };
        until(round, is_as_before).await;
        for set in labelled {
            assert_eq!(api.get(&set).await?.label(round), Some("seen"));
        }
    }
    cluster.stop().await;
    Ok(())
}

/// Each round has a claim that is deleted with its disk, one that is rescued, and random others. A StatefulSet is scaled up or down.
#[tokio::test]
async fn undo_of_random_changes_to_claims_and_volumes_never_makes_the_provisioner_delete_a_disk() -> Result<()> {
    let cluster = Cluster::without_nodes().await;
    let mut random = seeded()?;
    for (round, replicas) in [("up", 4), ("down", 2)] {
        let api = &create_namespace(&cluster.api(), round).await?;
        let intern = api.as_user("intern", MASTERS);
        let mut provisioner = Provisioner::new(api).await?;
        api.create("statefulsets", stateful_set("db", "Delete")).await?;
        await_replicas(api, "db", 3).await;
        let mut claims = Vec::new();
        for number in 0..6 {
            let mut claim = claim(&[]);
            claim["metadata"]["name"] = format!("data{number}").into();
            claims.push(api.create("persistentvolumeclaims", claim).await?);
        }
        provisioner.provision().await?;

        let period = Query { partial: true, ..from_now_by("intern") };
        for (number, claim) in claims.iter().enumerate() {
            let volume = format!("persistentvolumes/pvc-{}", claim.uid());
            let changes = if number < 2 { number } else { random.random_range(0..4) };
            for policy in &["Retain", "Delete", "Retain"][..changes] {
                intern.merge(&volume, json!({"spec": {"persistentVolumeReclaimPolicy": policy}})).await?;
            }
            if number < 2 || random.random_bool(0.6) {
                intern.remove(&format!("persistentvolumeclaims/{}", claim.name())).await?;
            }
        }
        intern.merge("statefulsets/db/scale", json!({"spec": {"replicas": replicas}})).await?;
        await_replicas(api, "db", replicas).await;
        provisioner.provision().await?;
        provisioner.reclaim().await?;
        let disks = provisioner.disks.clone();
        assert!(!disks.contains(&format!("pvc-{}", claims[0].uid())), "the provisioner deletes nothing");

        let plan = undo(&api.in_namespace(""), &period).await.context(round)?;
        await_replicas(api, "db", replicas.max(3)).await;
        provisioner.provision().await?;
        provisioner.reclaim().await?;
        assert!(disks.is_subset(&provisioner.disks), "{round}: {plan:?}");
        let rescued = api.get("persistentvolumeclaims/data1").await?;
        assert!(disks.contains(rescued.text(&["spec", "volumeName"])), "{round}: {plan:?}");
    }
    cluster.stop().await;
    Ok(())
}
