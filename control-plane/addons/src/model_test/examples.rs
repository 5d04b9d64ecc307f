//! Single scenarios in the cluster of the model test.

use std::path::Path;

use super::*;

/// Restarts the add-on controllers with the first master as the leader, and returns the causes of its problems once all has settled.
async fn restart(cluster: &mut Cluster, directory: &Path) -> Vec<String> {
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
