//! Bugs of earlier releases, which the simulation switches on to prove that it detects them. Only test builds contain them.

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Fault {
    /// Plants the bug that deleting a pod cancels its `RunPodSandbox` call.
    CancelledSandbox,
    /// A bug injected for testing: a volume whose content cannot be refreshed is treated as not mounted.
    RefreshBlocksStarts,
    /// A bug injected for testing: the agent forgets that it has killed a container for a failed liveness probe. The container's exit code
    /// then decides whether it is restarted.
    ForgottenKill,
    /// Plants the bug that `$(VAR)` in an exec probe is not expanded.
    UnexpandedProbe,
    /// Plants the bug that all probes run at the same moment after a restart of the agent.
    ProbesInLockstep,
    /// Plants the bug that a deletion runs the preStop hook a second time for a container that is already being killed.
    RepeatedPreStop,
    /// A bug injected for testing: a pod counts as stopped although the runtime still lists its sandbox as ready.
    TrustedSandboxStop,
}

#[cfg(test)]
thread_local! {
    pub(crate) static PLANTED: std::cell::Cell<Option<Fault>> = const { std::cell::Cell::new(None) };
}

impl Fault {
    #[cfg(test)]
    pub(crate) fn is_planted(self) -> bool {
        PLANTED.get() == Some(self)
    }

    #[cfg(not(test))]
    pub(crate) fn is_planted(self) -> bool {
        false
    }
}
