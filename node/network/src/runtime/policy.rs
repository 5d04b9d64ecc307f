//! Starts the enforcement of NetworkPolicies, or removes its rules where it is turned off.

use std::sync::Arc;

use futures::{StreamExt, stream};
use tokio_util::task::TaskTracker;

use super::{KERNEL_FIX, Shared, TASK_FIX, TaskResult, supervise};
use crate::policy::{self, Enforcer, Event};
use crate::routes::aliases;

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
    let enforcer = Arc::new(Enforcer::new(config.into(), &config.agent_dir, gate.clone()));
    let (saved, stop) = (enforcer.clone(), shared.stop.clone());
    tasks.spawn(async move { saved.keep_saved(&stop).await });
    let (check, stop) = (shared.check(TASK, TASK_FIX), shared.stop.clone());
    let shared = shared.clone();
    let task = move || enforce(shared.clone(), enforcer.clone());
    let supervised = check.supervise(stop.clone(), task);
    tasks.spawn(stop.run_until_cancelled_owned(supervised));
}

async fn enforce(shared: Arc<Shared>, enforcer: Arc<Enforcer>) -> TaskResult {
    let mut nodes = shared.nodes.subscribe();
    let known = nodes.borrow_and_update().clone().or_else(|| shared.saved_nodes.load());
    let changes = stream::unfold(nodes, |mut nodes| async {
        nodes.changed().await.ok()?;
        let now = aliases(nodes.borrow_and_update().as_ref()?);
        Some((now, nodes))
    });
    let nodes = stream::iter(known.as_ref().map(aliases)).chain(changes).map(Event::Nodes);
    let events = stream::select(nodes, policy::watch(shared.network.client.clone())).boxed();
    let check = shared.check("network-policy", KERNEL_FIX);
    enforcer.run(events, &check, &*shared.network.agent).await;
    Ok(())
}
