//! Tests of eviction decisions: thresholds over time, observation intervals, the order in which pods are evicted, messages, and pods' own
//! limits.

use std::time::{Duration, Instant};

use k8s_openapi::api::core::v1::Pod;
use node_core::config::KubeletConfig;
use node_core::spec;
use node_core::thresholds::{Resource, Signal, Supply, Thresholds};
use proptest::prelude::*;
use serde_json::{Value, json};

use super::growth::Growth;
use super::measure::{Files, Owner, Storage};
use super::rank;
use super::rank::Candidate;
use super::rules::{Kind, Rules, Shortage};
use super::*;
use crate::stats::disk_usage::Size;

const MIB: u64 = 1 << 20;

/// A test node with 100 000 MiB of every resource: its eviction rules and its clock.
struct Node {
    rules: Rules,
    start: Instant,
}

impl Node {
    fn new(pressure: Pressure, is_master: bool, set: impl FnOnce(&mut KubeletConfig)) -> Node {
        let mut config = KubeletConfig::default();
        set(&mut config);
        Node { rules: Rules::new(&config, is_master, pressure), start: Instant::now() }
    }

    /// Reports to the eviction rules that the amount `free` of `signal` is available at `time` after the start. Returns whether the node is
    /// then under pressure, and its most urgent shortage.
    fn at(&mut self, time: Duration, signal: Signal, free: u64) -> (bool, Option<Shortage>) {
        let (now, all) = (self.start + time, 100_000 * MIB);
        let observe = |asked| (asked == signal).then_some(Supply { free, all });
        self.rules.update(now, observe);
        let shortage = self.rules.shortages().next();
        (self.rules.is_under_pressure(now), shortage)
    }

    /// Checks a sequence of observations of `signal`. Each row has the time in seconds, the free MiB, whether the node should report
    /// pressure, and the kind of threshold that should cause an eviction, if any.
    fn goes(mut self, signal: Signal, rows: &[(u64, u64, bool, Option<Kind>)]) {
        for &(seconds, free, is_under_pressure, kind) in rows {
            let (pressure, shortage) = self.at(Duration::from_secs(seconds), signal, free * MIB);
            let found = (pressure, shortage.map(|shortage| shortage.kind));
            assert_eq!(found, (is_under_pressure, kind), "at {seconds} s");
        }
    }
}

#[test]
fn pressure_condition_stays_true_for_the_transition_period_after_the_shortage_ends() {
    for signal in [Signal::Memory, Signal::AllocatableMemory] {
        let rows = [
            (0, 100, false, None),
            (10, 99, true, Some(Kind::Hard)),
            (20, 100, true, None),
            (309, 5000, true, None),
            (310, 5000, false, None),
        ];
        Node::new(Pressure::Memory, false, |_| {}).goes(signal, &rows);
    }
    let unenforced = Node::new(Pressure::Memory, false, |c| c.enforce_node_allocatable.clear());
    unenforced.goes(Signal::AllocatableMemory, &[(0, 1, false, None)]);
}

#[test]
fn soft_eviction_threshold_evicts_only_after_it_was_met_for_its_whole_grace_period() {
    let minute = Duration::from_secs(60);
    let node = Node::new(Pressure::Memory, false, |config| {
        config.eviction_soft = "memory.available<1%".parse().unwrap();
        config.eviction_soft_grace_period = [("memory.available".into(), minute)].into();
        config.eviction_pressure_transition_period = Duration::ZERO;
    });
    let rows = [
        (0, 999, true, None),
        (50, 1000, false, None),
        (60, 999, true, None),
        (119, 999, true, None),
        (120, 999, true, Some(Kind::Soft(minute))),
        (130, 99, true, Some(Kind::Hard)),
    ];
    node.goes(Signal::Memory, &rows);
}

#[test]
fn minimum_reclaim_applies_only_after_an_eviction_threshold_was_met() {
    let node = Node::new(Pressure::Disk, false, |config| {
        config.eviction_minimum_reclaim = "nodefs.available=500Mi".parse().unwrap();
    });
    let rows = [
        (0, 5100, false, None),
        (10, 4999, true, Some(Kind::Hard)),
        (20, 5499, true, Some(Kind::Hard)),
        (30, 5500, true, None),
        (40, 5100, true, None),
    ];
    node.goes(Signal::NodeFs, &rows);
}

#[test]
fn master_evicts_pods_to_keep_disk_space_for_the_datastore_even_without_eviction_thresholds() {
    let node = |is_master| Node::new(Pressure::Disk, is_master, |c| c.eviction_hard = Thresholds::default());
    node(false).goes(Signal::NodeFs, &[(0, 1, false, None)]);
    let rows = [(0, 128, false, None), (1, 127, true, Some(Kind::Store))];
    node(true).goes(Signal::NodeFs, &rows);
}

#[test]
fn eviction_signals_of_a_node_with_steady_usage_are_measured_only_every_1_to_10_seconds() {
    for (free, seconds) in [(20_000, 10), (4196, 4), (101, 1), (50, 1)] {
        let mut node = Node::new(Pressure::Memory, false, |_| {});
        for time in [0, 10] {
            let (_, shortage) = node.at(Duration::from_secs(time), Signal::Memory, free * MIB);
            assert!(shortage.is_none_or(|shortage| !shortage.is_urgent));
        }
        assert_eq!(node.rules.interval().latest.as_secs(), seconds, "{free}");
    }
}

proptest! {
    /// Checks that a memory leak is detected soon after the available memory falls below the eviction threshold. This must hold whenever
    /// the leak begins, and for any leak rate up to the maximum that the eviction manager assumes.
    #[test]
    fn memory_leak_is_detected_soon_after_it_crosses_the_eviction_threshold(
        free in 1200..50_000u64,
        begins in 0..30_000u64,
        rate in 50..1000u64,
    ) {
        let mut node = Node::new(Pressure::Memory, false, |_| {});
        let mut time = Duration::ZERO;
        let shortage = loop {
            let leaks_for = time.saturating_sub(Duration::from_millis(begins));
            let taken = (leaks_for.as_secs_f64() * (rate * MIB) as f64) as u64;
            let (_, shortage) = node.at(time, Signal::Memory, (free * MIB).saturating_sub(taken));
            if let Some(shortage) = shortage {
                break shortage;
            }
            time += node.rules.interval().latest;
        };
        prop_assert!(shortage.available > 45 * MIB && shortage.is_urgent, "{shortage:?}");
    }
}

fn pod(name: &str, mut spec: Value) -> Arc<Pod> {
    if spec["containers"].is_null() {
        spec["containers"] = json!([{"name": "c"}]);
    }
    let pod = json!({"metadata": {"name": name}, "spec": spec});
    Arc::new(serde_json::from_value(pod).expect("a pod"))
}

fn shortage(signal: Signal, kind: Kind) -> Shortage {
    Shortage { signal, kind, threshold: 100 * MIB, available: 1000 << 10, is_urgent: false }
}

#[test]
fn pods_are_evicted_in_the_kubelets_order() {
    let candidate = |(name, priority, request, used): (&str, i32, u64, u64)| {
        let request = format!("{request}Mi");
        let requests = json!({"memory": request, "ephemeral-storage": request});
        let containers = json!([{"name": "c", "resources": {"requests": requests}}]);
        let spec = json!({"priority": priority, "containers": containers});
        Candidate::new(pod(name, spec), used * MIB)
    };
    let order = |signal, kind| {
        let mut left = Vec::from(
            [
                ("critical", 2_000_000_000, 0, 900),
                ("high", 1000, 0, 800),
                ("within", -10, 500, 400),
                ("near", 0, 300, 310),
                ("far", 0, 100, 200),
                ("low", -5, 0, 1),
                ("unused", 0, 0, 0),
            ]
            .map(candidate),
        );
        let mut order = Vec::new();
        while let Some(victim) = rank::victim(&shortage(signal, kind), left.clone()) {
            left.retain(|other| other.pod != victim.pod);
            order.push(spec::name(&victim.pod).to_owned());
        }
        order.join(" ")
    };
    for (signal, kind, expected) in [
        (Signal::Memory, Kind::Hard, "low far near high within unused"),
        (Signal::ImageFs, Kind::Hard, "low far near high within unused"),
        (Signal::NodeFs, Kind::Store, "low far near high within"),
        (Signal::NodeFsInodes, Kind::Hard, "within low near far high unused"),
        (Signal::Pid, Kind::Hard, "within low near far unused high"),
    ] {
        assert_eq!(order(signal, kind), expected, "{signal:?}");
    }
}

#[test]
fn eviction_message_names_the_containers_that_exceed_their_requests() {
    let asks = |name: &str| json!({"name": name, "resources": {"requests": {"memory": "64Mi"}}});
    let spec = json!({"containers": [asks("a"), asks("b"), {"name": "c"}]});
    let mut victim = Candidate::new(pod("p", spec), 0);
    let used = [("a", 64 * MIB), ("b", 65 * MIB), ("c", 4096)];
    victim.containers = used.map(|(name, used)| (name.into(), used)).into();
    let (message, annotations) = rank::explain(&shortage(Signal::Memory, Kind::Hard), &victim);
    assert_eq!(
        message,
        "The node was low on resource: memory. Threshold quantity: 100Mi, available: 1000Ki. \
         Container b was using 65Mi, request is 64Mi, has larger consumption of memory. \
         Container c was using 4Ki, request is 0, has larger consumption of memory. "
    );
    let expected =
        json!({"offending_containers": "b,c", "offending_containers_usage": "65Mi,4Ki", "starved_resource": "memory"});
    assert_eq!(json!(annotations), expected);
}

/// Builds a pod's storage usage from three sizes in MiB: `volume` for an emptyDir on device 1, and `a` and `b` for the layers of two
/// containers on device 2.
fn storage(pod: &Arc<Pod>, [volume, a, b]: [u64; 3]) -> Storage {
    let files = [
        (Owner::Volume("v".into()), 1, volume),
        (Owner::Container("a".into()), 2, a),
        (Owner::Container("b".into()), 2, b),
    ];
    let files = files.map(|(owner, device, mebibytes)| Files {
        owner,
        device: Some(device),
        size: Size { bytes: mebibytes * MIB, inodes: 1 },
    });
    Storage { pod: pod.clone(), files: files.into() }
}

#[test]
fn pod_is_ranked_for_eviction_by_its_usage_of_the_filesystem_that_is_low_on_space() {
    let storage = storage(&pod("p", json!({})), [1, 2, 4]);
    let used = |resource, device| storage.candidate(resource, Some(device)).used;
    assert_eq!([1, 2].map(|d| used(Resource::Disk, d)), [MIB, 6 * MIB]);
    assert_eq!(used(Resource::Inodes, 2), 2);
}

#[test]
fn each_ephemeral_storage_limit_of_a_pod_is_enforced() {
    let limited = |name: &str| json!({"name": name, "resources": {"limits": {"ephemeral-storage": "5Mi"}}});
    let volumes = |medium: &str| json!([{"name": "v", "emptyDir": {"sizeLimit": "3Mi", "medium": medium}}]);
    let spec = json!({"containers": [limited("a"), limited("b")], "volumes": volumes("")});
    let limited = pod("p", spec);
    for (used, expected) in [
        ([3, 5, 2], ""),
        ([4, 9, 9], r#"Usage of EmptyDir volume "v" exceeds the limit "3Mi". "#),
        ([3, 4, 4], "Pod ephemeral local storage usage exceeds the total limit of containers 10Mi. "),
        ([0, 0, 6], r#"Container b exceeded its local ephemeral storage limit "5Mi". "#),
    ] {
        let eviction = limits::exceeded(&storage(&limited, used));
        assert_eq!(eviction.map(|e| e.message).unwrap_or_default(), expected);
    }
    let in_memory = pod("p", json!({"volumes": volumes("Memory")}));
    assert!(limits::has_limit(&limited) && !limits::has_limit(&in_memory));
    assert_eq!(limits::exceeded(&storage(&in_memory, [9, 9, 9])), None);
}

#[test]
fn wait_for_an_evicted_pods_cleanup_ends_early_only_if_pods_are_about_to_fill_the_disk() {
    // The pods' usage in MiB, second by second, and what is free of a threshold of 200 MiB.
    for (usage, free, expected) in [
        ([10, 30, 50], 150, true),
        ([10, 30, 50], 190, false),
        ([90, 10, 30], 50, true),
        ([50, 50, 50], 1, false),
        ([50, 30, 10], 1, false),
    ] {
        let shortage = Shortage {
            signal: Signal::NodeFs,
            kind: Kind::Hard,
            threshold: 200 * MIB,
            available: free * MIB,
            is_urgent: true,
        };
        let (mut growth, mut now) = (Growth::default(), Instant::now());
        let [.., found] = usage.map(|used: u64| {
            now += Duration::from_secs(1);
            growth.is_too_fast(now, used * MIB, &shortage)
        });
        assert_eq!(found, expected, "{usage:?}, {free} MiB free");
    }
}

#[test]
fn space_that_evicted_pods_will_free_reduces_the_shortage_until_cleanup_ends_or_times_out() {
    let now = Instant::now();
    let deadline = now + Duration::from_secs(30);
    let cleanup = || cleanups::Cleanup { signal: Signal::NodeFs, used: 30, deadline };
    let all = cleanups::Cleanups::from(["a", "b"].map(|uid| (uid.to_owned(), cleanup())));
    for (signal, available, at, running, expected) in [
        (Signal::NodeFs, 150, now, "ab", true),
        (Signal::NodeFs, 130, now, "ab", false),
        (Signal::NodeFs, 150, now, "b", false),
        (Signal::NodeFs, 150, deadline, "ab", false),
        (Signal::ImageFs, 150, now, "ab", false),
        // A minimum reclaim keeps a shortage above its threshold.
        (Signal::NodeFs, 210, now, "", false),
    ] {
        let shortage = Shortage { signal, kind: Kind::Hard, threshold: 200, available, is_urgent: true };
        let found = cleanups::will_end(&all, &shortage, at, |uid| running.contains(uid));
        assert_eq!(found, expected, "{available} free, {running:?} running");
    }
}
