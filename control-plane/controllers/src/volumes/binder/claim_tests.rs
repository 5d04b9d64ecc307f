//! Table-driven tests of the binder's decisions about claims.

use serde_json::{Value, json};

use super::*;

fn read<T: serde::de::DeserializeOwned>(value: Value) -> T {
    serde_json::from_value(value).expect("an object")
}

fn claim(spec: Value, marks: &[&str]) -> PersistentVolumeClaim {
    let marks: Value = marks.iter().map(|m| ((*m).to_owned(), json!("yes"))).collect();
    let mut all = json!({"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}});
    json_patch::merge(&mut all, &spec);
    read(json!({"metadata": {"name": "c", "namespace": "ns", "uid": "u", "annotations": marks}, "spec": all}))
}

fn volume(name: &str, spec: Value) -> Arc<PersistentVolume> {
    let mut all = json!({"accessModes": ["ReadWriteOnce"], "capacity": {"storage": "1Gi"}});
    json_patch::merge(&mut all, &spec);
    Arc::new(read(json!({"metadata": {"name": name}, "spec": all, "status": {"phase": "Available"}})))
}

fn class(mode: &str, provisioner: &str) -> Option<Arc<StorageClass>> {
    let class = json!({"metadata": {"name": "fast"}, "provisioner": provisioner, "volumeBindingMode": mode});
    Some(Arc::new(read(class)))
}

/// Returns the volume binder's next step for `claim` as short text that a test can compare, such as `bind NAME` or `wait`.
fn step(claim: &PersistentVolumeClaim, view: &View) -> String {
    match next_step(claim, view) {
        Step::Bind(volume) => format!("bind {}", volume.name()),
        Step::Wait(None) => "wait".into(),
        Step::Wait(Some(event)) => format!("{}: {}", event.reason, event.message),
        Step::Lose(event) => event.reason.into(),
        Step::Provision(by) => format!("provision by {by}"),
        Step::Change(changed) | Step::SelectNode(changed) => {
            let class = storage::claim_class(&changed).unwrap_or("-");
            let node = changed.annotation(storage::SELECTED_NODE).unwrap_or("-");
            format!("class {class}, node {node}")
        }
    }
}

#[test]
fn previously_bound_pvc_becomes_lost_unless_it_can_be_bound_to_its_own_volume_again() {
    let check = |name: Option<&str>, reference: Option<Value>, expect: &str| {
        let claim = claim(json!({"volumeName": name}), &[storage::BIND_COMPLETED]);
        let named = reference.map(|reference| volume("v", json!({"claimRef": reference})));
        let view = View { named, ..View::default() };
        assert_eq!(step(&claim, &view), expect);
    };
    let of = |uid: &str| Some(json!({"namespace": "ns", "name": "c", "uid": uid}));
    check(None, None, "ClaimLost");
    check(Some("v"), None, "ClaimLost");
    check(Some("v"), Some(Value::Null), "bind v");
    check(Some("v"), of("u"), "bind v");
    check(Some("v"), of("other"), "ClaimMisbound");
}

#[test]
fn a_claim_may_request_a_specific_volume_by_name() {
    let check = |volume: Option<Arc<PersistentVolume>>, expect: &str| {
        let view = View { named: volume, ..View::default() };
        let claim = claim(json!({"volumeName": "v"}), &[]);
        assert_eq!(step(&claim, &view), expect);
    };
    check(None, "wait");
    check(Some(volume("v", json!({}))), "bind v");
    let small = json!({"capacity": {"storage": "1Mi"}});
    check(Some(volume("v", small)), "VolumeMismatch: Cannot bind to requested volume \"v\": requested PV is too small");
    let kept = json!({"claimRef": {"namespace": "ns", "name": "c"}});
    check(Some(volume("v", kept)), "bind v");
    let taken = json!({"claimRef": {"namespace": "ns", "name": "other"}});
    check(Some(volume("v", taken)), "FailedBinding: volume \"v\" already bound to a different claim.");
}

#[test]
fn pvc_gets_the_smallest_volume_among_those_with_the_fewest_extra_access_modes() {
    let many = json!({"accessModes": ["ReadWriteOnce", "ReadWriteMany"]});
    let large = json!({"capacity": {"storage": "9Gi"}});
    let view = View {
        volumes: vec![
            volume("many", many),
            volume("large", large.clone()),
            volume("small", json!({"capacity": {"storage": "2Gi"}})),
        ],
        ..View::default()
    };
    assert_eq!(step(&claim(json!({}), &[]), &view), "bind small");
    let reference = json!({"claimRef": {"namespace": "ns", "name": "c"}});
    let view = View {
        volumes: vec![volume("kept", reference), volume("large", large)],
        class: class("WaitForFirstConsumer", "example.com/disk"),
        ..View::default()
    };
    let waiting = claim(json!({"storageClassName": "fast"}), &[]);
    assert_eq!(step(&waiting, &view), "bind kept", "it need not wait");
}

#[test]
fn the_storage_class_decides_who_provisions_a_volume_and_when() {
    let check = |name: Value, marks: &[&str], view: View, expect: &str| {
        let claim = claim(json!({"storageClassName": name}), marks);
        assert_eq!(step(&claim, &view), expect, "{name}");
    };
    let of = |mode: &str, provisioner: &str| View { class: class(mode, provisioner), ..View::default() };
    let with_default = || View { default_class: Some("standard".into()), ..View::default() };
    let none = "FailedBinding: no persistent volumes available for this claim and no storage class is set";
    check(Value::Null, &[], View::default(), none);
    check(json!(""), &[], with_default(), none);
    check(Value::Null, &[], with_default(), "class standard, node -");
    check(json!("fast"), &[], View::default(), "ProvisioningFailed: storageclass.storage.k8s.io \"fast\" not found");
    check(json!("fast"), &[], of("Immediate", "example.com/disk"), "provision by example.com/disk");
    check(
        json!("fast"),
        &[],
        of("Immediate", storage::NO_PROVISIONER),
        "ProvisioningFailed: no volume plugin matched name: kubernetes.io/no-provisioner",
    );
    check(
        json!("fast"),
        &[],
        of("WaitForFirstConsumer", "example.com/disk"),
        "WaitForFirstConsumer: waiting for first consumer to be created before binding",
    );
    check(
        json!("fast"),
        &[storage::SELECTED_NODE],
        of("WaitForFirstConsumer", "example.com/disk"),
        "provision by example.com/disk",
    );
}

#[test]
fn event_of_a_pending_claim_names_the_pods_that_must_be_scheduled_first() {
    let pods = |names: &[&str]| {
        let pod = |name: &&str| Arc::new(read(json!({"metadata": {"name": name}})));
        names.iter().map(pod).collect::<Vec<Arc<Pod>>>()
    };
    assert_eq!(waiting(&pods(&["a"])).message, "waiting for pod a to be scheduled");
    assert_eq!(waiting(&pods(&["a", "b"])).message, "waiting for pods a,b to be scheduled");
}

/// Checks that the claim of an already scheduled pod gets a volume on that pod's node, by provisioning one or choosing an existing one. The
/// scheduler never sees such a pod, so it would never select a node for the claim.
#[test]
fn claim_of_an_already_scheduled_pod_gets_a_volume_on_the_node_of_that_pod() {
    let view = |provisioner: &str, volumes: Vec<Arc<PersistentVolume>>| View {
        class: class("WaitForFirstConsumer", provisioner),
        node: Some(Arc::new(read(json!({"metadata": {"name": "n1", "labels": {"host": "n1"}}})))),
        volumes,
        ..View::default()
    };
    let claim = claim(json!({"storageClassName": "fast"}), &[]);
    let on = |host: &str| {
        let term = json!({"matchExpressions": [{"key": "host", "operator": "In", "values": [host]}]});
        let affinity = json!({"required": {"nodeSelectorTerms": [term]}});
        volume(host, json!({"storageClassName": "fast", "nodeAffinity": affinity}))
    };
    let made = view("example.com/disk", vec![]);
    assert_eq!(step(&claim, &made), "class fast, node n1");
    let manual = |volumes| view(storage::NO_PROVISIONER, volumes);
    assert_eq!(step(&claim, &manual(vec![on("n2"), on("n1")])), "bind n1");
    assert!(step(&claim, &manual(vec![on("n2")])).starts_with("WaitForFirstConsumer"));
}

#[test]
fn a_claim_is_marked_bound_by_controller_only_if_it_named_no_volume() {
    let marks = |claim: &PersistentVolumeClaim| {
        let names = claim.metadata.annotations.iter().flatten();
        let names = names.map(|(name, _)| name.rsplit('/').next().unwrap_or_default());
        names.collect::<Vec<_>>().join(" ")
    };
    let volume = volume("v", json!({}));
    let bound = with_volume(&claim(json!({}), &[]), &volume).expect("a change");
    assert_eq!(marks(&bound), "bind-completed bound-by-controller");
    assert_eq!(storage::volume_name(&bound), Some("v"));
    assert_eq!(with_volume(&bound, &volume), None);
    let asked = claim(json!({"volumeName": "v"}), &[]);
    let bound = with_volume(&asked, &volume).expect("a change");
    assert_eq!(marks(&bound), "bind-completed");
}

#[test]
fn a_claim_gets_both_the_stable_and_the_beta_provisioner_annotation() {
    let marked = with_provisioner(&claim(json!({}), &[]), "example.com/disk").expect("a change");
    for name in ["volume.kubernetes.io/storage-provisioner", "volume.beta.kubernetes.io/storage-provisioner"] {
        assert_eq!(marked.annotation(name), Some("example.com/disk"));
    }
    assert_eq!(with_provisioner(&marked, "example.com/disk"), None);
}

#[test]
fn the_newest_default_storage_class_wins() {
    let class = |name: &str, day: u32, default: &str| -> Arc<StorageClass> {
        let created = format!("2026-01-0{day}T00:00:00Z");
        Arc::new(read(json!({"provisioner": "p", "metadata": {"name": name, "creationTimestamp": created,
            "annotations": {storage::IS_DEFAULT_CLASS: default}}})))
    };
    let classes = [class("old", 1, "true"), class("b", 2, "true"), class("a", 2, "true"), class("newest", 3, "false")];
    assert_eq!(default_class(&classes).as_deref(), Some("a"));
    assert_eq!(default_class(&classes[3..]), None);
}

#[test]
fn a_restored_claim_is_not_bound_to_a_volume_that_is_being_deleted() {
    let check = |name: Option<&str>, policy: &str, deleted: Option<&str>, expect: &str| {
        let spec =
            json!({"persistentVolumeReclaimPolicy": policy, "claimRef": {"namespace": "ns", "name": "c", "uid": "u"}});
        let mut former = json!(*volume("pvc-u", spec));
        former["status"]["phase"] = "Released".into();
        former["metadata"]["deletionTimestamp"] = json!(deleted);
        let mut view = View::default();
        match name {
            Some(_) => view.named = Some(Arc::new(read(former))),
            None => view.volumes.push(Arc::new(read(former))),
        }
        let found = step(&claim(json!({"volumeName": name}), &[]), &view);
        assert!(found.starts_with(expect), "{name:?} {policy}: {found}");
    };
    let deleted = Some("2026-01-01T00:00:00Z");
    check(Some("pvc-u"), "Retain", None, "bind pvc-u");
    check(Some("pvc-u"), "Delete", None, "bind pvc-u");
    check(Some("pvc-u"), "Delete", deleted, "WaitForVolumeDeletion");
    check(None, "Delete", None, "WaitForVolumeDeletion");
}

#[test]
fn claim_selector_filters_candidate_volumes_but_is_ignored_if_volume_name_is_set() {
    let selector = json!({"matchLabels": {"tier": "gold"}});
    let view = View { named: Some(volume("v", json!({}))), volumes: vec![volume("v", json!({}))], ..View::default() };
    let searching = claim(json!({"selector": selector}), &[]);
    assert!(step(&searching, &view).starts_with("FailedBinding"));
    let naming = claim(json!({"selector": selector, "volumeName": "v"}), &[]);
    assert_eq!(step(&naming, &view), "bind v");
}

#[test]
fn claim_is_not_bound_to_a_volume_of_another_class_or_mode_even_if_it_names_the_volume() {
    for (spec, reason) in [
        (json!({"storageClassName": "fast"}), "storageClassName does not match"),
        (json!({"volumeAttributesClassName": "gold"}), "volumeAttributesClassName does not match"),
        (json!({"volumeMode": "Block"}), "incompatible volumeMode"),
        (json!({"accessModes": ["ReadOnlyMany"]}), "incompatible accessMode"),
    ] {
        let view = View {
            named: Some(volume("v", spec.clone())),
            volumes: vec![volume("v", spec.clone())],
            ..View::default()
        };
        let found = step(&claim(json!({}), &[]), &view);
        assert!(found.starts_with("FailedBinding"), "{spec}: {found}");
        let found = step(&claim(json!({"volumeName": "v"}), &[]), &view);
        assert!(found.ends_with(reason), "{spec}: {found}");
        assert_eq!(step(&claim(spec, &[]), &view), "bind v");
    }
}

#[test]
fn interrupted_pvc_binding_is_completed_with_the_same_volume() {
    let check = |uid: &str, expect: &str| {
        let reference = json!({"namespace": "ns", "name": "c", "uid": uid});
        let spec = json!({"claimRef": reference, "capacity": {"storage": "9Gi"}});
        let view = View { volumes: vec![volume("small", json!({})), volume("large", spec)], ..View::default() };
        assert_eq!(step(&claim(json!({}), &[]), &view), expect, "{uid}");
    };
    check("u", "bind large");
    check("", "bind large");
    check("earlier", "bind small");
}
