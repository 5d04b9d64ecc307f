//! Tests of flow control with the default FlowSchemas and priority levels.

use std::time::Duration;

use futures::FutureExt;

use super::*;

fn with_defaults(limits: InflightLimits) -> FlowControl {
    let flow = FlowControl::new(limits);
    let (levels, schemas) = (bootstrap::levels(), bootstrap::schemas());
    flow.configure(&Vec::from_iter(&levels), &Vec::from_iter(&schemas));
    flow
}

/// Parses a request from `USER GROUP VERB /PATH` or `USER GROUP VERB RESOURCE[/SUBRESOURCE] [NAMESPACE]`.
fn digest(line: &'static str) -> RequestDigest<'static> {
    let mut words = line.split(' ');
    let [user, group, verb, path, namespace] = [(); 5].map(|()| words.next().unwrap_or_default());
    let (resource, subresource) = path.split_once('/').unwrap_or((path, ""));
    RequestDigest {
        user,
        groups: vec![format!("system:{group}")].leak(),
        verb,
        path,
        is_resource: !resource.is_empty(),
        is_mutating: verb != "get",
        api_group: if resource == "leases" { "coordination.k8s.io" } else { "" },
        resource,
        subresource,
        namespace,
        ..RequestDigest::default()
    }
}

/// Admits copies of `request` until one would have to wait, at most 1000, and returns their seats.
fn fill(flow: &FlowControl, request: &RequestDigest<'_>) -> Vec<Seats> {
    let schema = flow.classify(request);
    let enter = || flow.enter(&schema, request, 1, None).now_or_never()?.ok();
    std::iter::from_fn(enter).take(1000).collect()
}

#[test]
fn requests_match_the_expected_flow_schema() {
    let flow = with_defaults(InflightLimits::default());
    for case in [
        "a masters delete pods n = exempt",
        "a unauthenticated get /readyz/etcd = probes",
        "a unauthenticated get /readyzz = global-default",
        "a authenticated post /readyz = global-default",
        "a nodes patch nodes/status = system-node-high",
        "a nodes get nodes/proxy = system-nodes",
        "a nodes update leases n = system-node-high",
        "a nodes list leases = system-nodes",
        "system:kube-scheduler - update leases n = system-leader-election",
        "system:kube-scheduler - create pods/binding n = kube-scheduler",
        "system:serviceaccount:kube-system:a - delete leases n = kube-system-service-accounts",
        "system:serviceaccount:kube-system2:a serviceaccounts get leases n = service-accounts",
        "a - get pods n = catch-all",
    ] {
        let (request, expect) = case.split_once(" = ").unwrap();
        assert_eq!(&*flow.classify(&digest(request)).name, expect, "{case}");
    }
}

#[tokio::test]
async fn busy_priority_level_borrows_seats_and_returns_them() {
    let flow = with_defaults(InflightLimits::default());
    let (person, pod) = (digest("a authenticated get pods"), digest("b serviceaccounts get pods"));
    let most = |request| {
        for _ in 0..30 {
            let _held = fill(&flow, request);
            // The second period is busy throughout.
            flow.update_borrowing();
            flow.update_borrowing();
        }
        fill(&flow, request).len()
    };
    assert!(most(&person) > 300, "its nominal limit is 49");
    assert!(fill(&flow, &digest("n nodes get nodes")).len() >= 73);
    assert!(most(&pod) > 24, "that is its lower limit");
}

#[tokio::test]
async fn deleted_priority_level_still_serves_its_queued_requests() {
    let flow = with_defaults(InflightLimits::default());
    let request = digest("a authenticated get pods");
    let (held, schema) = (fill(&flow, &request), flow.classify(&request));
    let soon = Instant::now() + Duration::from_millis(4);
    let late = flow.enter(&schema, &request, 1, Some(soon)).await.unwrap_err();
    assert_eq!((late.code, late.retry_after_seconds()), (429, Some(1)));
    let mut waiting = Box::pin(flow.enter(&schema, &request, 1, None));
    assert!((&mut waiting).now_or_never().is_none());
    flow.configure(&[], &Vec::from_iter(&bootstrap::schemas()));
    assert_eq!(&*flow.classify(&request).name, "catch-all");
    assert_eq!(flow.waiting(), (1, 0));
    drop(held);
    waiting.await.expect("it is served");
    flow.update_borrowing();
    assert_eq!(flow.levels.lock().by_name.len(), 2);
}

#[tokio::test]
async fn max_inflight_limits_are_enforced_when_priority_and_fairness_is_disabled() {
    for (read_only, mutating, expect) in [(7, 3, [7, 3, 1000]), (0, 3, [1000, 3, 1000]), (0, 0, [1000; 3])] {
        let flow = with_defaults(InflightLimits { read_only, mutating, priority_and_fairness: false });
        let requests = ["a nodes get pods", "a nodes create pods", "a masters get pods"];
        for _ in 0..2 {
            assert_eq!(requests.map(|r| fill(&flow, &digest(r)).len()), expect);
            flow.update_borrowing();
        }
    }
}
