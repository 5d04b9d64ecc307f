//! Table-driven tests of matching and binding claims and volumes.

use serde_json::{Value, json};

use super::*;

fn claim(spec: Value) -> PersistentVolumeClaim {
    let mut claim = json!({"metadata": {"name": "c", "namespace": "ns", "uid": "u"},
        "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "5Gi"}}}});
    json_patch::merge(&mut claim["spec"], &spec);
    serde_json::from_value(claim).expect("a claim")
}

/// Returns an available ReadWriteOnce volume of 10Gi, with `change` merged into it.
fn volume(name: &str, change: Value) -> PersistentVolume {
    let mut volume = json!({"metadata": {"name": name}, "status": {"phase": "Available"},
        "spec": {"accessModes": ["ReadWriteOnce"], "capacity": {"storage": "10Gi"}}});
    json_patch::merge(&mut volume, &change);
    serde_json::from_value(volume).expect("a volume")
}

/// Returns the word `free` or `reserved`, followed by the names of the `volumes` that match `claim`, best first.
fn suits(claim: &PersistentVolumeClaim, volumes: &[PersistentVolume]) -> String {
    let suitable = suitable(claim, volumes);
    let names = suitable.candidates().iter();
    let names = names.map(|v| v.metadata.name.as_deref().unwrap_or_default());
    let names = names.collect::<Vec<_>>().join(" ");
    match suitable {
        MatchingVolumes::Reserved(_) => format!("reserved {names}"),
        MatchingVolumes::Free(_) => format!("free {names}"),
    }
}

#[test]
fn the_smallest_volume_that_matches_a_claim_is_preferred() {
    let sized = |name, size: &str| volume(name, json!({"spec": {"capacity": {"storage": size}}}));
    let all = [sized("large", "900E"), sized("small", "1Gi"), sized("exact", "5Gi"), sized("decimal", "6G")];
    let asks = |size: &str| claim(json!({"resources": {"requests": {"storage": size}}}));
    assert_eq!(suits(&asks("5Gi"), &all), "free exact decimal large");
    assert_eq!(suits(&asks("5.1Gi"), &all), "free decimal large");
    assert_eq!(suits(&asks("800E"), &all), "free large");
    assert_eq!(suits(&asks("950E"), &all), "free ");
}

#[test]
fn a_volume_matches_a_claim_only_if_it_meets_every_requirement() {
    let check = |asked: Value, offered: Value, expect: Option<&str>| {
        let (claim, volume) = (claim(asked.clone()), volume("v", offered.clone()));
        let misfit = fit(&volume, &claim).err().map(|m| m.to_string());
        assert_eq!(misfit.as_deref(), expect, "{asked} {offered}");
        let free = if expect.is_none() { "free v" } else { "free " };
        assert_eq!(suits(&claim, &[volume]), free, "{asked} {offered}");
    };
    check(json!({}), json!({}), None);
    let small = json!({"spec": {"capacity": {"storage": "4Gi"}}});
    check(json!({}), small, Some("requested PV is too small"));
    let going = json!({"metadata": {"deletionTimestamp": "2026-01-01T00:00:00Z"}});
    let marked = Some("the volume is marked for deletion \"v\"");
    check(json!({}), going, marked);

    let class = Some("storageClassName does not match");
    let of_fast = || json!({"spec": {"storageClassName": "fast"}});
    check(json!({}), of_fast(), class);
    check(json!({"storageClassName": ""}), of_fast(), class);
    check(json!({"storageClassName": "fast"}), json!({}), class);
    check(json!({"storageClassName": "fast"}), of_fast(), None);
    let of_old = json!({"metadata": {"annotations": {BETA_STORAGE_CLASS: "fast"}}});
    check(json!({"storageClassName": "fast"}), of_old, None);

    let attributes = Some("volumeAttributesClassName does not match");
    let of_gold = || json!({"spec": {"volumeAttributesClassName": "gold"}});
    check(json!({}), of_gold(), attributes);
    check(json!({"volumeAttributesClassName": "gold"}), json!({}), attributes);
    check(json!({"volumeAttributesClassName": "gold"}), of_gold(), None);
    check(json!({"volumeAttributesClassName": ""}), json!({}), None);

    let mode = Some("incompatible volumeMode");
    let block = || json!({"spec": {"volumeMode": "Block"}});
    check(json!({}), block(), mode);
    check(json!({"volumeMode": "Block"}), json!({}), mode);
    check(json!({"volumeMode": "Block"}), block(), None);
    check(json!({"volumeMode": "Filesystem"}), json!({}), None);

    let access = Some("incompatible accessMode");
    let many = || json!({"accessModes": ["ReadWriteOnce", "ReadWriteMany"]});
    check(many(), json!({}), access);
    check(json!({}), json!({"spec": many()}), None);
}

#[test]
fn an_unbound_volume_matches_a_claim_only_if_it_is_available_and_matches_the_selector() {
    let labelled = volume("labelled", json!({"metadata": {"labels": {"disk": "ssd"}}}));
    let phase = |name, phase: &str| volume(name, json!({"status": {"phase": phase}}));
    let all = [
        labelled,
        volume("plain", json!({})),
        phase("new", "Pending"),
        phase("released", "Released"),
        phase("failed", "Failed"),
        volume("unseen", json!({"status": null})),
    ];
    assert_eq!(suits(&claim(json!({})), &all), "free labelled plain");
    let ssd = json!({"selector": {"matchLabels": {"disk": "ssd"}}});
    assert_eq!(suits(&claim(ssd), &all), "free labelled");
    let other = json!({"selector": {"matchExpressions": [{"key": "disk", "operator": "DoesNotExist"}]}});
    assert_eq!(suits(&claim(other), &all), "free plain");
    let tape = json!({"selector": {"matchLabels": {"disk": "tape"}}});
    assert_eq!(suits(&claim(tape), &all), "free ");
}

#[test]
fn a_volume_whose_claim_ref_names_the_claim_is_chosen_before_a_free_volume() {
    let kept = |name, reference: Value| volume(name, json!({"spec": {"claimRef": reference}}));
    let free = || volume("free", json!({"spec": {"capacity": {"storage": "5Gi"}}}));
    let check = |volumes: &[PersistentVolume], expect: &str| {
        assert_eq!(suits(&claim(json!({})), volumes), expect);
    };
    let ours = || json!({"name": "c", "namespace": "ns"});
    let begun = json!({"name": "c", "namespace": "ns", "uid": "u"});
    check(&[free(), kept("kept", ours())], "reserved kept");
    check(&[kept("kept", ours()), kept("begun", begun), free()], "reserved begun");
    let former = json!({"name": "c", "namespace": "ns", "uid": "former"});
    check(&[free(), kept("former", former)], "free free");
    let foreign = json!({"name": "c", "namespace": "other"});
    check(&[free(), kept("foreign", foreign)], "free free");
    let small = json!({"spec": {"claimRef": ours(), "capacity": {"storage": "1Gi"}}});
    check(&[free(), volume("small", small)], "free free");
    let classed = json!({"spec": {"claimRef": ours(), "storageClassName": "fast"}});
    check(&[free(), volume("classed", classed)], "reserved classed");
}

#[test]
fn a_volume_is_reachable_from_the_nodes_that_its_affinity_selects() {
    let check = |affinity: Value, expect: bool| {
        let volume = volume("v", json!({"spec": {"nodeAffinity": affinity.clone()}}));
        let labels = [("zone", "a"), ("kubernetes.io/hostname", "n1")];
        let labels = labels.map(|(k, v)| (k.to_owned(), v.to_owned())).into();
        assert_eq!(is_reachable(&volume, "n1", &labels), expect, "{affinity}");
    };
    let within = |zone: &str| json!({"matchExpressions": [{"key": "zone", "operator": "In", "values": [zone]}]});
    let required = |terms: Value| json!({"required": {"nodeSelectorTerms": terms}});
    check(json!(null), true);
    check(json!({}), true);
    check(required(json!([within("a")])), true);
    check(required(json!([within("b")])), false);
    check(required(json!([within("b"), within("a")])), true);
    check(required(json!([])), false);
    let named = |node: &str| json!({"matchFields": [{"key": "metadata.name", "operator": "In", "values": [node]}]});
    check(required(json!([named("n1")])), true);
    check(required(json!([named("n2")])), false);
}

#[test]
fn volume_gets_the_bound_by_controller_annotation_only_if_no_user_had_reserved_it() {
    let claim = claim(json!({}));
    let free = bind(&volume("v", json!({})), &claim).expect("a change");
    let reference = claim_ref(&free).expect("a reference");
    assert_eq!(reference.uid.as_deref(), Some("u"));
    assert_eq!(reference.kind.as_deref(), Some("PersistentVolumeClaim"));
    assert_eq!(annotation(&free.metadata, BOUND_BY_CONTROLLER), Some("yes"));
    assert_eq!(bind(&free, &claim), None, "once is enough");

    let ours = json!({"spec": {"claimRef": {"name": "c", "namespace": "ns"}}});
    let kept = bind(&volume("v", ours), &claim).expect("a change");
    assert_eq!(claim_ref(&kept), Some(reference));
    assert_eq!(annotation(&kept.metadata, BOUND_BY_CONTROLLER), None);
}

#[test]
fn the_beta_storage_class_annotation_takes_precedence_over_the_claims_field() {
    let mut claim = claim(json!({"storageClassName": "new"}));
    assert_eq!(claim_class(&claim), Some("new"));
    let annotations = [(BETA_STORAGE_CLASS.to_owned(), "old".to_owned())];
    claim.metadata.annotations = Some(annotations.into());
    assert_eq!(claim_class(&claim), Some("old"));
}
