//! Starts the enforcement of NetworkPolicies, or removes its rules where it is turned off.

use std::sync::Arc;

use tokio_util::task::TaskTracker;

use super::{KERNEL_FIX, Shared, TASK_FIX, TaskResult, supervise};
use crate::policy::{self, Enforcer};

const TASK: &str = "network-policy-task";

pub(super) fn start(tasks: &TaskTracker, shared: &Arc<Shared>) {
    let (config, gate) = (&shared.network.config, &shared.network.policy_gate);
    if !config.network_policy {
        gate.open();
        let remove = |_| async {
            policy::remove_rules().await?;
            std::future::pending().await
        };
        return supervise(tasks, shared, TASK, remove);
    }
    let enforcer = Arc::new(Enforcer::new(
        config.into(),
        &config.agent_dir,
        gate.clone(),
    ));
    let (saved, stop) = (enforcer.clone(), shared.stop.clone());
    tasks.spawn(async move { saved.keep_saved(&stop).await });
    let (check, stop) = (shared.check(TASK, TASK_FIX), shared.stop.clone());
    let shared = shared.clone();
    let task = move || enforce(shared.clone(), enforcer.clone());
    let supervised = check.supervise(stop.clone(), task);
    tasks.spawn(stop.run_until_cancelled_owned(supervised));
}

async fn enforce(shared: Arc<Shared>, enforcer: Arc<Enforcer>) -> TaskResult {
    let events = policy::watch(shared.network.client.clone());
    let check = shared.check("network-policy", KERNEL_FIX);
    enforcer.run(events, &check).await;
    Ok(())
}
