//! Tests of a volume's whole lifecycle, with a fake driver that only mounts directories and a fake API that has two PersistentVolumes.

use std::convert::Infallible;
use std::path::Path;

use dyn_async::dyn_async;
use features::KubernetesVersion;
use kube::client::Body;
use kube::runtime::reflector;
use kube::runtime::watcher::Event;
use node_core::mounts;
use serde_json::{Value, json};
use tokio::sync::Semaphore;
use tonic::Status;

use super::*;
use crate::driver::{AccessType, Capabilities, Driver, NodeInfo, Result, Target, Usage, VolumeUse};
use crate::kubelet_dir::KubeletDir;

const DRIVER: &str = "disks.example";

/// A fake driver that records its calls, and implements them by bind-mounting a directory.
struct Fake {
    calls: Mutex<Vec<String>>,
    /// An error to inject. While it is set, every stage call fails with it. The next unstage call also fails with it, and clears it.
    prefix: Mutex<Option<Status>>,
    /// A semaphore from which each publish call of the fake driver must get a permit. A test blocks those calls by taking the permits away.
    locks: Semaphore,
    data: std::path::PathBuf,
}

/// Returns a one-line description of a call to the volume driver: the call's `name`, the volume's handle and its mount flags, separated by
/// spaces.
fn call(name: &str, volume: &VolumeUse) -> String {
    let mut words = vec![name.to_owned(), volume.handle.clone()];
    if let AccessType::Mount { flags, .. } = &volume.access_type {
        words.extend_from_slice(flags);
    }
    words.join(" ")
}

#[dyn_async]
impl Driver for Fake {
    async fn info(&self) -> Result<NodeInfo> {
        Ok(NodeInfo::default())
    }

    async fn capabilities(&self) -> Result<Capabilities> {
        Ok(Capabilities { stage: true, ..Capabilities::default() })
    }

    async fn stage(&self, volume: &VolumeUse, staging: &Path) -> Result<()> {
        assert!(staging.is_dir(), "it must exist");
        self.calls.lock().push(call("stage", volume));
        self.prefix.lock().clone().map_or(Ok(()), Err)
    }

    async fn unstage(&self, handle: &str, _: &Path) -> Result<()> {
        self.calls.lock().push(format!("unstage {handle}"));
        self.prefix.lock().take().map_or(Ok(()), Err)
    }

    async fn publish(&self, volume: &VolumeUse, target: &Target) -> Result<()> {
        self.locks.acquire().await.expect("open").forget();
        self.calls.lock().push(call("publish", volume));
        std::fs::create_dir_all(&target.path).expect("made");
        mounts::bind(&self.data, &target.path, target.read_only).map_err(Status::from)
    }

    async fn unpublish(&self, handle: &str, path: &Path) -> Result<()> {
        self.calls.lock().push(format!("unpublish {handle}"));
        mounts::cleanup_mount_point(path).map_err(Status::from)
    }

    async fn expand(&self, _: &VolumeUse, _: &Target, bytes: i64) -> Result<i64> {
        Ok(bytes)
    }

    async fn usage(&self, _: &str, _: &Target) -> Result<Usage> {
        Ok(Usage::default())
    }
}

struct Fixture {
    directory: tempfile::TempDir,
    driver: Arc<Fake>,
    claims: Arc<Claims>,
}

fn object<T: serde::de::DeserializeOwned>(value: Value) -> T {
    serde_json::from_value(value).expect("an object")
}

async fn api(request: http::Request<Body>) -> std::result::Result<http::Response<Body>, Infallible> {
    let name = request.uri().path().rsplit('/').next().unwrap_or_default();
    let mode = if name == "alone" { "ReadWriteOncePod" } else { "ReadWriteOnce" };
    let volume = json!({
        "apiVersion": "v1",
        "kind": "PersistentVolume",
        "metadata": {"name": name},
        "spec": {
            "accessModes": [mode],
            "claimRef": {"uid": name},
            "csi": {"driver": DRIVER, "volumeHandle": name},
        },
    });
    let body = Body::from(volume.to_string().into_bytes());
    Ok(http::Response::new(body))
}

/// Returns the `Claims` of a newly started agent that uses `driver`.
fn agent(directory: &Path, driver: &Arc<Fake>, features: Features) -> Arc<Claims> {
    let client = kube::Client::new(tower::service_fn(api), "default");
    let (policies, mut writer) = reflector::store();
    let driver_spec = json!({"attachRequired": false, "seLinuxMount": true});
    let driver_object = json!({"metadata": {"name": DRIVER}, "spec": driver_spec});
    for event in [Event::Init, Event::InitApply(object(driver_object)), Event::InitDone] {
        writer.apply_watcher_event(&event);
    }
    let (_, node) = watch::channel(Arc::new(object(json!({"metadata": {"name": "n"}}))));
    let drivers = Arc::new(Drivers::default());
    drivers.add(DRIVER, driver.clone());
    Arc::new(Claims {
        recorder: Recorder::silent(),
        tokens: Arc::new(Tokens::new(client.clone())),
        client,
        node,
        drivers,
        policies,
        records: Records::load(VolumePaths::new(&KubeletDir::at(directory))),
        selinux_contexts: Some("file = \"u:r:t:s0\"".into()),
        host_paths: Mutex::default(),
        locks: VolumeLocks::default(),
        usage_cache: PathCalls::default(),
        features,
    })
}

impl Fixture {
    /// Creates the test fixture, or returns `None` if the test cannot mount anything.
    fn new() -> Option<Fixture> {
        if !nix::unistd::geteuid().is_root() {
            testbed_core::skip::because("it must run as root");
            return None;
        }
        let directory = tempfile::tempdir().expect("a directory");
        let data = directory.path().join("data");
        std::fs::create_dir(&data).expect("made");
        let driver =
            Arc::new(Fake { calls: Mutex::default(), prefix: Mutex::default(), locks: Semaphore::new(100), data });
        let claims = agent(directory.path(), &driver, Features::NEWEST);
        Some(Fixture { directory, driver, claims })
    }

    async fn mount_volume(&self, pod: &str, volume: &str) -> std::result::Result<Ready, String> {
        self.mount_with_level(pod, volume, None).await
    }

    /// Mounts the volume for a pod that has this SELinux level.
    async fn mount_with_level(
        &self,
        pod: &str,
        volume: &str,
        level: Option<&str>,
    ) -> std::result::Result<Ready, String> {
        let claim = json!({
            "metadata": {"name": volume, "uid": volume},
            "spec": {"volumeName": volume},
            "status": {"phase": "Bound"},
        });
        let pod_object: Pod = object(json!({
            "metadata": {"namespace": "ns", "name": pod, "uid": pod},
            "spec": {
                "securityContext": {"seLinuxOptions": {"level": level}},
                "containers": [{"name": "c", "volumeMounts": [{"name": "data", "mountPath": "/data"}]}],
            },
        }));
        let to_mount: Volume = object(json!({"name": "data", "persistentVolumeClaim": {"claimName": volume}}));
        let claim = Some(Arc::new(object(claim)));
        let known = self.claims.records.get(pod, "data");
        let ready = match known.filter(|record| record.volume_data.published) {
            Some(known) => Ok(self.claims.reconcile(&pod_object, &to_mount, claim, known).await),
            None => self.claims.mount_volume(&pod_object, &to_mount, claim).await,
        };
        ready.map_err(|failure| failure.into_error("data").message)
    }

    /// Waits until the driver has received as many calls as `expect` has, and asserts that its calls since the last check equal `expect`.
    async fn calls(&self, expect: &[&str]) {
        let enough = async {
            while self.driver.calls.lock().len() < expect.len() {
                tokio::task::yield_now().await;
            }
        };
        let _ = tokio::time::timeout(std::time::Duration::from_secs(10), enough).await;
        assert_eq!(std::mem::take(&mut *self.driver.calls.lock()), expect);
    }
}

impl Drop for Fixture {
    fn drop(&mut self) {
        let _ = mounts::unmount_below(self.directory.path());
    }
}

#[tokio::test]
async fn csi_volume_is_staged_only_once_for_all_pods_that_use_it() {
    let Some(fixture) = Fixture::new() else {
        return;
    };
    let first = fixture.mount_volume("a", "disk").await.expect("ready");
    assert!(mounts::is_mount_point(&first.path).expect("read"));
    fixture.mount_volume("b", "disk").await.expect("ready");
    fixture.mount_volume("a", "disk").await.expect("nothing to do");
    fixture.calls(&["stage disk", "publish disk", "publish disk"]).await;
    fixture.claims.tear_down("a").await.expect("unpublished");
    assert!(!first.path.exists());
    fixture.calls(&["unpublish disk"]).await;
    fixture.claims.tear_down("b").await.expect("unpublished");
    fixture.calls(&["unpublish disk", "unstage disk"]).await;
}

#[tokio::test]
async fn agent_restart_keeps_mounted_volumes_without_calling_the_driver() {
    let Some(mut fixture) = Fixture::new() else {
        return;
    };
    let before = fixture.mount_volume("a", "disk").await.expect("ready");
    std::fs::write(before.path.join("file"), "data").expect("written");
    fixture.calls(&["stage disk", "publish disk"]).await;
    fixture.claims = agent(fixture.directory.path(), &fixture.driver, Features::NEWEST);
    assert_eq!(fixture.mount_volume("a", "disk").await.expect("ready").path, before.path);
    fixture.calls(&[]).await;
    // As after a start of the machine: all volume data files are there, and no mounts.
    mounts::unmount(&before.path).expect("unmounted");
    fixture.claims = agent(fixture.directory.path(), &fixture.driver, Features::NEWEST);
    fixture.mount_volume("a", "disk").await.expect("ready");
    fixture.calls(&["stage disk", "publish disk"]).await;
    fixture.claims.tear_down("a").await.expect("unpublished");
    fixture.calls(&["unpublish disk", "unstage disk"]).await;
    assert!(fixture.driver.data.join("file").exists(), "data stay");
}

#[tokio::test]
async fn read_write_once_pod_volume_is_refused_to_a_second_pod() {
    let Some(fixture) = Fixture::new() else {
        return;
    };
    fixture.mount_volume("a", "alone").await.expect("ready");
    let refused = fixture.mount_volume("b", "alone").await.expect_err("in use");
    let why = "volume uses the ReadWriteOncePod access mode and is already in use by another pod";
    let expect = format!("MountVolume.SetUp failed for volume \"alone\" : {why}");
    assert_eq!(refused, expect);
    fixture.claims.tear_down("a").await.expect("unpublished");
    fixture.mount_volume("b", "alone").await.expect("free");
}

#[tokio::test]
async fn a_volume_is_mounted_with_one_selinux_label_at_a_time() {
    let Some(mut fixture) = Fixture::new() else {
        return;
    };
    let first = fixture.mount_with_level("a", "disk", Some("s0:c1")).await;
    assert!(first.expect("ready").keeps_labels);
    let calls = [r#"stage disk context="u:r:t:s0:c1""#, r#"publish disk context="u:r:t:s0:c1""#];
    fixture.calls(&calls).await;
    fixture.claims = agent(fixture.directory.path(), &fixture.driver, Features::NEWEST);
    let again = fixture.mount_with_level("a", "disk", Some("s0:c1")).await;
    assert!(again.expect("ready").keeps_labels);
    let refused = fixture.mount_with_level("b", "disk", Some("s0:c2")).await;
    let refused = refused.expect_err("a conflict");
    let why = r#"conflicting SELinux labels of volume disk: "u:r:t:s0:c1" and "u:r:t:s0:c2""#;
    assert!(refused.ends_with(why), "{refused}");
    fixture.claims.tear_down("a").await.expect("unpublished");
    let second = fixture.mount_with_level("b", "disk", Some("s0:c2")).await;
    assert!(second.expect("free").keeps_labels);
    let calls = [
        "unpublish disk",
        "unstage disk",
        r#"stage disk context="u:r:t:s0:c2""#,
        r#"publish disk context="u:r:t:s0:c2""#,
    ];
    fixture.calls(&calls).await;
    let unlabelled = fixture.mount_volume("c", "other").await;
    assert!(!unlabelled.expect("ready").keeps_labels);
    fixture.calls(&["stage other", "publish other"]).await;
}

#[tokio::test]
async fn mounted_volume_keeps_its_selinux_labelling_mode_when_the_kubernetes_version_changes() {
    let [old, new] = [KubernetesVersion::V1_36, KubernetesVersion::V1_37].map(Features::of);
    for (before, after) in [(old, new), (new, old)] {
        let Some(mut fixture) = Fixture::new() else {
            return;
        };
        let had_label = before.enabled(Gate::SELinuxMount);
        fixture.claims = agent(fixture.directory.path(), &fixture.driver, before);
        let first = fixture.mount_with_level("a", "disk", Some("s0:c1")).await;
        assert_eq!(first.expect("ready").keeps_labels, had_label);
        fixture.claims = agent(fixture.directory.path(), &fixture.driver, after);
        let second = fixture.mount_with_level("b", "disk", Some("s0:c1")).await;
        assert_eq!(second.expect("shared").keeps_labels, had_label);
        for pod in ["a", "b"] {
            fixture.claims.tear_down(pod).await.expect("unpublished");
        }
        let third = fixture.mount_with_level("c", "disk", Some("s0:c1")).await;
        assert_eq!(third.expect("free").keeps_labels, !had_label);
    }
}

#[tokio::test]
async fn pod_that_ends_during_mounting_leaves_no_volume_behind() {
    let Some(fixture) = Fixture::new() else {
        return;
    };
    fixture.driver.locks.forget_permits(100);
    let begun = tokio::time::timeout(std::time::Duration::from_millis(50), fixture.mount_volume("a", "disk"));
    assert!(begun.await.is_err(), "the driver hangs, and nobody waits for it");
    let ended = fixture.claims.tear_down("a");
    let go_on = async { fixture.driver.locks.add_permits(100) };
    let (ended, ()) = tokio::join!(ended, go_on);
    ended.expect("unpublished");
    let all = ["stage disk", "publish disk", "unpublish disk", "unstage disk"];
    fixture.calls(&all).await;
    assert!(fixture.claims.records.of_pod("a").is_empty());
}

#[tokio::test]
async fn teardown_makes_no_unpublish_call_for_a_volume_that_the_driver_refused_to_stage() {
    let Some(fixture) = Fixture::new() else {
        return;
    };
    *fixture.driver.prefix.lock() = Some(Status::invalid_argument("no such disk"));
    let refused = fixture.mount_volume("a", "disk").await.expect_err("refused");
    let why = "rpc error: code = InvalidArgument desc = no such disk";
    let expect = format!("MountVolume.MountDevice failed for volume \"disk\" : {why}");
    assert_eq!(refused, expect);
    // The driver may go now: a pod that never had the volume does not wait for it.
    let driver: Arc<dyn Driver> = fixture.driver.clone();
    fixture.claims.drivers.remove(DRIVER, &driver);
    fixture.claims.tear_down("a").await.expect("nothing to do");
    fixture.calls(&["stage disk"]).await;
}

/// Checks that a volume is unpublished if the driver may have published it. After a reboot, as after a lost response, it is unknown what
/// the driver has done.
#[tokio::test]
async fn pod_teardown_unpublishes_a_volume_that_the_driver_may_have_published_before_a_reboot() {
    let Some(mut fixture) = Fixture::new() else {
        return;
    };
    let before = fixture.mount_volume("a", "disk").await.expect("ready");
    mounts::unmount(&before.path).expect("unmounted");
    fixture.claims = agent(fixture.directory.path(), &fixture.driver, Features::NEWEST);
    *fixture.driver.prefix.lock() = Some(Status::internal("busy"));
    fixture.mount_volume("a", "disk").await.expect_err("refused");
    fixture.claims.tear_down("a").await.expect("unpublished");
    let all = ["stage disk", "publish disk", "stage disk", "unpublish disk", "unstage disk"];
    fixture.calls(&all).await;
}

/// Checks that a volume that may have been unstaged is staged again. Otherwise the pod would write into an empty staging directory on the
/// node's own disk.
#[tokio::test]
async fn volume_is_staged_again_after_an_unstage_call_with_an_unknown_outcome() {
    let Some(fixture) = Fixture::new() else {
        return;
    };
    fixture.mount_volume("a", "disk").await.expect("ready");
    fixture.calls(&["stage disk", "publish disk"]).await;
    *fixture.driver.prefix.lock() = Some(Status::deadline_exceeded("late"));
    fixture.claims.tear_down("a").await.expect("unpublished");
    fixture.calls(&["unpublish disk", "unstage disk"]).await;
    fixture.mount_volume("b", "disk").await.expect("ready");
    assert!(fixture.driver.calls.lock().contains(&"stage disk".to_owned()));
}
