//! Tests that updating a policy plan incrementally, with random changes, gives the same plan as building it from scratch. The same must
//! hold for the nftables tables to which the plan's edits are applied.

use network_policy::{Key, Pod};

use super::model::{NAMESPACES, Random};
use super::*;
use crate::kernel::ruleset::{Edit, Ruleset};
use crate::policy::cluster::Cluster;
use crate::policy::owners::local_pods;
use crate::policy::plan::Plan;
use crate::policy::sandboxes::Sandbox;

/// Returns a random pod. Over several calls, pods move between nodes, take each other's addresses, and are replaced under their names.
fn some_pod(random: &mut Random) -> Pod {
    let index = random.below(6);
    let mut pod = Pod::from(&from_value::<core::Pod>(random.pod(index)).expect("a pod"));
    pod.uid += random.pick(&["", "", "-new"]);
    pod.node = format!("node-{}", random.below(2));
    pod.ips = addresses(random.below(2), 2 + random.below(3)).into();
    pod
}

fn some_update(random: &mut Random) -> Update {
    let name = random.pick(&["a", "b", "kube-system"]);
    let policy = random.pick(&["p", "q", "r"]);
    match random.below(12) {
        0 => Update::PodDeleted(some_pod(random).key),
        1 => Update::PolicyDeleted(Key::new(random.pick(&NAMESPACES), policy)),
        2 => Update::NamespaceDeleted(name.to_owned()),
        3 | 4 => update(&namespace(name, &random.labels())),
        5..8 => update(&random.policy(policy)),
        _ => Update::Pod(some_pod(random)),
    }
}

/// Applies an edit to a table as the kernel would, which refuses to delete what does not exist.
fn apply(table: &mut Ruleset, edit: &Edit) {
    for name in edit.before.chains.keys() {
        table.chains.remove(name).expect("a known chain");
    }
    for (name, set) in &edit.before.sets {
        let elements = &mut table.sets.get_mut(name).expect("a known set").elements;
        for (key, value) in &set.elements {
            assert_eq!(elements.remove(key).as_ref(), Some(value), "{key} in {name}");
        }
        if !edit.after.sets.contains_key(name) {
            table.sets.remove(name);
        }
    }
    table.extend(&edit.after, |_| true);
}

#[test]
fn incremental_network_policy_updates_give_the_same_nftables_tables_as_a_full_rebuild() {
    let config = PolicyConfig {
        node_name: "node-0".to_owned(),
        families: vec![IpFamily::V4, IpFamily::V6],
        cluster_cidrs: Vec::new(),
        cluster_dns: vec![IpAddr::from([10, 43, 0, 10])],
        cni_results: Some("unused".into()),
    };
    let mut most_sets = 0;
    for seed in 0..20 {
        let random = &mut Random(seed << 32);
        let mut cluster = Cluster::new(Arc::default(), &config.node_name);
        let (mut plan, mut own, mut sandboxes) = (Plan::default(), Vec::new(), Vec::new());
        plan.update(&mut cluster, Default::default(), &[], &config);
        let (filter, bridge) = plan.tables(&config);
        let mut tables = (filter, bridge.clone());
        for step in 0..50 {
            (0..random.below(4)).for_each(|_| cluster.apply(some_update(random)));
            let pod = some_pod(random);
            match random.below(12) {
                0 => own = vec![Arc::new(pod)],
                1 => {
                    sandboxes = vec![Sandbox {
                        uid: pod.uid,
                        namespace: pod.key.namespace,
                        port: "veth0".to_owned(),
                        mac: [2; 6],
                        ips: pod.ips,
                    }];
                }
                2 => (own, sandboxes) = (Vec::new(), Vec::new()),
                3 => cluster = Cluster::new(cluster.state, &config.node_name),
                _ => {}
            }
            let follow = |plan: &mut Plan, cluster: &mut Cluster| {
                let local = local_pods(cluster, &own, &sandboxes);
                plan.update(cluster, local, &sandboxes, &config)
            };
            let difference = follow(&mut plan, &mut cluster);
            apply(&mut tables.0, &difference.filter);
            apply(&mut tables.1, &difference.bridge);
            let mut new = Plan::default();
            follow(&mut new, &mut Cluster::new(cluster.state.clone(), &config.node_name));
            let (expect, at) = (new.tables(&config), format!("seed {seed}, step {step}"));
            assert_eq!(plan.tables(&config), expect, "{at}");
            assert_eq!((&tables.0, &tables.1), (&expect.0, expect.1), "{at}");
            most_sets = most_sets.max(tables.0.sets.len());
        }
    }
    assert!(most_sets > 20, "{most_sets}");
}
