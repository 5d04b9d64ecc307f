//! Tests the scheduler's part in a deferred resize. The test plays the role of the agent.

use api_machinery::ObjectExt;
use serde_json::{Value, json};

use crate::agent::NODE;
use crate::fixture::Cluster;

fn condition<'a>(pod: &'a Value, kind: &str) -> Option<&'a Value> {
    pod.list(&["status", "conditions"]).iter().find(|condition| condition["type"] == kind)
}

#[tokio::test]
async fn deferred_resize_preempts_a_pod_and_is_evaluated_again_when_the_agent_asks() {
    let cluster = Cluster::start().await;
    let api = cluster.api();
    api.create("priorityclasses", json!({"metadata": {"name": "high"}, "value": 10})).await.expect("created");
    for (name, class, cpu) in [("large", None, "40"), ("small", None, "1"), ("grows", Some("high"), "40")] {
        let container = json!({"name": "c", "image": "i", "resources": {"requests": {"cpu": cpu}}});
        let spec = json!({"nodeName": NODE, "priorityClassName": class, "containers": [container]});
        api.create("pods", json!({"metadata": {"name": name}, "spec": spec})).await.expect("created");
        api.eventually(&format!("pods/{name}"), |pod| pod["status"]["phase"] == "Running").await;
    }
    let deferred = json!({"status": {
        "conditions": [{"type": "PodResizePending", "status": "True", "reason": "Deferred"}],
        "containerStatuses": [{"name": "c", "allocatedResources": {"cpu": "10"}, "resources": {"requests": {"cpu": "10"}}}],
    }});
    for _ in 0..2 {
        // The second time, this removes the scheduler's condition.
        api.merge("pods/grows/status", deferred.clone()).await.expect("deferred");
        let pod = api.eventually("pods/grows", |pod| condition(pod, "SchedulerEvaluationCompleted").is_some()).await;
        let evaluated = condition(&pod, "SchedulerEvaluationCompleted").expect("waited for");
        assert_eq!((&evaluated["reason"], &evaluated["observedGeneration"]), (&json!("DeferredPodResize"), &json!(1)));
        assert_eq!((condition(&pod, "PodScheduled"), pod["status"].get("nominatedNodeName")), (None, None));
        let pods = api.list("pods").await.expect("a list");
        assert_eq!(Vec::from_iter(pods.iter().map(|pod| pod.text(&["metadata", "name"]))), ["grows", "small"]);
    }
    cluster.stop().await;
}
