//! Keeps clients without permissions from rotating the default audit log away. Their refused requests get a tenth of the bytes that all
//! other entries take, so they cannot displace those entries by themselves. Clients without credentials have an allowance of their own, so
//! they cannot hide the refused requests of an account either.

use parking_lot::Mutex;

/// The most bytes that can be saved up, and those that a new process has.
const MAX_BYTES: usize = 1 << 20;

/// The kind of client whose request was refused.
#[derive(Clone, Copy, Debug)]
pub(super) enum Refused {
    Anonymous,
    Authenticated,
}

/// The bytes that entries about refused requests may still take, for each kind of client.
#[derive(Debug)]
pub(super) struct Allowance(Mutex<[State; 2]>);

#[derive(Clone, Copy, Debug)]
struct State {
    bytes: usize,
    is_used_up: bool,
}

impl Default for Allowance {
    fn default() -> Self {
        Self(Mutex::new([State { bytes: MAX_BYTES, is_used_up: false }; 2]))
    }
}

impl Allowance {
    /// Returns whether an entry of this size is written.
    pub(super) fn admits(&self, bytes: usize, refused: Option<Refused>) -> bool {
        let mut states = self.0.lock();
        let Some(clients) = refused else {
            for state in &mut *states {
                state.bytes = MAX_BYTES.min(state.bytes + bytes / 10);
                state.is_used_up &= state.bytes < MAX_BYTES;
            }
            return true;
        };
        let state = &mut states[clients as usize];
        let left = state.bytes.checked_sub(bytes);
        state.bytes = left.unwrap_or(state.bytes);
        if left.is_none() && !std::mem::replace(&mut state.is_used_up, true) {
            tracing::warn!(?clients, "many requests were refused; the audit log leaves out further ones");
        }
        left.is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refused_requests_of_each_kind_of_client_take_only_a_share_of_the_log() {
        let allowance = Allowance::default();
        let flood = |clients| (0..10_000).filter(|_| allowance.admits(1024, Some(clients))).count();
        let floods = || [Refused::Anonymous, Refused::Anonymous, Refused::Authenticated].map(flood);
        assert_eq!(floods(), [1024, 0, 1024]);
        assert!(allowance.admits(102_400, None));
        assert_eq!(floods(), [10, 0, 10]);
    }
}
