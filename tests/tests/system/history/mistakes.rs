//! Tests that `xebec undo` reverts a mistake as a whole even if it consists of many changes. Also tests that it never guesses when a name
//! could refer to two different changes.

use std::collections::BTreeMap;

use anyhow::{Context, Result, ensure};
use jiff::Timestamp;
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use serde_json::{Value, json};
use tests::{Cluster, Kubectl, contains};

use super::{changes, fails, get, until, xebec};

const OPERATOR: &str = "--as=operator --as-group=system:masters";
const INTERN: &str = "--as=intern --as-group=system:masters";

/// The UID, the data and the owner's name of each ConfigMap in the namespace `shop`, by its name.
fn config_maps(kubectl: &Kubectl) -> Result<BTreeMap<String, [Value; 3]>> {
    let list = get(kubectl, "-n shop configmaps -l drawn")?;
    let all = list["items"].as_array().context("no items")?.iter();
    let all = all.map(|object| {
        let metadata = &object["metadata"];
        let fields = [&metadata["uid"], &object["data"], &metadata["ownerReferences"][0]["name"]];
        (metadata["name"].to_string(), fields.map(Value::clone))
    });
    Ok(all.collect())
}

fn create(kubectl: &Kubectl, name: &str, owner: Option<&str>) -> Result<()> {
    let mut metadata = json!({"name": name, "labels": {"drawn": "yes"}});
    if let Some(owner) = owner {
        let uid = &get(kubectl, &format!("-n shop configmap/{owner}"))?["metadata"]["uid"];
        metadata["ownerReferences"] = json!([{"apiVersion": "v1", "kind": "ConfigMap", "name": owner, "uid": uid}]);
    }
    let object = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata, "data": {"own": "0"}});
    kubectl.run_with("-n shop create --validate=false -f -", &object.to_string()).map(drop)
}

/// Randomly creates, changes or deletes one ConfigMap. Each ConfigMap is created with a dependent, which the garbage collector deletes
/// together with it.
fn draw_change(kubectl: &Kubectl, random: &mut StdRng) -> Result<()> {
    let name = ["a", "b", "c"][random.random_range(0..3)];
    let dependent = format!("{name}-dependent");
    let exists = |name: &str| kubectl.run(&format!("-n shop get configmap {name}")).is_ok();
    if !exists(name) {
        create(kubectl, name, None)?;
        return create(kubectl, &dependent, Some(name));
    }
    if random.random_bool(0.4) {
        kubectl.run(&format!("-n shop delete configmap {name}"))?;
        return until("the dependent is collected", || {
            ensure!(!exists(&dependent));
            Ok(())
        });
    }
    let name = if random.random() { name } else { &dependent };
    let patch = json!({"data": {"own": random.random_range(0..3).to_string()}});
    kubectl.run(&format!("-n shop patch configmap {name} -p {patch}")).map(drop)
}

/// Returns one line for each StatefulSet, claim and pod in the namespace `shop`, for comparing states. A line has the object's name,
/// replicas, owner and deletion timestamp, and its UID unless it is a pod.
///
/// The owners are included because a restored claim is deleted with its StatefulSet only once the controller has adopted it again.
fn workloads(kubectl: &Kubectl) -> Result<Vec<String>> {
    let list = get(kubectl, "-n shop statefulsets,persistentvolumeclaims,pods")?;
    let items = list["items"].as_array().context("no items")?;
    let shown = items.iter().map(|object| {
        let (kind, metadata) = (&object["kind"], &object["metadata"]);
        let uid = (kind != "Pod").then(|| &metadata["uid"]);
        let details = json!([
            uid,
            object["spec"]["replicas"],
            metadata["ownerReferences"][0]["uid"],
            metadata["deletionTimestamp"]
        ]);
        format!("{kind} {} {details}", metadata["name"])
    });
    Ok(shown.collect())
}

/// Waits until the StatefulSet's controller and the garbage collector have reconciled a change of its replicas.
fn await_replicas(kubectl: &Kubectl, name: &str, replicas: usize) -> Result<()> {
    until("pods and claims follow", || {
        let found = kubectl.run(&format!("-n shop get pods,pvc -l set={name} -o name"))?;
        ensure!(found.lines().count() == 2 * replicas, "{found}");
        Ok(())
    })
}

/// Creates a StatefulSet whose claims are deleted with its pods.
fn create_stateful_set(kubectl: &Kubectl, name: &str) -> Result<()> {
    let labels = json!({"set": name});
    let claim = json!({"accessModes": ["ReadWriteOnce"], "storageClassName": "", "resources": {"requests": {"storage": "1Mi"}}});
    let spec = json!({
        "replicas": 3, "podManagementPolicy": "Parallel", "selector": {"matchLabels": labels},
        "persistentVolumeClaimRetentionPolicy": {"whenDeleted": "Delete", "whenScaled": "Delete"},
        "template": {"metadata": {"labels": labels}, "spec": {"containers": [{"name": "db", "image": "db"}]}},
        "volumeClaimTemplates": [{"metadata": {"name": "data"}, "spec": claim}],
    });
    let set = json!({"apiVersion": "apps/v1", "kind": "StatefulSet", "metadata": {"name": name}, "spec": spec});
    kubectl.run_with("-n shop create -f -", &set.to_string())?;
    await_replicas(kubectl, name, 3)
}

/// Checks that random scale-downs and deletions of StatefulSets are undone with their claims, while an operator labels the remaining
/// StatefulSets.
#[test]
fn undo_reverts_random_scale_downs_and_deletions_of_stateful_sets_and_restores_their_claims() -> Result<()> {
    let seed = std::env::var("HISTORY_SEED").map_or(Ok(1), |text| text.parse())?;
    let mut random = StdRng::seed_from_u64(seed);
    let cluster = Cluster::control_plane()?;
    let (kubectl, names) = (&cluster.kubectl()?, ["a", "b"]);
    kubectl.run("create namespace shop")?;
    names.iter().try_for_each(|name| create_stateful_set(kubectl, name))?;
    let before = workloads(kubectl)?;
    for round in 0..3 {
        let (since, mut replicas, mut labelled) = (Timestamp::now(), [3, 3], Vec::new());
        for _ in 0..4 {
            let at = random.random_range(0..names.len());
            let set = format!("statefulset/{}", names[at]);
            if replicas[at] == 0 {
                continue;
            } else if random.random_bool(0.3) {
                kubectl.run(&format!("{OPERATOR} -n shop label {set} round{round}=seen"))?;
                labelled.push(set);
                continue;
            }
            replicas[at] = random.random_range(0..replicas[at]);
            kubectl.run(&match replicas[at] {
                0 => format!("{INTERN} -n shop delete {set}"),
                left => format!("{INTERN} -n shop scale {set} --replicas={left}"),
            })?;
            await_replicas(kubectl, names[at], replicas[at])?;
        }
        let undo = format!("undo --since={since} --user=intern -n shop --yes");
        let said = xebec(kubectl, &undo).with_context(|| format!("round {round}"))?;
        until("all is as before", || {
            let after = workloads(kubectl)?;
            ensure!(after == before, "round {round}: {said}\nfound {after:#?}\nexpected {before:#?}");
            Ok(())
        })?;
        for set in labelled {
            let labels = &get(kubectl, &format!("-n shop {set}"))?["metadata"]["labels"];
            ensure!(labels[format!("round{round}")] == "seen", "{labels}");
        }
    }
    Ok(())
}

/// Checks that random mistakes are undone, and that the changes of other users are kept. `HISTORY_SEED` selects another random run.
#[test]
fn undo_reverts_random_changes_and_keeps_the_changes_of_other_users() -> Result<()> {
    let seed = std::env::var("HISTORY_SEED").map_or(Ok(1), |text| text.parse())?;
    let mut random = StdRng::seed_from_u64(seed);
    let cluster = Cluster::control_plane()?;
    let kubectl = &cluster.kubectl()?;
    kubectl.run("create namespace shop")?;
    kubectl.run("-n shop create configmap shared --from-literal=own=0")?;
    for round in 0..4 {
        (0..3).try_for_each(|_| draw_change(kubectl, &mut random))?;
        let (before, since) = (config_maps(kubectl)?, Timestamp::now());
        (0..7).try_for_each(|_| draw_change(kubectl, &mut random))?;
        let undo = format!("undo --since={since} -n shop --yes");
        let said = xebec(kubectl, &undo).with_context(|| format!("round {round}"))?;
        let after = config_maps(kubectl)?;
        ensure!(after == before, "round {round}: {said}\nfound {after:?}\nexpected {before:?}");
        contains(&xebec(kubectl, &undo)?, "nothing to undo")?;
    }

    let since = Timestamp::now();
    for (user, data) in [(INTERN, r#"{"own":"1"}"#), (OPERATOR, r#"{"other":"kept"}"#), (INTERN, r#"{"own":"2"}"#)] {
        kubectl.run(&format!(r#"{user} -n shop patch configmap shared -p {{"data":{data}}}"#))?;
    }
    let undo = format!("undo --since={since} --user=intern --yes");
    contains(&xebec(kubectl, &undo)?, "2 changes are undone.")?;
    // What follows an undo may be a repair, which the same command must not revert.
    kubectl.run(&format!("{INTERN} -n shop label configmap shared repaired=yes"))?;
    contains(&xebec(kubectl, &undo)?, "are left alone")?;
    let shared = get(kubectl, "-n shop configmap/shared")?;
    ensure!(
        shared["data"] == json!({"own": "0", "other": "kept"}) && shared["metadata"]["labels"]["repaired"] == "yes",
        "{shared}"
    );
    Ok(())
}

#[test]
fn undo_does_not_guess_which_change_an_ambiguous_name_means() -> Result<()> {
    let cluster = Cluster::control_plane()?;
    let kubectl = &cluster.kubectl()?;
    let enforce = |level: &str| {
        kubectl.run(&format!("label namespace shop pod-security.kubernetes.io/enforce={level} --overwrite"))
    };
    kubectl.run("create namespace shop")?;
    until("the pod is created", || kubectl.run("-n shop run tools --image=none --privileged"))?;
    enforce("baseline")?;
    kubectl.run("delete namespace shop")?;

    // The same command continues after the obstacle was removed, and afterwards means that repair.
    fails(kubectl, "undo namespace/shop --yes", "`xebec undo --change ")?;
    enforce("privileged")?;
    contains(&xebec(kubectl, "undo namespace/shop --yes")?, "continues an earlier undo")?;
    kubectl.run("-n shop get pod tools")?;
    contains(&xebec(kubectl, "undo namespace/shop --dry-run")?, "revert")?;

    kubectl.run("delete namespace shop")?;
    kubectl.run("create namespace shop")?;
    enforce("restricted")?;
    let known = changes(kubectl, "namespace/shop")?;
    let deletion = known.iter().find(|change| change["action"] == "delete");
    for change in [deletion.context("no deletion")?, &known[0]] {
        let command = format!("xebec undo --change {}", change["id"]);
        fails(kubectl, "undo namespace/shop --yes", &command)?;
    }
    ensure!(changes(kubectl, "namespace/shop")? == known, "something was written");
    Ok(())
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
    kubectl.run("get deploy,ing web").map(drop)
}

#[test]
fn undo_of_a_scale_down_restores_its_persistent_volume_claims() -> Result<()> {
    let cluster = Cluster::control_plane()?;
    let kubectl = &cluster.kubectl()?;
    let labels = json!({"app": "db"});
    let claim = json!({"metadata": {"name": "data"}, "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}});
    let set = json!({"apiVersion": "apps/v1", "kind": "StatefulSet", "metadata": {"name": "db"}, "spec": {
        "replicas": 3, "podManagementPolicy": "Parallel", "persistentVolumeClaimRetentionPolicy": {"whenScaled": "Delete"},
        "selector": {"matchLabels": labels}, "volumeClaimTemplates": [claim],
        "template": {"metadata": {"labels": labels}, "spec": {"containers": [{"name": "db", "image": "none"}]}}}});
    kubectl.run_with("create -f -", &set.to_string())?;
    let uids =
        || kubectl.run("get pvc data-db-0 data-db-1 data-db-2 -o jsonpath={..metadata.uid}{..deletionTimestamp}");
    let before = until("the claims exist", uids)?;
    // One pod is slow to stop, so its claim still exists at the undo.
    let finalize =
        |list: &str| kubectl.run(&format!(r#"patch pod db-1 --type=merge -p {{"metadata":{{"finalizers":{list}}}}}"#));
    until("the pod exists", || finalize(r#"["example.com/slow"]"#))?;
    kubectl.run("scale statefulset db --replicas=1")?;
    until("a claim is deleted", || kubectl.fail("get pvc data-db-2", ""))?;
    let plan = xebec(kubectl, "undo statefulset/db --yes")?;
    contains(&plan, "no longer deleted with its pod")?;
    finalize("[]")?;
    until("the pods are back", || {
        let pods = kubectl.run("get pod db-1 db-2 -o jsonpath={..deletionTimestamp}")?;
        ensure!(pods.is_empty());
        Ok(())
    })?;
    ensure!(uids()? == before, "{plan}");
    Ok(())
}

#[test]
fn undo_restores_a_pvc_even_if_the_history_has_no_record_of_the_request_that_deleted_it() -> Result<()> {
    let cluster = Cluster::control_plane()?;
    let kubectl = &cluster.kubectl()?;
    let claim = json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": "data", "finalizers": ["example.com/in-use"]},
        "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}});
    let uid = kubectl.run_with("create -f - -o jsonpath={.metadata.uid}", &claim.to_string())?;
    kubectl.run("delete pvc data --wait=false")?;
    xebec(kubectl, "history pvc/data --purge --yes")?;
    kubectl.run(r#"patch pvc data --type=merge -p {"metadata":{"finalizers":[]}}"#)?;
    xebec(kubectl, "undo pvc/data --yes")?;
    let metadata = &get(kubectl, "pvc/data")?["metadata"];
    ensure!(metadata["uid"] == uid && metadata["deletionTimestamp"].is_null(), "{metadata}");
    Ok(())
}

#[test]
fn undo_since_a_time_reverts_edits_to_a_recreated_object_but_never_deletes_volume_data() -> Result<()> {
    let cluster = Cluster::control_plane()?;
    let kubectl = &cluster.kubectl()?;
    let apply = |object: Value| kubectl.run_with("apply -f -", &object.to_string());
    let size = json!({"storage": "1Gi"});
    kubectl.run("create namespace shop")?;
    let claim = json!({"accessModes": ["ReadWriteOnce"], "storageClassName": "", "resources": {"requests": size}});
    apply(
        json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": "data", "namespace": "shop"}, "spec": claim}),
    )?;

    let since = Timestamp::now();
    create(kubectl, "adopter", None)?;
    let uid = &get(kubectl, "-n shop configmap/adopter")?["metadata"]["uid"];
    let owners = json!({"metadata": {"ownerReferences": [{"apiVersion": "v1", "kind": "ConfigMap", "name": "adopter", "uid": uid}]}});
    kubectl.run(&format!("{OPERATOR} -n shop patch pvc data -p '{owners}'"))?;
    fails(kubectl, &format!("undo --since={since} -n shop configmaps --yes"), "it owns claims")?;

    let volume = json!({"accessModes": ["ReadWriteMany"], "capacity": size, "hostPath": {"path": "/data"}});
    apply(json!({"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": "data"}, "spec": volume}))?;
    fails(kubectl, &format!("undo --since={since} pv --yes"), "may hold data")?;

    create(kubectl, "settings", None)?;
    let since = Timestamp::now();
    let helm = "--as=system:serviceaccount:kube-system:helm-shop --as-group=system:masters";
    kubectl.run(&format!("{helm} -n shop create configmap of-a-chart"))?;
    kubectl.run(r#"-n shop patch configmap settings -p '{"data":{"own":"bad"}}'"#)?;
    kubectl.run("-n shop delete configmap settings")?;
    xebec(kubectl, "undo -n shop configmap/settings --yes")?;
    xebec(kubectl, &format!("undo --since={since} --user=kubernetes-admin -n shop --yes"))?;
    ensure!(get(kubectl, "-n shop configmap/settings")?["data"]["own"] == "0");
    get(kubectl, "-n shop configmap/of-a-chart").map(drop)
}

#[test]
fn undo_keeps_a_recreated_object_if_admission_would_reject_the_deleted_original() -> Result<()> {
    let cluster = Cluster::control_plane()?;
    let kubectl = &cluster.kubectl()?;
    let uid = || Ok::<_, anyhow::Error>(get(kubectl, "-n shop pod/web")?["metadata"]["uid"].clone());
    kubectl.run("create namespace shop")?;
    until("the namespace takes pods", || kubectl.run("-n shop run web --image=web --privileged"))?;
    let since = Timestamp::now();
    kubectl.run("-n shop delete pod web")?;
    kubectl.run("-n shop run web --image=web")?;
    let (replacement, policy) = (uid()?, "pod-security.kubernetes.io/enforce");
    kubectl.run(&format!("label namespace shop {policy}=baseline"))?;

    let undo = format!("undo --since={since} -n shop pods --yes");
    fails(kubectl, &undo, "violates PodSecurity")?;
    fails(kubectl, &format!("{undo} --partial"), "nothing was changed")?;
    ensure!(uid()? == replacement);

    kubectl.run(&format!("label namespace shop {policy}-"))?;
    xebec(kubectl, &undo)?;
    let pod = get(kubectl, "-n shop pod/web")?;
    ensure!(pod["spec"]["containers"][0]["securityContext"]["privileged"] == true);
    Ok(())
}

#[test]
fn partial_undo_skips_a_terminating_claim_that_a_pod_uses_and_restores_the_rest() -> Result<()> {
    let cluster = Cluster::control_plane()?;
    let kubectl = &cluster.kubectl()?;
    kubectl.run("create namespace shop")?;
    let claim = json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": "data", "finalizers": ["example.com/in-use"]},
        "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}});
    let volume = json!({"name": "data", "persistentVolumeClaim": {"claimName": "data"}});
    let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "db"},
        "spec": {"containers": [{"name": "db", "image": "db"}], "volumes": [volume]}});
    kubectl.run_with("-n shop create -f -", &claim.to_string())?;
    until("the namespace takes pods", || kubectl.run_with("-n shop create -f -", &pod.to_string()))?;
    kubectl.run("-n shop create configmap settings")?;
    let since = Timestamp::now();
    kubectl.run(&format!("{INTERN} -n shop delete pvc/data configmap/settings --wait=false"))?;

    let undo = format!("undo --since={since} --user=intern -n shop --yes --partial");
    contains(&xebec(kubectl, &undo)?, "undone, except for 1 object")?;
    kubectl.run("-n shop get configmap settings")?;
    ensure!(get(kubectl, "-n shop pvc/data")?["metadata"]["deletionTimestamp"].is_string());
    Ok(())
}

#[test]
fn one_undo_restores_objects_deleted_from_several_namespaces_and_at_cluster_scope() -> Result<()> {
    let cluster = Cluster::control_plane()?;
    let kubectl = &cluster.kubectl()?;
    for name in ["a", "b"] {
        kubectl.run(&format!("create namespace {name}"))?;
        kubectl.run(&format!("-n {name} create configmap settings"))?;
        kubectl.run(&format!("-n {name} label configmap settings app=shop"))?;
        kubectl.run(&format!("create priorityclass {name} --value=1"))?;
    }
    let uids = || {
        let list = |what: &str| kubectl.run(&format!("get {what} -o jsonpath={{..metadata.uid}}"));
        anyhow::Ok([list("configmaps -A -l app=shop")?, list("priorityclass/a priorityclass/b")?])
    };
    let (before, since) = (uids()?, Timestamp::now());
    kubectl.run(&format!("{INTERN} delete configmaps -A -l app=shop"))?;
    kubectl.run(&format!("{INTERN} delete priorityclass a b"))?;

    let plan = xebec(kubectl, &format!("undo --since={since} --user=intern --yes"))?;
    ensure!(uids()? == before, "{plan}");
    Ok(())
}

/// The operator saves a volume with the policy `Retain` after its claim was deleted by mistake. Somebody has also tried a Deployment and a
/// namespace meanwhile.
#[test]
fn undo_of_a_period_keeps_a_rescued_volume_and_revives_nothing_that_came_and_went() -> Result<()> {
    let cluster = Cluster::control_plane()?;
    let kubectl = &cluster.kubectl()?;
    let size = json!({"storage": "1Gi"});
    let volume = json!({"apiVersion": "v1", "kind": "PersistentVolume",
        "metadata": {"name": "disk", "annotations": {"pv.kubernetes.io/provisioned-by": "disk.example.com"}},
        "spec": {"storageClassName": "disk", "persistentVolumeReclaimPolicy": "Delete", "capacity": size,
            "accessModes": ["ReadWriteOnce"], "csi": {"driver": "disk.example.com", "volumeHandle": "1"}}});
    let claim = json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": "data", "finalizers": ["example.com/in-use"]},
        "spec": {"storageClassName": "disk", "volumeName": "disk", "accessModes": ["ReadWriteOnce"], "resources": {"requests": size}}});
    kubectl.run_with("create -f -", &format!("{volume}\n{claim}"))?;
    let volume_is = |expected: &str| {
        until(expected, || {
            let state = kubectl.run("get pv disk -o jsonpath={.status.phase}/{.spec.persistentVolumeReclaimPolicy}")?;
            contains(&state, expected)
        })
    };
    volume_is("Bound/Delete")?;

    let since = Timestamp::now();
    kubectl.run("create namespace trial")?;
    kubectl.run("create deployment trial --image=none")?;
    until("the controllers have reacted", || {
        kubectl.run("get serviceaccount default -n trial")?;
        contains(&kubectl.run("get replicasets -o name")?, "trial")
    })?;
    kubectl.run("delete deployment/trial namespace/trial")?;
    kubectl.run("delete pvc data --wait=false")?;
    kubectl.run(r#"patch pv disk -p {"spec":{"persistentVolumeReclaimPolicy":"Retain"}}"#)?;
    kubectl.run(r#"patch pvc data --type=merge -p {"metadata":{"finalizers":[]}}"#)?;
    volume_is("Released/Retain")?;
    let nothing_runs = || {
        let found = kubectl.run("get replicasets -o name")?;
        ensure!(found.is_empty(), "{found}");
        Ok(())
    };
    until("the ReplicaSet is collected", nothing_runs)?;

    let plan = xebec(kubectl, &format!("undo --since={since} --yes"))?;
    contains(&plan, "its data could be deleted")?;
    volume_is("Bound/Retain")?;
    nothing_runs().context(plan)
}
