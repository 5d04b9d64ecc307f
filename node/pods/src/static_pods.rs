//! Static pods: those that the node runs from files in a folder, with or without a master, and shows in the API as mirror pods.
//!
//! Upstream: `pkg/kubelet/config/file.go`, `pkg/kubelet/pod/mirror_client.go`.

mod manifests;
mod mirror;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use health::Check;
use k8s_openapi::api::core::v1::Pod;
use node_core::config::AgentConfig;
use node_core::config::fixed::STATIC_POD_FOLDER;
use node_core::dir_watch::DirWatch;
use node_core::spec;
use node_core::tasks::Tasks;
use rustix::fs::inotify::WatchFlags;
use tokio::sync::Mutex;

use crate::dispatch::Pods;
use manifests::Manifests;

/// The interval of the periodic scan of the manifests, for changes that inotify does not report, such as to the target of a link. It equals
/// the kubelet's `fileCheckFrequency`.
const CHECK_PERIOD: Duration = Duration::from_secs(20);
/// The delay between a change of the manifests and their scan. Editors save in several steps, and some first move the file away.
const SETTLE_TIME: Duration = Duration::from_millis(500);

struct StaticPods {
    pods: Arc<Pods>,
    /// The folder of manifests, or a single manifest file. `None` if static pods are turned off.
    path: Option<PathBuf>,
    manifests: Mutex<Manifests>,
    check: Check,
}

/// Starts the pods of the manifests, and the tasks that watch the folder and maintain the mirror pods. `saved` are the static pods of an
/// earlier run; those that no longer have a manifest are terminated.
pub async fn start(tasks: &Tasks, config: &AgentConfig, client: &kube::Client, pods: &Arc<Pods>, saved: Vec<Pod>) {
    let path = config.kubelet.static_pod_path.clone().unwrap_or_else(|| {
        let folder = config.data_dir.join(STATIC_POD_FOLDER);
        // Whoever wants to put a file there learns why it is missing.
        let _ = std::fs::create_dir_all(&folder);
        folder
    });
    let manifests = Manifests::new(config.read_static_pod, &config.node_name, &saved, config.features);
    let fix = "correct or remove the manifest";
    let source = Arc::new(StaticPods {
        pods: pods.clone(),
        path: Some(path).filter(|path| !path.as_os_str().is_empty()),
        manifests: Mutex::new(manifests),
        check: config.health.check("static-pods", fix),
    });
    source.sync(saved).await;
    if source.path.is_some() {
        tasks.keep_running("static-pod-watch", source, StaticPods::run);
    }
    let state = (client.clone(), config.health.clone(), pods.clone());
    tasks.keep_running("mirror-pods-task", state, |(client, health, pods)| mirror::run(client, health, pods));
}

impl StaticPods {
    async fn run(self: Arc<Self>) {
        let events = WatchFlags::CLOSE_WRITE
            | WatchFlags::CREATE
            | WatchFlags::DELETE
            | WatchFlags::MOVE
            | WatchFlags::DELETE_SELF
            | WatchFlags::MOVE_SELF;
        let mut workers = self.pods.static_workers();
        let mut watch = None;
        loop {
            if watch.is_none() {
                let path = self.path.as_deref();
                watch = path.and_then(|path| DirWatch::new(path, events).ok());
            }
            self.sync(Vec::new()).await;
            let changed = async {
                match &watch {
                    Some(watch) => drop(watch.changes().await),
                    None => std::future::pending().await,
                }
                tokio::time::sleep(SETTLE_TIME).await;
            };
            tokio::select! {
                // The folder itself may be another one now.
                () = changed => watch = None,
                _ = workers.changed() => {}
                () = tokio::time::sleep(CHECK_PERIOD) => {}
            }
        }
    }

    async fn sync(&self, saved: Vec<Pod>) {
        let (wanted, mut problems) = match &self.path {
            Some(path) => self.manifests.lock().await.scan(path),
            None => Default::default(),
        };
        for pod in saved {
            if wanted.iter().all(|w| spec::uid(w) != spec::uid(&pod)) {
                self.pods.clean_up(pod);
            }
        }
        for (pod, rejection) in self.pods.set_static(&wanted).await {
            let name = spec::full_name(&pod);
            problems.push(format!("pod {name} was rejected: {}", rejection.message));
        }
        self.check.record_causes(&problems);
    }
}
