//! Decides what the process `xebec-fence` does with the kernel's watchdog.

/// What `xebec-fence` knows at one moment.
#[derive(Debug, Clone, Copy)]
pub struct Facts {
    /// Whether a pod is left to fence. While the agent runs, that is what it says, because it may be about to start one.
    pub has_pods: bool,
    /// Whether a pod that is overdue still has a process.
    pub has_overdue_pod: bool,
    pub agent_has_ended: bool,
    pub binary_is_replaced: bool,
    /// Whether it has received SIGTERM, as at a shutdown.
    pub is_terminated: bool,
}

/// What to do with the kernel's watchdog.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Feeding {
    /// Open it if necessary, and postpone the reset.
    Feed,
    /// Do not touch it, since even opening it would postpone the reset.
    Starve,
    /// Make sure that it is stopped.
    Close,
}

impl Feeding {
    pub fn decide(facts: Facts) -> Feeding {
        // The next agent may be of version 0.6, which kills this process and feeds nothing.
        let may_be_rollback = facts.agent_has_ended && facts.binary_is_replaced;
        if facts.has_overdue_pod {
            Feeding::Starve
        } else if !facts.has_pods || facts.is_terminated || may_be_rollback {
            Feeding::Close
        } else {
            Feeding::Feed
        }
    }
}
