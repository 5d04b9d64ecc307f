//! Saves the node's pods and the objects that they use in files, and starts the pods from those files as long as no master has listed them.
//!
//! With `--offline-start` the files are in the data directory. Otherwise they are on the tmpfs `/run`, where they survive a restart of the
//! agent but not a reboot. The files are read only before a master has listed the pods, and written only afterwards.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use health::Check;
use k8s_openapi::api::core::v1::Pod;
use nix::sys::statfs::{TMPFS_MAGIC, statfs};
use node_core::config::AgentConfig;
use node_core::pod_set::PodSet;
use node_core::{api, spec};
use node_offline::{Directory, DirectoryError, Snapshot, pod_of_token};
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use super::keys::{NODE_LABELS, PODS};
use super::{Offline, PERIOD, keys};

/// How often the checkpoint files are compared with the offline store even if nothing has changed. Failed reads and writes are retried at
/// this interval too.
const RESYNC_PERIOD: Duration = Duration::from_secs(15);
/// The maximum number of bytes that the offline checkpoint may store in `/run`. It is limited because the container runtime needs space
/// there too.
const MAX_VOLATILE_BYTES: usize = 16 << 20;
const DURABLE_FOLDER: &str = "offline";
const FIX: &str = "check --offline-key-file, and the free space in the data directory";

/// Whether the agent with this directory has run with `--offline-start`.
pub fn has_stored_pods(agent_dir: &Path) -> bool {
    agent_dir.join(DURABLE_FOLDER).exists()
}

fn durable_path(config: &AgentConfig) -> PathBuf {
    config.data_dir.join(DURABLE_FOLDER)
}

fn volatile_path(config: &AgentConfig) -> PathBuf {
    node_runtime::containerd::volatile_dir(&config.data_dir).join("xebec-offline")
}

/// Removes the files for offline operation that the agent saved when it ran with other flags, and that it does not keep up to date with the
/// current flags.
pub(super) fn remove_unused(config: &AgentConfig) {
    let is_durable = config.offline_key_file.is_some();
    let durable = (!is_durable).then(|| durable_path(config));
    let volatile = (is_durable || config.self_fence).then(|| volatile_path(config));
    for path in durable.into_iter().chain(volatile).filter(|path| path.exists()) {
        if let Err(error) = std::fs::remove_dir_all(&path) {
            tracing::warn!(%error, path = %path.display(), "failed to remove the objects that were stored for an outage");
        }
    }
}

/// Keeps saving the node's pods and the API objects that they use to files, from which the pods can start without a master. When `stop` is
/// cancelled, it saves them one last time.
pub(super) async fn run(node: Offline, stop: CancellationToken) {
    let mut checkpoint = Checkpoint::new(node.clone());
    let work = async {
        tokio::select! {
            biased;
            () = node.pods.synced() => {}
            () = checkpoint.start_pods() => node.pods.synced().await,
        }
        loop {
            checkpoint.save().await;
            sleep(PERIOD).await;
        }
    };
    tokio::select! {
        () = stop.cancelled() => {}
        () = work => {}
        () = fetch_missing(&node) => {}
    }
    if node.pods.is_synced() {
        checkpoint.save().await;
    }
}

struct Checkpoint {
    node: Offline,
    /// The directory in which the objects for offline operation are saved. Without `--offline-start`, it is under `/run`, so that Secrets
    /// stay in memory. It is `None` if that flag is not set and `/run` is not a tmpfs, because Secrets must then not be written to disk.
    directory: Option<Arc<Mutex<Directory>>>,
    /// The health check that reports errors in reading or writing the checkpoint's files. It exists only with `--offline-start`.
    check: Option<Check>,
    /// The pods that are currently saved in the checkpoint's files, by UID.
    pods: BTreeMap<String, Arc<Pod>>,
    /// The generation of the offline store when the checkpoint was last saved, and the time of that save.
    saved: Option<(u64, Instant)>,
}

impl Checkpoint {
    fn new(node: Offline) -> Checkpoint {
        let (config, volatile) = (&node.config, volatile_path(&node.config));
        let is_tmpfs = statfs("/run").is_ok_and(|found| found.filesystem_type() == TMPFS_MAGIC);
        let directory = match &config.offline_key_file {
            Some(key_file) => Some(Directory::new(durable_path(config), key_file.clone())),
            None => is_tmpfs.then(|| Directory::new(volatile.clone(), volatile.join("key"))),
        };
        let check = || config.health.check("offline-start", FIX);
        Checkpoint {
            directory: directory.map(|directory| Arc::new(Mutex::new(directory))),
            check: config.offline_key_file.is_some().then(check),
            pods: BTreeMap::new(),
            saved: None,
            node,
        }
    }

    fn is_durable(&self) -> bool {
        self.node.config.offline_key_file.is_some()
    }

    /// Runs `call` with the checkpoint's directory on a thread that may block. Returns its result, or `None` if it fails or there is no
    /// directory. An error is recorded in the checkpoint's health check if there is one, and is otherwise logged.
    async fn on_files<T: Send + 'static>(
        &self,
        call: impl FnOnce(&mut Directory) -> Result<T, DirectoryError> + Send + 'static,
    ) -> Option<T> {
        let directory = self.directory.clone()?;
        let outcome = tokio::task::spawn_blocking(move || call(&mut directory.lock()));
        let outcome = outcome.await.ok()?.map_err(|error| health::describe(&error));
        match (&self.check, &outcome) {
            (Some(check), _) => check.record(&outcome),
            (None, Err(error)) => tracing::debug!(error, "failed to use the objects in /run"),
            (None, Ok(_)) => {}
        }
        outcome.ok()
    }

    /// Starts the stored pods once the node is offline. It first waits until the checkpoint can be loaded, since its key may be on a file
    /// system that is mounted late.
    async fn start_pods(&self) {
        let objects = loop {
            match self.on_files(Directory::load).await {
                Some(objects) => break objects,
                None => sleep(PERIOD).await,
            }
        };
        let pods = objects.iter().filter(|(key, _)| key.starts_with(PODS));
        let pods = pods.filter_map(|(_, text)| serde_json::from_slice(text).ok());
        let pods: Vec<Pod> = pods.collect();
        self.node.store.add_all(objects);
        self.node.goes_offline().await;
        let labels = self.node.store.get(NODE_LABELS).unwrap_or_default();
        self.node.node.send_modify(|node| {
            let known = &mut Arc::make_mut(node).metadata.labels;
            *known = known.take().or_else(|| serde_json::from_value(labels).ok());
        });
        self.node.pods.start_stored(pods, self.is_durable()).await;
    }

    async fn save(&mut self) {
        let (store, before) = (&self.node.store, std::mem::take(&mut self.pods));
        for pod in self.node.pods.bound() {
            let uid = spec::uid(&pod).to_owned();
            if !before.get(&uid).is_some_and(|old| Arc::ptr_eq(old, &pod)) {
                store.put(&format!("{PODS}{uid}"), json!(*pod));
            }
            self.pods.insert(uid, pod);
        }
        store.put(NODE_LABELS, json!(self.node.node.borrow().metadata.labels));
        let generation = store.generation();
        let is_saved = |(saved, at): (u64, Instant)| saved == generation && at.elapsed() < RESYNC_PERIOD;
        if self.saved.is_some_and(is_saved) && before.len() == self.pods.len() {
            return;
        }
        let mut objects = self.needed_objects();
        let bytes: usize = objects.values().map(|text| text.len()).sum();
        if !self.is_durable() && bytes > MAX_VOLATILE_BYTES {
            objects.clear();
        }
        self.on_files(move |files| files.save(&objects)).await;
        self.saved = Some((generation, Instant::now()));
    }

    /// Removes the objects that no pod needs from the node's local object store, and returns a snapshot of the remaining objects.
    fn needed_objects(&self) -> Snapshot {
        let (store, pods) = (&self.node.store, &self.node.pods);
        let needed = self.pods.values().flat_map(|pod| keys::needed_by(pod, store));
        let needed: BTreeSet<String> = needed.collect();
        store.retain(|key| match (key.strip_prefix(PODS), pod_of_token(key)) {
            (Some(uid), _) => self.pods.contains_key(uid),
            // Its pod may have come just now, and a token cannot be fetched later.
            (_, Some(uid)) => pods.has_worker(uid),
            _ => key == NODE_LABELS || needed.contains(key),
        })
    }
}

/// Periodically fetches the objects that this node's pods need and that the offline store lacks because no pod worker has requested them.
/// An example is a PersistentVolume that an earlier run of the agent mounted. Never returns.
async fn fetch_missing(node: &Offline) {
    node.pods.synced().await;
    let store = &node.store;
    // The workers' own lists come first.
    sleep(PERIOD).await;
    loop {
        for pod in node.pods.bound() {
            for key in keys::needed_by(&pod, store) {
                if !store.contains(&key)
                    && !node.is_offline()
                    && let Some(object) = fetch(&node.masters, &key).await
                {
                    store.add(&key, object);
                }
            }
        }
        sleep(RESYNC_PERIOD).await;
    }
}

async fn fetch(masters: &kube::Client, path: &str) -> Option<Value> {
    let request = http::Request::get(path).body(Vec::new()).ok()?;
    match masters.request(request).await {
        Ok(object) => Some(object),
        Err(error) => api::is_not_found(&error).then_some(Value::Null),
    }
}
