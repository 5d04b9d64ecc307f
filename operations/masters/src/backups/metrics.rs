//! The metrics of scheduled snapshots. A master without a schedule has none.

use component_metrics::Kind::Gauge;
use component_metrics::{Collector, Component, CounterVec};
use control_plane::Schedule;
use jiff::Timestamp;
use tokio::sync::watch;

use super::Report;

pub static UPLOADS: CounterVec<1> =
    Component::Store.counter("xebec_snapshot_uploads_total", "Attempts to bring the bucket up to date", ["result"]);

/// Exports the snapshot report as metrics, as long as the returned collector lives.
#[rustfmt::skip]
pub fn show(report: watch::Receiver<Report>, schedule: Schedule) -> Collector {
    let started = Timestamp::now();
    Component::Store.collect(move |page| {
        let Report { last_good, error, .. } = report.borrow().clone();
        let seconds = |at: Option<Timestamp>| at.map(|at| at.as_second() as f64);
        let due = schedule.after(last_good.unwrap_or(started));
        for (name, help, value) in [
            ("xebec_snapshot_last_success_timestamp_seconds", "When the last good snapshot was taken", seconds(last_good)),
            ("xebec_snapshot_due_timestamp_seconds", "When the snapshot after the last good one is or was due", seconds(due)),
            ("xebec_snapshot_failing", "Whether the last attempt failed", Some(error.is_some().into())),
        ] {
            if let Some(value) = value {
                page.single(name, Gauge, help, &[], value);
            }
        }
    })
}
