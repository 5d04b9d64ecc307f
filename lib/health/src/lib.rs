//! Health checks: whether the parts of a process work, and if not, why and what to do.
//!
//! A part reports to a [`Check`], is polled by [`Check::probe`], or runs under [`Check::supervise`]. `/readyz`, `/healthz`, `xebec status`
//! and a Node's conditions only read what was reported, so a part that hangs cannot hang them.
//!
//! Upstream: `staging/src/k8s.io/apiserver/pkg/server/healthz`.

mod backoff;
mod check;
mod clock;
mod failure_streak;
mod invariant;
mod last_failure;
mod probe;
mod problem;
mod supervise;
mod tick;
mod wording;

pub use backoff::Backoff;
pub use check::{Check, Health};
pub use clock::ClockSteps;
pub use failure_streak::FailureStreak;
pub use invariant::invariant;
pub use last_failure::LastFailure;
pub use problem::{FIRST_PROBE, NODE_CONDITION, Problem};
pub use tick::tick;
pub use wording::{describe, describe_chain, on_one_line, without_debug_text};
