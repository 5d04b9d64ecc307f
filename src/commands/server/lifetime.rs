//! The tasks of a master that end together, before its store is closed.

use machine::process;
use masters::CrashLoopBackoff;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::{Opened, ResolvedConfig, keep_certificates, own_node};
use crate::cli::ServerArgs;

/// The tasks that must end before the store is closed, even if the master's start failed halfway. Otherwise a thread that still held the
/// store could drop it while the process exits.
pub(super) struct Lifetime {
    pub shutdown: CancellationToken,
    pub tasks: TaskTracker,
    pub early_agent: Option<own_node::EarlyAgent>,
    pub backoff: CrashLoopBackoff,
}

impl Lifetime {
    /// Starts the master's tasks that do not need a quorum.
    pub(super) fn begin(args: &ServerArgs, resolved: &ResolvedConfig, opened: &Opened) -> Lifetime {
        let mut lifetime = Lifetime {
            shutdown: CancellationToken::new(),
            tasks: TaskTracker::new(),
            early_agent: None,
            backoff: CrashLoopBackoff::load(&args.data_dir.join("server"), &resolved.health),
        };
        keep_certificates(opened.pki.clone(), resolved.health.clone(), &lifetime);
        let ca_expiry = masters::monitor_ca_expiry(args.data_dir.join("server"), resolved.health.clone());
        lifetime.tasks.spawn(lifetime.shutdown.clone().run_until_cancelled_owned(ca_expiry));
        lifetime.early_agent = own_node::start_before_quorum(args, resolved, opened, &lifetime);
        lifetime
    }

    /// Stops the node's pods if the agent was started early, before the store had a quorum, and the machine is shutting down. Otherwise it
    /// does nothing.
    pub(super) async fn stop_early_pods(&self) {
        if let Some(agent) = &self.early_agent {
            process::stop_pods_at_shutdown(&agent.shutdown).await;
        }
    }

    pub(super) async fn end(&self) {
        self.shutdown.cancel();
        self.tasks.close();
        self.tasks.wait().await;
    }
}
