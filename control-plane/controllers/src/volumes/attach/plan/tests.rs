//! Tests the attach and detach decisions for one node and one volume.

use serde_json::{Value, json};

use super::*;

const NOW: &str = "2026-01-01T12:00:00Z";

fn volume() -> Attachable {
    Attachable { volume: "pv".into(), driver: "d".into(), handle: "h".into(), is_exclusive: true }
}

fn pod(namespace: &str, name: &str) -> Arc<Pod> {
    let metadata = json!({"namespace": namespace, "name": name, "uid": name});
    Arc::new(serde_json::from_value(json!({"metadata": metadata})).expect("a pod"))
}

/// Returns a node with the given Ready status, which reports the volume as attached and as mounted according to the flags.
fn node(ready: &str, attached: bool, mounted: bool) -> Value {
    let (name, volume) = (volume().unique_name(), json!([]));
    let conditions = json!([{"type": "Ready", "status": ready, "lastTransitionTime": NOW}]);
    json!({"metadata": {"name": "n", "annotations": {CONTROLLER_MANAGED: "true"}}, "status": {
        "conditions": conditions,
        "volumesAttached": if attached { json!([{"name": name, "devicePath": ""}]) } else { volume.clone() },
        "volumesInUse": if mounted { json!([name]) } else { volume },
    }})
}

fn attachment(created: &str, status: Value) -> Value {
    json!({"metadata": {"name": volume().attachment("n"), "creationTimestamp": created},
        "spec": {"attacher": "d", "nodeName": "n", "source": {"persistentVolumeName": "pv"}}, "status": status})
}

fn attached() -> Value {
    attachment("2026-01-01T11:00:00Z", json!({"attached": true}))
}

fn view(node: Value, needed: bool, attachment: Option<Value>) -> NodeState {
    let node: Option<Arc<Node>> = serde_json::from_value(node).ok().map(Arc::new);
    let needed = needed.then(|| {
        let needed = DesiredVolume { volume: volume(), pods: vec![pod("ns", "p")], elsewhere: Vec::new() };
        (volume().attachment("n"), needed)
    });
    let attachment = attachment.map(|a| serde_json::from_value(a).expect("an attachment"));
    NodeState {
        now: NOW.parse().expect("a time"),
        exists: node.is_some(),
        force_detach_on_timeout: true,
        deletion_unmounts: false,
        node,
        needed: needed.into_iter().collect(),
        unresolved: HashSet::new(),
        attachments: attachment.into_iter().map(Arc::new).collect(),
    }
}

/// Plans the attach and detach operations for the node that `view` describes, and returns the plan as text for a test to compare.
fn recorded(view: &NodeState, memory: &mut ReconcilerState) -> String {
    let plan = plan(view, memory);
    let mut words: Vec<String> = plan.attach.iter().map(|_| "attach".into()).collect();
    let detach = |d: &Detach| if d.by_force { "force" } else { "detach" };
    words.extend(plan.detach.iter().map(|d| detach(d).into()));
    words.extend(plan.attached.iter().map(|_| "report".into()));
    words.extend(plan.again.map(|at| format!("at {}", at.strftime("%H:%M"))));
    words.extend(plan.events.into_iter().map(|notice| notice.message));
    words.join("; ")
}

fn check(view: NodeState, expect: &str) {
    assert_eq!(recorded(&view, &mut ReconcilerState::default()), expect);
}

#[test]
fn volume_that_a_pod_needs_is_attached_and_then_listed_in_the_node_status() {
    check(view(node("True", false, false), true, None), "attach");
    check(view(json!(null), true, None), "");
    check(
        view(node("True", false, false), true, Some(attached())),
        "report; AttachVolume.Attach succeeded for volume \"pv\" ",
    );
    check(view(node("True", true, false), true, Some(attached())), "report");
    let fresh = attachment("2026-01-01T11:59:00Z", json!({"attached": false}));
    check(view(node("True", false, false), true, Some(fresh)), "at 12:01");
}

#[test]
fn deleted_attachment_is_not_recreated_for_terminating_pods_on_a_lost_node() {
    let terminating: Arc<Pod> =
        Arc::new(serde_json::from_value(json!({"metadata": {"deletionTimestamp": NOW}})).expect("a pod"));
    let needed_by = |ready: &str, pods: &[&Arc<Pod>]| {
        let mut view = view(node(ready, true, true), true, None);
        for needed in view.needed.values_mut() {
            needed.pods = pods.iter().copied().cloned().collect();
        }
        view
    };
    check(needed_by("Unknown", &[&terminating]), "");
    check(needed_by("Unknown", &[&terminating, &pod("ns", "p")]), "attach");
    check(needed_by("True", &[&terminating]), "attach");
}

#[test]
fn pods_get_events_that_explain_why_their_volume_is_not_attached() {
    let silent = attachment("2026-01-01T11:55:00Z", json!({"attached": false}));
    check(
        view(node("True", false, false), true, Some(silent.clone())),
        "at 12:01; AttachVolume.Attach failed for volume \"pv\" : timed out waiting for external-attacher of d CSI driver to attach volume h",
    );
    let mut deleted = silent;
    deleted["metadata"]["deletionTimestamp"] = json!("2026-01-01T11:57:00Z");
    check(
        view(node("True", false, false), true, Some(deleted)),
        "at 12:01; AttachVolume.Attach failed for volume \"pv\" : volume attachment is being deleted",
    );
    let failed = |time: &str| {
        let error = json!({"message": "no such disk", "time": time});
        let status = json!({"attached": false, "attachError": error});
        view(node("True", false, false), true, Some(attachment(NOW, status)))
    };
    let mut memory = ReconcilerState::default();
    let expect = "AttachVolume.Attach failed for volume \"pv\" : no such disk";
    assert_eq!(recorded(&failed(NOW), &mut memory), expect);
    assert_eq!(recorded(&failed(NOW), &mut memory), "", "once");
    let again = failed("2026-01-01T12:00:05Z");
    assert_eq!(recorded(&again, &mut memory), expect, "it was tried again");
}

#[test]
fn an_exclusive_volume_is_attached_only_after_it_is_detached_from_the_other_node() {
    let check = |is_attached: bool, pods: Vec<Arc<Pod>>, expect: &str| {
        let mut view = view(node("True", false, false), true, None);
        for needed in view.needed.values_mut() {
            let pods = pods.clone();
            needed.elsewhere = vec![OtherAttachment { is_attached, pods }];
        }
        let expect = match expect {
            "" => String::new(),
            why => format!("Multi-Attach error for volume \"pv\" {why}"),
        };
        let mut memory = ReconcilerState::default();
        assert_eq!(recorded(&view, &mut memory), expect);
        assert_eq!(recorded(&view, &mut memory), "", "once");
    };
    check(false, vec![], "");
    check(true, vec![], "Volume is already exclusively attached to one node and can't be attached to another");
    let (near, far) = (pod("ns", "near"), pod("other", "far"));
    check(true, vec![near.clone()], "Volume is already used by pod(s) near");
    check(true, vec![far.clone()], "Volume is already used by 1 pod(s) in different namespaces");
    check(true, vec![near, far], "Volume is already used by pod(s) near and 1 pod(s) in different namespaces");
}

#[test]
fn a_volume_is_detached_when_it_is_unmounted_or_its_node_is_lost() {
    // Minutes since the pod has gone.
    let check = |node: Value, exists: bool, minutes: i64, expect: &str| {
        let mut memory = ReconcilerState::default();
        let mut view = view(node.clone(), false, Some(attached()));
        view.exists = exists;
        let now = view.now;
        view.now = now - SignedDuration::from_mins(minutes);
        plan(&view, &mut memory);
        view.now = now;
        assert_eq!(recorded(&view, &mut memory), expect, "{node} after {minutes}");
    };
    check(node("True", true, false), true, 0, "detach");
    check(node("True", true, true), true, 0, "report");
    check(node("True", true, true), true, 60, "report");
    check(node("Unknown", true, true), true, 5, "report; at 12:01");
    check(node("Unknown", true, true), true, 6, "force");
    check(node("Unknown", true, false), true, 0, "detach");
    check(node("True", true, true), false, 5, "report; at 12:01");
    check(node("True", true, true), false, 6, "force");
    check(node("True", true, false), false, 0, "detach");
    let mut new = node("True", true, false);
    new["status"]["conditions"] = json!([]);
    check(new, true, 0, "at 12:06");
    check(json!(null), false, 5, "at 12:01");
    check(json!(null), false, 6, "force");
    let mut off = node("Unknown", true, true);
    off["spec"] = json!({"taints": [{"key": OUT_OF_SERVICE, "effect": "NoExecute"}]});
    check(off, true, 0, "force");
}

#[test]
fn attach_detach_controller_does_nothing_for_a_volume_attachment_that_is_being_deleted() {
    let mut going = attached();
    going["metadata"]["deletionTimestamp"] = json!(NOW);
    check(view(node("True", true, false), false, Some(going)), "");
}

#[test]
fn non_csi_volumes_stay_in_the_node_status() {
    let mut node = node("True", false, false);
    node["status"]["volumesAttached"] = json!([{"name": "kubernetes.io/iscsi/a:b:0", "devicePath": "/dev/x"}]);
    let plan = plan(&view(node, false, None), &mut ReconcilerState::default());
    assert_eq!(plan.attached[0].device_path, "/dev/x");
}

#[test]
fn volume_is_not_detached_while_its_pod_exists_even_if_the_claim_was_force_deleted() {
    let mut memory = ReconcilerState::default();
    let running = view(node("True", true, true), true, Some(attached()));
    assert_eq!(recorded(&running, &mut memory), "report");
    let mut lost = view(node("Unknown", true, true), false, Some(attached()));
    lost.unresolved.insert("p".into());
    assert_eq!(recorded(&lost, &mut memory), "report");
    lost.now += SignedDuration::from_mins(60);
    assert_eq!(recorded(&lost, &mut memory), "report");
    // The wait for the unmount begins when the pod is gone.
    lost.unresolved.clear();
    assert_eq!(recorded(&lost, &mut memory), "report; at 13:06");
    lost.now += SignedDuration::from_mins(6);
    assert_eq!(recorded(&lost, &mut memory), "force");
}

#[test]
fn timeout_for_a_forced_detach_restarts_if_a_pod_needs_the_volume_again_meanwhile() {
    let mut memory = ReconcilerState::default();
    for (minutes, needed, expect) in
        [(0, false, "report; at 12:06"), (5, true, "report"), (7, false, "report; at 12:13")]
    {
        let mut state = view(node("Unknown", true, true), needed, Some(attached()));
        state.now += SignedDuration::from_mins(minutes);
        assert_eq!(recorded(&state, &mut memory), expect, "{minutes}");
    }
}

#[test]
fn no_volume_is_attached_to_a_node_without_the_controller_managed_annotation() {
    let mut unmanaged = node("True", false, false);
    unmanaged["metadata"]["annotations"] = json!({});
    check(view(unmanaged, true, None), "");
}

#[test]
fn without_force_detach_on_timeout_a_lost_node_keeps_its_mounted_volume() {
    let mut memory = ReconcilerState::default();
    let mut view = view(node("Unknown", true, true), false, Some(attached()));
    view.force_detach_on_timeout = false;
    plan(&view, &mut memory);
    view.now += SignedDuration::from_mins(60);
    assert_eq!(recorded(&view, &mut memory), "report");
}

#[test]
fn from_kubernetes_1_38_on_a_deleted_node_loses_a_volume_as_soon_as_no_pod_needs_it() {
    for (exists, is_needed, expected) in [(false, false, true), (false, true, false), (true, false, false)] {
        let view = NodeState {
            exists,
            deletion_unmounts: true,
            ..view(node("True", true, true), is_needed, Some(attached()))
        };
        assert_eq!(!plan(&view, &mut ReconcilerState::default()).detach.is_empty(), expected, "{exists} {is_needed}");
    }
}
