//! Tracks the cost of a CEL evaluation and enforces its limits.
//!
//! Cost is counted as upstream counts it. In addition, this module counts evaluation steps, to limit the work that upstream's cost does not
//! cover. An example is the comparison of two lists that each contain the same inner list a thousand times.
//!
//! Upstream: `vendor/github.com/google/cel-go/interpreter/runtimecost.go`.

use features::KubernetesVersion;

use crate::error::{Error, ErrorKind};

/// The maximum number of steps in one evaluation. A step takes about 5 ns.
const MAX_STEPS: u64 = 20_000_000;

/// The number of evaluation steps that are charged for each value in a new list, mostly for the memory that the value takes.
const STEPS_PER_VALUE: usize = 8;

/// The maximum size of one string that an expression may build, in bytes.
const MAX_TEXT: usize = 10 << 20;

pub(crate) struct CostTracker {
    /// The Kubernetes version whose rules the evaluation follows. It is here because every function gets the tracker.
    pub(crate) version: KubernetesVersion,
    cost: u64,
    limit: u64,
    steps: u64,
}

impl CostTracker {
    pub(crate) fn new(limit: u64, version: KubernetesVersion) -> CostTracker {
        CostTracker { version, cost: 0, limit, steps: 0 }
    }

    /// Returns a tracker for converting a result to JSON, which has no cost limit and is the same in all versions.
    pub(crate) fn for_result() -> CostTracker {
        CostTracker::new(u64::MAX, KubernetesVersion::NEWEST)
    }

    pub(crate) fn steps(&self) -> u64 {
        self.steps.min(MAX_STEPS)
    }

    pub(crate) fn cost(&self) -> u64 {
        self.cost
    }

    #[inline]
    pub(crate) fn spend(&mut self, cost: u64) -> Result<(), Error> {
        self.cost = self.cost.saturating_add(cost);
        if self.cost > self.limit {
            return Err(exceeded());
        }
        Ok(())
    }

    #[inline]
    pub(crate) fn step(&mut self, steps: usize) -> Result<(), Error> {
        self.steps = self.steps.saturating_add(steps as u64);
        if self.steps > MAX_STEPS {
            return Err(exceeded());
        }
        Ok(())
    }

    /// Charges the cost of `count` values, before they are put into a new list.
    pub(crate) fn values(&mut self, count: usize) -> Result<(), Error> {
        self.step(count.saturating_mul(STEPS_PER_VALUE))
    }

    /// Fails if adding `cost` would exceed the cost limit of the CEL evaluation. It charges nothing, and is called before the work is done.
    pub(crate) fn afford(&self, cost: u64) -> Result<(), Error> {
        if self.cost.saturating_add(cost) > self.limit.min(MAX_STEPS) {
            return Err(exceeded());
        }
        Ok(())
    }

    /// Accounts for a string of `length` bytes before it is built. Fails if the string would be too long, or if building it would exceed
    /// the limit on evaluation steps.
    pub(crate) fn text(&mut self, length: usize) -> Result<(), Error> {
        if length > MAX_TEXT {
            return Err(exceeded());
        }
        self.step(length / 16)
    }
}

fn exceeded() -> Error {
    Error::new(ErrorKind::Cost, "operation cancelled: actual cost limit exceeded")
}
