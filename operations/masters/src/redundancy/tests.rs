//! Tests of how each fault of a member affects the cluster's redundancy.

use super::*;

type Fault = fn(&mut MemberHealth);

/// Assesses the redundancy of a test cluster with `voters` voting members, after applying `fault` to the health of the first.
fn assess(voters: usize, fault: Fault) -> Redundancy {
    let member = |number| {
        let mut health = MemberHealth::default();
        (health.id, health.responds, health.cannot_reach) = (number as u64, true, Some([].into()));
        Member { who: format!("master {number}"), votes: true, is_witness: false, health }
    };
    let mut members = Vec::from_iter((0..voters).map(member));
    fault(&mut members[0].health);
    Redundancy::assess(&members, Duration::from_secs(6), Timestamp::MAX)
}

/// self-repair.md: "A voter is healthy if it responds, is undamaged, has a working disk, and is less than 10 s behind … count only healthy voters".
#[test]
fn every_fault_of_a_store_member_is_reported_and_lowers_the_clusters_failure_tolerance() {
    let cases: [(usize, Fault, usize, &str); 17] = [
        (1, |_| {}, 0, ""),
        (2, |_| {}, 0, "redundancy"),
        (4, |_| {}, 1, ""),
        (3, |m| m.responds = false, 0, "peer"),
        (5, |m| m.responds = false, 1, "peer"),
        (3, |m| m.disk_hung = Some(MAX_LAG), 0, "disk-hung"),
        (3, |m| m.missing_bytes = 1, 0, "space"),
        (3, |m| m.lag = MAX_LAG, 0, "lag"),
        (3, |m| m.cannot_reach = Some([1].into()), 0, "peer"),
        (5, |m| m.cannot_reach = Some([1].into()), 1, "peer"),
        (3, |m| m.is_incompatible = true, 0, "protocol"),
        // The member's own check `disk` says why.
        (3, |m| m.is_disk_low = true, 0, ""),
        (3, |m| m.damaged = true, 0, "damaged"),
        (3, |m| m.hash_mismatch = true, 0, "hash"),
        (3, |m| m.repairs.push(Repair::default()), 0, "repair"),
        (3, |m| m.round_trip = Some(MAX_ROUND_TRIP), 1, ""),
        (3, |m| m.round_trip = Some(2 * MAX_ROUND_TRIP), 0, "distance"),
    ];
    for (voters, fault, tolerance, check) in cases {
        let found = assess(voters, fault);
        let checks = String::from_iter(found.problems.iter().map(|(_, problem)| &*problem.check));
        assert_eq!((found.failure_tolerance(), &*checks), (Some(tolerance), check), "{found:?}");
    }
}

#[test]
fn member_that_could_not_take_a_copy_of_the_data_is_named_before_it_needs_one() {
    let found = assess(3, |member| member.copy_shortage_bytes = 3 << 20);
    assert_eq!(found.failure_tolerance(), Some(1));
    assert!(matches!(&found.notes[..], [note] if note.contains("needs 3 MiB more")), "{found:?}");
}

#[test]
fn finished_member_repair_is_reported_while_the_data_from_before_the_repair_is_kept() {
    let found = assess(3, |member| {
        let mut repair = Repair::default();
        repair.finished_unix_seconds = Some(1);
        member.repairs = vec![repair; 2];
        member.repairs[1].old_data = Some("/old".into());
    });
    assert_eq!(found.failure_tolerance(), Some(1));
    assert!(matches!(&found.notes[..], [note] if note.contains("is in /old")));
}

#[test]
fn diverged_data_kept_by_a_repair_is_reported_as_a_problem_until_it_is_deleted() {
    let found = assess(3, |member| {
        let mut repair = Repair::default();
        (repair.finished_unix_seconds, repair.diverged) = (Some(1), true);
        member.repairs = vec![repair; 2];
        member.repairs[1].old_data = Some("/old".into());
    });
    assert_eq!((found.failure_tolerance(), found.notes.len()), (Some(1), 0));
    assert!(matches!(&found.problems[..], [(_, problem)] if problem.fix.contains("xebec cluster diff /old")));
}

#[test]
fn redundancy_summary_reports_a_missing_leader_even_if_all_voters_are_healthy() {
    let view = Redundancy { lacks_leader: true, ..assess(3, |_| {}) };
    assert!(view.summary().starts_with("there is no leader"));
}

#[test]
fn view_that_is_not_known_gives_no_promise_and_no_problem() {
    let found = assess(3, |member| member.cannot_reach = None);
    assert!(found.summary().starts_with("unknown, because master 0 has not reported"), "{found:?}");
    assert!(found.problems.is_empty() && found.needed.is_empty(), "{found:?}");
    let of_last_release: Redundancy = serde_json::from_str(r#"{"voters":3,"healthyVoters":3}"#).unwrap();
    assert_eq!(of_last_release.failure_tolerance(), None);
}

#[test]
fn voter_is_needed_only_if_the_others_cannot_go_on_without_it() {
    assert_eq!(assess(3, |member| member.cannot_reach = Some([1].into())).needed, ["master 2"]);
    assert_eq!(assess(3, |member| member.is_disk_low = true).needed, ["master 1", "master 2"]);
    assert!(assess(5, |member| member.is_disk_low = true).needed.is_empty());
}

#[test]
fn full_disks_do_not_read_like_a_lost_quorum() {
    let full = Redundancy { healthy_voters: 0, ..assess(3, |member| member.is_disk_low = true) };
    assert!(full.summary().starts_with("there is a quorum, but too few voters have disk space"));
    assert!(Redundancy { lacks_leader: true, ..full }.summary().starts_with("there is no healthy majority"));
}
