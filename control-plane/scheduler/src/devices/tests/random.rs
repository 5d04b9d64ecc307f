//! Property tests that check random operation sequences and random claims against simple models.

use proptest::collection::vec;
use proptest::prelude::*;

use super::*;

/// The number of devices on each node of the test cluster that only one claim at a time may use. `CAPACITY` is the capacity of the one
/// device that both nodes share.
const DEVICES: usize = 2;
const CAPACITY: i64 = 3;

#[derive(Clone, Debug)]
enum Step {
    /// The scheduler tries to schedule a new pod that uses the claim with this index.
    Decide(usize),
    /// A step of the randomized test that runs the pre-bind tasks of one pod that has been assigned to a node. The number selects the pod.
    /// If the second value is `Some`, the write of the ResourceClaim's status times out, and the flag says whether it is committed anyway.
    Write(usize, Option<bool>),
    /// A pod that was assigned to a node is deleted before its pre-bind tasks run. The number selects the pod.
    Cancel(usize),
    /// The test yields, so that the scheduler's pending rollback tasks run.
    Settle,
    /// A step of the randomized test in which the informer delivers this many pending changes to the scheduler.
    See(usize),
    /// The ResourceClaim controller deallocates a claim.
    Deallocate(usize),
    NewLeader,
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        6 => (0..9usize).prop_map(Step::Decide),
        5 => (0..9usize, proptest::option::weighted(0.4, any::<bool>())).prop_map(|(at, fate)| Step::Write(at, fate)),
        1 => (0..9usize).prop_map(Step::Cancel),
        1 => Just(Step::Settle),
        2 => (1..4usize).prop_map(Step::See),
        1 => (0..9usize).prop_map(Step::Deallocate),
        1 => Just(Step::NewLeader),
    ]
}

fn run(test: impl Future<Output = ()>) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build();
    runtime.unwrap().block_on(test);
}

/// Starts a scheduler for a new leadership term, whose informer begins with the stored claims.
fn leader(api: Arc<Api>) -> World {
    let mut store = api.0.lock();
    store.unseen = store.claims.values().cloned().map(applied).collect();
    drop(store);
    let mut world = World::over(api);
    let devices: Vec<_> = (0..DEVICES).map(|at| json!({"name": format!("d{at}")})).collect();
    for node in ["a", "b"] {
        world.slice(node, json!({"nodeName": node, "devices": devices}));
    }
    let shared =
        json!({"name": "nic", "allowMultipleAllocations": true, "capacity": {"c": {"value": CAPACITY.to_string()}}});
    world.slice("z", json!({"nodeName": null, "allNodes": true, "devices": [shared]}));
    world.class("gpu", json!({"selectors": [{"cel": {"expression": "!device.allowMultipleAllocations"}}]}));
    world.class("nic", json!({}));
    world.see(usize::MAX);
    world
}

/// Asserts that the stored allocations of each device do not exceed its capacity.
fn assert_nothing_twice(world: &World) {
    let mut given = BTreeMap::<String, i64>::new();
    for claim in world.api.0.lock().claims.values() {
        for result in claim["status"]["allocation"]["devices"]["results"].as_array().into_iter().flatten() {
            let part = result["consumedCapacity"]["c"].as_str().map_or(CAPACITY, |text| text.parse().unwrap());
            *given.entry(format!("{}/{}", result["pool"], result["device"])).or_default() += part;
        }
    }
    assert!(given.values().all(|sum| *sum <= CAPACITY), "{given:?}");
}

async fn history(steps: Vec<Step>) {
    let mut world = leader(Arc::default());
    for at in 0..9 {
        let amount = 1 + at % 2;
        let request = if at < 6 {
            json!({"count": amount})
        } else {
            json!({"deviceClassName": "nic", "capacity": {"requests": {"c": amount.to_string()}}})
        };
        world.claim(&format!("c{at}"), json!({"requests": [exactly("r", request)]}));
    }
    let mut placed: Vec<(Arc<PodInfo>, Vec<Task>)> = Vec::new();
    for (number, step) in steps.into_iter().enumerate() {
        match step {
            Step::Decide(claim) => {
                let pod = pod(&format!("p{number}"), &[&format!("c{claim}")], json!({}));
                world.state.queue.add(pod.clone(), world.now);
                match world.state.decide(world.now) {
                    Some(Decision::Bind { tasks, .. }) => {
                        placed.push((pod, tasks.into_iter().map(|(_, t)| t).collect()))
                    }
                    _ => world.state.queue.remove(&pod.key),
                }
            }
            Step::Write(..) | Step::Cancel(_) if placed.is_empty() => {}
            Step::Write(at, fate) => {
                let (pod, tasks) = placed.remove(at % placed.len());
                world.api.0.lock().times_out = fate;
                if world.run(tasks).await.is_some() {
                    world.state.forget(&pod, "");
                }
            }
            Step::Cancel(at) => world.state.forget(&placed.remove(at % placed.len()).0, ""),
            Step::Settle => tokio::task::yield_now().await,
            Step::See(count) => world.see(count),
            Step::Deallocate(claim) => world.change(&format!("c{claim}"), json!({"status": null})),
            Step::NewLeader => {
                // The fence stops what the old one has not written.
                placed.clear();
                world = leader(world.api.clone());
            }
        }
        assert_nothing_twice(&world);
    }
    placed.into_iter().for_each(|(pod, _)| world.state.forget(&pod, ""));
    for _ in 0..4 {
        tokio::task::yield_now().await;
    }
    world.see(usize::MAX);
    for at in 0..9 {
        let key = ObjectKey::new("ns", format!("c{at}"));
        let held = world.state.cluster.devices.claims.held(&key);
        assert_eq!(held, allocation(&world.stored(&key.name)), "{key}: no device is lost");
    }
}

/// A device in the test's model: its NUMA node, and how much it consumes of a shared counter whose total is 4.
type Device = (i64, i64);
/// A device request in the test's reference model: the number of devices, and the lowest NUMA node that the request accepts.
type Request = (usize, i64);

/// Returns whether the assignment `given` satisfies the `requests` and the `constraint` of a test claim. For each of the `devices`, `given`
/// holds the index of the request that gets it, or `None`.
fn serves(devices: &[Device], requests: &[Request], constraint: Option<bool>, given: &[Option<usize>]) -> bool {
    let taken: Vec<(Device, usize)> = devices.iter().zip(given).filter_map(|(d, to)| Some((*d, (*to)?))).collect();
    let numa: BTreeSet<i64> = taken.iter().map(|((numa, _), _)| *numa).collect();
    let has_count = |(at, (count, _)): (usize, &Request)| taken.iter().filter(|(_, to)| *to == at).count() == *count;
    requests.iter().enumerate().all(has_count)
        && taken.iter().all(|((numa, _), to)| *numa >= requests[*to].1)
        && taken.iter().map(|((_, consumed), _)| consumed).sum::<i64>() <= 4
        && constraint.is_none_or(|same| numa.len() == if same { 1 } else { taken.len() })
}

async fn compare(devices: Vec<Device>, requests: Vec<Request>, constraint: Option<bool>) {
    let mut world = World::new();
    let pool = json!({"name": "p", "resourceSliceCount": 2});
    let counters = |value: i64| json!({"n": {"value": value.to_string()}});
    world.slice("s", json!({"pool": pool, "sharedCounters": [{"name": "set", "counters": counters(4)}]}));
    let offered = devices.iter().enumerate().map(|(at, (numa, consumed))| {
        json!({"name": at.to_string(), "attributes": {"numa": {"int": numa}},
            "consumesCounters": [{"counterSet": "set", "counters": counters(*consumed)}]})
    });
    world.slice("t", json!({"pool": pool, "devices": offered.collect::<Vec<_>>()}));
    let asked = requests.iter().enumerate().map(|(at, (count, least))| {
        let expression = format!("device.attributes['example.com'].numa >= {least}");
        exactly(&at.to_string(), json!({"count": count, "selectors": [{"cel": {"expression": expression}}]}))
    });
    let field = |same| {
        if same { "matchAttribute" } else { "distinctAttribute" }
    };
    let constraints = Vec::from_iter(constraint.map(|same| json!({field(same): "example.com/numa"})));
    let outcome = world.ask(json!({"requests": asked.collect::<Vec<_>>(), "constraints": constraints})).await;
    let Some(found) = outcome.strip_prefix("a: ") else {
        assert_eq!(outcome, NO_DEVICES);
        let base = requests.len() + 1;
        for number in 0..base.pow(devices.len() as u32) {
            let digits = (0..devices.len()).map(|at| (number / base.pow(at as u32) % base).checked_sub(1));
            let given: Vec<_> = digits.collect();
            assert!(!serves(&devices, &requests, constraint, &given), "missed {given:?}");
        }
        return;
    };
    let mut given = vec![None; devices.len()];
    for (request, device) in found.split(' ').filter_map(|pair| pair.split_once('=')) {
        let earlier = given[device.parse::<usize>().unwrap()].replace(request.parse().unwrap());
        assert_eq!(earlier, None, "{outcome}");
    }
    assert!(serves(&devices, &requests, constraint, &given), "{outcome}");
}

proptest! {
    #[test]
    fn no_device_is_allocated_twice_or_leaked(steps in vec(step(), 1..60)) {
        run(history(steps));
    }

    #[test]
    fn device_search_agrees_with_brute_force(
        devices in vec((0..3i64, 0..3i64), 1..7),
        requests in vec((1..3usize, 0..2i64), 1..4),
        constraint in any::<Option<bool>>(),
    ) {
        run(compare(devices, requests, constraint));
    }
}
