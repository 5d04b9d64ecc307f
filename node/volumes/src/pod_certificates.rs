//! The `podCertificate` sources of projected volumes. Each source has a task that gets and renews its certificate.
//!
//! The API server admits such a source only while its feature gates are on, so the node needs no gate of its own.
//!
//! Upstream: `pkg/kubelet/podcertificate`.

mod credential;
mod key;
mod renewal;
mod request;

use std::collections::{BTreeMap, HashMap};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use component_metrics::{Collector, Component, Kind, Page};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Node, Pod};
use node_core::events::Recorder;
use node_core::spec;
use node_offline::{Store, certificate_key};
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tokio_util::task::AbortOnDropHandle;

use crate::atomic::{self, File, Files};
use crate::error::OperationError;
use crate::tmpfs;
pub(crate) use credential::Credential;
use renewal::{Renewal, State};

use request::Requests;

/// How long the setup of a volume waits for the first certificate before it reports a failure.
const FIRST_CERTIFICATE_WAIT: Duration = Duration::from_secs(5);

/// A handle to the task that renews the certificate of one `podCertificate` source. Dropping it ends the task.
struct Source {
    signer: String,
    state: watch::Receiver<State>,
    /// Wakes the task that maintains this pod certificate, so that it compares the certificate's times with the clock again. The clock may
    /// have jumped.
    check_clock: Arc<Notify>,
    _task: AbortOnDropHandle<()>,
}

/// The renewal tasks of one pod's `podCertificate` projections, keyed by the name of the projected volume and the projection's index in
/// that volume's `sources`.
type PodSources = HashMap<(String, usize), Source>;

/// The certificates of this node's pods.
pub(crate) struct PodCertificates {
    requests: Arc<Requests>,
    recorder: Recorder,
    /// The offline store, in which the node keeps objects so that it can start without a master. It is `None` if the node keeps no objects.
    offline: Option<Store>,
    pods: Arc<Mutex<HashMap<String, PodSources>>>,
    _metrics: Collector,
}

/// Writes the metric `kubelet_podcertificate_states`: the number of `podCertificate` volume sources, by signer and state.
fn write_metrics(pods: &HashMap<String, PodSources>, page: &mut Page) {
    const NAME: &str = "kubelet_podcertificate_states";
    let (now, mut counts) = (Timestamp::now(), BTreeMap::<_, f64>::new());
    for source in pods.values().flat_map(HashMap::values) {
        let state = source.state.borrow().label(now);
        *counts.entry((source.signer.as_str(), state)).or_default() += 1.0;
    }
    if !counts.is_empty() {
        page.family(NAME, Kind::Gauge, "The podCertificate sources of this node's pods");
    }
    for ((signer, state), count) in counts {
        page.series(NAME, &[("signer_name", signer), ("state", state)], count, None);
    }
}

impl PodCertificates {
    pub(crate) fn new(
        client: kube::Client,
        offline: Option<Store>,
        recorder: Recorder,
        node: watch::Receiver<Arc<Node>>,
    ) -> Self {
        let pods = Arc::new(Mutex::new(HashMap::new()));
        let counted = pods.clone();
        Self {
            requests: Arc::new(Requests::new(client, node)),
            recorder,
            offline,
            pods,
            _metrics: Component::Kubelet.collect(move |page| write_metrics(&counted.lock(), page)),
        }
    }

    /// Starts a renewal task for each `podCertificate` source of the pod's projected volumes that has none yet. `changed` is notified
    /// whenever a source has a new result.
    pub(crate) fn track(&self, pod: &Pod, pod_dir: &Path, changed: &Arc<Notify>) {
        for volume in spec::volumes(pod) {
            let sources = volume.projected.iter().flat_map(|projected| projected.sources.iter().flatten());
            for (index, source) in sources.enumerate() {
                let Some(source) = &source.pod_certificate else {
                    continue;
                };
                let mut pods = self.pods.lock();
                let tracked = pods.entry(spec::uid(pod).to_owned()).or_default();
                tracked.entry((volume.name.clone(), index)).or_insert_with(|| {
                    let saved = self.load(pod, pod_dir, &volume.name, index);
                    let (sender, state) = watch::channel(saved.map_or(State::Waiting(None), State::Issued));
                    let check_clock = Arc::new(Notify::new());
                    let renewal = Renewal {
                        requests: self.requests.clone(),
                        recorder: self.recorder.clone(),
                        pod: pod.clone(),
                        source: source.clone(),
                        state: sender,
                        changed: changed.clone(),
                        check_clock: check_clock.clone(),
                    };
                    Source {
                        signer: source.signer_name.clone(),
                        state,
                        check_clock,
                        _task: AbortOnDropHandle::new(tokio::spawn(renewal.run())),
                    }
                });
            }
        }
    }

    pub(crate) fn forget(&self, pod_uid: &str) {
        self.pods.lock().remove(pod_uid);
    }

    /// Returns the current key and certificate for the `podCertificate` source at `index` in the pod's projected volume `volume`.
    pub(crate) async fn get(&self, pod: &Pod, volume: &str, index: usize) -> Result<Arc<Credential>, OperationError> {
        let subscribe = || {
            let pods = self.pods.lock();
            let source = pods.get(spec::uid(pod))?.get(&(volume.to_owned(), index))?;
            source.check_clock.notify_one();
            Some(source.state.clone())
        };
        let mut state = subscribe().ok_or(OperationError::PodTerminated)?;
        let has_result = async { state.wait_for(|state| !matches!(state, State::Waiting(_))).await.is_ok() };
        let _ = tokio::time::timeout(FIRST_CERTIFICATE_WAIT, has_result).await;
        let result = state.borrow().clone();
        match result {
            State::Issued(credential) => {
                if let Some(store) = &self.offline {
                    store.put(&certificate_key(spec::uid(pod), volume, index), serde_json::json!(*credential));
                }
                Ok(credential)
            }
            State::Waiting(None) => Err(OperationError::CertificateNotIssued),
            State::Waiting(Some(error)) | State::Refused(error) => Err(OperationError::Certificate(error)),
        }
    }

    /// Loads a pod certificate and its key that the agent saved before it was restarted. After a reboot, they can come only from the node's
    /// offline store, which keeps objects for starting without a master.
    fn load(&self, pod: &Pod, pod_dir: &Path, volume: &str, index: usize) -> Option<Arc<Credential>> {
        let in_memory = || {
            let text = std::fs::read(saved_in(pod_dir, volume).join(index.to_string())).ok()?;
            serde_json::from_slice::<Credential>(&text).ok()
        };
        let offline = || {
            let stored = self.offline.as_ref()?.get(&certificate_key(spec::uid(pod), volume, index))?;
            serde_json::from_value(stored).ok()
        };
        in_memory().or_else(offline).map(Arc::new)
    }
}

fn saved_in(pod_dir: &Path, volume: &str) -> PathBuf {
    pod_dir.join("pod-certificates").join(volume)
}

/// Saves the credentials of a projected volume's pod certificate sources on a tmpfs that no container sees. Each credential is given with
/// the index of its source in the volume.
///
/// A restarted agent could not recover them from the volume's own files, which lack the time of renewal and may lack the key or the
/// certificate.
pub(crate) fn save(
    pod_dir: &Path,
    volume: &str,
    credentials: &[(usize, Arc<Credential>)],
) -> Result<(), OperationError> {
    if credentials.is_empty() {
        return Ok(());
    }
    let file = |(index, credential): &(usize, Arc<Credential>)| {
        let data = serde_json::json!(**credential).to_string().into_bytes();
        (index.to_string(), File { data, mode: 0o600, uid: None })
    };
    let files: Files = credentials.iter().map(file).collect();
    let directory = saved_in(pod_dir, volume);
    std::fs::create_dir_all(&directory)?;
    tmpfs::mount(&directory, None, None)?;
    Ok(atomic::write(&directory, &files, None)?)
}
