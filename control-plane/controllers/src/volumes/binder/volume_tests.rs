//! Table-driven tests of the binder's decisions about volumes.

use serde_json::{Value, json};

use super::*;

fn volume(spec: Value, annotations: Value) -> PersistentVolume {
    let volume = json!({"metadata": {"name": "v", "annotations": annotations}, "spec": spec});
    serde_json::from_value(volume).expect("a volume")
}

#[test]
fn volume_becomes_available_bound_released_or_unbound_according_to_its_claim() {
    let check = |spec: Value, marks: Value, claim: Option<Value>, expect: Step| {
        let claim = claim.map(|spec| serde_json::from_value(json!({"spec": spec})).expect("a claim"));
        let found = next_step(&volume(spec.clone(), marks), claim.as_ref());
        assert_eq!(found, expect, "{spec}");
    };
    let none = || json!({});
    let of = |uid: &str, policy: &str| json!({"claimRef": {"name": "c", "uid": uid}, "persistentVolumeReclaimPolicy": policy});
    let names = |volume: &str| Some(json!({"volumeName": volume}));
    check(none(), none(), None, Step::Enter(AVAILABLE));
    check(of("", "Retain"), none(), None, Step::Enter(AVAILABLE));
    check(of("u", "Retain"), none(), None, Step::Release);
    check(of("u", "Retain"), none(), names(""), Step::Rest);
    let block = Some(json!({"volumeMode": "Block"}));
    check(of("u", "Retain"), none(), block, Step::VolumeMismatch);
    check(of("u", "Delete"), none(), names("v"), Step::Enter(BOUND));
    check(of("u", "Delete"), none(), names("other"), Step::Unbind);
    let made = || json!({storage::PROVISIONED_BY: "example.com/disk"});
    check(of("u", "Delete"), made(), names("other"), Step::Release);
    check(of("u", "Retain"), made(), names("other"), Step::Unbind);
}

#[test]
fn the_reclaim_policy_decides_what_happens_to_a_released_volume() {
    let check = |policy: &str, source: Value, marks: Value, expect: Option<&str>| {
        let mut spec = json!({"persistentVolumeReclaimPolicy": policy});
        json_patch::merge(&mut spec, &source);
        let found = match reclaim(&volume(spec, marks)) {
            Reclaim::LeaveAlone => None,
            Reclaim::Recycle => Some("recycle".into()),
            Reclaim::Fail(event) => Some(format!("{}: {}", event.reason, event.message)),
        };
        assert_eq!(found.as_deref(), expect, "{policy} {source}");
    };
    let csi = || json!({"csi": {"driver": "d", "volumeHandle": "h"}});
    let nfs = || json!({"nfs": {"server": "s", "path": "/"}});
    let none = || json!({});
    check("Retain", nfs(), none(), None);
    check("Recycle", nfs(), none(), Some("recycle"));
    check("Delete", csi(), none(), None);
    let made = json!({storage::PROVISIONED_BY: "example.com/nfs"});
    check("Delete", nfs(), made, None);
    let moved = json!({storage::MIGRATED_TO: "example.com/nfs"});
    check("Delete", nfs(), moved, None);
    check(
        "Delete",
        nfs(),
        none(),
        Some(
            "VolumeFailedDelete: error getting deleter volume plugin for volume \"v\": no deletable volume plugin matched",
        ),
    );
    check(
        "Delete",
        nfs(),
        json!({storage::PROVISIONED_BY: "kubernetes.io/nfs"}),
        Some("VolumeFailedDelete: no volume plugin matched name: kubernetes.io/nfs"),
    );
    check(
        "Shred",
        nfs(),
        none(),
        Some("VolumeUnknownReclaimPolicy: Volume has unrecognized PersistentVolumeReclaimPolicy"),
    );
}

#[test]
fn a_volume_reserved_by_a_user_stays_reserved_after_unbinding() {
    let reference = |volume: PersistentVolume| {
        let free = unbound(&volume);
        assert_eq!(free.annotation(storage::BOUND_BY_CONTROLLER), None);
        storage::claim_ref(&free).map(|r| (r.name.clone(), r.uid.clone()))
    };
    let spec = || json!({"claimRef": {"name": "c", "uid": "u"}});
    let ours = json!({storage::BOUND_BY_CONTROLLER: "yes"});
    assert_eq!(reference(volume(spec(), ours)), None);
    let kept = reference(volume(spec(), json!({})));
    assert_eq!(kept, Some((Some("c".into()), None)));
}

#[test]
fn binder_removes_its_own_finalizer_from_a_volume_and_keeps_those_of_others() {
    let mut volume = volume(json!({}), json!({}));
    assert_eq!(without_own_finalizer(&volume), None);
    let finalizers = [OWN_FINALIZER, "external-provisioner.volume.kubernetes.io/finalizer"];
    volume.metadata.finalizers = Some(finalizers.map(str::to_owned).to_vec());
    let changed = without_own_finalizer(&volume).expect("a change");
    assert_eq!(changed.metadata.finalizers, Some(vec![finalizers[1].to_owned()]));
}
