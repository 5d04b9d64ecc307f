//! Garbage collection: unused images, what finished pods leave behind, and logs of pods that are gone.
//!
//! A pod's worker removes its surplus dead containers and sandboxes at once (`pod::decide`), and all of them when the pod is deleted.
//! What is left for here takes a view of the whole node.
//!
//! Upstream: `pkg/kubelet/images/image_gc_manager.go`, `pkg/kubelet/kuberuntime/kuberuntime_gc.go`.

mod containers;
mod images;
mod logs;
mod policy;

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Mutex;
use tokio::time::Instant;

use crate::agent::tasks::Tasks;
use crate::dispatch::Pods;
use crate::pod::spec;
use crate::shared::Shared;

const PERIOD: Duration = Duration::from_secs(60);
/// A lasting failure is reported this often: Events about a node are rationed.
const REPORT_PERIOD: Duration = Duration::from_secs(3600);

/// Collects the garbage of this node. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Collector {
    shared: Arc<Shared>,
    pods: Arc<Pods>,
    /// Held while images are collected.
    images: Arc<Mutex<policy::Usage>>,
}

/// Starts the periodic collection.
pub(crate) fn start(tasks: &Tasks, shared: Arc<Shared>, pods: Arc<Pods>) -> Collector {
    let collector = Collector {
        shared,
        pods,
        images: Arc::default(),
    };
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

    /// For a node that is short of disk: removes the containers, sandboxes and logs of finished pods.
    pub(crate) async fn delete_unused_containers(&self) {
        if let Err(status) = self.remove_finished_pods().await {
            self.warn("ContainerGCFailed", &crate::cri::describe(&status));
        }
    }

    /// For a node that is short of disk: removes all images that are unused and old enough.
    pub(crate) async fn delete_unused_images(&self) {
        if let Err(error) = self.free_images(None).await {
            self.warn(error.reason(), &error);
        }
    }

    fn warn(&self, reason: &'static str, error: &dyn std::fmt::Display) {
        tracing::warn!(%error, "garbage collection failed");
        let name = &self.shared.config.node_name;
        let message = error.to_string();
        self.shared.recorder.node(name, true, reason, message);
    }
}
