//! The metrics for the start and end time of the last graceful node shutdown. Both times are kept in a file, because they are scraped after
//! the next boot.
//!
//! Upstream: `pkg/kubelet/nodeshutdown/storage.go`.

use std::path::Path;
use std::time::UNIX_EPOCH;

use component_metrics::Component::Kubelet;
use component_metrics::GaugeVec;

/// The file that stores the start and end time of the last graceful shutdown, as a JSON array.
const FILE: &str = "graceful-shutdown.json";

static START: GaugeVec<0> =
    Kubelet.gauge("kubelet_graceful_shutdown_start_time_seconds", "Start of the last graceful shutdown since 1970", []);
static END: GaugeVec<0> = Kubelet.gauge(
    "kubelet_graceful_shutdown_end_time_seconds",
    "End of the last graceful shutdown since 1970; 0 if it did not end",
    [],
);

pub(super) fn load(data_dir: &Path) {
    let saved = std::fs::read(data_dir.join(FILE)).unwrap_or_default();
    show(serde_json::from_slice(&saved).unwrap_or_default());
}

pub(super) fn started(data_dir: &Path) {
    save(data_dir, [now(), 0.0]);
}

pub(super) fn ended(data_dir: &Path) {
    save(data_dir, [START.with([]).get(), now()]);
}

fn now() -> f64 {
    UNIX_EPOCH.elapsed().unwrap_or_default().as_secs() as f64
}

fn show([start, end]: [f64; 2]) {
    START.with([]).set(start);
    END.with([]).set(end);
}

/// Saves the start and end time of a node shutdown to a file. The file is not synced, since that would use up time that the pods need to
/// stop. A partly written file is read as if there had been no shutdown.
fn save(data_dir: &Path, times: [f64; 2]) {
    show(times);
    if let Err(error) = std::fs::write(data_dir.join(FILE), format!("{times:?}")) {
        tracing::warn!(%error, "failed to save the times of the graceful shutdown");
    }
}
