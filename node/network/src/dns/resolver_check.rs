//! The health check `resolvers`, which fails while none of the host's resolvers responds. A machine whose resolvers never have, as at a site
//! without a connection, has lost nothing.

use std::collections::BTreeSet;
use std::net::IpAddr;

use cluster_settings::joined;
use health::Check;
use serde::{Deserialize, Serialize};

use crate::checkpoint::Checkpoint;

/// What a DNS process knows about one of the host's resolvers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct ResolverState {
    pub(super) address: IpAddr,
    pub(super) is_down: bool,
    pub(super) has_responded: bool,
}

pub(super) struct ResolverCheck {
    /// The configured resolvers that have ever responded on this machine.
    known: BTreeSet<IpAddr>,
    saved: Checkpoint,
}

impl ResolverCheck {
    pub(super) fn load(saved: Checkpoint) -> ResolverCheck {
        ResolverCheck { known: saved.load().unwrap_or_default(), saved }
    }

    /// Updates `check` from the `states` of all DNS processes. A process notices an outage only once it has a query to forward.
    pub(super) fn update(&mut self, states: &[ResolverState], check: &Check) {
        let responding = states.iter().filter(|one| one.has_responded || self.known.contains(&one.address));
        let known = BTreeSet::from_iter(responding.map(|one| one.address));
        // A machine may list no resolver while its network starts.
        if !states.is_empty() && known != self.known {
            self.known = known;
            if let Err(error) = self.saved.save(&self.known) {
                tracing::warn!(%error, "failed to save which resolvers have responded");
            }
        }
        let is_down = |one: &ResolverState| states.iter().any(|other| other.address == one.address && other.is_down);
        if states.is_empty() || self.known.is_empty() || !states.iter().all(is_down) {
            return check.pass();
        }
        let all = joined(BTreeSet::from_iter(states.iter().map(|one| one.address)));
        check.fail_with_fix(
            format_args!("no resolver of this machine responds ({all}), so pods resolve no names outside the cluster"),
            "restore the resolver or the way to it, or name another one in the host's resolv.conf or in --resolv-conf",
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn silent_resolvers_fail_the_check_only_if_one_of_them_has_ever_responded() {
        let (directory, check) = (tempfile::tempdir().unwrap(), health::Health::default().check("resolvers", ""));
        let state =
            |last, is_down, has_responded| ResolverState { address: [192, 0, 2, last].into(), is_down, has_responded };
        for (states, passes) in [
            (vec![state(1, true, false)], true),
            (vec![state(1, false, true), state(2, true, false)], true),
            (vec![], true),
            (vec![state(1, true, false), state(2, true, false)], false),
            (vec![state(1, true, false), state(2, false, false)], true),
            (vec![state(3, true, false)], true),
        ] {
            // The agent restarts before each.
            ResolverCheck::load(Checkpoint::new(directory.path(), "resolvers.json")).update(&states, &check);
            assert_eq!(check.passes(), passes, "{states:?}");
        }
    }
}
