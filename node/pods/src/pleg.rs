//! The pod lifecycle event generator: wakes a pod's worker when the pod changes in the runtime.
//!
//! With containerd, it uses containerd's own event service, which reports every exit. CRI's event stream (KEP-3386) is used only for other
//! runtimes, because containerd 1.7 delivers each CRI event to a single reader, which may belong to an agent that has exited. If a runtime
//! has neither, its containers are listed every second. A slow periodic relist always runs, for changes that no event reports.
//!
//! Upstream: `pkg/kubelet/pleg`.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::StreamExt;
use health::Health;
use k8s_cri::v1::{ContainerState, PodSandboxState};
use node_core::pod_set::PodSet;
use node_core::{labels, metrics, spec};
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

use crate::dispatch::Pods;
use crate::interfaces::{Runtime, Trigger};

/// The interval at which all containers are listed again from the runtime, in addition to the relists that the runtime's events trigger.
const SAFETY_PERIOD: Duration = Duration::from_secs(5);
/// The delays after which the containers are listed again following an event from the container runtime. There are several, because what
/// CRI lists may lag behind the event.
const RELIST_DELAYS: [Duration; 3] = [Duration::from_millis(20), Duration::from_millis(200), Duration::from_secs(1)];
/// The time without a successful relist after which the node is not ready, as with the kubelet.
const RELIST_THRESHOLD: Duration = Duration::from_secs(180);
/// The delay before the container runtime's event stream is opened again after it has broken.
const REOPEN: Duration = Duration::from_secs(1);

/// The result of one relist, in which the agent lists all sandboxes and containers of the runtime to find changes.
struct Relist {
    changed: bool,
    /// Ids of containers and sandboxes that have not ended.
    alive: HashSet<String>,
}

/// The ids and states of all sandboxes and containers of one pod.
type Signature = Vec<(String, i32)>;

/// Watches the container runtime for changes of pods and wakes their workers, until `stop` is cancelled.
pub async fn run((pods, health): (Arc<Pods>, Health), stop: CancellationToken) {
    let listed = Arc::new(Notify::new());
    let mut pleg = Pleg { runtime: pods.deps.runtime.clone(), pods, seen: BTreeMap::new(), listed: listed.clone() };
    tokio::select! {
        biased;
        () = pleg.watch_events() => {}
        () = report(&listed, &health) => {}
        () = stop.cancelled() => {}
    }
}

/// Fails the PLEG health check when no relist has succeeded for too long. A runtime may answer version and status calls, and yet hang when
/// it lists containers; no pod starts then.
async fn report(listed: &Notify, health: &Health) {
    let check = health.check("runtime-pleg", "see the container runtime's log, and restart it");
    loop {
        match tokio::time::timeout(RELIST_THRESHOLD, listed.notified()).await {
            Ok(()) => check.pass(),
            Err(_) => check.fail(format_args!(
                "PLEG is not healthy: the container runtime has not listed its containers for {RELIST_THRESHOLD:?}"
            )),
        }
    }
}

struct Pleg {
    runtime: Arc<dyn Runtime>,
    pods: Arc<Pods>,
    seen: BTreeMap<String, Signature>,
    /// Notified each time that the runtime's sandboxes and containers have been listed successfully.
    listed: Arc<Notify>,
}

impl Pleg {
    async fn watch_events(&mut self) {
        loop {
            let mut events = self.runtime.events();
            let mut ticks = tokio::time::interval(SAFETY_PERIOD);
            ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
            loop {
                tokio::select! {
                    biased;
                    triggers = events.next() => match triggers {
                        Some(triggers) => self.relist_until_reflected(&triggers).await,
                        None => break,
                    },
                    _ = ticks.tick() => self.compare().await,
                }
            }
            // Whatever happens until the stream is open again, every worker hears of it with the next listing.
            self.seen.clear();
            tokio::time::sleep(REOPEN).await;
        }
    }

    /// Lists the runtime's sandboxes and containers repeatedly, until a listing shows the changes that `triggers` reported or the attempts
    /// run out.
    async fn relist_until_reflected(&mut self, triggers: &[Trigger]) {
        let mut unknown: Vec<&String> = triggers.iter().flatten().collect();
        unknown.retain(|id| !self.has_seen(id));
        for pause in RELIST_DELAYS {
            tokio::time::sleep(pause).await;
            if self.list().await.is_some_and(|l| reflects(triggers, &l)) {
                break;
            }
        }
        // It came and was removed between two listings, so nothing says whose it was.
        if unknown.iter().any(|id| !self.has_seen(id)) {
            for pod in self.pods.list() {
                self.pods.wake(spec::uid(&pod));
            }
        }
    }

    fn has_seen(&self, id: &str) -> bool {
        self.seen.values().flatten().any(|(seen, _)| seen == id)
    }

    /// Runs the periodic relist, and compares its result with the agent's pods. It wakes the workers of pods that have nothing in the
    /// runtime, and cleans up what the runtime still has of pods that are gone.
    async fn compare(&mut self) {
        if self.list().await.is_none() {
            return;
        }
        let mut left: BTreeSet<&str> = self.seen.keys().map(String::as_str).collect();
        for pod in self.pods.list() {
            if !left.remove(spec::uid(&pod)) {
                self.pods.wake(spec::uid(&pod));
            }
        }
        for uid in left {
            self.pods.clean_up_orphan(uid).await;
        }
    }

    /// Lists all sandboxes and containers once, and wakes the workers of the pods that changed.
    async fn list(&mut self) -> Option<Relist> {
        let begun = Instant::now();
        let mut now: BTreeMap<String, Signature> = BTreeMap::new();
        let (sandboxes, containers) =
            match tokio::join!(self.runtime.list_sandboxes(&[]), self.runtime.list_containers(&[])) {
                (Ok(sandboxes), Ok(containers)) => (sandboxes, containers),
                (Err(error), _) | (_, Err(error)) => {
                    tracing::debug!(%error, "failed to list the runtime's containers");
                    return None;
                }
            };
        metrics::relisted(begun);
        self.listed.notify_one();
        let up = sandboxes.iter().filter(|s| s.state() == PodSandboxState::SandboxReady).map(|s| &s.id);
        let running = containers.iter().filter(|c| c.state() == ContainerState::ContainerRunning).map(|c| &c.id);
        let alive = up.chain(running).cloned().collect();
        let mut add = |labels: &HashMap<String, String>, id: String, state: i32| {
            if let Some(uid) = labels.get(labels::POD_UID) {
                now.entry(uid.clone()).or_default().push((id, state));
            }
        };
        sandboxes.into_iter().for_each(|s| add(&s.labels, s.id, s.state));
        containers.into_iter().for_each(|c| add(&c.labels, c.id, c.state));
        now.values_mut().for_each(|signature| signature.sort());
        let changed: Vec<&String> = now
            .iter()
            .filter(|(uid, signature)| self.seen.get(*uid) != Some(*signature))
            .map(|(uid, _)| uid)
            .chain(self.seen.keys().filter(|uid| !now.contains_key(*uid)))
            .collect();
        for uid in &changed {
            self.pods.wake(uid);
        }
        let changed = !changed.is_empty();
        self.seen = now;
        if changed {
            self.pods.notify_runtime_change();
        }
        Some(Relist { changed, alive })
    }
}

/// Returns whether `listed`, a listing of the runtime's containers and sandboxes, already shows the changes that the runtime's events
/// (`triggers`) reported. If an event names an id, that id must no longer be listed as running. Another change does not suffice, since a
/// new pod may appear in a listing that does not show the reported exit yet.
fn reflects(triggers: &[Trigger], listed: &Relist) -> bool {
    triggers.iter().all(|reason| match reason {
        Some(id) => !listed.alive.contains(id),
        None => listed.changed,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn pleg_check_fails_after_three_minutes_without_a_relist() {
        let (listed, health) = (Notify::new(), Health::default());
        let scenario = async {
            for (lists, seconds, problems) in [(false, 179, 0), (false, 2, 1), (true, 1, 0)] {
                if lists {
                    listed.notify_one();
                }
                tokio::time::sleep(Duration::from_secs(seconds)).await;
                assert_eq!(health.problems().len(), problems, "{seconds}");
            }
        };
        tokio::select! {
            () = report(&listed, &health) => unreachable!("it never returns"),
            () = scenario => {}
        }
    }

    #[test]
    fn container_exit_event_counts_as_handled_only_once_a_relist_shows_the_container_as_exited() {
        let check = |triggers: &[Trigger], changed, alive: &[&str], expect| {
            let alive = alive.iter().map(ToString::to_string).collect();
            let listed = Relist { changed, alive };
            assert_eq!(reflects(triggers, &listed), expect, "{triggers:?}");
        };
        check(&[Some("a".into())], true, &["a"], false);
        check(&[Some("a".into())], false, &["b"], true);
        check(&[Some("a".into()), Some("b".into())], true, &["b"], false);
        check(&[None], false, &[], false);
        check(&[None], true, &["a"], true);
    }
}
