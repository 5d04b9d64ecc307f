//! Tests of which devices a claim is allocated.

use super::*;

fn selecting(expression: &str) -> Value {
    json!({"selectors": [{"cel": {"expression": expression}}]})
}

fn only(request: Value) -> Value {
    json!({"requests": [exactly("r", request)]})
}

/// Builds the devices `d0`, `d1`, …, each on the corresponding NUMA node in `nodes`.
fn on_numa(nodes: &[i64]) -> Value {
    let device = |(at, numa)| json!({"name": format!("d{at}"), "attributes": {"numa": {"int": numa}}});
    json!({"devices": nodes.iter().enumerate().map(device).collect::<Vec<_>>()})
}

#[tokio::test]
async fn cel_selectors_choose_devices_and_an_evaluation_error_fails_the_pods_scheduling() {
    let mut world = World::new();
    world.slice("s", on_numa(&[0, 1, 1]));
    let second = only(selecting("device.attributes['example.com'].numa == 1"));
    assert_eq!(world.ask(second.clone()).await, "a: r=d1");
    world.slice("t", json!({"nodeName": "b", "devices": [{"name": "bare"}]}));
    assert_eq!(
        world.ask(second).await,
        "running \"DynamicResources\" filter plugin: node b: claim ns/c1: selector #0: CEL runtime error: no such key: numa"
    );
    world.class("gpu", selecting("!has(device.attributes['example.com'].numa)"));
    assert_eq!(world.ask(one_device()).await, "b: r=bare");
}

#[tokio::test]
async fn device_allocation_backtracks_to_satisfy_match_and_distinct_attribute_constraints() {
    let mut world = World::new();
    world.slice("s", on_numa(&[0, 1, 1, 0, 0, 2]));
    let requests = [exactly("x", json!({})), exactly("y", selecting("device.attributes['example.com'].numa == 1"))];
    let same = json!({"requests": requests, "constraints": [{"matchAttribute": "example.com/numa"}]});
    assert_eq!(world.ask(same).await, "a: x=d1 y=d2");
    let distinct =
        merged(only(json!({"count": 2})), json!({"constraints": [{"distinctAttribute": "example.com/numa"}]}));
    assert_eq!(world.ask(distinct.clone()).await, "a: r=d0 r=d5");
    assert_eq!(world.ask(distinct).await, NO_DEVICES);
}

#[tokio::test]
async fn claim_for_all_devices_needs_a_complete_pool_and_either_only_free_devices_or_admin_access() {
    let mut world = World::new();
    let all = only(json!({"allocationMode": "All"}));
    assert_eq!(world.ask(all.clone()).await, NO_DEVICES);
    let part = |device: &str, generation: i64, count: i64| json!({"pool": {"name": "p", "generation": generation, "resourceSliceCount": count}, "devices": [{"name": device}]});
    world.slice("old", part("old", 1, 1));
    world.slice("s", part("d0", 2, 2));
    assert_eq!(world.ask(one_device()).await, NO_DEVICES);
    let outcome = world.ask(all.clone()).await;
    assert!(outcome.contains("resource pool example.com/p is currently being updated"), "{outcome}");
    world.slice("t", part("d1", 2, 2));
    let admin = only(json!({"allocationMode": "All", "adminAccess": true}));
    assert_eq!(world.ask(admin.clone()).await, "a: r=d0 r=d1");
    assert_eq!(world.ask(one_device()).await, "a: r=d0");
    assert_eq!(world.ask(all).await, NO_DEVICES);
    assert_eq!(world.ask(admin).await, "a: r=d0 r=d1");
    world.slice("twice", json!({"nodeName": "b", "devices": [{"name": "d"}, {"name": "d"}]}));
    assert!(world.ask(only(json!({"count": 2}))).await.contains("1 invalid resource pools were encountered"));
}

#[tokio::test]
async fn device_claim_gets_its_first_satisfiable_subrequest_and_only_that_subrequests_config() {
    let mut world = World::new();
    let opaque = json!({"driver": "example.com", "parameters": {}});
    world.class("gpu", json!({"config": [{"opaque": opaque}]}));
    world.slice("s", on_numa(&[0]));
    world.slice("t", merged(on_numa(&[0, 0]), json!({"nodeName": "b"})));
    let listed =
        [("two", 2), ("one", 1)].map(|(name, count)| json!({"name": name, "deviceClassName": "gpu", "count": count}));
    let config = ["r/one", "r/two"].map(|name| json!({"requests": [name], "opaque": opaque}));
    let claim = json!({"requests": [{"name": "r", "firstAvailable": listed}], "config": config});
    assert_eq!(world.ask(claim.clone()).await, "b: r/two=d0 r/two=d1");
    assert_eq!(world.ask(claim).await, "a: r/one=d0");
    let written = json!(allocation(&world.stored("c1")));
    // A configuration that applies to all requests lists none.
    let expect = ["FromClass", "FromClaim"].map(|source| json!({"source": source, "opaque": opaque}));
    assert_eq!(written["devices"]["config"], json!(expect));
    assert_eq!(written["nodeSelector"]["nodeSelectorTerms"][0]["matchFields"][0]["values"], json!(["a"]));
}

#[tokio::test]
async fn tainted_devices_are_allocated_only_to_claims_that_tolerate_them() {
    let mut world = World::new();
    let devices = ["NoExecute", "NoSchedule", "None"]
        .map(|effect| json!({"name": effect, "taints": [{"key": "k", "effect": effect}]}));
    world.slice("s", json!({"devices": devices}));
    assert_eq!(world.ask(one_device()).await, "a: r=None");
    let tolerant = only(json!({"tolerations": [{"key": "k", "operator": "Exists", "effect": "NoSchedule"}]}));
    assert_eq!(world.ask(tolerant.clone()).await, "a: r=NoSchedule");
    assert_eq!(world.ask(tolerant).await, NO_DEVICES);
}

#[tokio::test]
async fn device_partitions_share_counters_even_across_nodes() {
    let mut world = World::new();
    let pool = json!({"name": "p", "resourceSliceCount": 2});
    let counters = json!([{"name": "card", "counters": {"memory": {"value": "8Gi"}}}]);
    world.slice("counters", json!({"nodeName": null, "allNodes": true, "pool": pool, "sharedCounters": counters}));
    let devices = [("whole", "a", "8Gi"), ("left", "b", "4Gi"), ("right", "b", "4Gi")].map(|(name, node, memory)| {
        json!({"name": name, "nodeName": node, "consumesCounters": [{"counterSet": "card", "counters": {"memory": {"value": memory}}}]})
    });
    world.slice("devices", json!({"nodeName": null, "perDeviceNodeSelection": true, "pool": pool, "devices": devices}));
    assert_eq!(world.ask(only(json!({"count": 2}))).await, "b: r=left r=right");
    assert_eq!(world.ask(one_device()).await, NO_DEVICES);
}

#[tokio::test]
async fn shareable_device_is_allocated_until_its_capacity_is_consumed() {
    let mut world = World::new();
    let device = json!({"name": "nic", "allowMultipleAllocations": true, "capacity": {"bandwidth": {"value": "10G"}}});
    let selector =
        json!({"nodeSelectorTerms": [{"matchExpressions": [{"key": "host", "operator": "In", "values": ["b"]}]}]});
    world.slice("s", json!({"nodeName": null, "nodeSelector": selector, "devices": [device]}));
    let part = |amount: &str| json!({"capacity": {"requests": {"bandwidth": amount}}});
    let twice = json!({"requests": [exactly("x", part("4G")), exactly("y", part("2G"))]});
    assert_eq!(world.ask(twice).await, "b: x=nic y=nic");
    let written = json!(allocation(&world.stored("c0")));
    assert_eq!(written["nodeSelector"], selector);
    let results = &written["devices"]["results"];
    assert_eq!(results[0]["consumedCapacity"], json!({"bandwidth": "4G"}));
    assert_ne!(results[0]["shareID"], results[1]["shareID"]);
    let twice = json!({"requests": [exactly("x", part("3G")), exactly("y", part("2G"))]});
    assert_eq!(world.ask(twice).await, NO_DEVICES);
    assert_eq!(world.ask(one_device()).await, NO_DEVICES, "it asks for the whole");
    assert_eq!(world.ask(only(part("4G"))).await, "b: r=nic");
}

#[tokio::test]
async fn device_search_without_a_solution_terminates() {
    let mut world = World::new();
    world.slice("s", on_numa(&Vec::from_iter((0..31).map(|at| at / 2))));
    let halves = json!({"requests": [exactly("x", json!({"count": 16})), exactly("y", json!({"count": 16}))]});
    assert_eq!(world.ask(halves).await, NO_DEVICES, "counting shows it");
    world.slice("t", on_numa(&Vec::from_iter((0..64).map(|at| at / 4))));
    let distinct =
        merged(only(json!({"count": 17})), json!({"constraints": [{"distinctAttribute": "example.com/numa"}]}));
    let outcome = world.ask(distinct).await;
    assert!(outcome.ends_with("node a: timed out trying to allocate devices"), "{outcome}");
    let outcome = world.ask(only(json!({"count": i64::MAX}))).await;
    assert!(outcome.ends_with("exceeds the claim limit of 32"), "{outcome}");
}

#[tokio::test]
async fn device_taint_rule_taints_the_selected_devices_until_the_rule_is_deleted() {
    let mut world = World::new();
    world.slice("s", json!({"devices": [{"name": "d0"}, {"name": "d1"}]}));
    let rule = json!({"metadata": {"name": "r"}, "spec": {"deviceSelector": {"device": "d0"}, "taint": {"key": "k", "effect": "NoSchedule"}}});
    rule_changed(&mut world.state.cluster, &applied(rule.clone()));
    assert_eq!(world.ask(one_device()).await, "a: r=d1");
    let events = rule_changed(&mut world.state.cluster, &Change::Deleted(object(rule)));
    assert_eq!(events, ClusterEvents::DEVICES);
    assert_eq!(world.ask(one_device()).await, "a: r=d0");
}

#[tokio::test]
async fn incomplete_pool_on_one_node_leaves_the_other_nodes_to_a_claim_for_all_devices() {
    let mut world = World::new();
    world.slice("s", merged(on_numa(&[0]), json!({"pool": {"resourceSliceCount": 2}})));
    world.slice("t", merged(on_numa(&[0]), json!({"nodeName": "b"})));
    assert_eq!(world.ask(only(json!({"allocationMode": "All"}))).await, "b: r=d0");
}

#[tokio::test]
async fn lists_match_if_all_have_a_common_element_and_are_distinct_if_no_two_have_one() {
    let attributes = [
        json!({"ints": [1, 2]}),
        json!({"ints": [2, 3]}),
        json!({"ints": [1, 3]}),
        json!({"int": 2}),
        json!({"ints": [4]}),
    ];
    let device = |(at, roots)| json!({"name": format!("d{at}"), "attributes": {"roots": roots}});
    let devices: Vec<_> = attributes.iter().enumerate().map(device).collect();
    let three = |constraint: &str| {
        merged(only(json!({"count": 3})), json!({"constraints": [{constraint: "example.com/roots"}]}))
    };
    for (claim, expected) in [
        (three("matchAttribute"), "a: r=d0 r=d1 r=d3"),
        (three("distinctAttribute"), "a: r=d2 r=d3 r=d4"),
        (only(selecting("device.attributes['example.com'].roots.includes(4)")), "a: r=d4"),
    ] {
        let mut world = World::new();
        world.slice("s", json!({"devices": devices}));
        assert_eq!(world.ask(claim).await, expected);
    }
}

#[tokio::test]
async fn versions_match_whatever_their_builds() {
    let mut world = World::new();
    let devices =
        ["a", "b"].map(|build| json!({"name": build, "attributes": {"v": {"version": format!("1.0.0+{build}")}}}));
    world.slice("s", json!({"devices": devices}));
    let same = merged(only(json!({"count": 2})), json!({"constraints": [{"matchAttribute": "example.com/v"}]}));
    assert_eq!(world.ask(same).await, "a: r=a r=b");
}

#[tokio::test]
async fn device_that_skips_node_operations_is_used_only_on_nodes_that_know_them() {
    let mut world = World::new();
    world.slice(
        "s",
        json!({"nodeName": null, "allNodes": true, "skipNodeOperations": ["*"], "devices": [{"name": "d0"}]}),
    );
    assert_eq!(world.ask(one_device()).await, NO_DEVICES);
    let status = json!({"allocatable": {"pods": "9"}, "declaredFeatures": ["DRAOptionalNodeOperations"]});
    world.state.cluster.set_node(object(json!({"metadata": {"name": "b"}, "status": status})));
    assert_eq!(world.ask(one_device()).await, "b: r=d0");
    assert_eq!(json!(allocation(&world.stored("c1")))["devices"]["results"][0]["skipNodeOperations"], json!(["*"]));
    assert_eq!(world.schedule(pod("second", &["c1"], json!({}))).await, "b");
}

#[tokio::test]
async fn admin_access_consumes_neither_devices_nor_capacity_nor_counters() {
    let mut world = World::new();
    let pool = json!({"name": "p", "resourceSliceCount": 2});
    let counters = json!({"memory": {"value": "1"}});
    world.slice("counters", json!({"pool": pool, "sharedCounters": [{"name": "card", "counters": counters}]}));
    let devices = ["d0", "d1"]
        .map(|name| json!({"name": name, "consumesCounters": [{"counterSet": "card", "counters": counters}]}));
    world.slice("devices", json!({"pool": pool, "devices": devices}));
    let admin = only(json!({"adminAccess": true, "count": 2}));
    world.claim("admin", admin.clone());
    world.claim("user", one_device());
    assert_eq!(world.schedule(pod("both", &["admin", "user"], json!({}))).await, "a");
    assert_eq!(world.ask(admin).await, "a: r=d0 r=d1");

    let mut world = World::new();
    world.slice(
        "s",
        json!({"devices": [{"name": "nic", "allowMultipleAllocations": true, "capacity": {"rate": {"value": "10"}}}]}),
    );
    assert_eq!(world.ask(one_device()).await, "a: r=nic");
    let admin = |rate: &str| only(json!({"adminAccess": true, "capacity": {"requests": {"rate": rate}}}));
    assert_eq!(world.ask(admin("10")).await, "a: r=nic");
    assert_eq!(json!(allocation(&world.stored("c1")))["devices"]["results"][0].get("consumedCapacity"), None);
    assert_eq!(world.ask(admin("11")).await, NO_DEVICES);
}

#[tokio::test]
async fn pool_with_a_negative_counter_is_invalid() {
    let mut world = World::new();
    let (pool, counters) =
        (json!({"name": "p", "resourceSliceCount": 2}), |value: &str| json!({"c": {"value": value}}));
    world.slice("counters", json!({"pool": pool, "sharedCounters": [{"name": "card", "counters": counters("1")}]}));
    let device = json!({"name": "d", "consumesCounters": [{"counterSet": "card", "counters": counters("-1")}]});
    world.slice("devices", json!({"pool": pool, "devices": [device]}));
    assert!(world.ask(one_device()).await.contains("1 invalid resource pools were encountered"));
}
