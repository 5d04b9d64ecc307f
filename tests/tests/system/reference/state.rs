//! Records the state of the nodes and pods of a cluster in which everything is ready. Comparing two such records reveals the disruptions
//! that users would have noticed in between, such as restarted containers.

use std::collections::BTreeMap;

use ::tests::{Kubectl, probe};
use anyhow::{Context, Result, ensure};
use serde_json::Value;

use super::findings::{Incident, Part};

#[derive(Debug)]
pub struct State {
    /// For each node, by name, the time at which it last became Ready.
    nodes: BTreeMap<String, String>,
    pods: BTreeMap<String, Pod>,
}

#[derive(Debug)]
struct Pod {
    depends_on: Vec<Part>,
    containers: Vec<String>,
    restarts: u64,
    ready_since: String,
}

impl State {
    /// Returns the current state of the cluster's nodes and pods. Fails unless every node and pod is ready, and every workload has its
    /// pods. It leaves out the probe, which is always rolling out.
    pub fn settled(kubectl: &Kubectl) -> Result<Self> {
        let list = |path: &str| -> Result<Value> {
            let text = kubectl.run(&format!("get --request-timeout=20s --raw {path}"))?;
            let mut all: Vec<Value> = serde_json::from_value(serde_json::from_str::<Value>(&text)?["items"].take())?;
            all.retain(|object| object["metadata"]["namespace"] != probe::NAMESPACE);
            Ok(all.into())
        };
        for kind in ["deployments", "statefulsets", "daemonsets"] {
            items(&list(&format!("/apis/apps/v1/{kind}"))?).try_for_each(has_its_pods)?;
        }
        Self::of(&list("/api/v1/nodes")?, &list("/api/v1/pods")?)
    }

    fn of(nodes: &Value, pods: &Value) -> Result<Self> {
        let nodes = items(nodes).map(|node| Ok((name(node), ready_since(node)?)));
        let running = items(pods).filter(|pod| pod["status"]["phase"] != "Succeeded");
        let pods = running.map(|pod| Ok((name(pod), Pod::of(pod)?)));
        Ok(Self { nodes: nodes.collect::<Result<_>>()?, pods: pods.collect::<Result<_>>()? })
    }

    pub fn changes_since(&self, earlier: &Self) -> Vec<Incident> {
        let mut incidents = Vec::new();
        for (name, since) in &earlier.nodes {
            if self.nodes.get(name) != Some(since) {
                incidents.push(Incident {
                    subject: format!("node {name}"),
                    what: "it was not Ready".to_owned(),
                    depends_on: vec![Part::machine(name)],
                });
            }
        }
        let mut note = |name: &str, pod: &Pod, what: &str| {
            incidents.push(Incident {
                subject: format!("pod {name}"),
                what: what.to_owned(),
                depends_on: pod.depends_on.clone(),
            });
        };
        for (name, before) in &earlier.pods {
            match self.pods.get(name) {
                None => note(name, before, "it is gone"),
                Some(now) if now.containers != before.containers => {
                    note(name, before, "a container has restarted");
                }
                Some(now) if now.ready_since != before.ready_since => {
                    note(name, before, "it was not ready");
                }
                Some(_) => {}
            }
        }
        for (name, pod) in &self.pods {
            if pod.restarts > 0 && !earlier.pods.contains_key(name) {
                note(name, pod, "a container has restarted");
            }
        }
        incidents
    }
}

impl Pod {
    fn of(pod: &Value) -> Result<Self> {
        let deleted = &pod["metadata"]["deletionTimestamp"];
        ensure!(deleted.is_null(), "{} is terminating", name(pod));
        let lists = ["initContainerStatuses", "containerStatuses"];
        let statuses = || lists.iter().flat_map(|list| items(&pod["status"][list]));
        Ok(Self {
            depends_on: vec![
                Part::Machine(text(&pod["spec"]["nodeName"])),
                Part::Namespace(text(&pod["metadata"]["namespace"])),
            ],
            containers: statuses().map(|one| text(&one["containerID"])).collect(),
            restarts: (statuses().filter_map(|one| one["restartCount"].as_u64())).sum(),
            ready_since: ready_since(pod)?,
        })
    }
}

fn has_its_pods(workload: &Value) -> Result<()> {
    let (spec, status) = (&workload["spec"], &workload["status"]);
    let first = |values: [&Value; 2]| values.iter().find_map(|value| value.as_u64()).unwrap_or(0);
    let wanted = first([&spec["replicas"], &status["desiredNumberScheduled"]]);
    let ready = first([&status["readyReplicas"], &status["numberReady"]]);
    let is_current = status["observedGeneration"] == workload["metadata"]["generation"];
    ensure!(is_current && ready == wanted, "{} has {ready} of {wanted} pods", name(workload));
    Ok(())
}

fn ready_since(object: &Value) -> Result<String> {
    let mut conditions = items(&object["status"]["conditions"]);
    let ready = conditions.find(|one| one["type"] == "Ready" && one["status"] == "True");
    let ready = ready.with_context(|| format!("{} is not ready", name(object)))?;
    Ok(text(&ready["lastTransitionTime"]))
}

fn name(object: &Value) -> String {
    let name = text(&object["metadata"]["name"]);
    match object["metadata"]["namespace"].as_str() {
        Some(namespace) => format!("{namespace}/{name}"),
        None => name,
    }
}

pub fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

fn text(value: &Value) -> String {
    value.as_str().unwrap_or_default().to_owned()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::super::findings::unexplained;
    use super::*;

    fn object(name: &str, ready_since: &str, container: &str, restarts: u64) -> Value {
        json!({
            "metadata": {"name": name},
            "spec": {"nodeName": "n"},
            "status": {
                "conditions": [{"type": "Ready", "status": "True", "lastTransitionTime": ready_since}],
                "containerStatuses": [{"containerID": container, "restartCount": restarts}],
            },
        })
    }

    #[test]
    fn container_restart_or_brief_unreadiness_counts_as_a_disruption_on_the_pods_machine() -> Result<()> {
        let names = ["same", "gone", "restarted", "unready"];
        let before = State::of(&json!([object("n", "1", "", 0)]), &json!(names.map(|name| object(name, "1", "a", 0))))?;
        let after = State::of(
            &json!([object("n", "2", "", 0)]),
            &json!([
                object("same", "1", "a", 0),
                object("restarted", "1", "b", 1),
                object("unready", "2", "a", 0),
                object("new", "2", "a", 0),
                object("new-restarted", "2", "a", 1),
            ]),
        )?;
        let changes = after.changes_since(&before);
        assert_eq!(
            unexplained(&changes, &[]),
            [
                "node n: it was not Ready",
                "pod gone: it is gone",
                "pod new-restarted: a container has restarted",
                "pod restarted: a container has restarted",
                "pod unready: it was not ready",
            ]
        );
        assert!(unexplained(&changes, &[Part::machine("n")]).is_empty());
        assert!(after.changes_since(&after).is_empty());
        Ok(())
    }

    #[test]
    fn cluster_with_a_pending_pod_or_an_incomplete_workload_is_not_settled() {
        let pods = |phase: &str| json!([{"status": {"phase": phase}}]);
        assert!(State::of(&json!([]), &pods("Pending")).is_err());
        assert!(State::of(&json!([]), &pods("Succeeded")).is_ok());
        let workload = |status: Value| json!({"spec": {"replicas": 2}, "status": status});
        assert!(has_its_pods(&workload(json!({"readyReplicas": 1}))).is_err());
        assert!(has_its_pods(&workload(json!({"readyReplicas": 2}))).is_ok());
    }
}
