//! Tests of the CPU manager's static policy on synthetic CPU topologies.

use std::collections::BTreeMap;
use std::path::Path;

use node_core::config::CpuManagerPolicyOptions;
use proptest::prelude::*;
use serde_json::json;

use super::policy::{union, wanted};
use super::topology::Place;
use super::*;

fn set(text: &str) -> CpuSet {
    text.parse().unwrap()
}

/// Builds a CPU topology that is numbered as on x86: sockets alternate, and all first threads come before the second threads.
fn machine(sockets: u32, cores_per_socket: u32, threads: u32) -> Topology {
    let cores = sockets * cores_per_socket;
    Topology::new((0..cores * threads).map(|cpu| {
        let place = Place { numa_node: cpu % sockets, socket: cpu % sockets, core: cpu % cores };
        (cpu, place)
    }))
}

fn policy(topology: Topology, reserved: &str, full: bool, strict: bool) -> StaticPolicy {
    let options = CpuManagerPolicyOptions { full_pcpus_only: full, strict_cpu_reservation: strict };
    StaticPolicy { topology, reserved: set(reserved), options }
}

fn manager(policy: &StaticPolicy, directory: &Path) -> CpuManager {
    CpuManager::new(policy.clone(), directory.join(checkpoint::FILE_NAME))
}

/// Builds a pod from CPU amounts in millicores. The init containers, each with whether it is a sidecar, are named `i0`, `i1`, …; the
/// containers `c0`, `c1`, ….
fn pod(uid: &str, init: &[(u32, bool)], containers: &[u32]) -> Pod {
    let container = |name: String, millis: u32| {
        let amounts = json!({"cpu": format!("{millis}m"), "memory": "1Mi"});
        json!({"name": name, "resources": {"limits": amounts, "requests": amounts}})
    };
    let init = init.iter().enumerate().map(|(index, (millis, is_sidecar))| {
        let mut one = container(format!("i{index}"), *millis);
        one["restartPolicy"] = is_sidecar.then_some("Always").into();
        one
    });
    let containers = containers.iter().enumerate();
    let containers = containers.map(|(index, millis)| container(format!("c{index}"), *millis));
    let (init, containers): (Vec<_>, Vec<_>) = (init.collect(), containers.collect());
    let spec = json!({"initContainers": init, "containers": containers});
    serde_json::from_value(json!({"metadata": {"uid": uid}, "spec": spec})).unwrap()
}

fn cpus(manager: &CpuManager, uid: &str, container: &str) -> String {
    manager.cpus(uid, container).unwrap().set.to_string()
}

#[test]
fn cpu_manager_assigns_whole_sockets_and_cores_first() {
    let (single, dual) = (machine(1, 4, 2), machine(2, 3, 2));
    for (topology, free, count, expected) in [
        (&single, "0-7", 1, Some("0")),
        (&single, "0-7", 2, Some("0,4")),
        (&single, "1,3-7", 1, Some("4")),
        (&single, "0-3,6", 2, Some("2,6")),
        (&single, "0,2,4,6", 5, None),
        (&dual, "1-5,7-11", 1, Some("2")),
        (&dual, "0-11", 6, Some("0,2,4,6,8,10")),
        (&dual, "1-11", 6, Some("1,3,5,7,9,11")),
        (&dual, "1-11", 9, Some("1-3,5-9,11")),
    ] {
        let taken = topology.take(&set(free), count);
        assert_eq!(taken, expected.map(set), "{count} of {free}");
    }
}

#[test]
fn cpu_topology_is_read_from_sysfs() {
    let sysfs = tempfile::tempdir().unwrap();
    for cpu in 0..8 {
        let directory = sysfs.path().join(format!("cpu/cpu{cpu}/topology"));
        std::fs::create_dir_all(&directory).unwrap();
        let siblings = format!("{},{}\n", cpu % 4, cpu % 4 + 4);
        std::fs::write(directory.join("thread_siblings_list"), siblings).unwrap();
        std::fs::write(directory.join("physical_package_id"), format!("{}\n", cpu % 2)).unwrap();
    }
    let topology = Topology::read(sysfs.path(), &set("0-8"));
    assert_eq!(topology.whole_cores(&set("0-4,8")), set("0,4,8"));
    assert_eq!(topology.take(&set("1-7"), 4), Some(set("1,3,5,7")));
}

#[test]
fn only_containers_of_guaranteed_pods_that_request_whole_cpus_get_exclusive_cpus() {
    let counts = |pod: &Pod| -> Vec<usize> { wanted(pod).iter().map(|(_, n)| *n).collect() };
    let mut pod = pod("a", &[(1000, false)], &[1500, 2000]);
    assert_eq!(counts(&pod), [1, 2]);
    let mut whole = pod.clone();
    let spec = whole.spec.as_mut().unwrap();
    spec.resources = spec.containers[1].resources.clone();
    assert!(counts(&whole).is_empty());
    pod.spec.as_mut().unwrap().containers[0].resources = None;
    assert!(counts(&pod).is_empty());
}

#[test]
fn containers_reuse_the_cpus_of_init_containers_but_not_of_sidecars() {
    let directory = tempfile::tempdir().unwrap();
    let manager = manager(&policy(machine(1, 4, 2), "0", false, false), directory.path());
    manager.add(&pod("a", &[(4000, false), (2000, true)], &[2000, 500]));
    let found = ["i0", "i1", "c0", "c1"].map(|name| cpus(&manager, "a", name));
    assert_eq!(found, ["1-2,5-6", "1,5", "2,6", "0,3-4,7"]);
    assert_eq!(manager.exclusive_cpus("a", "c0"), [2, 6]);
    assert!(manager.exclusive_cpus("a", "c1").is_empty());
    let error = manager.admit(&pod("b", &[], &[4000])).unwrap_err();
    assert!(error.to_string().contains("requested=4, available=3"));
    let (same, more) = (pod("a", &[], &[500]), pod("a", &[], &[1000]));
    assert!(manager.forbids_resize(&same, &same).is_none());
    assert!(manager.forbids_resize(&same, &more).is_some());
}

#[test]
fn cpu_manager_policy_options_assign_whole_cores_and_keep_pods_off_reserved_cpus() {
    let directory = tempfile::tempdir().unwrap();
    let manager = manager(&policy(machine(1, 4, 2), "0-1", true, true), directory.path());
    for millis in [1000, 6000] {
        let error = manager.admit(&pod("a", &[], &[millis])).unwrap_err();
        assert_eq!(error.reason(), "SMTAlignmentError");
    }
    manager.add(&pod("a", &[], &[4000]));
    assert_eq!(cpus(&manager, "a", "c0"), "2-3,6-7");
    assert_eq!(cpus(&manager, "other", "c0"), "4-5");
}

#[test]
fn unusable_cpu_manager_checkpoint_only_causes_cpus_to_be_reassigned() {
    let directory = tempfile::tempdir().unwrap();
    let reserving = |cpus| manager(&policy(machine(1, 4, 1), cpus, false, false), directory.path());
    let pods = ["a", "b"].map(|uid| pod(uid, &[], &[1000]));
    let run = |manager: CpuManager| {
        pods.iter().for_each(|pod| manager.add(pod));
        ["a", "b"].map(|uid| cpus(&manager, uid, "c0"))
    };
    assert_eq!(run(reserving("0")), ["1", "2"]);
    assert_eq!(run(reserving("0-1")), ["3", "2"]);
    std::fs::write(directory.path().join(checkpoint::FILE_NAME), "{\"ent").unwrap();
    assert_eq!(run(reserving("0-1")), ["2", "3"]);
}

#[derive(Debug, Clone)]
enum Step {
    Add(u8, Vec<(u32, bool)>, Vec<u32>),
    Remove(u8),
    Restart,
}

fn step() -> impl Strategy<Value = Step> {
    let millis = || prop::sample::select(vec![500u32, 1000, 1000, 2000, 2000, 3000, 4000]);
    let init = prop::collection::vec((millis(), any::<bool>()), 0..3);
    let add = (0..6u8, init, prop::collection::vec(millis(), 1..3));
    prop_oneof![
        4 => add.prop_map(|(uid, init, containers)| Step::Add(uid, init, containers)),
        2 => (0..6u8).prop_map(Step::Remove),
        1 => Just(Step::Restart),
    ]
}

/// Asserts the CPU manager's invariants, which must hold after every step, and returns each container's CPUs.
fn assert_invariants(
    manager: &CpuManager,
    policy: &StaticPolicy,
    pods: &BTreeMap<u8, Pod>,
) -> BTreeMap<(u8, String), CpuSet> {
    let shared = manager.cpus("none", "none").unwrap().set;
    assert!(!shared.is_empty());
    let (mut owned, mut all) = (&shared | &policy.reserved, BTreeMap::new());
    for (number, pod) in pods {
        // Those of the sidecars and containers that have started so far.
        let (mut running, mut of_pod) = (CpuSet::default(), Vec::new());
        for (container, count) in wanted(pod) {
            let cpus = manager.cpus(spec::uid(pod), &container.name).unwrap();
            assert!(cpus.is_exclusive && cpus.set.len() == count);
            assert!((&cpus.set & &(&owned | &running)).is_empty(), "two owners");
            if policy.options.full_pcpus_only {
                assert_eq!(policy.topology.whole_cores(&cpus.set), cpus.set);
            }
            if container.name.starts_with('c') || spec::is_sidecar(container) {
                running = &running | &cpus.set;
            }
            of_pod.push(cpus.set.clone());
            all.insert((*number, container.name.clone()), cpus.set);
        }
        let of_pod = union(&of_pod);
        assert!(of_pod.len() as i64 * 1000 <= requirements::requested(pod, "cpu"));
        owned = &owned | &of_pod;
    }
    assert_eq!(owned, policy.topology.cpus, "a CPU is lost");
    all
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 48,
        rng_seed: prop::test_runner::RngSeed::Fixed(1),
        failure_persistence: None,
        ..Default::default()
    })]

    #[test]
    fn no_cpu_is_ever_assigned_exclusively_to_two_pods(
        shape in (1..3u32, 2..5u32, 1..3u32),
        options in any::<(bool, bool)>(),
        steps in prop::collection::vec(step(), 1..20),
    ) {
        let directory = tempfile::tempdir().unwrap();
        let policy = policy(machine(shape.0, shape.1, shape.2), "0", options.0, options.1);
        let mut running = manager(&policy, directory.path());
        let (mut pods, mut before) = (BTreeMap::new(), BTreeMap::new());
        for step in steps {
            match step {
                Step::Add(uid, init, containers) => {
                    let pod = pod(&uid.to_string(), &init, &containers);
                    if !pods.contains_key(&uid) && running.admit(&pod).is_ok() {
                        running.add(&pod);
                        pods.insert(uid, pod);
                    }
                }
                Step::Remove(uid) => {
                    running.remove(&uid.to_string());
                    pods.remove(&uid);
                }
                Step::Restart => {
                    running = manager(&policy, directory.path());
                    pods.values().rev().for_each(|pod| running.add(pod));
                }
            }
            let now = assert_invariants(&running, &policy, &pods);
            let has_moved = |(container, cpus)| before.get(container).is_some_and(|had| had != cpus);
            prop_assert!(!now.iter().any(has_moved));
            before = now;
        }
    }
}
