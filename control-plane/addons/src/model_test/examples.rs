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
