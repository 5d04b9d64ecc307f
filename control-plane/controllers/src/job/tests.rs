//! Tests the decisions of one reconciliation about a Job and its pods.

use k8s_openapi::jiff::Timestamp;
use serde_json::Value;

use super::*;

fn at(second: i64) -> Timestamp {
    Timestamp::from_second(second).expect("a time")
}

fn time(second: i64) -> String {
    at(second).to_string()
}

fn job(spec: Value, status: Value) -> Job {
    let mut job = json!({"metadata": {"uid": "job"}, "spec": {"template": {}}, "status": status});
    json_patch::merge(&mut job["spec"], &spec);
    serde_json::from_value(job).expect("a job")
}

/// Returns a pod that has the job tracking finalizer and a creation time of 100 seconds on the test clock. `more` is merged into it.
fn pod(name: &str, phase: &str, more: Value) -> Arc<Pod> {
    let mut pod = json!({"metadata": {"name": name, "uid": name, "finalizers": [TRACKING], "creationTimestamp": time(100)},
        "spec": {"containers": []}, "status": {"phase": phase}});
    json_patch::merge(&mut pod, &more);
    Arc::new(serde_json::from_value(pod).expect("a pod"))
}

fn indexed(name: &str, phase: &str, index: i32, failures: i32) -> Arc<Pod> {
    let annotations =
        json!({indexes::COMPLETION_INDEX: index.to_string(), indexes::FAILURE_COUNT: failures.to_string()});
    pod(name, phase, json!({"metadata": {"annotations": annotations}}))
}

fn sync(job: Job, pods: Vec<Arc<Pod>>) -> Sync {
    let active: Vec<_> = pods.iter().filter(|pod| is_active(pod)).cloned().collect();
    let mut sync = Sync {
        active_count: crate::support::count(active.len()),
        released: BTreeSet::new(),
        failures: FailureRecord::default(),
        numbers: decision::PodCounts::default(),
        terminating: 0,
        ready: 0,
        verdict: None,
        job,
        pods,
        active,
    };
    sync.numbers = decision::count_pods(&sync);
    sync
}

fn names(pods: &[Arc<Pod>]) -> String {
    Vec::from_iter(pods.iter().map(|pod| pod.name())).join(" ")
}

#[test]
fn job_pod_finish_time_is_its_last_container_exit_or_else_its_unready_deletion_or_creation_time() {
    let container = |name: &str, end: Option<i64>| {
        let state = end.map(|end| json!({"terminated": {"exitCode": 1, "finishedAt": time(end)}}));
        json!({"name": name, "ready": false, "restartCount": 0, "image": "", "imageID": "", "state": state})
    };
    // The ends of two containers and of a sidecar, readiness since second 150, whether it was deleted in second 160; the result.
    let table = [
        ([Some(120), Some(130), Some(110)], "False", true, 130),
        ([Some(120), Some(130), Some(140)], "False", true, 140),
        ([Some(120), None, Some(140)], "False", true, 150),
        ([Some(120), Some(130), None], "False", true, 150),
        ([None; 3], "True", true, 160),
        ([None; 3], "True", false, 100),
    ];
    for ([a, b, side], ready, is_deleted, expected) in table {
        let more = json!({
            "metadata": {"deletionTimestamp": is_deleted.then(|| time(3760)), "deletionGracePeriodSeconds": 3600},
            "spec": {"initContainers": [{"name": "init"}, {"name": "side", "restartPolicy": "Always"}]},
            "status": {"containerStatuses": [container("a", a), container("b", b)],
                "initContainerStatuses": [container("init", None), container("side", side)],
                "conditions": [{"type": "Ready", "status": ready, "lastTransitionTime": time(150)}]}});
        let found = pods::finished_at(&pod("p", "Running", more));
        assert_eq!(found, at(expected));
    }
}

fn per_index() -> Job {
    let spec = json!({"completionMode": "Indexed", "completions": 2, "backoffLimitPerIndex": 3});
    job(spec, json!({}))
}

#[test]
fn job_index_whose_pod_failed_without_running_is_started_again_after_the_backoff() {
    let sync = sync(per_index(), vec![indexed("rejected", "Failed", 0, 1)]);
    let wait = Some(Duration::from_secs(5));
    assert_eq!(manage::startable(&sync, vec![0, 1], at(115)), (vec![1], wait));
    assert_eq!(manage::startable(&sync, vec![0], at(120)), (vec![0], None));
}

#[test]
fn indexed_job_keeps_its_finalizer_only_on_the_last_failed_pod_of_an_index_awaiting_a_retry() {
    let failed = |name, index, failures| indexed(name, "Failed", index, failures);
    let table = [
        (vec![failed("a", 0, 0)], ""),
        (vec![failed("a", 0, 0), indexed("b", "Running", 0, 1)], "a"),
        (vec![failed("a", 0, 0), indexed("b", "Succeeded", 0, 1)], "a b"),
        (vec![failed("later", 0, 1), failed("earlier", 0, 0)], "earlier"),
        (vec![failed("last", 0, 3)], "last"),
        (vec![failed("beyond", 2, 0)], "beyond"),
    ];
    for (pods, expected) in table {
        let (released, _) = accounting::list_uncounted(&mut sync(per_index(), pods));
        assert_eq!(names(&released), expected);
    }
}

#[test]
fn job_status_lists_at_most_500_uncounted_terminated_pods_at_a_time() {
    let pods = (0..502).map(|at| pod(&at.to_string(), "Succeeded", json!({})));
    let pods: Vec<_> = pods.collect();
    for listed in [&pods[..0], &pods[2..]] {
        let uids = Vec::from_iter(listed.iter().map(|pod| pod.uid()));
        let job = job(json!({}), json!({"uncountedTerminatedPods": {"succeeded": uids}}));
        let mut sync = sync(job, pods.clone());
        let (released, all) = accounting::list_uncounted(&mut sync);
        assert!(!all && released.len() == 500);
        let uncounted = decision::status(&sync.job).uncounted_terminated_pods;
        let uids = uncounted.and_then(|lists| lists.succeeded).expect("a list");
        assert_eq!(uids.join(" "), names(&released));
    }
}

#[test]
fn job_pod_that_counted_as_failed_while_terminating_still_completes_its_index_if_it_succeeds() {
    let spec = json!({"completionMode": "Indexed", "completions": 1});
    let job = job(spec, json!({"uncountedTerminatedPods": {"failed": ["a"]}}));
    let mut sync = sync(job, vec![indexed("a", "Succeeded", 0, 0)]);
    accounting::list_uncounted(&mut sync);
    assert!(decision::is_complete(&sync));
    assert_eq!(sync.numbers.succeeded_indexes, BTreeSet::from([0]));
}

#[test]
fn job_controller_deletes_the_pods_with_the_least_progress_first() {
    let ready = |name, since: i64, cost: &str| {
        let annotations = json!({"controller.kubernetes.io/pod-deletion-cost": cost});
        let ready = json!({"type": "Ready", "status": "True", "lastTransitionTime": time(since)});
        let more = json!({"metadata": {"annotations": annotations}, "status": {"conditions": [ready]}});
        pod(name, "Running", more)
    };
    let pods = vec![
        ready("first", 200, "-1"),
        ready("second", 201, "0"),
        ready("third", 202, "1"),
        pod("pending", "Pending", json!({})),
    ];
    let sync = sync(job(json!({}), json!({})), pods);
    assert_eq!(names(&pods::to_remove(&sync, 3)), "pending third second");
}

#[test]
fn job_controller_does_not_remove_the_tracking_finalizer_from_pods_of_other_controllers() {
    // The owner's API version and uid, the job's managedBy, whether it has finished; whether the finalizer is removed.
    let table = [
        ("batch/v1", "job", None, "False", false),
        ("batch/v1", "job", None, "True", true),
        ("batch/v1", "former", None, "False", true),
        ("batch/v1", "job", Some("example.com/queue"), "True", false),
        ("example.com/v1", "other", None, "True", false),
    ];
    for (version, uid, managed_by, finished, expected) in table {
        let status = json!({"conditions": [{"type": "Complete", "status": finished}]});
        let job = job(json!({"managedBy": managed_by}), status);
        let owner = json!({"apiVersion": version, "kind": "Job", "name": "j", "uid": uid, "controller": true});
        let pod = pod("p", "Running", json!({"metadata": {"ownerReferences": [owner]}}));
        assert_eq!(is_abandoned(&pod, Some(&job)), expected, "{version} {uid} {managed_by:?}");
    }
}
