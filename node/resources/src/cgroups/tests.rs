//! Tests of the cgroupfs driver on cgroup v1 and v2 trees, which are simulated by plain directories.

use node_core::config::KubeletConfig;
use serde_json::{Value, json};

use super::enforce::Lower;
use super::*;

const MI: u64 = 1 << 20;

struct Node {
    cgroups: Cgroups,
    _root: tempfile::TempDir,
}

impl Node {
    /// Creates a test node with two CPUs, 1000 Mi of memory and 1000 processes; a tenth of each is reserved.
    fn new(unified: bool, config: &KubeletConfig) -> Node {
        let root = tempfile::tempdir().unwrap();
        if unified {
            std::fs::write(root.path().join("cgroup.controllers"), "cpu memory pids").unwrap();
        } else {
            for controller in ["cpu", "memory", "pids"] {
                std::fs::create_dir(root.path().join(controller)).unwrap();
            }
        }
        let tenths = |count: u64| Reserve {
            cpu_millis: 200 * count,
            memory_bytes: 100 * MI * count,
            ephemeral_storage_bytes: 0,
            pids: 100 * count,
        };
        let reservations = Reservations { kube: tenths(1), ..Default::default() };
        let cgroups = Cgroups {
            tree: Tree::at(root.path().into()),
            settings: Settings::new(config, tenths(10), reservations),
            ..Cgroups::detect(Driver::Cgroupfs)
        };
        Node { cgroups, _root: root }
    }

    fn both() -> [Node; 2] {
        [false, true].map(|unified| Node::new(unified, &KubeletConfig::default()))
    }

    fn assert_has(&self, path: &str, limits: &[Limit]) {
        let tree = &self.cgroups.tree;
        for limit in limits {
            let found = tree.read(path, *limit);
            assert_eq!(found, limit.value(tree.unified), "{limit:?} of {path}");
        }
    }

    fn change(&self, path: &str, limits: &[Limit]) {
        self.cgroups.tree.apply(path, limits).unwrap();
    }

    fn use_memory(&self, path: &str, anonymous: u64, cache: u64) {
        let directory = self.cgroups.directory("memory", path);
        std::fs::create_dir_all(&directory).unwrap();
        for file in ["memory.current", "memory.usage_in_bytes"] {
            std::fs::write(directory.join(file), (anonymous + cache).to_string()).unwrap();
        }
        let stat = format!("active_file {cache}\ntotal_active_file {cache}\n");
        std::fs::write(directory.join("memory.stat"), stat).unwrap();
    }
}

fn pod(uid: &str, resources: Value) -> Arc<Pod> {
    let containers = json!([{"name": "c", "resources": resources}]);
    let pod = json!({"metadata": {"uid": uid}, "spec": {"containers": containers}});
    Arc::new(serde_json::from_value(pod).unwrap())
}

const ALL_PODS: [Limit; 3] = [Limit::Shares(1843), Limit::Memory(Some(900 * MI)), Limit::Pids(Some(900))];

#[tokio::test]
async fn kubepods_cgroup_is_limited_to_the_unreserved_resources() {
    for node in Node::both() {
        node.cgroups.restore_shared(500, Lower::Raise).await.unwrap();
        node.assert_has("/kubepods", &ALL_PODS);
        node.assert_has("/kubepods/burstable", &[Limit::Shares(512)]);
        node.assert_has("/kubepods/besteffort", &[Limit::Shares(2)]);
    }
}

#[tokio::test]
async fn cgroup_limits_can_be_turned_off() {
    let config = KubeletConfig {
        enforce_node_allocatable: Vec::new(),
        pod_pids_limit: Some(-1),
        cpu_cfs_quota: false,
        ..Default::default()
    };
    let node = Node::new(true, &config);
    node.change("/kubepods", &ALL_PODS);
    node.cgroups.restore_shared(0, Lower::Raise).await.unwrap();
    node.assert_has("/kubepods", &[Limit::Memory(Some(1000 * MI))]);
    let pod = pod("a", json!({"limits": {"cpu": "1"}}));
    node.cgroups.create_pod(&pod).await.expect("a cgroup");
    let limits = [Limit::Shares(1024), Limit::Quota(None), Limit::Pids(None)];
    node.assert_has("/kubepods/burstable/poda", &limits);
}

#[tokio::test]
async fn a_pod_whose_cgroup_cannot_be_created_gets_no_sandbox() {
    let node = Node::new(true, &KubeletConfig::default());
    let kubepods = node.cgroups.directory("memory", "/kubepods");
    std::fs::write(kubepods, "a file in place of the directory").unwrap();
    let pod = pod("a", json!({}));
    assert!(node.cgroups.create_pod(&pod).await.is_err());
}

#[tokio::test]
async fn externally_raised_cgroup_limits_are_reset_but_a_lowered_kubepods_limit_is_kept() {
    for node in Node::both() {
        let cgroups = &node.cgroups;
        let pod = pod("a", json!({"limits": {"cpu": "500m", "memory": "64Mi"}}));
        cgroups.create_pod(&pod).await.expect("a cgroup");
        let of_pod =
            [Limit::Shares(512), Limit::Quota(Some(50_000)), Limit::Memory(Some(64 * MI)), Limit::Pids(Some(450))];
        node.assert_has("/kubepods/poda", &of_pod);
        let lifted = [Limit::Shares(9999), Limit::Quota(None), Limit::Memory(None)];
        node.change("/kubepods/poda", &lifted);
        node.change("/kubepods", &[Limit::Memory(None), Limit::Pids(Some(7))]);
        let unstarted = self::pod("b", json!({}));
        cgroups.restore_pods(|| vec![pod, unstarted]).await.unwrap();
        cgroups.restore_shared(0, Lower::Keep).await.unwrap();
        node.assert_has("/kubepods/poda", &of_pod);
        node.assert_has("/kubepods", &[ALL_PODS[1], Limit::Pids(Some(7))]);
        assert!(!cgroups.tree.exists("/kubepods/besteffort/podb"));
    }
}

#[tokio::test]
async fn new_cgroup_memory_limit_is_applied_only_once_the_usage_of_the_pods_fits() {
    for node in Node::both() {
        node.use_memory("/kubepods", 880 * MI, 0);
        let outcome = node.cgroups.restore_shared(0, Lower::Raise).await;
        assert!(matches!(outcome, Err(CgroupError::InUse { .. })));
        node.assert_has("/kubepods", &[Limit::Memory(None), ALL_PODS[2]]);
        node.use_memory("/kubepods", 500 * MI, 480 * MI);
        node.cgroups.restore_shared(0, Lower::Keep).await.unwrap();
        node.assert_has("/kubepods", &ALL_PODS);
    }
}

#[tokio::test]
async fn existing_pod_keeps_its_cgroup_when_the_cgroup_driver_changes() {
    for mut node in Node::both() {
        let (old, new) = (pod("a", json!({})), pod("b", json!({})));
        node.cgroups.create_pod(&old).await.expect("a cgroup");
        node.cgroups.driver = Driver::Systemd;
        assert_eq!(node.cgroups.pod_parent(&old), "/kubepods/besteffort/poda");
        assert_eq!(node.cgroups.pod_parent(&new), "kubepods-besteffort-podb.slice");
    }
}

#[tokio::test]
async fn pod_memory_is_throttled_only_with_a_throttling_factor_and_the_feature_gate() {
    let resources = json!({"requests": {"memory": "10Mi"}, "limits": {"memory": "30Mi"}});
    let spec = json!({"containers": [{"name": "c"}], "resources": resources});
    let pod = json!({"metadata": {"uid": "a"}, "spec": spec});
    let pod: Pod = serde_json::from_value(pod).unwrap();
    for (factor, is_on, expected) in [(None, true, None), (Some(0.5), false, None), (Some(0.5), true, Some("20971520"))]
    {
        let mut node = Node::new(true, &KubeletConfig::default());
        node.cgroups.throttling = factor.map(|factor| node_core::requirements::Throttling {
            factor,
            node_bytes: 900 * MI,
            is_enabled: is_on,
        });
        node.cgroups.create_pod(&pod).await.expect("a cgroup");
        let directory = node.cgroups.directory("memory", "/kubepods/burstable/poda");
        assert!(directory.is_dir());
        let high = std::fs::read_to_string(directory.join("memory.high")).ok();
        assert_eq!(high.as_deref(), expected);
    }
}
