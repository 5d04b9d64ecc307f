//! Tries every combination of damaged files, saved keys, stores and snapshots, and the histories in which the sources disagree.

use std::time::SystemTime;

use pki::{Rotated, RotationStep};

use super::super::stopped::create;
use super::*;

pub fn cluster() -> Source {
    let mut keys = Source { position: Some(Position { cluster: 1, revision: 1 }), ..Source::default() };
    Credential::ALL.into_iter().for_each(|credential| create(credential, &mut keys.bundle).unwrap());
    keys
}

/// Returns the keys after a complete rotation of `credential`.
pub fn rotated(before: &Source, credential: Credential) -> Source {
    if credential.is_rotated_live() {
        return after(before, credential, &[RotationStep::Begin, RotationStep::Finish]);
    }
    let mut keys = replaced_without_trace(before, credential);
    keys.retired.extend(credential.keys(&before.bundle).unwrap());
    keys
}

/// Returns the keys after Xebec 0.6 has replaced `credential`.
fn replaced_without_trace(before: &Source, credential: Credential) -> Source {
    let mut keys = next(before);
    create(credential, &mut keys.bundle).unwrap();
    keys
}

fn after(before: &Source, credential: Credential, steps: &[RotationStep]) -> Source {
    let what = if credential == Credential::Ca { Rotated::Ca } else { Rotated::ServiceAccountKey };
    let mut keys = next(before);
    for step in steps {
        keys.bundle.set_rotated(&pki::rotate(&keys.bundle.rotated(), what, *step, SystemTime::now()).unwrap());
    }
    keys.retired.extend(keys.bundle.retired());
    keys
}

fn next(keys: &Source) -> Source {
    Source { position: keys.position.map(|at| Position { revision: at.revision + 1, ..at }), ..keys.clone() }
}

/// Returns the keys as they are after a restore or reset, whose revision is higher than all before.
fn in_new_store(keys: &Source) -> Source {
    Source { position: Some(Position { cluster: 2, revision: 1 << 50 }), ..keys.clone() }
}

fn files_of(bundle: Bundle) -> Source {
    Source { retired: bundle.retired(), bundle, position: None }
}

fn whole_master(keys: &Source, store: Option<&Source>, occasion: Occasion<'_>) -> Result<Plan, Rejection> {
    decide(&Facts { saved: Some(keys), files: &files_of(keys.bundle.clone()), are_files_newer: false, store, occasion })
}

/// Returns what a damage leaves of a file, given the same file of another cluster.
type Damage = fn(Option<&str>) -> Option<&str>;

/// Returns every combination of the credential's files being whole, lost, empty or foreign. Of the files that only a rotation in progress
/// has, it damages all alike.
fn damages(credential: Credential, whole: &Bundle, foreign: &Bundle) -> Vec<Bundle> {
    let (optional, needed): (Vec<_>, Vec<_>) =
        credential.files().iter().copied().partition(|name| name.contains("-cross") || name.contains("ca-former"));
    let mut all = vec![whole.clone()];
    for names in needed.iter().map(std::slice::from_ref).chain([&optional[..]]) {
        if names.iter().all(|name| whole.get(name).is_none()) {
            continue;
        }
        let kinds: [Damage; 3] = [|_| None, |_| Some(""), |foreign| foreign];
        let mut damaged = Vec::new();
        for (bundle, damage) in all.iter().flat_map(|bundle| kinds.map(|damage| (bundle, damage))) {
            let mut bundle = bundle.clone();
            names.iter().for_each(|name| bundle.set(name, damage(foreign.get(name))));
            damaged.push(bundle);
        }
        all.extend(damaged);
    }
    all
}

/// The history of one credential: it was rotated once before the master's state, and once after it.
struct History {
    credential: Credential,
    older: Source,
    held: Source,
    newer: Source,
}

fn try_every_combination(credential: Credential, is_rotating: bool) {
    let history = || {
        let older = cluster();
        let mut held = rotated(&older, credential);
        let newer = if is_rotating {
            held = after(&held, credential, &[RotationStep::Begin]);
            after(&held, credential, &[RotationStep::Finish])
        } else {
            rotated(&held, credential)
        };
        History { credential, older, held, newer }
    };
    let (history, foreign) = (history(), history().held);
    // Xebec 0.6 could copy a damaged file into the store.
    let mut damaged_store = history.held.clone();
    damaged_store.bundle.set(credential.files()[0], Some(""));
    for files in damages(credential, &history.held.bundle, &foreign.bundle).into_iter().map(files_of) {
        for saved in [Some(&history.held), None] {
            for store in [Some(&history.held), Some(&damaged_store), None] {
                let alone = Occasion::Start { is_alone: store.is_some() };
                let restores = [&history.older, &history.newer].map(Occasion::Restore);
                for occasion in [alone, Occasion::Start { is_alone: false }, Occasion::Keep].into_iter().chain(restores)
                {
                    check(&history, &Facts { saved, files: &files, are_files_newer: false, store, occasion });
                }
            }
        }
    }
}

fn check(History { credential, older, held, newer }: &History, facts: &Facts<'_>) {
    let credential = *credential;
    let has_files = facts.files.bundle == held.bundle;
    let has_copy = facts.saved.is_some() || facts.store == Some(held);
    let snapshot = if let Occasion::Restore(snapshot) = facts.occasion { Some(snapshot) } else { None };
    let plan = match decide(facts) {
        Ok(plan) => plan,
        Err(rejection) => return assert!(!has_copy && !has_files, "{rejection}"),
    };
    let keys = &plan.keys.bundle;
    for other in Credential::ALL {
        assert!(other == credential || keys.agrees_on(other, &held.bundle), "{other} has changed");
        assert!(keys.lacks(other) || other.keys(keys).is_some(), "a damaged version of {other} was chosen");
    }
    let needed = snapshot.or(facts.store).map(|served| served.bundle.root_keys()).unwrap_or_default();
    assert!(needed.iter().all(|line| keys.root_keys().contains(line)), "a root key that is needed was dropped");
    let is_removed = credential.is_internal_ca() && facts.files.bundle.lacks(credential);
    if is_removed && matches!(facts.occasion, Occasion::Start { is_alone: true }) {
        assert_eq!(plan.create, [credential]);
        return assert!(!has_copy || plan.keys.retired.is_superset(&credential.keys(&held.bundle).unwrap()));
    }
    let first_file = |bundle: &Bundle| Some(bundle.get(credential.files()[0])?.lines().take(2).collect::<String>());
    if has_copy || has_files {
        let expected = if snapshot == Some(newer) { newer } else { held };
        assert!(plan.create.is_empty());
        if credential == Credential::RootKey {
            assert_eq!(keys.root_keys()[0], expected.bundle.root_keys()[0]);
        } else if has_copy || credential.is_rotated_live() {
            assert!(keys.agrees_on(credential, &expected.bundle), "{credential} is not the newest");
        }
    }
    let is_known_as_retired = !plan.keys.retired.is_disjoint(&credential.keys(&older.bundle).unwrap());
    let opens_snapshot = matches!(credential, Credential::RootKey | Credential::ServerToken) && !has_copy;
    if is_known_as_retired && !opens_snapshot {
        assert_ne!(first_file(keys), first_file(&older.bundle), "a retired version of {credential} has returned");
    }
}

#[test]
fn every_combination_for_the_ca() {
    try_every_combination(Credential::Ca, false);
}

#[test]
fn every_combination_for_a_ca_in_rotation() {
    try_every_combination(Credential::Ca, true);
}

#[test]
fn every_combination_for_the_service_account_key() {
    [false, true].into_iter().for_each(|is_rotating| try_every_combination(Credential::ServiceAccountKey, is_rotating));
}

#[test]
fn every_combination_for_the_other_credentials() {
    let others = Credential::ALL.into_iter().filter(|credential| !credential.is_rotated_live());
    others.for_each(|credential| try_every_combination(credential, false));
}

#[test]
fn saved_keys_or_the_store_replace_files_that_are_all_lost_or_all_foreign() {
    let keys = cluster();
    for files in [Source::default(), files_of(cluster().bundle)] {
        for (saved, store) in [(Some(&keys), None), (None, Some(&keys))] {
            let occasion = Occasion::Start { is_alone: store.is_some() };
            let plan = decide(&Facts { saved, files: &files, are_files_newer: false, store, occasion }).unwrap();
            assert!(plan.keys == keys && plan.create.is_empty());
        }
    }
}

#[test]
fn snapshot_of_another_cluster_gets_none_of_the_masters_keys() {
    let (own, other) = (rotated(&cluster(), Credential::Ca), cluster());
    let plan = whole_master(&own, Some(&own), Occasion::Restore(&other)).unwrap();
    assert!(plan.keys == other && !plan.is_same_cluster);
}

#[test]
fn bundles_without_a_common_key_are_of_one_cluster_if_one_has_retired_the_others() {
    let first = cluster();
    let last = in_new_store(&Credential::ALL.into_iter().fold(first.clone(), |keys, what| rotated(&keys, what)));
    let plan = whole_master(&last, None, Occasion::Restore(&first)).unwrap();
    assert!(plan.is_same_cluster && plan.keys.bundle.token() == last.bundle.token());
    assert_eq!(Vec::from_iter(plan.keys.with_retired_key()), [Credential::RootKey]);
}

#[test]
fn each_credential_keeps_its_own_newest_version_whichever_store_has_the_higher_revision() {
    let first = cluster();
    for (one, other) in Credential::ALL.into_iter().flat_map(|one| Credential::ALL.map(|other| (one, other))) {
        if one == other {
            continue;
        }
        let (own, snapshot) = (in_new_store(&rotated(&first, one)), rotated(&first, other));
        let plan = whole_master(&own, Some(&own), Occasion::Restore(&snapshot)).unwrap();
        for (credential, newest) in [(one, &own), (other, &snapshot)] {
            assert!(credential.keys(&plan.keys.bundle).unwrap().is_superset(&credential.keys(&newest.bundle).unwrap()));
        }
        assert!(plan.keys.with_retired_key().all(|credential| credential == Credential::RootKey));
        let again = whole_master(&own, Some(&in_new_store(&plan.keys)), Occasion::Keep).unwrap();
        assert!(again.keys.bundle == plan.keys.bundle, "masters would write for ever");
    }
}

#[test]
fn rotation_in_progress_is_not_undone_and_its_reversion_holds() {
    for credential in [Credential::Ca, Credential::ServiceAccountKey] {
        let first = cluster();
        let begun = after(&first, credential, &[RotationStep::Begin]);
        let reverted = after(&begun, credential, &[RotationStep::Revert]);
        for (own, snapshot, expected) in [
            (&in_new_store(&first), &begun, &begun),
            (&in_new_store(&begun), &first, &begun),
            (&reverted, &begun, &reverted),
            (&begun, &reverted, &reverted),
        ] {
            assert!(whole_master(own, None, Occasion::Restore(snapshot)).unwrap().keys.bundle == expected.bundle);
        }
    }
}

#[test]
fn only_a_restore_rejects_two_rotations_of_one_key() {
    for credential in [Credential::Ca, Credential::ServiceAccountKey] {
        let first = cluster();
        let (own, theirs) = (rotated(&first, credential), in_new_store(&rotated(&first, credential)));
        let rejection = whole_master(&own, None, Occasion::Restore(&theirs)).err();
        assert_eq!(rejection, Some(Rejection::Conflict(credential)));
        for (store, occasion) in [(Some(&theirs), Occasion::Start { is_alone: false }), (None, Occasion::Join(&theirs))]
        {
            let plan = whole_master(&own, store, occasion).unwrap();
            assert!(plan.keys.bundle == theirs.bundle && plan.overruled == [credential]);
        }
    }
}

#[test]
fn master_that_joins_brings_back_only_what_running_masters_can_load_and_reports_the_rest() {
    let first = cluster();
    for credential in Credential::ALL {
        let own = rotated(&first, credential);
        let plan = whole_master(&own, None, Occasion::Join(&files_of(first.bundle.clone()))).unwrap();
        let (expected, reported) =
            if credential.is_rotated_live() { (&own, vec![]) } else { (&first, vec![credential]) };
        assert!(plan.keys.bundle == expected.bundle, "{credential}");
        assert_eq!(Vec::from_iter(plan.keys.with_retired_key()), reported);
    }
}

#[test]
fn master_that_joins_stores_no_newer_key_under_a_former_token() {
    let first = cluster();
    let own = rotated(&rotated(&first, Credential::ServerToken), Credential::Ca);
    assert!(whole_master(&own, None, Occasion::Join(&first)).unwrap().keys.bundle == first.bundle);
}

#[test]
fn restore_stores_no_newer_root_key_under_a_former_token_even_if_only_the_files_are_left() {
    let first = cluster();
    let files = files_of(rotated(&rotated(&first, Credential::ServerToken), Credential::RootKey).bundle);
    let occasion = Occasion::Restore(&first);
    let plan = decide(&Facts { saved: None, files: &files, are_files_newer: false, store: None, occasion }).unwrap();
    assert!(plan.keys.bundle.token() == files.bundle.token());
}

/// Xebec 0.6 may replace a key, and a restore or a rejoin of 0.6 may bring back a retired one. The other masters then use that.
#[test]
fn changes_that_xebec_0_6_made_after_a_rollback_hold() {
    let first = cluster();
    for credential in Credential::ALL {
        let saved = rotated(&first, credential);
        let replaced = if credential.is_rotated_live() { rotated } else { replaced_without_trace }(&saved, credential);
        for changed in [&replaced, &first] {
            let files = files_of(changed.bundle.clone());
            for store in [Some(&in_new_store(&files)), None] {
                let occasion = Occasion::Start { is_alone: false };
                let plan =
                    decide(&Facts { saved: Some(&saved), files: &files, are_files_newer: true, store, occasion })
                        .unwrap();
                assert!(plan.keys.bundle == changed.bundle, "{credential}");
                assert_eq!(plan.keys.with_retired_key().next(), (*changed == first).then_some(credential));
            }
        }
    }
}
