//! Selects the entries to drop when the change journal is too large. It does no I/O.
//!
//! The namespaces that use the most space lose their oldest entries first, so a busy namespace evicts only its own history. Once no
//! namespace uses more than an eighth of the limit, the oldest entries of all namespaces are dropped. Otherwise the old entries of
//! thousands of small namespaces could fill the journal and leave no room to record a new deletion.

use std::collections::BinaryHeap;

const PROTECTED_FRACTION: u64 = 8;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Weighed {
    pub id: u64,
    pub bytes: u64,
}

/// Returns the sorted IDs of the journal entries that must be dropped so that the journal's total size is at most `limit` bytes.
/// `namespaces` holds one list of entries for each namespace.
pub(crate) fn excess(mut namespaces: Vec<Vec<Weighed>>, limit: u64) -> Vec<u64> {
    let mut largest = BinaryHeap::new();
    for (at, entries) in namespaces.iter_mut().enumerate() {
        entries.sort_unstable_by(|one, other| other.cmp(one));
        largest.push((entries.iter().map(|entry| entry.bytes).sum::<u64>(), at));
    }
    let mut total: u64 = largest.iter().map(|(bytes, _)| bytes).sum();
    let mut dropped = Vec::new();
    while total > limit
        && let Some((bytes, at)) = largest.pop()
        && bytes > limit / PROTECTED_FRACTION
        && let Some(oldest) = namespaces[at].pop()
    {
        largest.push((bytes - oldest.bytes, at));
        total -= oldest.bytes;
        dropped.push(oldest.id);
    }
    let mut rest = namespaces.concat();
    rest.sort_unstable_by(|one, other| other.cmp(one));
    while total > limit
        && let Some(oldest) = rest.pop()
    {
        total -= oldest.bytes;
        dropped.push(oldest.id);
    }
    dropped.sort_unstable();
    dropped
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn journal_stays_within_its_limit_by_dropping_old_entries_of_the_busiest_namespace(
            quiet in vec((1..30_usize, 1..50_u64), 0..60), busy in vec(1..200_u64, 0..200), limit in 0..6000_u64,
        ) {
            let mut namespaces = vec![Vec::new(); 30];
            for (id, (at, bytes)) in (0..).zip(quiet.iter().copied().chain(busy.into_iter().map(|bytes| (0, bytes)))) {
                namespaces[at].push(Weighed { id, bytes });
            }
            let dropped = excess(namespaces.clone(), limit);
            let is_kept = |entry: &Weighed| !dropped.contains(&entry.id);
            let kept: u64 = namespaces.concat().into_iter().filter(is_kept).map(|entry| entry.bytes).sum();
            prop_assert!(kept <= limit && (dropped.is_empty() || kept + 200 > limit));
            prop_assert!(namespaces.iter().all(|entries| entries.iter().map(is_kept).is_sorted()), "the oldest go first");
            if quiet.iter().map(|(_, bytes)| bytes).sum::<u64>() <= limit / 2 {
                prop_assert!(namespaces[1..].concat().iter().all(is_kept));
            }
        }
    }
}
