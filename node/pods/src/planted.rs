//! Bugs of earlier releases, which the simulation switches on to prove that it detects them. Only test builds contain them.

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Fault {
    /// A deletion cancels `RunPodSandbox`.
    CancelledSandbox,
    /// A volume that cannot be refreshed counts as not mounted.
    RefreshBlocksStarts,
    /// The exit code decides whether a container is restarted after a failed probe.
    ForgottenKill,
    /// `$(VAR)` in an exec probe stays as it is.
    UnexpandedProbe,
    /// After a restart of the agent all probes run at the same moment.
    ProbesInLockstep,
    /// A pod starts while a deleted one with its name or claim still runs.
    IgnoredPredecessor,
    /// A deletion runs the preStop hook a second time for a container that is already being killed.
    RepeatedPreStop,
    /// A pod counts as stopped while the runtime still lists its sandbox as ready.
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
