//! Single scenarios in the cluster of the model test.

use std::path::Path;

use super::*;

/// Restarts the add-on controllers with the first master as the leader, and returns the causes of its problems once all has settled.
pub async fn restart(cluster: &mut Cluster, directory: &Path) -> Vec<String> {
    cluster.restart_addons(directory);
    cluster.elect(0);
    sleep(SETTLE).await;
    cluster.health.problems().into_iter().map(|problem| problem.cause).collect()
}

#[tokio::test(start_paused = true)]
async fn each_broken_manifest_is_a_problem_of_its_own() {
    let directory = tempfile::tempdir().unwrap();
    let directory = directory.path();
    let mut cluster = Cluster::restore(directory, Txn::default()).await;
    fs::create_dir(directory.join("a")).unwrap();
    for file in ["a/one.yaml", "a/two.yaml"] {
        fs::write(directory.join(file), "a: b: c").unwrap();
    }
    let causes = restart(&mut cluster, directory).await;
    let files = Vec::from_iter(causes.iter().filter_map(|cause| cause.split(':').next()));
    assert_eq!(files, ["one.yaml", "two.yaml"]);
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn edited_copy_of_the_bundled_manifests_takes_effect_and_deletes_nothing() {
    let directory = tempfile::tempdir().unwrap();
    let directory = directory.path();
    let mut cluster = Cluster::restore(directory, Txn::default()).await;
    let manifest =
        |name: &str| format!("apiVersion: v1\nkind: ConfigMap\nmetadata: {{name: {name}}}\ndata: {{from: bundled}}\n");
    cluster.bundled = vec![("--ingress-controller", manifest("traefik")), ("--gateway-api", manifest("gateway"))];
    restart(&mut cluster, directory).await;
    let before = cluster.list(MAPS).await;
    assert_eq!(before.len(), 2);
    let expected = Vec::from_iter(before.iter().map(|map| (map.uid(), "copy")));

    let template = fs::read_to_string(directory.join("traefik.yaml")).unwrap();
    fs::write(directory.join("a/traefik.yaml"), template.replace("bundled", "copy")).unwrap();
    for case in ["with the flags", "without the flags"] {
        assert_eq!(restart(&mut cluster, directory).await, Vec::<String>::new(), "{case}");
        let maps = cluster.list(MAPS).await;
        assert_eq!(Vec::from_iter(maps.iter().map(|map| (map.uid(), map.text(&["data", "from"])))), expected, "{case}");
        cluster.bundled.clear();
    }
    cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn object_is_pruned_when_it_leaves_its_file_but_not_when_the_file_is_deleted() {
    let directory = tempfile::tempdir().unwrap();
    let directory = directory.path();
    let mut cluster = Cluster::restore(directory, Txn::default()).await;
    let version =
        json!({"name": "v1", "served": true, "storage": true, "schema": {"openAPIV3Schema": {"type": "object"}}});
    let crd = json!({"apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition", "metadata": {"name": "boats.sea.example"},
        "spec": {"group": "sea.example", "scope": "Namespaced", "names": {"plural": "boats", "kind": "Boat"}, "versions": [version]}});
    let boat = |name: &str| json!({"apiVersion": "sea.example/v1", "kind": "Boat", "metadata": {"name": name}});
    let write = |file: &str, objects: &[Value]| {
        let text = String::from_iter(objects.iter().map(|object| format!("---\n{object}\n")));
        fs::write(directory.join("a").join(file), text).unwrap();
    };
    fs::create_dir(directory.join("a")).unwrap();
    write("crd.yaml", &[crd]);
    write("edited.yaml", &[config_map("stays"), boat("edited")]);
    write("deleted.yaml", &[config_map("kept"), boat("deleted")]);
    assert_eq!(restart(&mut cluster, directory).await, Vec::<String>::new());
    assert_eq!(cluster.names("/apis/sea.example/v1/boats").await, ["deleted", "edited"]);

    write("edited.yaml", &[config_map("stays")]);
    sleep(SETTLE).await;
    fs::remove_file(directory.join("a/deleted.yaml")).unwrap();
    sleep(SETTLE).await;
    assert_eq!(restart(&mut cluster, directory).await, Vec::<String>::new());
    assert_eq!(cluster.names("/apis/sea.example/v1/boats").await, ["deleted"]);
    assert_eq!(cluster.names("/api/v1/namespaces/default/configmaps").await, ["kept", "stays"]);
    let secrets = cluster.list("kube-system/secrets").await;
    let held = secrets.iter().flat_map(|secret| crate::held_back(secret.to_string().as_bytes()));
    assert_eq!(
        Vec::from_iter(held.map(|held| format!("{}: {}", held.command, held.reason))),
        [
            "kubectl delete -n default ConfigMap/kept: its file was deleted",
            "kubectl delete -n default Boat.sea.example/deleted: its file was deleted"
        ]
    );
    cluster.stop().await;
}
