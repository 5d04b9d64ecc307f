//! Tests of the volume bindings that the scheduler has assumed for other pods, and of which pending pods are retried after a change to a
//! storage object.

use super::*;
use crate::storage::changes::Requeue;

#[test]
fn volume_reserved_by_the_scheduler_goes_to_no_other_claim_until_it_is_released() {
    let claims = ["c", "d"].map(|name| claim(name, "static", json!({})));
    let mut scheduler = Scheduler::new(claims.into_iter().chain([volume("v", "a", json!({}))]));
    let (first, second) = (pod("first", &["c"]), pod("second", &["d"]));
    assert_eq!(scheduler.schedule(&first), "a");
    let none = nodes_say("2 node(s) didn't find available persistent volumes to bind");
    let outcome = scheduler.schedule(&second);
    assert!(outcome.starts_with(&none), "{outcome}");
    assert_eq!(scheduler.schedule(&pod("sharing", &["c"])), "a", "the same volume");
    scheduler.0.forget(&first, "a");
    let outcome = scheduler.schedule(&second);
    assert!(outcome.starts_with(&none), "still assumed: {outcome}");
    scheduler.0.forget(&pod("sharing", &["c"]), "a");
    assert_eq!(scheduler.schedule(&second), "a");
    scheduler.0.forget(&second, "a");
    assert!(scheduler.0.cluster.storage.reserved.is_empty());
}

#[test]
fn pods_sharing_a_claim_go_to_the_node_that_it_is_provisioned_for() {
    let mut scheduler = Scheduler::new([claim("c", "dynamic", json!({}))]);
    let node = scheduler.schedule(&pod("first", &["c"]));
    for name in ["second", "third", "fourth"] {
        assert_eq!(scheduler.schedule(&pod(name, &["c"])), node);
    }
}

fn changed<K: DeserializeOwned>(old: &Value, new: &Value) -> Change<K> {
    Change::Applied { old: Some(object(old.clone())), new: object(new.clone()) }
}

#[test]
fn storage_change_requeues_the_pods_that_it_may_make_schedulable() {
    let mut storage = Storage::default();
    let users = || Requeue::UsersOf(ObjectKey::new("ns", "c"));
    let open = claim("c", "static", json!({}));
    assert_eq!(storage.claim_changed(&applied(open.clone())), users());
    let labelled = claim("c", "static", json!({"metadata": {"labels": {"a": "b"}}}));
    assert_eq!(storage.claim_changed(&changed(&open, &labelled)), Requeue::Nobody);
    for new in [bound("c", "v"), claim("c", "dynamic", json!({}))] {
        assert_eq!(storage.claim_changed(&changed(&open, &new)), users());
    }
    assert_eq!(storage.claim_changed(&Change::Deleted(object(open))), Requeue::Nobody);

    let free = volume("v", "a", json!({}));
    let taken = volume("v", "a", json!({"spec": {"claimRef": {"namespace": "ns", "name": "c"}}}));
    assert_eq!(storage.volume_changed(&applied(free.clone())), Requeue::Everyone);
    assert_eq!(storage.volume_changed(&changed(&free, &taken)), users());
    assert_eq!(storage.volume_changed(&Change::Deleted(object(taken))), Requeue::Nobody);

    let pool = |size: &str| json!({"metadata": {"name": "p"}, "storageClassName": "x", "capacity": size});
    assert_eq!(storage.capacity_changed(&changed(&pool("1Gi"), &pool("2Gi"))), ClusterEvents::STORAGE);
    assert_eq!(storage.capacity_changed(&changed(&pool("2Gi"), &pool("1Gi"))), ClusterEvents::NONE);
}

#[test]
fn scheduler_indexes_pods_by_their_volume_claims_only_until_they_are_scheduled() {
    let mut waiters = Waiters::default();
    let change = |node: &str| {
        let pod = pod("p", &["c"]).pod.as_ref().clone();
        let mut new = pod.clone();
        new.spec.get_or_insert_default().node_name = Some(node.to_owned());
        Change::Applied { old: (!node.is_empty()).then(|| pod.into()), new: new.into() }
    };
    let claim = ObjectKey::new("ns", "c");
    assert!(Waiters::concerns(&change("")));
    waiters.pod_changed(&change(""));
    assert_eq!(waiters.of(&claim).count(), 1);
    assert!(Waiters::concerns(&change("a")));
    waiters.pod_changed(&change("a"));
    assert_eq!(waiters.of(&claim).count(), 0);
    let without = Change::Applied { old: None, new: pod("p", &[]).pod.clone() };
    assert!(!Waiters::concerns(&without));
}
