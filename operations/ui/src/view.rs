//! Joins the UI's rows with each other to find the causes of failures. It follows a failing workload to its pod, and the pod to its node,
//! its claim or its last warning. It does no I/O.

mod network;

use std::collections::HashMap;
use std::sync::Arc;

use crate::kinds::is_workload;
use crate::row::{Level, Row, Rows, key};

/// Returns the rows with information from related rows added: a row that needs attention gets the cause of its problem, and a Node gets its
/// resource usage.
pub fn join(rows: &Rows) -> Rows {
    let (causes, endpoints) = (Causes::new(rows), network::Endpoints::new(rows));
    let joined = |row: &Row| match row.kind {
        "Node" => {
            let usage = rows.get(&*key("NodeMetrics", "", &row.name))?;
            let mut node = row.clone();
            node.fields.extend(usage.fields.clone());
            Some(node)
        }
        "Service" => {
            let warning = causes.event(row, Level::Warning).filter(|_| row.needs_attention());
            let why = warning.map_or_else(|| row.why.clone(), |warning| format!("{}: {warning}", row.why));
            Some(endpoints.service(row.clone().why(why)))
        }
        "Ingress" => Some(endpoints.ingress(row.clone())),
        _ if !row.needs_attention() => None,
        _ => Some(row.clone().why(causes.of(row)?)),
    };
    let shown = rows.iter().filter(|(_, row)| !matches!(row.kind, "NodeMetrics" | "EndpointSlice"));
    shown.map(|(key, row)| (key.clone(), joined(row).map_or_else(|| row.clone(), Arc::new))).collect()
}

struct Causes<'a> {
    rows: &'a Rows,
    /// The last Warning Event about each object, or its last Event of any type if it has no warning. The map is keyed by the object's uid,
    /// because its name may earlier have belonged to another object.
    events: HashMap<&'a str, &'a Row>,
    /// Why the node stopped a container, by the pod's uid and the container's name.
    stops: HashMap<(&'a str, &'a str), &'static str>,
    /// For each workload, the UI table row of the pod that has the most serious problem. A pod that has failed and was replaced is chosen
    /// last, because it says the least about why the workload is failing.
    pods: HashMap<&'a str, &'a Row>,
}

impl<'a> Causes<'a> {
    fn new(rows: &'a Rows) -> Self {
        let of = |kind: &'static str| rows.values().map(|row| &**row).filter(move |row| row.kind == kind);
        let mut events: Vec<&Row> = of("Event").collect();
        events.sort_by_cached_key(|&event| (event.level, event.text("seen")));
        let mut pods: Vec<&Row> = of("Pod").filter(|pod| pod.needs_attention()).collect();
        pods.sort_by_cached_key(|&pod| (pod.text("phase") != "Failed", pod.level, pod.text("created")));
        let stops = events.iter().filter_map(|event| {
            let failed = match event.status.as_str() {
                "FailedPostStartHook" => "postStart hook",
                "Killing" => ["liveness probe", "startup probe"].into_iter().find(|probe| event.why.contains(probe))?,
                _ => return None,
            };
            Some(((event.text("uid"), event.text("container")), failed))
        });
        Self {
            rows,
            stops: stops.collect(),
            events: events.into_iter().map(|event| (event.text("uid"), event)).collect(),
            pods: pods.into_iter().map(|pod| (pod.owner.as_str(), pod)).collect(),
        }
    }

    /// Returns an explanation of the status of `row` that is taken from related rows, such as those of a pod's node, claims or Events.
    /// Returns `None` if the related rows add nothing to what `row` itself shows.
    fn of(&self, row: &Row) -> Option<String> {
        match row.kind {
            "Pod" if row.status == "Terminating" => None,
            "Pod" if row.level == Level::Warning => {
                self.node(row).or_else(|| self.claim(row)).or_else(|| self.event(row, Level::Warning))
            }
            "Pod" => self.claim(row).or_else(|| self.stop(row)),
            "PersistentVolumeClaim" if row.status == "Pending" => self.event(row, Level::Idle),
            _ if is_workload(row) => {
                let Some(pod) = self.pods.get(row.key().as_str()) else {
                    return self.event(row, Level::Warning).filter(|_| row.why.is_empty());
                };
                let separator = if row.why.is_empty() { "" } else { "; " };
                let cause = self.of(pod).unwrap_or_else(|| pod.why.clone());
                Some(format!("{}{separator}{cause}", row.why))
            }
            _ => None,
        }
    }

    fn event(&self, row: &Row, at_least: Level) -> Option<String> {
        let event = self.events.get(row.text("uid"))?;
        (event.level >= at_least).then(|| event.why.clone())
    }

    /// Returns which failed probe or hook made the node stop the pod's failing container, as a sentence. The exit code of a container that
    /// was sent SIGKILL or SIGTERM does not show that reason.
    fn stop(&self, pod: &Row) -> Option<String> {
        let failed = self.stops.get(&(pod.text("uid"), pod.text("failing")))?;
        let (subject, code) = pod.why.split_once("exited with code ")?;
        matches!(code, "137" | "143" | "0").then(|| format!("{subject}was stopped because its {failed} failed"))
    }

    fn node(&self, pod: &Row) -> Option<String> {
        let node = self.rows.get(&*key("Node", "", pod.text("node")))?;
        (node.level == Level::Error).then(|| format!("node {} is not ready", node.name))
    }

    fn claim(&self, pod: &Row) -> Option<String> {
        pod.fields.get("claims")?.as_array()?.iter().find_map(|name| {
            let claim = self.rows.get(&*key("PersistentVolumeClaim", &pod.namespace, name.as_str()?))?;
            let cause = self.event(claim, Level::Warning).filter(|_| claim.status == "Pending")?;
            Some(format!("claim {} has no volume: {cause}", claim.name))
        })
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn pod(status: Value) -> Value {
        let owner = json!({"kind": "ReplicaSet", "name": "web-5d", "controller": true});
        let metadata = json!({"name": status["phase"], "uid": "pod", "labels": {"pod-template-hash": "5d"}, "ownerReferences": [owner]});
        let spec = json!({"nodeName": "a", "volumes": [{"persistentVolumeClaim": {"claimName": "data"}}]});
        json!({"kind": "Pod", "metadata": metadata, "spec": spec, "status": status})
    }

    fn rows<'a>(objects: impl IntoIterator<Item = &'a Value>) -> Rows {
        let row = |object: &Value| {
            let kind = crate::kinds::watched().find(|kind| object["kind"] == kind.name);
            kind.unwrap().row(object).entry()
        };
        objects.into_iter().map(row).collect()
    }

    #[test]
    fn deletion_that_a_finalizer_holds_needs_attention() {
        let metadata = json!({"name": "held", "deletionTimestamp": "2026-01-01T00:00:00Z", "deletionGracePeriodSeconds": 0, "finalizers": ["example.com/hold"]});
        let pod = &join(&rows([&json!({"kind": "Pod", "metadata": metadata})]))["Pod//held"];
        assert!(pod.needs_attention() && pod.why.ends_with("example.com/hold"), "{pod:?}");
        let conditions =
            json!([{"status": "False", "message": "all is well"}, {"status": "True", "message": "Pods remain"}]);
        let namespace =
            crate::kinds::NAMESPACES.row(&json!({"metadata": metadata, "status": {"conditions": conditions}}));
        assert_eq!((namespace.level, &*namespace.why), (Level::Warning, "its deletion waits. Pods remain"));
    }

    #[test]
    fn service_with_a_target_port_that_no_pod_has_is_flagged() {
        let ports = json!([{"name": "a", "targetPort": "http"}, {"name": "b", "targetPort": 81}]);
        let service = json!({"kind": "Service", "metadata": {"name": "web"}, "spec": {"selector": {"app": "web"}, "ports": ports}});
        for (port, why) in [("a", ""), ("b", "none of its pods has a port named http, which is its targetPort")] {
            let metadata = json!({"name": "web-1", "labels": {"kubernetes.io/service-name": "web"}});
            let slice =
                json!({"kind": "EndpointSlice", "metadata": metadata, "endpoints": [{}], "ports": [{"name": port}]});
            assert_eq!(join(&rows([&service, &slice]))["Service//web"].why, why);
        }
    }

    #[test]
    fn web_ui_shows_the_root_cause_of_a_failing_workload() {
        let warning = |uid: &str| json!({"kind": "Event", "type": "Warning", "involvedObject": {"uid": uid}, "message": "warned"});
        let waiting = |reason: &str| {
            let (state, last) = (
                json!({"waiting": {"reason": reason, "message": "rpc error: code = Unknown desc = failed to pull: no image"}}),
                json!({"terminated": {"reason": "OOMKilled"}}),
            );
            pod(json!({"containerStatuses": [{"name": "c", "image": "i", "state": state, "lastState": last}]}))
        };
        let pending =
            || pod(json!({"conditions": [{"type": "PodScheduled", "status": "False", "message": "0/1 nodes"}]}));
        let evicted = || pod(json!({"phase": "Failed", "message": "evicted"}));
        let claim = json!({"kind": "PersistentVolumeClaim", "metadata": {"name": "data", "uid": "claim"}, "status": {"phase": "Pending"}});
        let node = json!({"kind": "Node", "metadata": {"name": "a"}});
        let web = json!({"kind": "Deployment", "metadata": {"name": "web", "uid": "web"}, "spec": {"replicas": 1}});
        #[rustfmt::skip]
        let cases = [
            (vec![warning("web")], "warned"),
            (vec![evicted()], "evicted"),
            (vec![pending(), evicted(), claim.clone()], "0/1 nodes"),
            (vec![pending(), claim, warning("claim")], "claim data has no volume: warned"),
            (vec![waiting("ErrImagePull"), warning("pod")], "container c cannot pull i: no image"),
            (vec![waiting("CrashLoopBackOff")], "container c keeps restarting: it ran out of memory"),
            (vec![waiting("ContainerCreating"), warning("pod")], "warned"),
            (vec![waiting("ContainerCreating"), warning("earlier pod")], "waiting for its node to start it"),
            (vec![waiting("ContainerCreating"), warning("pod"), node], "node a is not ready"),
        ];
        for (objects, expect) in cases {
            let rows = rows(objects.iter().chain([&web]));
            assert_eq!(join(&rows)["Deployment//web"].why, expect);
        }
    }
}
