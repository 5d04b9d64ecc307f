//! Lists the node's running pods and containers for the statistics. Each pod name and each container appears once, and those that have
//! ended are left out.
//!
//! The runtime also lists dead containers and the sandboxes of former pods, which would cause duplicate metric series.

use std::collections::BTreeMap;
use std::sync::Arc;

use k8s_cri::v1 as cri;
use k8s_openapi::api::core::v1;
use node_core::{labels, spec};

use super::Provider;
use super::group::Group;
use crate::cgroups::Cgroup;

/// A pod with running containers.
#[derive(Debug, Clone)]
pub struct Pod {
    pub name: String,
    pub namespace: String,
    pub uid: String,
    pub sandbox: String,
    /// The creation time, in nanoseconds since 1970.
    pub created_at: i64,
    pub host_network: bool,
    pub group: Group,
    /// The pod's running containers, sorted by name.
    pub containers: Vec<Container>,
}

/// A running container.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Container {
    pub name: String,
    pub id: String,
    /// The container's image, as the pod's spec names it.
    pub image: String,
    /// The creation time, in nanoseconds since 1970.
    pub created_at: i64,
}

/// Lists the pods with running containers from the runtime.
pub async fn running(provider: &Provider) -> Result<Vec<Pod>, tonic::Status> {
    let cri = &provider.deps.cri;
    let (sandboxes, containers) = tokio::try_join!(cri.list_sandboxes(&[]), cri.list_containers(&[]))?;
    let cgroups = &provider.deps.cgroups;
    let group = |pod: &v1::Pod| Group::new(cgroups, cgroups.path(&Cgroup::of(pod)));
    Ok(arrange(&provider.pods.list(), sandboxes, &containers, group))
}

fn arrange(
    known: &[Arc<v1::Pod>],
    mut sandboxes: Vec<cri::PodSandbox>,
    containers: &[cri::Container],
    group: impl Fn(&v1::Pod) -> Group,
) -> Vec<Pod> {
    sandboxes.retain(|s| s.state() == cri::PodSandboxState::SandboxReady);
    // Of two pods of one name the newer one counts, the other is on its way out.
    sandboxes.sort_by_key(|s| s.created_at);
    let mut pods: BTreeMap<(String, String), Pod> = BTreeMap::new();
    for sandbox in sandboxes {
        let Some(metadata) = sandbox.metadata else {
            continue;
        };
        let Some(pod) = known.iter().find(|p| spec::uid(p) == metadata.uid) else {
            continue;
        };
        let key = (metadata.namespace.clone(), metadata.name.clone());
        let pod = Pod {
            containers: containers_of(pod, &sandbox.id, containers),
            name: metadata.name,
            namespace: metadata.namespace,
            uid: metadata.uid,
            created_at: sandbox.created_at,
            host_network: spec::host_network(pod),
            group: group(pod),
            sandbox: sandbox.id,
        };
        pods.insert(key, pod);
    }
    pods.into_values().collect()
}

fn containers_of(pod: &v1::Pod, sandbox: &str, all: &[cri::Container]) -> Vec<Container> {
    let mut running: Vec<&cri::Container> = all
        .iter()
        .filter(|c| c.pod_sandbox_id == sandbox)
        .filter(|c| c.state() == cri::ContainerState::ContainerRunning)
        .collect();
    running.sort_by_key(|c| c.created_at);
    let named = running.into_iter().filter_map(|container| {
        let name = container.labels.get(labels::CONTAINER_NAME)?;
        let container_spec = spec::any_container(pod, name);
        let image = container_spec.and_then(|c| c.image.clone());
        let found = Container {
            name: name.clone(),
            id: container.id.clone(),
            image: image.unwrap_or_else(|| container.image_ref.clone()),
            created_at: container.created_at,
        };
        Some((name.clone(), found))
    });
    named.collect::<BTreeMap<_, _>>().into_values().collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn pod(uid: &str) -> Arc<v1::Pod> {
        let containers = json!([{"name": "main", "image": "web:1"}, {"name": "side", "image": "log:1"}]);
        let pod = json!({"metadata": {"uid": uid}, "spec": {"containers": containers}});
        Arc::new(serde_json::from_value(pod).expect("a pod"))
    }

    fn sandbox(id: &str, name: &str, created_at: i64, ready: bool) -> cri::PodSandbox {
        let state = if ready { cri::PodSandboxState::SandboxReady } else { cri::PodSandboxState::SandboxNotready };
        cri::PodSandbox {
            id: id.into(),
            metadata: Some(cri::PodSandboxMetadata {
                name: name.into(),
                uid: format!("uid-{id}"),
                namespace: "n".into(),
                attempt: 0,
            }),
            state: state.into(),
            created_at,
            ..Default::default()
        }
    }

    fn container(id: &str, sandbox: &str, name: &str, running: bool) -> cri::Container {
        let state = if running { cri::ContainerState::ContainerRunning } else { cri::ContainerState::ContainerExited };
        cri::Container {
            id: id.into(),
            pod_sandbox_id: sandbox.into(),
            state: state.into(),
            labels: [(labels::CONTAINER_NAME.to_owned(), name.to_owned())].into(),
            ..Default::default()
        }
    }

    /// Checks the list of running containers with a container that restarted, an init container that ended, and a former pod of the same
    /// name.
    #[test]
    fn container_stats_omit_ended_containers_and_list_no_container_twice() {
        let known = ["uid-old", "uid-new", "uid-gone"].map(pod);
        let sandboxes = vec![
            sandbox("new", "web-0", 20, true),
            sandbox("old", "web-0", 10, true),
            sandbox("gone", "web-1", 15, false),
            sandbox("unknown", "web-2", 15, true),
        ];
        let containers = [
            container("init", "new", "init", false),
            container("main-0", "new", "main", false),
            container("main-1", "new", "main", true),
            container("side-0", "new", "side", true),
            container("main-old", "old", "main", true),
            container("main-gone", "gone", "main", true),
        ];
        let cgroups = crate::cgroups::Cgroups::detect(crate::cgroups::Driver::Cgroupfs);
        let pods = arrange(&known, sandboxes, &containers, |pod| Group::new(&cgroups, spec::uid(pod).into()));
        let shown: Vec<String> = pods
            .iter()
            .flat_map(|p| p.containers.iter().map(move |c| (p, c)))
            .map(|(p, c)| format!("{}/{} {} {}", p.name, c.name, c.id, c.image))
            .collect();
        assert_eq!(shown, ["web-0/main main-1 web:1", "web-0/side side-0 log:1"]);
    }
}
