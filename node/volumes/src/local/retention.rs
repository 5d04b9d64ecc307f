//! Decides which of the deleted volumes that the node still keeps are removed: by age, by number, and to free their space. It does no I/O.
//! Lists of volumes are ordered by their time of deletion.

use std::time::{Duration, Instant};

use jiff::Timestamp;

use super::kept::KeptVolume;

/// The maximum number of kept volumes. Each takes about 80 bytes in an annotation of the Node.
const MAX_KEPT: usize = 200;
/// The extra time for which a deleted volume's data is kept if its retention time ended while the agent was down, or because the clock
/// jumped. In those cases its claim may already have been restored, or the clock may be wrong.
const GRACE: Duration = Duration::from_secs(1800);
/// The amount by which the wall clock may advance more than the monotonic clock between two readings. Beyond that, the wall clock counts as
/// having jumped.
const MAX_DRIFT: Duration = Duration::from_secs(60);

/// Returns the retained volume that must be removed to make room for another one, or an empty list if the limit has not been reached. It is
/// the oldest volume of the namespace that has the most retained volumes.
pub(super) fn over_limit(all: Vec<KeptVolume>) -> Vec<KeptVolume> {
    if all.len() < MAX_KEPT {
        return Vec::new();
    }
    let neighbours = |volume: &KeptVolume| {
        let same = |other: &&KeptVolume| namespace(other) == namespace(volume);
        all.iter().filter(same).count()
    };
    let position = (0..all.len()).rev().max_by_key(|at| neighbours(&all[*at]));
    Vec::from_iter(position.and_then(|at| all.into_iter().nth(at)))
}

fn namespace(volume: &KeptVolume) -> &str {
    namespace_of(&volume.claim)
}

fn namespace_of(claim: &str) -> &str {
    claim.split('/').next().unwrap_or_default()
}

/// Splits `all`, the deleted volumes whose data is kept, into those that must not be removed to make room for a new volume of `claim`, and
/// the others.
///
/// A controller recreates a deleted claim at once, and the new, empty volume must not displace the data that an undo needs. All kept
/// volumes of the claim's namespace are protected, because two recreated claims could otherwise each remove the other's old volume.
pub(super) fn spared_by(claim: &str, all: Vec<KeptVolume>) -> (Vec<KeptVolume>, Vec<KeptVolume>) {
    let is_successor = !claim.is_empty() && all.iter().any(|volume| volume.claim == claim);
    all.into_iter().partition(|volume| is_successor && namespace(volume) == namespace_of(claim))
}

/// Chooses which of the retained volumes in `all` to remove in order to free the amount `needed`, as measured by `size`, and returns them.
/// The oldest volumes are chosen first. An old volume is kept, however, if a newer and larger one must be removed anyway and frees enough
/// without it.
pub(super) fn to_free(mut all: Vec<KeptVolume>, needed: u64, size: fn(&KeptVolume) -> u64) -> Vec<KeptVolume> {
    let mut surplus = all.iter().map(size).sum::<u64>().saturating_sub(needed);
    all.reverse();
    all.retain(|volume| match surplus.checked_sub(size(volume)) {
        Some(rest) => {
            surplus = rest;
            false
        }
        None => true,
    });
    all
}

/// Whether `pattern` names the volume's claim: `NAMESPACE/NAME`, `NAMESPACE/*` or `*`.
pub(super) fn matches(pattern: &str, volume: &KeptVolume) -> bool {
    pattern == "*" || pattern == volume.claim || pattern.strip_suffix("/*") == Some(namespace(volume))
}

/// Decides whether the retention time of a deleted volume has ended, allowing for restarts of the agent and jumps of the clock.
#[derive(Clone, Copy)]
pub(super) struct Expiry {
    /// The wall clock and the monotonic clock at the agent's start, or after the last jump of the clock.
    steady_since: (Timestamp, Instant),
    now: (Timestamp, Instant),
}

impl Expiry {
    pub(super) fn new(wall: Timestamp, monotonic: Instant) -> Expiry {
        Expiry { steady_since: (wall, monotonic), now: (wall, monotonic) }
    }

    pub(super) fn advance(&mut self, wall: Timestamp, monotonic: Instant) {
        let gained = Duration::try_from(wall.duration_since(self.now.0)).unwrap_or_default();
        if gained > monotonic - self.now.1 + MAX_DRIFT {
            self.steady_since = (wall, monotonic);
        }
        self.now = (wall, monotonic);
    }

    pub(super) fn has_passed(&self, until: Timestamp) -> bool {
        let (wall, monotonic) = self.steady_since;
        until <= self.now.0 && (until > wall || self.now.1 - monotonic >= GRACE)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn volume(claim: &str, bytes: u64) -> KeptVolume {
        KeptVolume { claim: claim.into(), bytes, ..KeptVolume::default() }
    }

    #[test]
    fn freeing_space_removes_the_oldest_retained_volumes_and_no_more_of_them_than_needed() {
        let check = |needed: u64, expect: &[u64]| {
            let all = [0, 2, 3, 50, 4].map(|bytes| volume("", bytes)).into();
            let freed = to_free(all, needed, |volume| volume.bytes);
            let freed: Vec<_> = freed.iter().map(|volume| volume.bytes).collect();
            assert_eq!(freed, expect, "{needed}");
        };
        check(0, &[]);
        check(1, &[2]);
        check(4, &[3, 2]);
        check(6, &[50]);
        check(99, &[4, 50, 3, 2]);
    }

    #[test]
    fn recreating_a_claim_never_evicts_the_retained_deleted_volumes_of_its_namespace() {
        let all = ["shop/db", "shop/logs", "ci/db"].map(|claim| volume(claim, 1));
        for (claim, spared) in [("shop/db", 2), ("ci/db", 1), ("shop/new", 0), ("", 0)] {
            assert_eq!(spared_by(claim, all.to_vec()).0.len(), spared, "{claim}");
        }
    }

    #[test]
    fn at_the_limit_of_retained_volumes_the_oldest_one_of_the_namespace_with_the_most_is_removed() {
        let mut all = vec![volume("shop/db", 1), volume("ci/first", 1)];
        all.resize(MAX_KEPT - 1, volume("ci/later", 1));
        assert_eq!(over_limit(all.clone()), []);
        all.push(volume("shop/cache", 1));
        assert_eq!(over_limit(all), [volume("ci/first", 1)]);
    }

    #[test]
    fn restart_or_clock_jump_does_not_at_once_expire_the_retained_data_of_deleted_volumes() {
        let (start, wall) = (Instant::now(), |s| Timestamp::from_second(s).unwrap());
        let mut expiry = Expiry::new(wall(100), start);
        let mut check = |clock: i64, elapsed: u64, expect: [bool; 3]| {
            expiry.advance(wall(clock), start + Duration::from_secs(elapsed));
            let passed = [50, 105, 9000].map(|until| expiry.has_passed(wall(until)));
            assert_eq!(passed, expect, "{clock}");
        };
        check(110, 10, [false, true, false]);
        check(2100, 2000, [true, true, false]);
        check(99_000, 2010, [false, false, false]);
        check(101_000, 4010, [true, true, true]);
    }
}
