//! Kills the pods that self-fencing should have stopped by now, because the cluster replaces them whether they have stopped or not.
//!
//! A pod's worker stops it gracefully, but may be waiting for the runtime, or may not exist, as on a master that started without a quorum.
//! This module must therefore depend only on the pods' checkpoints and their cgroups.

use std::path::{Path, PathBuf};
use std::time::Duration;

use k8s_openapi::api::core::v1::Pod;
use node_core::self_fence::{Contact, MIN_FENCE_DELAY, is_overdue};
use node_core::spec;
use node_resources::cgroups::{Cgroup, Cgroups, Driver};
use node_resources::stats::group::Group;

use crate::pod::checkpoint;

const PERIOD: Duration = Duration::from_secs(5);

/// Keeps killing the pods of the agent in `agent_dir` that outlast self-fencing and their grace period. Never returns.
pub async fn kill_overdue_pods(agent_dir: PathBuf) {
    let contact = Contact::of_process();
    loop {
        tokio::time::sleep(PERIOD).await;
        if contact.silence() < MIN_FENCE_DELAY {
            continue;
        }
        for pod in checkpoints(&agent_dir) {
            if is_overdue(&pod, contact.silence()) {
                kill(&pod);
            }
        }
    }
}

fn checkpoints(agent_dir: &Path) -> Vec<Pod> {
    let directories = std::fs::read_dir(agent_dir.join("kubelet/pods")).into_iter().flatten().flatten();
    directories.filter_map(|directory| checkpoint::read(&directory.path())).collect()
}

fn kill(pod: &Pod) {
    // A pod's cgroup is found under either driver.
    let cgroups = Cgroups::detect(Driver::Cgroupfs);
    let group = Group::new(&cgroups, cgroups.path(&Cgroup::of(pod)));
    if group.threads().is_some_and(|(threads, _)| threads > 0) {
        tracing::warn!(pod = spec::format_pod(pod), "killing a pod that self-fencing has not stopped in time");
    }
    group.kill();
}
