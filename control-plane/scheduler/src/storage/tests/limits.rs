//! Tests of volumes that only one pod may use, and of the volume limits of nodes.

use super::*;

#[test]
fn read_write_once_pod_claim_is_used_by_only_one_pod() {
    let alone = json!({"spec": {"accessModes": ["ReadWriteOncePod"]}});
    let mut one = bound("c", "v");
    json_patch::merge(&mut one, &alone);
    let mut scheduler = Scheduler::new([one, volume("v", "a", json!({}))]);
    assert_eq!(scheduler.schedule(&pod("first", &["c"])), "a");
    let second = scheduler.schedule(&pod("second", &["c"]));
    let reason = "2 node(s) unavailable due to PersistentVolumeClaim with ReadWriteOncePod access mode already in-use by another pod";
    assert!(second.starts_with(&nodes_say(reason)), "{second}");
    scheduler.0.cluster.remove_pod(&ObjectKey::new("ns", "first"));
    assert_eq!(scheduler.schedule(&pod("second", &["c"])), "a");
}

#[test]
fn legacy_disk_is_shared_on_a_node_only_if_all_pods_mount_it_read_only() {
    let check = |one: Value, other: Value, shares: bool| {
        let mut scheduler = Scheduler::new([]);
        scheduler.0.cluster.remove_node("b");
        let disk = |source: &Value| {
            let mut disk = source.clone();
            disk["name"] = json!("disk");
            json!([disk])
        };
        assert_eq!(scheduler.schedule(&pod_with("one", disk(&one))), "a");
        let outcome = scheduler.schedule(&pod_with("other", disk(&other)));
        let rejected = outcome.contains("1 node(s) had no available disk");
        assert_eq!(rejected, !shares, "{one} {other}: {outcome}");
    };
    let gce = |read: bool| json!({"gcePersistentDisk": {"pdName": "d", "readOnly": read}});
    check(gce(true), gce(true), true);
    check(gce(true), gce(false), false);
    let aws = json!({"awsElasticBlockStore": {"volumeID": "d", "readOnly": true}});
    check(aws.clone(), aws.clone(), false);
    check(aws, gce(false), true);
    let iscsi = |iqn: &str| json!({"iscsi": {"targetPortal": "t", "iqn": iqn, "lun": 0}});
    check(iscsi("x"), iscsi("x"), false);
    check(iscsi("x"), iscsi("y"), true);
    let rbd = |monitors: [&str; 2]| json!({"rbd": {"monitors": monitors, "image": "i", "pool": "p"}});
    check(rbd(["1", "2"]), rbd(["2", "3"]), false);
    check(rbd(["1", "2"]), rbd(["3", "4"]), true);
}

#[test]
fn node_gets_no_more_volumes_than_the_limit_of_the_csi_driver() {
    let limited = |node: &str, count: i32| {
        json!({"kind": "CSINode", "metadata": {"name": node}, "spec": {"drivers": [
            {"name": "csi.example", "nodeID": node, "allocatable": {"count": count}}]}})
    };
    let csi = |name: &str| {
        let source = json!({"spec": {"nodeAffinity": null, "csi": {"driver": "csi.example", "volumeHandle": name}}});
        volume(name, "", source)
    };
    let mut scheduler = Scheduler::new([limited("a", 2), limited("b", 0)]);
    for name in ["u", "v", "w"] {
        scheduler.add(csi(name));
        scheduler.add(bound(name, name));
    }
    assert_eq!(scheduler.schedule(&pod("one", &["u"])), "a");
    assert_eq!(scheduler.schedule(&pod("same", &["u"])), "a", "counted once");
    assert_eq!(scheduler.schedule(&pod("two", &["v"])), "a");
    let full = nodes_say("2 node(s) exceed max volume count");
    let third = scheduler.schedule(&pod("three", &["w"]));
    assert!(third.starts_with(&full), "{third}");
    scheduler.add(claim("new", "dynamic", json!({})));
    let unmade = scheduler.schedule(&pod("four", &["new"]));
    assert!(unmade.starts_with(&full), "{unmade}");

    // A volume stays attached for a while after its pod has gone.
    let attachment = json!({"kind": "VolumeAttachment", "metadata": {"name": "x"}, "spec":
        {"attacher": "csi.example", "nodeName": "a", "source": {"persistentVolumeName": "v"}}});
    scheduler.add(attachment.clone());
    scheduler.0.cluster.remove_pod(&ObjectKey::new("ns", "two"));
    let third = scheduler.schedule(&pod("three", &["w"]));
    assert!(third.starts_with(&full), "{third}");
    assert_eq!(scheduler.schedule(&pod("again", &["v"])), "a");
    scheduler.0.cluster.remove_pod(&ObjectKey::new("ns", "again"));
    let gone = Change::Deleted(object(attachment));
    let events = scheduler.0.cluster.storage.attachment_changed(&gone);
    assert_eq!(events, ClusterEvents::DETACHED);
    assert_eq!(scheduler.schedule(&pod("three", &["w"])), "a");
}

#[test]
fn a_csi_driver_can_keep_pods_away_from_nodes_on_which_it_is_not_registered() {
    let driver = json!({"kind": "CSIDriver", "metadata": {"name": "csi.example"}, "spec": {"preventPodSchedulingIfMissing": true}});
    let objects = [claim("c", "dynamic", json!({})), driver];
    rejects(objects.clone(), "2 csi.example CSI driver is not installed on the node");
    let on_b = json!({"kind": "CSINode", "metadata": {"name": "b"}, "spec": {"drivers": [{"name": "csi.example", "nodeID": "b"}]}});
    assert_eq!(outcome(objects.into_iter().chain([on_b])), "b");
}

#[test]
fn the_node_with_the_most_free_storage_is_preferred() {
    let driver = json!({"kind": "CSIDriver", "metadata": {"name": "csi.example"}, "spec": {"storageCapacity": true}});
    let pool = |node: &str, size: &str| {
        json!({"kind": "CSIStorageCapacity", "metadata": {"name": node, "namespace": "ns"},
            "storageClassName": "dynamic", "nodeTopology": {"matchLabels": {"host": node}}, "capacity": size})
    };
    let existing = |node: &str, size: &str| volume(node, node, json!({"spec": {"capacity": {"storage": size}}}));
    for (large, small) in [("a", "b"), ("b", "a")] {
        let objects = [claim("c", "dynamic", json!({})), driver.clone(), pool(large, "50Gi"), pool(small, "10Gi")];
        assert_eq!(outcome(objects), large);
        let objects = [claim("c", "static", json!({})), existing(large, "50Gi"), existing(small, "10Gi")];
        assert_eq!(outcome(objects), large);
    }
}
