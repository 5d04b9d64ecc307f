//! Tries every combination of the facts that decide whom a restore or reset ends.

use super::*;

/// The cluster of the snapshot, the one before it, and a later one in which the machine was a member.
const ORIGINAL: u64 = 2;
const EARLIER: u64 = 1;
const LATER: u64 = 3;

fn member(name: &str, url: &str) -> Member {
    Member { name: name.to_owned(), peer_urls: vec![url.to_owned()], ..Member::default() }
}

fn original() -> Former {
    Former {
        cluster: ORIGINAL,
        members: vec![member("a", "A"), member("b", "B")],
        record: Some(Record { cluster: ORIGINAL, replaces: [EARLIER].into(), unaware: ["C".to_owned()].into() }),
    }
}

fn later() -> Former {
    Former { cluster: LATER, members: vec![member("a", "A"), member("d", "D")], record: None }
}

fn outcome(past: &Past, own: &Member, with_quorum: &[u64], is_unconfirmed_reset: bool) -> Outcome {
    decide(&Facts { past, own, with_quorum: &with_quorum.iter().copied().collect(), is_unconfirmed_reset })
}

fn replaces(clusters: &[u64], addresses: &str) -> Outcome {
    Outcome::Replaces {
        clusters: clusters.iter().copied().collect(),
        addresses: addresses.chars().map(String::from).collect(),
    }
}

fn ended(outcome: &Outcome) -> BTreeSet<u64> {
    match outcome {
        Outcome::Replaces { clusters, .. } => clusters.clone(),
        Outcome::Refused | Outcome::Copy => BTreeSet::new(),
    }
}

fn all_pasts() -> Vec<Past> {
    let unreadable = Former { cluster: ORIGINAL, ..Former::default() };
    let mut all = Vec::new();
    for store in [None, Some(original()), Some(later()), Some(unreadable)] {
        for snapshot in [None, Some(original())] {
            for memberships in [vec![], vec![ORIGINAL], vec![LATER], vec![ORIGINAL, LATER]] {
                for (peers, is_copy) in [(None, false), (Some("D"), false), (None, true), (Some("D"), true)] {
                    all.push(Past {
                        store: store.clone(),
                        snapshot: snapshot.clone(),
                        memberships: memberships.iter().copied().collect(),
                        peers: peers.into_iter().map(String::from).collect(),
                        is_copy,
                    });
                }
            }
        }
    }
    all
}

#[test]
fn invariants_hold_for_every_combination() {
    for past in all_pasts() {
        for own in [member("a", "A"), member("a", "X"), member("x", "B"), member("x", "X")] {
            for is_reset in [false, true].into_iter().filter(|is_reset| !is_reset || past.snapshot.is_none()) {
                let in_silence = outcome(&past, &own, &[], is_reset);
                assert_ne!(in_silence, Outcome::Refused, "a lost cluster can always be recovered: {past:?}");
                for with_quorum in [&[][..], &[ORIGINAL], &[LATER], &[ORIGINAL, LATER], &[9]] {
                    let found = outcome(&past, &own, with_quorum, is_reset);
                    let case = format!("{past:?} as {own:?} beside {with_quorum:?}: {found:?}");
                    assert!(ended(&found).is_subset(&ended(&in_silence)), "a response ends more: {case}");
                    check(&past, &own, with_quorum, is_reset, &found, &case);
                }
            }
        }
    }
}

fn check(past: &Past, own: &Member, with_quorum: &[u64], is_reset: bool, found: &Outcome, case: &str) {
    let store = past.store.as_ref().map(|store| store.cluster);
    let is_refused = is_reset && store.is_some_and(|cluster| with_quorum.contains(&cluster));
    let is_new_machine = store.is_none() && past.snapshot.is_some();
    let is_copy = past.is_copy || (is_new_machine && (!with_quorum.is_empty() || *own == member("x", "X")));
    assert_eq!((*found == Outcome::Refused, *found == Outcome::Copy), (is_refused, is_copy && !is_refused), "{case}");
    let Outcome::Replaces { clusters, addresses } = found else {
        return;
    };
    let own_clusters = BTreeSet::from_iter(past.memberships.iter().copied().chain(store));
    assert!(own_clusters.is_subset(clusters), "a cluster of this master is left running: {case}");
    let is_healthy_stranger = |cluster: &u64| with_quorum.contains(cluster) && !own_clusters.contains(cluster);
    assert!(!clusters.iter().any(is_healthy_stranger), "a healthy cluster of others is ended: {case}");
    assert!(addresses.is_subset(&past.addresses()), "a master is ended without being asked: {case}");
    assert!(past.peers.iter().all(|url| addresses.contains(url)) && !addresses.contains(&own.peer_urls[0]), "{case}");
}

#[test]
fn new_machine_replaces_a_silent_cluster_only_under_a_former_name_or_address() {
    let past = Past { snapshot: Some(original()), ..Past::default() };
    for (own, expected) in [
        (member("a", "A"), replaces(&[EARLIER, ORIGINAL], "BC")),
        (member("a", "X"), replaces(&[EARLIER, ORIGINAL], "ABC")),
        (member("x", "B"), replaces(&[EARLIER, ORIGINAL], "AC")),
        (member("x", "X"), Outcome::Copy),
    ] {
        assert_eq!(outcome(&past, &own, &[], false), expected, "{own:?}");
    }
}

#[test]
fn reset_of_a_store_that_was_put_back_ends_the_cluster_that_had_replaced_it() {
    let past = Past {
        store: Some(original()),
        memberships: [ORIGINAL, LATER].into(),
        peers: vec!["D".into()],
        ..Past::default()
    };
    assert_eq!(outcome(&past, &member("a", "A"), &[LATER], true), replaces(&[EARLIER, ORIGINAL, LATER], "BCD"));
}
