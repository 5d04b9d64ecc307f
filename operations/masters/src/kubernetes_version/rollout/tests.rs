//! Tests of a change of the cluster's Kubernetes version: the order in which the masters restart, downgrades, and which of the records that
//! are stored during the change a master with Xebec 0.4 can read.

use cluster_settings::{ClusterSettings, Values};

use super::*;

const OLD: KubernetesVersion = KubernetesVersion::V1_36;
const NEW: KubernetesVersion = KubernetesVersion::V1_37;
const NEWEST: KubernetesVersion = KubernetesVersion::V1_38;
const NOW: Timestamp = Timestamp::UNIX_EPOCH;

/// Returns a list of master names, one for each letter.
fn names(letters: &str) -> Vec<String> {
    letters.chars().map(String::from).collect()
}

fn view(members: &str, living: &str) -> View {
    View { members: names(members), living: names(living) }
}

fn implied() -> Record {
    Record::new(ClusterSettings::new(&Values::new(), false).unwrap())
}

/// Returns `record` after a change of the cluster's Kubernetes version to `to`, and after some masters have restarted with that version.
/// Each letter of `restarted` is the name of one such master.
fn changed(mut record: Record, to: KubernetesVersion, restarted: &str) -> Record {
    record.change_version(to, &names("abc"), "jane", NOW).unwrap();
    for master in names(restarted) {
        record.rollout.serves(&master, Features::of(to));
    }
    record
}

fn lowered(restarted: &str) -> Record {
    changed(changed(implied(), NEW, "abc"), OLD, restarted)
}

#[test]
fn kubernetes_version_change_restarts_the_masters_one_at_a_time_and_the_leader_last() {
    #[rustfmt::skip]
    let cases = [
        // Whether a leads, the members, the living, those that have restarted, whose turn it is, whom a waits for.
        (false, "abc", "abc", "", None, None),
        (true, "abc", "abc", "b", None, Some("c")),
        (true, "abc", "abc", "bc", None, None),
        (true, "abc", "ab", "b", None, None),
        (false, "abc", "ac", "b", Some("b"), Some("b")),
        (false, "ac", "ac", "", Some("b"), None),
        (false, "abc", "abc", "", Some("a"), None),
    ];
    for (leads, members, living, restarted, turn, expected) in cases {
        let mut record = changed(implied(), NEW, restarted);
        record.rollout.restarting = turn.map(String::from);
        let awaited = record.awaited_by("a", leads, &view(members, living));
        assert_eq!(awaited.as_deref(), expected, "{living} {restarted} {turn:?}");
    }
}

#[test]
fn kubernetes_downgrade_ends_only_once_objects_were_checked_after_the_last_master_restarted() {
    assert_eq!(lowered("ab").due_check(&view("abc", "abc")), None);
    let (mut record, one_down) = (lowered("ab"), view("abc", "ab"));
    let checked = record.due_check(&one_down).unwrap();
    // The third master comes back during the search.
    record.conclude_check(&checked, &[], &one_down, NOW);
    assert_eq!(record.due_check(&one_down), None);
    assert!(record.rollout.lowering.is_some());
    assert_eq!(record.due_check(&view("ab", "ab")), Some(names("ab")));
    record.rollout.serves("c", Features::of(OLD));
    let checked = record.due_check(&one_down).unwrap();
    record.conclude_check(&checked, &[], &one_down, NOW);
    assert!(record.rollout.is_empty());
}

#[test]
fn kubernetes_downgrade_is_undone_if_an_incompatible_object_is_written_meanwhile() {
    let mut record = lowered("abc");
    record.conclude_check(&names("abc"), &names("x"), &view("abc", "abc"), NOW);
    assert_eq!(record.settings.kubernetes_version, NEW);
    assert_eq!(record.rollout.undone_by, ["x"]);
    assert!(record.rollout.lowering.is_none() && !record.is_current("a"));
}

#[test]
fn settings_are_read_from_the_field_in_which_versions_0_5_and_0_6_store_them() {
    let record = changed(implied(), NEW, "");
    let mut json = serde_json::to_value(&record).unwrap();
    assert_eq!(serde_json::from_value::<Record>(json.clone()).unwrap(), record);
    json["movedSettings"] = std::mem::replace(&mut json["settings"], "nothing is damaged".into());
    assert_eq!(serde_json::from_value::<Record>(json).unwrap(), record);
}

#[test]
fn restore_sets_the_kubernetes_version_to_that_of_the_snapshot() {
    let raised = changed(implied(), NEW, "abc");
    for (current, snapshot, expected) in [(&raised, None, OLD), (&implied(), Some(&raised), NEW)] {
        let record = current.clone().carried_over(snapshot.cloned(), Timestamp::UNIX_EPOCH);
        assert_eq!(record.settings.kubernetes_version, expected);
        assert!(record.rollout.is_empty());
    }
}

#[test]
fn admission_manifests_on_a_master_block_a_kubernetes_downgrade() {
    let [old, new] = [KubernetesVersion::V1_36, KubernetesVersion::V1_37].map(Features::of);
    let (members, mut rollout) = (["a".to_owned(), "b".to_owned()], Rollout::default());
    for master in ["a", "b", "removed"] {
        rollout.set_manifests(master, true);
    }
    rollout.set_manifests("b", false);
    let found = rollout.obstacles(&members, old);
    assert!(found.len() == 1 && found[0].starts_with("master a: "), "{found:?}");
    assert!(rollout.obstacles(&members, new).is_empty());
    let switched = new.with(Gate::ManifestBasedAdmissionControlConfig, false);
    assert_eq!(rollout.obstacles(&members, switched).len(), 1);
}

fn at_1_38() -> Record {
    changed(changed(implied(), NEW, "abc"), NEWEST, "abc")
}

fn rejection(mut record: Record, to: KubernetesVersion) -> String {
    record.change_version(to, &names("abc"), "jane", NOW).unwrap_err().to_string()
}

/// With one master down, a lowering stays unfinished, and a rollback to 0.7 must still find a record that it can read.
#[test]
fn unfinished_lowering_from_1_38_is_stored_without_that_version_and_can_be_undone() {
    let mut record = changed(at_1_38(), NEW, "ab");
    assert_eq!(serde_json::to_value(&record).unwrap()["rollout"]["lowering"]["from"], "1.37");
    record.conclude_check(&names("ab"), &names("x"), &view("abc", "ab"), NOW);
    assert_eq!(record.settings.kubernetes_version, NEWEST);
}

#[test]
fn second_step_in_one_direction_waits_for_the_first_but_the_step_back_does_not() {
    let raising = changed(implied(), NEW, "ab");
    assert!(rejection(raising.clone(), NEWEST).starts_with("master c has not finished the change to 1.37"));
    changed(raising, OLD, "");

    let mut lowering = changed(at_1_38(), NEW, "abc");
    assert!(rejection(lowering.clone(), OLD).starts_with("master a has not finished"), "nothing was checked");
    changed(lowering.clone(), NEWEST, "");
    lowering.conclude_check(&names("abc"), &[], &view("abc", "abc"), NOW);
    changed(lowering, OLD, "");
}

#[test]
fn version_is_not_raised_while_a_gate_is_off_that_the_higher_version_locks() {
    let mut record = changed(implied(), NEW, "abc");
    let gates = features::Switch::list("AllowServiceExternalIPs=false,PodCertificateRequest=false");
    record.settings.feature_gates = gates.flatten().collect();
    assert_eq!(
        rejection(record, NEWEST),
        "Kubernetes 1.38 cannot switch PodCertificateRequest off: first run \
         `xebec cluster settings --set feature-gates=AllowServiceExternalIPs=false`"
    );
}
