//! The kubelet settings that have a fixed value in the agent and cannot be configured. `/configz` shows them.

use std::time::Duration;

use k8s_openapi::jiff::SignedDuration;

/// How often the node status is computed, as the kubelet's `nodeStatusUpdateFrequency`.
pub const STATUS_UPDATE_PERIOD: Duration = Duration::from_secs(10);
/// The interval at which an unchanged node status is still written, as the kubelet's `nodeStatusReportFrequency`.
pub const REPORT_PERIOD: SignedDuration = SignedDuration::from_mins(5);
/// How long the node's Lease is valid after a renewal, in seconds. The kubelet has the same value.
pub const LEASE_DURATION_SECONDS: i32 = 40;
/// The default folder of static pod manifests, below the agent's directory, as in k3s.
pub const STATIC_POD_FOLDER: &str = "pod-manifests";
