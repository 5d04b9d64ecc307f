//! The outcome of the last call of another server, for health checks that observe requests instead of sending their own.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// The time and the cause with which the last call has failed, if it has.
#[derive(Debug, Default)]
pub struct LastFailure(Mutex<Option<(Instant, String)>>);

impl LastFailure {
    /// How long a failure is reported if no further call shows whether it lasts.
    pub const REPORTED_FOR: Duration = Duration::from_secs(60);

    pub fn set(&self, cause: String) {
        *self.0.lock() = Some((Instant::now(), cause));
    }

    pub fn clear(&self) {
        *self.0.lock() = None;
    }

    pub fn recent_cause(&self) -> Option<String> {
        let (at, cause) = self.0.lock().clone()?;
        (at.elapsed() < Self::REPORTED_FOR).then_some(cause)
    }
}
