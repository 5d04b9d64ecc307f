//! Garbage collection: unused images, what finished pods leave behind, and logs of pods that are gone.
//!
//! A pod's worker removes its surplus dead containers and sandboxes at once (`pod::decide`), and all of them when the pod is deleted. This
//! module does the collection that needs a view of the whole node.
//!
//! Upstream: `pkg/kubelet/images/image_gc_manager.go`, `pkg/kubelet/kuberuntime/kuberuntime_gc.go`.

mod containers;
mod images;
mod logs;
mod policy;

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use node_core::config::AgentConfig;
use node_core::events::Recorder;
use node_core::pod_set::PodSet;
use node_core::spec;
use node_core::tasks::Tasks;
use tokio::sync::Mutex;
use tokio::time::Instant;

use crate::cri::Cri;
use crate::images::pull::PullRecords;

const PERIOD: Duration = Duration::from_secs(60);
/// The interval at which a persistent failure of garbage collection is reported, since Events about a node are rate limited.
const REPORT_PERIOD: Duration = Duration::from_secs(3600);

/// The parts of the agent that garbage collection depends on.
pub struct Dependencies {
    pub config: Arc<AgentConfig>,
    pub cri: Cri,
    pub recorder: Recorder,
    pub pull_records: Arc<PullRecords>,
}

/// The garbage collector for this node's unused images, and for the containers, sandboxes and logs that finished pods leave behind. Cheap
/// to clone.
#[derive(Clone)]
pub struct Collector {
    deps: Arc<Dependencies>,
    pods: Arc<dyn PodSet>,
    /// The usage records of images. The lock is held while images are collected.
    images: Arc<Mutex<policy::Usage>>,
}

/// Starts the periodic garbage collection of the node's images and of what finished pods leave behind.
pub fn start(tasks: &Tasks, deps: Arc<Dependencies>, pods: Arc<dyn PodSet>) -> Collector {
    let collector = Collector { deps, pods, images: Arc::default() };
    tasks.keep_running("garbage-collection", collector.clone(), Collector::run);
    collector
}

impl Collector {
    async fn run(self) {
        let logs = Arc::new(logs::LogRoot::of_machine());
        let mut reported: Option<Instant> = None;
        loop {
            match self.collect_images().await {
                Ok(()) => reported = None,
                // The check `runtime` reports that.
                Err(images::Error::Runtime(status)) => {
                    tracing::debug!(%status, "image garbage collection failed");
                }
                Err(_) if reported.is_some_and(|at| at.elapsed() < REPORT_PERIOD) => {}
                Err(error) => {
                    reported = Some(Instant::now());
                    self.warn(error.reason(), &error);
                }
            }
            tokio::time::sleep(PERIOD).await;
            if self.pods.is_synced() {
                let pods = self.pods.list();
                let known: HashSet<String> = pods.iter().map(|p| spec::uid(p).into()).collect();
                let logs = logs.clone();
                let _ = tokio::task::spawn_blocking(move || logs.remove_orphans(&known)).await;
            }
        }
    }

    /// Removes the containers, sandboxes and logs of finished pods, to free disk space on a node under disk pressure.
    pub async fn delete_unused_containers(&self) {
        if let Err(status) = self.remove_finished_pods().await {
            self.warn("ContainerGCFailed", &crate::cri::describe(&status));
        }
    }

    /// Removes all images that are unused and old enough, to free disk space on a node under disk pressure.
    pub async fn delete_unused_images(&self) {
        if let Err(error) = self.free_images(None).await {
            self.warn(error.reason(), &error);
        }
    }

    fn warn(&self, reason: &'static str, error: &dyn std::fmt::Display) {
        tracing::warn!(%error, "garbage collection failed");
        let name = &self.deps.config.node_name;
        let message = error.to_string();
        self.deps.recorder.node(name, true, reason, message);
    }
}
