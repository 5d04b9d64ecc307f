//! Scenarios about when an object is applied. A Job that is deleted stands for one that has ended and was cleaned up.

use base64::prelude::{BASE64_STANDARD, Engine};

use super::examples::restart;
use super::*;

const JOBS: &str = "/apis/batch/v1/namespaces/default/jobs";

struct Scene {
    directory: tempfile::TempDir,
    cluster: Cluster,
}

impl Scene {
    async fn new() -> Self {
        let directory = tempfile::tempdir().unwrap();
        let cluster = Cluster::restore(directory.path(), Txn::default()).await;
        for master in ["a", "b"] {
            fs::create_dir(directory.path().join(master)).unwrap();
        }
        Self { directory, cluster }
    }

    fn path(&self, file: &str) -> PathBuf {
        self.directory.path().join(file)
    }

    fn write(&self, file: &str, objects: &[Value]) {
        fs::write(self.path(file), String::from_iter(objects.iter().map(|object| format!("---\n{object}\n")))).unwrap();
    }

    async fn restart(&mut self) -> Vec<String> {
        restart(&mut self.cluster, self.directory.path()).await
    }

    /// Returns the values of the ConfigMaps and the names of the Jobs once all has settled, and deletes the Jobs.
    async fn settled(&self) -> String {
        sleep(SETTLE).await;
        let maps = self.cluster.list(MAPS).await;
        let mut words = Vec::from_iter(maps.iter().map(|map| map.text(&["data", "key"]).to_owned()));
        for job in self.cluster.names(JOBS).await {
            self.cluster
                .request(Verb::Delete, format!("{JOBS}/{job}"), json!({"propagationPolicy": "Background"}))
                .await;
            words.push(job);
        }
        words.join(" ")
    }

    async fn edit_by_hand(&self, name: &str) {
        let mut live = self.cluster.call(Verb::Get, &format!("{MAPS}/{name}"), Value::Null).await;
        live["data"]["key"] = "hand".into();
        self.cluster.call(Verb::Put, &format!("{MAPS}/{name}"), live).await;
    }

    async fn enforced_after_rollback(&self) -> Vec<(String, usize, bool)> {
        let secrets = self.cluster.list("kube-system/secrets").await;
        let enforced =
            secrets.iter().filter_map(|secret| crate::enforced_after_rollback(secret.to_string().as_bytes()));
        enforced.map(|manifest| (manifest.file, manifest.objects.len(), manifest.is_replaced)).collect()
    }
}

fn map(name: &str, value: &str) -> Value {
    json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name}, "data": {"key": value}})
}

fn job(name: &str, image: &str) -> Value {
    let pod = json!({"restartPolicy": "Never", "containers": [{"name": "main", "image": image}]});
    json!({"apiVersion": "batch/v1", "kind": "Job", "metadata": {"name": name}, "spec": {"template": {"spec": pod}}})
}

#[tokio::test(start_paused = true)]
async fn object_is_applied_only_when_its_own_definition_changes() {
    let mut scene = Scene::new().await;
    let mut failing = job("late", "v1");
    failing["metadata"]["namespace"] = "late".into();
    let file = |other, image| [map("a", "file"), map("b", other), job("seed", image), failing.clone()];
    scene.write("a/app.yaml", &file("one", "v1"));
    assert_eq!(scene.restart().await.len(), 1);
    assert_eq!(scene.settled().await, "file one seed");

    scene.edit_by_hand("a").await;
    scene.restart().await;
    scene.cluster.elect(1);
    assert_eq!(scene.settled().await, "hand one", "retries, a restart and an election");
    scene.write("a/app.yaml", &file("two", "v1"));
    assert_eq!(scene.settled().await, "hand two", "the edit of another object");

    scene.cluster.request(Verb::Post, "/api/v1/namespaces".into(), json!({"metadata": {"name": "late"}})).await;
    fs::rename(scene.path("a/app.yaml"), scene.path("a/renamed.yaml")).unwrap();
    assert_eq!(scene.settled().await, "hand two", "a new name");
    assert_eq!(scene.cluster.names("/apis/batch/v1/namespaces/late/jobs").await, ["late"]);
    assert_eq!(scene.cluster.list("kube-system/secrets").await.len(), 1);

    fs::remove_file(scene.path("a/renamed.yaml")).unwrap();
    assert_eq!(scene.settled().await, "hand two", "the file's deletion");
    assert_eq!(scene.enforced_after_rollback().await, []);
    scene.write("a/renamed.yaml", &file("three", "v1"));
    assert_eq!(scene.settled().await, "hand three", "the file's return");
    scene.write("a/renamed.yaml", &file("three", "v2"));
    assert_eq!(scene.settled().await, "hand three seed");
    scene.cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn record_of_version_0_7_has_each_object_applied_once_except_its_jobs() {
    let mut scene = Scene::new().await;
    scene.write("a/app.yaml", &[map("a", "file"), job("seed", "v1")]);
    scene.restart().await;
    assert_eq!(scene.settled().await, "file seed");
    scene.edit_by_hand("a").await;

    let mut secret = scene.cluster.list("kube-system/secrets").await.remove(0);
    let mut state: Value =
        serde_json::from_slice(&BASE64_STANDARD.decode(secret.text(&["data", "state.json"])).unwrap()).unwrap();
    state.as_object_mut().unwrap().shift_remove("applied").unwrap();
    secret["data"]["state.json"] = BASE64_STANDARD.encode(state.to_string()).into();
    scene.cluster.call(Verb::Put, &format!("kube-system/secrets/{}", secret.name()), secret.clone()).await;
    assert_eq!(scene.settled().await, "file");

    scene.edit_by_hand("a").await;
    scene.write("a/app.yaml", &[map("a", "file"), job("seed", "v2")]);
    assert_eq!(scene.settled().await, "hand seed");
    scene.cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn definition_that_wins_again_is_applied_again_and_a_bundled_one_is_restored() {
    let mut scene = Scene::new().await;
    scene.cluster.bundled = vec![("--ingress-controller", map("a", "bundled").to_string())];
    scene.restart().await;
    scene.edit_by_hand("a").await;
    assert_eq!(scene.settled().await, "bundled");
    scene.write("a/second.yaml", &[map("a", "second")]);
    assert_eq!(scene.settled().await, "second");
    scene.write("a/first.yaml", &[map("a", "first")]);
    assert_eq!(scene.settled().await, "first");
    for (file, expected) in [("a/first.yaml", "second"), ("a/second.yaml", "bundled")] {
        fs::remove_file(scene.path(file)).unwrap();
        assert_eq!(scene.settled().await, expected);
    }
    scene.cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn older_copy_of_another_master_is_listed_and_not_applied() {
    let mut scene = Scene::new().await;
    for file in ["a/app.yaml", "b/app.yaml"] {
        scene.write(file, &[map("a", "old")]);
    }
    scene.restart().await;
    scene.write("b/app.yaml", &[map("a", "new")]);
    assert_eq!(scene.settled().await, "new");
    fs::remove_file(scene.path("b/app.yaml")).unwrap();
    let problems = scene.restart().await;
    assert!(matches!(&problems[..], [one] if one.contains("differs on a from the stored copy")), "{problems:?}");
    assert_eq!(scene.settled().await, "new");
    assert_eq!(scene.enforced_after_rollback().await, [("app.yaml".into(), 1, true)]);
    fs::write(scene.path("a/app.yaml.skip"), "").unwrap();
    scene.settled().await;
    assert_eq!(scene.enforced_after_rollback().await, []);
    scene.cluster.stop().await;
}

#[tokio::test(start_paused = true)]
async fn disabled_manifest_is_not_applied() {
    let mut scene = Scene::new().await;
    fs::create_dir(scene.path("a/tools")).unwrap();
    for (file, name) in [("a/debug.yaml", "a"), ("a/debugger.yaml", "b"), ("a/tools/shell.yaml", "c")] {
        scene.write(file, &[map(name, name)]);
    }
    scene.cluster.disabled = vec!["debug".into(), "tools".into()];
    assert_eq!(scene.restart().await, Vec::<String>::new());
    assert_eq!(scene.settled().await, "b");
    assert!(scene.enforced_after_rollback().await.contains(&("debug.yaml".into(), 0, true)));
    scene.cluster.stop().await;
}
