//! Tests of fairness in simulated time, and of the seat counts under random operations.

use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};

use super::*;

/// Creates a queue set in which flow number N uses queue N.
fn level(seats: usize) -> QueueSet {
    let queuing = Queuing { queues: 64, hand_size: 1, length_limit: 50 };
    let mut set = QueueSet::default();
    set.set_limits(Limits { seats, queuing, released: 20, ..Limits::default() });
    set
}

fn request(hash: u64, seats: usize) -> Request {
    Request { flow: Flow { hash, is_loopback: false }, seats, ..Request::default() }
}

/// Simulates flows, each given as concurrent requests, seats per request and milliseconds per request. Returns each flow's
/// seat-milliseconds and longest wait.
fn simulate(flows: &[(usize, usize, u64)]) -> Vec<(u64, u128)> {
    let (mut set, mut results) = (level(8), vec![(0, 0); flows.len()]);
    for (flow, (count, seats, _)) in flows.iter().enumerate() {
        for _ in 0..*count {
            set.arrive(request(flow as u64, *seats)).unwrap();
        }
    }
    while set.now < Duration::from_secs(20) {
        let ends = set.entries.iter().filter_map(|(id, entry)| {
            let flow = entry.request.flow.hash as usize;
            let end = entry.started? + Duration::from_millis(flows[flow].2);
            Some((end, id, flow, entry.started? - entry.arrived))
        });
        let (end, id, flow, waited) = ends.min().expect("something executes");
        let (_, seats, milliseconds) = flows[flow];
        results[flow].0 += seats as u64 * milliseconds;
        results[flow].1 = results[flow].1.max(waited.as_millis());
        set.advance(end);
        set.finish(id, Rejection::Cancelled);
        set.arrive(request(flow as u64, seats)).unwrap();
        assert!(set.executing.seats <= 8);
    }
    results
}

#[test]
fn fair_queuing_gives_busy_flows_equal_execution_time_whatever_their_request_count_and_cost() {
    let results = simulate(&[(50, 1, 5), (10, 1, 5), (20, 1, 100), (20, 4, 20)]);
    for (used, _) in &results {
        assert!(used.abs_diff(results[0].0) < used / 10, "{results:?}");
    }
}

#[test]
fn fair_queuing_does_not_make_a_light_flow_wait_behind_the_backlog_of_heavy_flows() {
    let results = simulate(&[(50, 1, 20), (50, 1, 17), (50, 2, 13), (1, 1, 1)]);
    assert!(results[3].1 <= 40 && results[0].1 > 200, "{results:?}");
}

#[test]
fn fair_queuing_does_not_let_many_light_flows_starve_a_flow_with_a_backlog() {
    let results = simulate(&[&[(20, 4, 10)], &[(1, 1, 10); 30][..]].concat());
    assert!(results[0].0 > results[1].0 / 2, "{results:?}");
}

#[test]
fn flow_control_rejects_only_the_flow_that_has_too_many_queued_or_stalled_requests() {
    let mut set = level(1);
    for _ in 0..10 {
        let id = set.arrive(request(1, 1)).unwrap();
        set.release(id);
    }
    assert_eq!(set.arrive(request(1, 1)), Err(Rejection::ConcurrencyLimit));
    for _ in 0..51 {
        set.arrive(request(2, 1)).unwrap();
    }
    assert_eq!(set.arrive(request(2, 1)), Err(Rejection::QueueFull));
    set.arrive(request(3, 1)).unwrap();
    let mut own = request(2, 1);
    own.flow.is_loopback = true;
    set.arrive(own).unwrap();
}

#[test]
fn seats_are_never_leaked_and_no_request_waits_while_its_priority_level_is_idle() {
    for seed in 0..50 {
        let (mut set, mut random) = (level(4), StdRng::seed_from_u64(seed));
        let mut below = |limit: usize| random.random_range(0..limit);
        for _ in 0..500 {
            set.advance(set.now + Duration::from_micros(below(3000) as u64));
            let id = set.entries.iter().nth(below(set.entries.len() + 1));
            match (below(10), id.map(|(id, _)| id)) {
                (0..3, Some(id)) => set.finish(id, Rejection::Cancelled),
                (3, Some(id)) => set.release(id),
                (4, Some(id)) => set.resume(id),
                (5, _) => {
                    let mut limits = set.limits;
                    (limits.seats, limits.queuing.queues) = (below(8), below(5));
                    limits.requeues = below(2) == 0;
                    set.set_limits(limits);
                }
                _ => _ = set.arrive(request(below(6) as u64, 1 + below(3))),
            }
            let mut loads = [Load::default(); 3];
            for (_, entry) in &set.entries {
                loads[entry.phase as usize].add(&entry.request);
            }
            assert_eq!([set.waiting, set.executing], loads[..2], "seed {seed}");
            assert!(set.waiting.seats == 0 || set.executing.seats > 0, "seed {seed}");
        }
        while let Some((id, _)) = set.entries.iter().next() {
            set.finish(id, Rejection::Cancelled);
        }
        assert!(set.queues.is_empty() && (0..6).all(|flow| set.released.of(flow) == 0));
    }
}
