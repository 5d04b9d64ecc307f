//! Tests of the causes that the page and `xebec status` show.

use serde_json::{Value, json};

use super::*;
use crate::row::Place;

const NOW: &str = "2026-01-01T00:10:00Z";

fn view<'a>(objects: impl IntoIterator<Item = &'a Value>) -> Rows {
    let row = |object: &Value| {
        let kind = crate::kinds::watched().find(|kind| object["kind"] == kind.name);
        kind.unwrap().row(object).entry()
    };
    join(&objects.into_iter().map(row).collect(), NOW.parse().unwrap())
}

/// Returns the problems as they are listed, each as `KIND NAME, STATUS: CAUSE`.
fn problems<'a>(objects: impl IntoIterator<Item = &'a Value>) -> Vec<String> {
    let mut rows: Vec<(Place, _)> = view(objects).into_values().filter_map(|row| Some((row.place?, row))).collect();
    rows.sort_by_key(|(place, _)| *place);
    rows.iter().map(|(_, row)| format!("{} {}, {}: {}", row.kind, row.name, row.status, row.why)).collect()
}

/// Returns an object whose controller is `owner`, which is `KIND/NAME` or empty.
fn object(kind: &str, name: &str, owner: &str, spec: Value, status: Value) -> Value {
    let owner = owner.split_once('/').map(|(kind, name)| json!({"kind": kind, "name": name, "controller": true}));
    let metadata =
        json!({"name": name, "uid": name, "labels": {"pod-template-hash": "5d"}, "ownerReferences": [owner]});
    json!({"kind": kind, "metadata": metadata, "spec": spec, "status": status})
}

fn condition(kind: &str, status: &str, message: &str) -> Value {
    json!({"conditions": [{"type": kind, "status": status, "message": message}]})
}

fn claim(name: &str, class: &str) -> Value {
    object("PersistentVolumeClaim", name, "", json!({"storageClassName": class}), json!({"phase": "Pending"}))
}

fn late_class() -> Value {
    json!({"kind": "StorageClass", "metadata": {"name": "late"}, "volumeBindingMode": "WaitForFirstConsumer"})
}

fn pod(status: Value) -> Value {
    let owner = json!({"kind": "ReplicaSet", "name": "web-5d", "controller": true});
    let metadata = json!({"name": status["phase"], "uid": "pod", "labels": {"pod-template-hash": "5d"}, "ownerReferences": [owner]});
    let spec = json!({"nodeName": "a", "volumes": [{"persistentVolumeClaim": {"claimName": "data"}}]});
    json!({"kind": "Pod", "metadata": metadata, "spec": spec, "status": status})
}

#[test]
fn deletion_that_a_finalizer_holds_needs_attention() {
    let metadata = json!({"name": "held", "deletionTimestamp": "2026-01-01T00:00:00Z", "deletionGracePeriodSeconds": 0, "finalizers": ["example.com/hold"]});
    let pod = &view([&json!({"kind": "Pod", "metadata": metadata})])["Pod//held"];
    assert!(pod.needs_attention() && pod.why.ends_with("example.com/hold"), "{pod:?}");
    let conditions =
        json!([{"status": "False", "message": "all is well"}, {"status": "True", "message": "Pods remain"}]);
    let namespace = crate::kinds::NAMESPACES.row(&json!({"metadata": metadata, "status": {"conditions": conditions}}));
    assert_eq!((namespace.level, &*namespace.why), (Level::Warning, "its deletion waits. Pods remain"));
}

#[test]
fn service_with_a_target_port_that_no_pod_has_is_flagged() {
    let ports = json!([{"name": "a", "targetPort": "http"}, {"name": "b", "targetPort": 81}]);
    let service =
        json!({"kind": "Service", "metadata": {"name": "web"}, "spec": {"selector": {"app": "web"}, "ports": ports}});
    for (port, why) in [("a", ""), ("b", "none of its pods has a port named http, which is its targetPort")] {
        let metadata = json!({"name": "web-1", "labels": {"kubernetes.io/service-name": "web"}});
        let slice =
            json!({"kind": "EndpointSlice", "metadata": metadata, "endpoints": [{}], "ports": [{"name": port}]});
        assert_eq!(view([&service, &slice])["Service//web"].why, why);
    }
}

#[test]
fn web_ui_shows_the_root_cause_of_a_failing_workload() {
    let warning =
        |uid: &str| json!({"kind": "Event", "type": "Warning", "involvedObject": {"uid": uid}, "message": "warned"});
    let waiting = |reason: &str| {
        let (state, last) = (
            json!({"waiting": {"reason": reason, "message": "rpc error: code = Unknown desc = failed to pull: no image"}}),
            json!({"terminated": {"reason": "OOMKilled"}}),
        );
        pod(json!({"containerStatuses": [{"name": "c", "image": "i", "state": state, "lastState": last}]}))
    };
    let pending = || pod(json!({"conditions": [{"type": "PodScheduled", "status": "False", "message": "0/1 nodes"}]}));
    let evicted = || pod(json!({"phase": "Failed", "message": "evicted"}));
    let claim = json!({"kind": "PersistentVolumeClaim", "metadata": {"name": "data", "uid": "claim"}, "status": {"phase": "Pending"}});
    let node = json!({"kind": "Node", "metadata": {"name": "a"}});
    let web = json!({"kind": "Deployment", "metadata": {"name": "web", "uid": "web"}, "spec": {"replicas": 1}});
    #[rustfmt::skip]
    let cases = [
        (vec![warning("web")], "warned"),
        (vec![evicted()], "evicted"),
        (vec![pending(), evicted(), claim.clone()], "0/1 nodes (and 1 more pod)"),
        (vec![pending(), claim, warning("claim")], "claim data has no volume: warned"),
        (vec![waiting("ErrImagePull"), warning("pod")], "container c cannot pull i: no image"),
        (vec![waiting("CrashLoopBackOff")], "container c keeps restarting: it ran out of memory"),
        (vec![waiting("ContainerCreating"), warning("pod")], "warned"),
        (vec![waiting("ContainerCreating"), warning("earlier pod")], "waiting for its node to start it"),
        (vec![waiting("ContainerCreating"), warning("pod"), node], "node a is not ready"),
    ];
    for (objects, expect) in cases {
        assert_eq!(view(objects.iter().chain([&web]))["Deployment//web"].why, expect);
    }
}

/// Returns pods of `owner` that fail in each way, with the objects around them and the cause.
fn faults(owner: &str) -> Vec<(Vec<Value>, &'static str)> {
    let pod = |spec: &Value, status: Value| object("Pod", "p", owner, spec.clone(), status);
    let on_node = json!({"nodeName": "a"});
    let with_claim = json!({"volumes": [{"persistentVolumeClaim": {"claimName": "data"}}]});
    let ephemeral = json!({"volumes": [{"name": "tmp", "ephemeral": {}}]});
    let waiting = json!({"waiting": {"reason": "ImagePullBackOff", "message": "not found"}});
    let pulling = json!({"containerStatuses": [{"name": "c", "image": "i", "state": waiting}]});
    let unscheduled = |message| condition("PodScheduled", "False", message);
    let dead = object("Node", "a", "", json!({}), condition("Ready", "Unknown", ""));
    let mut terminating = pod(&on_node, condition("Ready", "True", ""));
    terminating["metadata"]["deletionTimestamp"] = json!("2026-01-01T00:09:00Z");
    let event =
        json!({"kind": "Event", "type": "Normal", "involvedObject": {"uid": "data"}, "message": "no provisioner"});
    let unbound = unscheduled("pod has unbound immediate PersistentVolumeClaims");
    #[rustfmt::skip]
    let faults = vec![
        (vec![pod(&on_node, pulling.clone())], "container c cannot pull i: not found"),
        (vec![pod(&json!({}), unscheduled("Insufficient cpu"))], "Insufficient cpu"),
        (vec![pod(&with_claim, unscheduled("Insufficient cpu")), claim("data", "late"), late_class()], "Insufficient cpu"),
        (vec![pod(&with_claim, json!({})), claim("data", "late"), late_class(), event], "claim data has no volume: no provisioner"),
        (vec![pod(&with_claim, unbound), claim("data", "")], "claim data has no volume"),
        (vec![pod(&ephemeral, json!({})), claim("p-tmp", "")], "claim p-tmp has no volume"),
        (vec![pod(&on_node, condition("Ready", "False", "")), dead.clone()], "node a is not ready"),
        (vec![pod(&on_node, pulling), dead.clone()], "node a is not ready"),
        (vec![terminating.clone(), dead], "node a is not ready"),
        (vec![terminating], "node a has not stopped pod p in its grace period"),
    ];
    faults
}

#[test]
fn every_kind_of_workload_is_listed_once_with_the_cause_of_its_pod() {
    // Whether the workload's own status shows the fault must not matter.
    for ready in [0, 1] {
        let status = json!({"readyReplicas": ready, "numberReady": ready, "ready": ready, "desiredNumberScheduled": 1, "updatedNumberScheduled": 1});
        let workload = |kind, owner, spec| object(kind, "w", owner, spec, status.clone());
        for (kind, owner, workloads) in [
            ("Deployment", "ReplicaSet/w-5d", vec![workload("Deployment", "", json!({"replicas": 1}))]),
            ("Deployment", "ReplicaSet/w-5d", vec![workload("Deployment", "", json!({"replicas": 0}))]),
            ("StatefulSet", "StatefulSet/w", vec![workload("StatefulSet", "", json!({"replicas": 1}))]),
            ("ReplicaSet", "ReplicaSet/w", vec![workload("ReplicaSet", "", json!({"replicas": 1}))]),
            ("DaemonSet", "DaemonSet/w", vec![workload("DaemonSet", "", json!({}))]),
            ("Job", "Job/w", vec![workload("Job", "", json!({}))]),
            ("CronJob", "Job/w", vec![workload("CronJob", "", json!({})), workload("Job", "CronJob/w", json!({}))]),
            ("Pod", "ReplicaSet/bare", vec![]),
            ("Pod", "", vec![]),
        ] {
            for (objects, cause) in faults(owner) {
                let found = problems(objects.iter().chain(&workloads));
                let is_right = |line: &String| line.starts_with(kind) && line.ends_with(&format!(": {cause}"));
                assert!(found.len() == 1 && is_right(&found[0]), "{kind} with {cause:?}: {found:?}");
            }
        }
    }
}

#[test]
fn cron_job_whose_jobs_are_rejected_needs_attention_until_one_runs() {
    let event = json!({"kind": "Event", "metadata": {"name": "e"}, "type": "Warning", "message": "exceeded quota",
        "reason": "FailedCreate", "involvedObject": {"uid": "c"}, "lastTimestamp": "2026-01-01T00:05:00Z"});
    let check = |spec, status| problems([&object("CronJob", "c", "", spec, status), &event]);
    for status in [json!({}), json!({"lastSuccessfulTime": "2026-01-01T00:04:00Z"})] {
        assert_eq!(check(json!({}), status), ["CronJob c, Degraded: exceeded quota"]);
    }
    assert!(check(json!({}), json!({"active": [{}]})).is_empty());
    assert!(check(json!({}), json!({"lastSuccessfulTime": NOW})).is_empty());
    assert!(check(json!({"suspend": true}), json!({})).is_empty());
    let mut manual_run = event.clone();
    manual_run["reason"] = "UnexpectedJob".into();
    assert!(problems([&object("CronJob", "c", "", json!({}), json!({})), &manual_run]).is_empty());
}

#[test]
fn only_what_is_wrong_now_makes_a_workload_need_attention() {
    let none = || json!({});
    let failed = |owner| object("Pod", "old", owner, none(), json!({"phase": "Failed", "message": "evicted"}));
    let job = |name, end| object("Job", name, "CronJob/c", none(), condition(end, "True", "no retries left"));
    let cron = |spec, status| object("CronJob", "c", "", spec, status);
    let rolling = |kind, spec| {
        let mut status = condition("Progressing", if kind == "Deployment" { "False" } else { "True" }, "");
        (status["replicas"], status["readyReplicas"], status["updatedReplicas"]) = (json!(2), json!(2), json!(1));
        object(kind, "w", "", spec, status)
    };
    let held = |strategy: Value| rolling("StatefulSet", json!({"replicas": 2, "updateStrategy": strategy}));
    let mut updated = held(none());
    (updated["status"]["currentRevision"], updated["status"]["updateRevision"]) = (json!("a"), json!("a"));
    let mut stopping = object("Pod", "p", "", none(), none());
    stopping["metadata"]["deletionTimestamp"] = json!("2026-01-01T00:09:50Z");
    let starting = [object("Job", "1", "CronJob/c", none(), none()), object("Pod", "p", "Job/1", none(), none())];
    #[rustfmt::skip]
    let cases: [(Vec<Value>, &[&str]); 14] = [
        (vec![updated], &[]),
        (vec![held(json!({"type": "OnDelete"})), stopping], &[]),
        (vec![held(json!({"rollingUpdate": {"partition": 1}})), failed("StatefulSet/w"), claim("z", "")],
            &["PersistentVolumeClaim z, Pending: it has no volume", "Pod old, Failed: evicted"]),
        (vec![held(none())], &["StatefulSet w, Rolling out: "]),
        (vec![rolling("Deployment", json!({"replicas": 2}))], &["Deployment w, Stalled: its rollout has passed its deadline"]),
        (vec![claim("z", "late"), late_class()], &[]),
        (vec![claim("z", "absent"), late_class()], &["PersistentVolumeClaim z, Pending: it has no volume"]),
        (vec![job("1", "Complete"), failed("Job/1")], &[]),
        (vec![cron(none(), none()), job("1", "Complete"), job("2", "Failed"), failed("Job/2")],
            &["CronJob c, Failing: its last Job 2 failed: no retries left; evicted"]),
        (vec![cron(none(), none()), job("1", "Failed"), job("2", "Complete")], &["Job 1, Failed: no retries left"]),
        (vec![cron(none(), json!({"lastSuccessfulTime": NOW})), job("1", "Failed"), failed("Job/1")], &[]),
        (vec![cron(json!({"suspend": true}), none()), job("1", "Failed")], &["Job 1, Failed: no retries left"]),
        (vec![cron(none(), json!({"lastScheduleTime": NOW}))], &["CronJob c, Failing: its last run did not succeed"]),
        ([&[cron(none(), none())], &starting[..]].concat(), &["Job 1, Pending: waiting for the scheduler"]),
    ];
    for (objects, expect) in cases {
        assert_eq!(problems(&objects), expect);
    }
}

#[test]
fn replication_controller_or_replica_set_is_listed_only_while_it_lacks_pods() {
    for kind in ["ReplicationController", "ReplicaSet"] {
        let check = |status| problems([&object(kind, "w", "", json!({"replicas": 2}), status)]);
        let failure = condition("ReplicaFailure", "True", "serviceaccount not found");
        assert_eq!(check(failure), [format!("{kind} w, Unavailable: serviceaccount not found")]);
        assert!(check(json!({"replicas": 2, "readyReplicas": 2})).is_empty());
    }
}

#[test]
fn command_with_several_lines_is_redacted_whole_in_a_runtimes_message() {
    let message = "exec: \"/app a\\n hunter2\": stat /app a\n hunter2: no such file or directory";
    let with = |state| pod(json!({"containerStatuses": [{"name": "c", "state": state}]}));
    for object in [
        with(json!({"waiting": {"reason": "RunContainerError", "message": message}})),
        with(json!({"terminated": {"reason": "StartError", "exitCode": 128, "message": message}})),
        json!({"kind": "Event", "metadata": {"name": "e"}, "type": "Warning", "reason": "Failed", "message": message}),
    ] {
        let kind = crate::kinds::watched().find(|kind| object["kind"] == kind.name).unwrap();
        let shown = crate::redact::redact_for_display(&kind.row(&object).why);
        assert!(shown.ends_with("exec: [redacted]: no such file or directory"), "{shown}");
    }
}

#[test]
fn container_that_keeps_crashing_is_listed_also_while_it_runs() {
    for (restarts, started, finished, reason, code, is_listed) in [
        (3, "2026-01-01T00:08:00Z", "2026-01-01T00:09:00Z", "Completed", 0, true),
        (2, "2026-01-01T00:08:00Z", "2026-01-01T00:09:00Z", "Error", 1, false),
        (9, "2025-12-31T23:58:00Z", "2025-12-31T23:59:00Z", "Error", 1, false),
        (9, "2025-12-01T00:00:00Z", "2026-01-01T00:09:00Z", "Unknown", 255, false),
        (9, "2025-12-01T00:00:00Z", "2026-01-01T00:09:00Z", "Error", 143, false),
        (9, "2025-12-01T00:00:00Z", "2026-01-01T00:09:00Z", "Error", 139, true),
        (9, "2025-12-01T00:00:00Z", "2026-01-01T00:09:00Z", "OOMKilled", 137, true),
    ] {
        let last =
            json!({"terminated": {"startedAt": started, "finishedAt": finished, "reason": reason, "exitCode": code}});
        let mut status = condition("Ready", "True", "");
        status["containerStatuses"] =
            json!([{"name": "c", "restartCount": restarts, "state": {"running": {}}, "lastState": last}]);
        let web = object("Deployment", "web", "", json!({"replicas": 1}), json!({"readyReplicas": 1}));
        let found = problems([&web, &pod(status)]);
        assert_eq!(found.len(), usize::from(is_listed), "{restarts} {finished} {reason}");
        assert!(found.iter().all(|line| line.starts_with("Deployment web, Degraded: container c keeps restarting")));
    }
}

#[test]
fn cron_job_is_listed_once_its_runs_hang_whatever_its_policy() {
    for (policy, created, succeeded, is_listed) in [
        ("Forbid", "2026-01-01T00:08:00Z", "2026-01-01T00:07:10Z", true),
        ("Allow", "2026-01-01T00:08:00Z", NOW, true),
        ("Forbid", "2026-01-01T00:09:00Z", "2025-12-01T00:00:00Z", false),
        ("Replace", NOW, "2026-01-01T00:07:10Z", true),
        ("Replace", NOW, "2026-01-01T00:08:10Z", false),
    ] {
        let mut job = object("Job", "1", "CronJob/c", json!({}), json!({"ready": 1}));
        job["metadata"]["creationTimestamp"] = created.into();
        let status = json!({"active": [{"name": "1"}], "lastScheduleTime": created, "lastSuccessfulTime": succeeded});
        let mut cron =
            object("CronJob", "c", "", json!({"schedule": "* * * * *", "concurrencyPolicy": policy}), status);
        let found = problems([&cron, &job]);
        assert_eq!(found.len(), usize::from(is_listed), "{policy} {created}");
        assert!(found.iter().all(|line| line.starts_with("CronJob c, Overdue")), "{found:?}");
        cron["spec"]["suspend"] = true.into();
        assert!(problems([&cron, &job]).is_empty());
    }
}

#[test]
fn volume_that_has_gone_missing_since_a_containers_start_is_the_cause() {
    let ended = json!({"terminated": {"exitCode": 255, "startedAt": "2026-01-01T00:05:00Z"}});
    let pod = object("Pod", "p", "", json!({}), json!({"containerStatuses": [{"name": "c", "state": ended}]}));
    for (seen, cause) in [(NOW, "volume is not on this node"), ("2026-01-01T00:04:00Z", "exited with code 255")] {
        let event = json!({"kind": "Event", "type": "Warning", "reason": "FailedMount", "involvedObject": {"uid": "p"},
            "message": "volume is not on this node", "lastTimestamp": seen});
        assert!(problems([&pod, &event])[0].ends_with(cause), "{seen}");
    }
}

#[test]
fn cause_names_a_program_that_cannot_start_but_neither_its_arguments_nor_the_output_of_a_hook() {
    let spec = json!({"containers": [{"name": "c", "command": ["/bin/serverr -p hunter2"]}]});
    for (state, cause) in [
        (json!({"terminated": {"exitCode": 128, "reason": "StartError", "message": "m"}}), "start /bin/serverr: m"),
        (json!({"waiting": {"reason": "RunContainerError", "message": "m"}}), "start /bin/serverr: m"),
        (json!({"waiting": {"reason": "PostStartHookError", "message": "hook: hunter2"}}), "PostStartHook failed"),
    ] {
        let pod = object("Pod", "p", "", spec.clone(), json!({"containerStatuses": [{"name": "c", "state": state}]}));
        assert!(problems([&pod])[0].ends_with(cause), "{state}");
    }
}
