//! The usage metrics of the volumes behind claims, under the kubelet's names, which dashboards and alerts for full disks read.
//!
//! Upstream: `pkg/kubelet/metrics/collectors/volume_stats.go`.

use std::collections::BTreeSet;
use std::sync::Arc;

use component_metrics::{Kind, Page};
use futures::future::join_all;
use k8s_openapi::api::core::v1;
use node_core::spec;
use node_volumes::{Amount, Usage};

use super::text::count;
use crate::server::Context;

/// A function that reads one metric from a volume's usage. It returns `None` if the driver does not report that metric.
type Sampler = fn(&Usage) -> Option<f64>;

const VOLUME_METRICS: [(&str, &str, Sampler); 7] = [
    ("capacity_bytes", "Size of the volume", |u| amount(u.bytes, |a| a.total)),
    ("available_bytes", "Free bytes of the volume", |u| amount(u.bytes, |a| a.available)),
    ("used_bytes", "Used bytes of the volume", |u| amount(u.bytes, |a| a.used)),
    ("inodes", "Most inodes of the volume", |u| amount(u.inodes, |a| a.total)),
    ("inodes_free", "Free inodes of the volume", |u| amount(u.inodes, |a| a.available)),
    ("inodes_used", "Used inodes of the volume", |u| amount(u.inodes, |a| a.used)),
    ("health_status_abnormal", "Whether the volume's driver says that something is wrong", |u| {
        u.condition_message.as_ref().map(|t| f64::from(u8::from(!t.is_empty())))
    }),
];

fn amount(amount: Option<Amount>, part: fn(Amount) -> i64) -> Option<f64> {
    amount.map(|amount| count(part(amount).max(0).unsigned_abs()))
}

/// Writes the volume metrics for all claims of these pods, each claim once.
pub(super) async fn write(text: &mut Page, context: &Context, pods: &[Arc<v1::Pod>]) {
    let volumes = &context.deps.volumes;
    let published = pods.iter().map(|pod| volumes.published(spec::uid(pod)));
    let mut seen = BTreeSet::new();
    let mut found = Vec::new();
    for (pod, volumes) in pods.iter().zip(join_all(published).await) {
        for volume in volumes {
            let Some(claim) = volume.claim else { continue };
            let key = (spec::namespace(pod).to_string(), claim);
            if seen.insert(key.clone()) {
                found.push((key, volume.usage));
            }
        }
    }
    for (name, help, sampler) in VOLUME_METRICS {
        let samples: Vec<_> = found.iter().filter_map(|(key, usage)| Some((key, sampler(usage)?))).collect();
        if samples.is_empty() {
            continue;
        }
        let name = format!("kubelet_volume_stats_{name}");
        text.family(&name, Kind::Gauge, help);
        for ((namespace, claim), value) in samples {
            let labels = [("namespace", &**namespace), ("persistentvolumeclaim", claim)];
            text.series(&name, &labels, value, None);
        }
    }
}
