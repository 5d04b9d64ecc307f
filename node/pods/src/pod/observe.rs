//! Reads a pod's state from the runtime: its sandboxes and containers, newest first. State that can no longer change is requested only
//! once.

use std::cmp::Reverse;
use std::collections::HashMap;
use std::path::Path;
use std::sync::Arc;

use k8s_cri::v1 as cri;
use k8s_openapi::api::core::v1::{ContainerStatus, Pod};
use k8s_openapi::jiff::Timestamp;
use node_core::{labels, spec};
use node_runtime::cri::StatusWithSignal;

use crate::interfaces::Dependencies;
use crate::observed::{Container, Sandbox, State};

/// The exit code that is reported for a container that was removed from the runtime while it was running. It is the same as in the kubelet.
const REMOVED_EXIT_CODE: i32 = 137;
/// The maximum size of a container's termination message, in bytes. The kubelet has the same limit.
const MESSAGE_LIMIT: u64 = 4096;
/// The maximum size in bytes of a termination message that is taken from the container's log.
const LOG_MESSAGE_LIMIT: usize = 2048;
/// The most lines of a log in a termination message.
const LOG_MESSAGE_LINES: usize = 80;

/// Reads one pod's sandboxes and containers from the runtime, and caches what cannot change.
pub struct Observer {
    deps: Arc<Dependencies>,
    uid: String,
    /// Whether the node's primary address is IPv6. A pod's primary address is of the same family.
    ipv6_first: bool,
    /// A cache of the containers that have exited, by container id. Their status no longer changes.
    dead: HashMap<String, Container>,
    /// The sandboxes that were seen with an address, by id. The runtime forgets the address when a sandbox stops.
    sandboxes: HashMap<String, Sandbox>,
    /// The newest instance of each of the pod's containers that has run so far, keyed by the container's name.
    newest: HashMap<String, Container>,
}

impl Observer {
    pub fn new(deps: Arc<Dependencies>, pod: &Pod) -> Observer {
        Observer {
            uid: spec::uid(pod).into(),
            ipv6_first: deps.facts.host_ips.first().is_some_and(|ip| ip.contains(':')),
            deps,
            dead: HashMap::new(),
            sandboxes: HashMap::new(),
            newest: last_reported(pod),
        }
    }

    /// Reads the pod's current sandboxes and containers from the runtime.
    pub(crate) async fn observe(&mut self) -> Result<(Vec<Sandbox>, Vec<Container>), tonic::Status> {
        let is_complete = self.deps.runtime.lists_are_complete();
        let uid = self.uid.clone();
        let selector = [(labels::POD_UID, uid.as_str())];
        let mut listed = self.deps.runtime.list_sandboxes(&selector).await?;
        // Attempts come before times: the clock may have been set back.
        listed.sort_by_key(|s| Reverse((s.metadata.as_ref().map(|m| m.attempt), s.created_at)));
        let mut sandboxes = Vec::with_capacity(listed.len());
        for item in &listed {
            sandboxes.push(self.sandbox(item).await?);
        }
        let items = self.deps.runtime.list_containers(&selector).await?;
        let mut containers = Vec::with_capacity(items.len());
        for item in &items {
            containers.extend(self.container(item).await?);
        }
        if is_complete && self.deps.runtime.lists_are_complete() {
            if self.is_forgotten(&sandboxes, &containers) {
                return Err(tonic::Status::unavailable("the pod runs, but the container runtime does not know it"));
            }
            add_removed(&mut self.newest, &mut containers, self.deps.clock.now());
        }
        containers.sort_by_key(|c| Reverse((c.restart_count, c.created_at)));
        self.dead.retain(|id, _| items.iter().any(|c| c.id == *id));
        self.sandboxes.retain(|id, _| listed.iter().any(|s| s.id == *id));
        Ok((sandboxes, containers))
    }

    /// Returns whether the pod has processes that a new runtime does not list. It must then neither start again nor lose its volumes.
    fn is_forgotten(&self, sandboxes: &[Sandbox], containers: &[Container]) -> bool {
        let is_known = sandboxes.iter().any(|s| s.ready) || containers.iter().any(|c| c.state != State::Exited);
        !is_known && !self.deps.runtime.knows_all_pods() && self.deps.resources.has_processes(&self.uid)
    }

    async fn sandbox(&mut self, item: &cri::PodSandbox) -> Result<Sandbox, tonic::Status> {
        let ready = item.state() == cri::PodSandboxState::SandboxReady;
        if let Some(cached) = self.sandboxes.get_mut(&item.id) {
            cached.ready = ready;
            return Ok(cached.clone());
        }
        let status = self.deps.runtime.sandbox_status(&item.id).await?.unwrap_or_default();
        let options = status.linux.and_then(|l| l.namespaces).and_then(|n| n.options);
        let network = status.network.unwrap_or_default();
        let further = network.additional_ips.into_iter().map(|p| p.ip);
        let mut sandbox = Sandbox {
            id: item.id.clone(),
            attempt: item.metadata.as_ref().map_or(0, |m| m.attempt),
            ready,
            host_network: options.is_some_and(|o| o.network() == cri::NamespaceMode::Node),
            ips: std::iter::once(network.ip).chain(further).filter(|ip| !ip.is_empty()).collect(),
            created_at: item.created_at,
        };
        sandbox.ips.sort_by_key(|ip| ip.contains(':') != self.ipv6_first);
        // The API accepts one address of each family.
        sandbox.ips.dedup_by_key(|ip| ip.contains(':'));
        if sandbox.host_network || !sandbox.ips.is_empty() {
            self.sandboxes.insert(item.id.clone(), sandbox.clone());
        }
        Ok(sandbox)
    }

    async fn container(&mut self, item: &cri::Container) -> Result<Option<Container>, tonic::Status> {
        if let Some(cached) = self.dead.get(&item.id) {
            return Ok(Some(cached.clone()));
        }
        let Some(StatusWithSignal { status, stop_signal }) = self.deps.runtime.container_status(&item.id).await? else {
            return Ok(None);
        };
        let mut container = Container { stop_signal, ..Container::from_cri(&status, &item.pod_sandbox_id) };
        if container.state == State::Exited {
            if let Some(message) = termination_message(&status).filter(|m| !m.is_empty()) {
                if !container.message.is_empty() {
                    container.message += ": ";
                }
                container.message += &message;
            }
            self.dead.insert(item.id.clone(), container.clone());
        }
        Ok(Some(container))
    }
}

/// Returns the containers that have run according to the pod's status, by name. The container runtime may have lost them while no agent was
/// running.
fn last_reported(pod: &Pod) -> HashMap<String, Container> {
    let status = pod.status.iter().filter(|_| !spec::has_ended(pod));
    let lists =
        status.flat_map(|s| [&s.init_container_statuses, &s.container_statuses, &s.ephemeral_container_statuses]);
    let containers = lists.flatten().flatten().filter_map(from_status);
    containers.map(|c| (c.name.clone(), c)).collect()
}

fn from_status(status: &ContainerStatus) -> Option<Container> {
    let mut ends = [&status.state, &status.last_state].into_iter().flatten().filter_map(|s| s.terminated.as_ref());
    let end = ends.find(|end| end.container_id == status.container_id);
    let state = match end {
        Some(_) => State::Exited,
        None => status.state.as_ref()?.running.as_ref().map(|_| State::Running)?,
    };
    let end = end.cloned().unwrap_or_default();
    let [started_at, finished_at] = [end.started_at, end.finished_at]
        .map(|time| time.and_then(|t| t.0.as_nanosecond().try_into().ok()).unwrap_or(0));
    Some(Container {
        id: status.container_id.as_ref()?.split_once("://")?.1.into(),
        name: status.name.clone(),
        image: status.image.clone(),
        image_id: status.image_id.clone(),
        stop_signal: status.stop_signal.clone(),
        restart_count: status.restart_count.try_into().ok()?,
        state,
        started_at,
        finished_at,
        exit_code: end.exit_code,
        reason: end.reason.unwrap_or_default(),
        message: end.message.unwrap_or_default(),
        ..Container::from_cri(&Default::default(), "")
    })
}

/// Adds to `listed` the containers that somebody else has removed from the runtime. Each is listed as exited until its replacement exists.
/// Otherwise its restart count would start over, and a container that must not be restarted would run twice.
fn add_removed(newest: &mut HashMap<String, Container>, listed: &mut Vec<Container>, now: Timestamp) {
    for container in listed.iter().filter(|c| c.state != State::Created) {
        let cached = newest.get(&container.name);
        // What runs is the newest, whatever an older status says.
        if container.state == State::Running
            || cached.is_none_or(|cached| cached.restart_count <= container.restart_count)
        {
            newest.insert(container.name.clone(), container.clone());
        }
    }
    for cached in newest.values_mut() {
        if listed.iter().any(|c| c.id == cached.id) {
            continue;
        }
        if cached.state != State::Exited {
            cached.state = State::Exited;
            cached.exit_code = REMOVED_EXIT_CODE;
            cached.finished_at = i64::try_from(now.as_nanosecond()).unwrap_or_default();
            cached.reason = "ContainerStatusUnknown".into();
            cached.message = "The container was removed from the runtime while it ran".into();
        }
        listed.push(cached.clone());
    }
}

/// Returns the termination message that the container wrote, or the end of its log if its policy allows that fallback.
fn termination_message(status: &cri::ContainerStatus) -> Option<String> {
    let message_path = status.annotations.get(labels::TERMINATION_MESSAGE_PATH)?;
    // The agent's own file is the last mount. An earlier one at that path is a volume, in which a read may hang.
    let mount = status.mounts.iter().rfind(|m| m.container_path == *message_path)?;
    let message = read_limited(Path::new(&mount.host_path));
    if !message.is_empty() {
        return Some(message);
    }
    let policy = status.annotations.get(labels::TERMINATION_MESSAGE_POLICY)?;
    (policy == "FallbackToLogsOnError" && status.exit_code != 0)
        .then(|| node_runtime::logs::tail_text(Path::new(&status.log_path), LOG_MESSAGE_LINES, LOG_MESSAGE_LIMIT))
}

fn read_limited(path: &Path) -> String {
    let end = node_runtime::logs::read_end(path, MESSAGE_LIMIT).unwrap_or_default();
    String::from_utf8_lossy(&end).into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Passes successive container listings to `add_removed`, and checks that the resulting list of containers equals `expected`. Each
    /// listing has the restart count and the state of each instance of one container.
    fn check(listings: &[&[(u32, State)]], expected: &str) {
        let (mut newest, mut listed) = (HashMap::new(), Vec::new());
        for listing in listings {
            let container = |&(restart_count, state): &(u32, State)| Container {
                id: format!("{restart_count}"),
                restart_count,
                state,
                ..Container::from_cri(&Default::default(), "s")
            };
            listed = listing.iter().map(container).collect();
            add_removed(&mut newest, &mut listed, Timestamp::UNIX_EPOCH);
        }
        let text = |c: &Container| format!("{} {:?} {}", c.id, c.state, c.exit_code);
        let seen: Vec<String> = listed.iter().map(text).collect();
        assert_eq!(seen.join(", "), expected);
    }

    #[test]
    fn container_removed_by_another_program_counts_as_exited_until_its_replacement_has_run() {
        use State::{Created, Exited, Running};
        check(&[&[(0, Running)], &[]], "0 Exited 137");
        check(&[&[(0, Exited)], &[], &[]], "0 Exited 0");
        check(&[&[(0, Created)], &[]], "");
        check(&[&[(0, Running)], &[], &[(1, Running)]], "1 Running 0");
        check(&[&[(0, Running)], &[], &[(0, Running)]], "0 Running 0");
        let both = [(0, Exited), (1, Running)];
        check(&[&both, &[(0, Exited)]], "0 Exited 0, 1 Exited 137");
    }

    #[test]
    fn termination_message_is_not_read_from_a_volume_that_is_mounted_at_its_path() {
        let directory = tempfile::tempdir().unwrap();
        let mount = |name: &str| {
            let file = directory.path().join(name);
            std::fs::write(&file, name).unwrap();
            cri::Mount { container_path: "/end".into(), host_path: file.display().to_string(), ..Default::default() }
        };
        let status = cri::ContainerStatus {
            annotations: [(labels::TERMINATION_MESSAGE_PATH.to_owned(), "/end".to_owned())].into(),
            mounts: vec![mount("volume"), mount("message")],
            ..Default::default()
        };
        assert_eq!(termination_message(&status).as_deref(), Some("message"));
    }
}
