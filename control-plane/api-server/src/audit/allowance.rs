//! Keeps clients without credentials from rotating the default audit log away. Their refused requests get a tenth of the bytes that all
//! other entries take, so they cannot displace those entries by themselves.

use parking_lot::Mutex;

/// The most bytes that can be saved up, and those that a new process has.
const MAX_BYTES: usize = 1 << 20;

/// The bytes that entries about refused requests without credentials may still take.
#[derive(Debug)]
pub(super) struct Allowance(Mutex<State>);

#[derive(Debug)]
struct State {
    bytes: usize,
    is_used_up: bool,
}

impl Default for Allowance {
    fn default() -> Self {
        Self(Mutex::new(State { bytes: MAX_BYTES, is_used_up: false }))
    }
}

impl Allowance {
    /// Returns whether an entry of this size is written.
    pub(super) fn admits(&self, bytes: usize, is_refused_stranger: bool) -> bool {
        let mut state = self.0.lock();
        if !is_refused_stranger {
            state.bytes = MAX_BYTES.min(state.bytes + bytes / 10);
            state.is_used_up &= state.bytes < MAX_BYTES;
        } else if let Some(left) = state.bytes.checked_sub(bytes) {
            state.bytes = left;
        } else {
            if !std::mem::replace(&mut state.is_used_up, true) {
                tracing::warn!("many requests without credentials were refused; the audit log leaves out further ones");
            }
            return false;
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refused_requests_without_credentials_take_only_a_share_of_the_log() {
        let allowance = Allowance::default();
        let flood = || (0..10_000).filter(|_| allowance.admits(1024, true)).count();
        assert_eq!([flood(), flood()], [1024, 0]);
        assert!(allowance.admits(102_400, false));
        assert_eq!(flood(), 10);
    }
}
