//! Shuffle sharding: assigns each flow of requests a small subset of a priority level's queues, called its hand, so that two flows rarely
//! share all of their queues.
//!
//! Upstream: `staging/src/k8s.io/apiserver/pkg/util/shufflesharding`.

/// Chooses a flow's queues by shuffle sharding: derives `hand_size` distinct queue indexes below `queues` from the flow's `hash`, and
/// returns them sorted. The validation of priority levels ensures that such a choice needs at most 60 bits of the hash.
pub(crate) fn deal(mut hash: u64, queues: usize, hand_size: usize) -> Vec<usize> {
    let mut hand = Vec::new();
    for left in (1..=queues as u64).rev().take(hand_size) {
        // An index among those not dealt yet.
        let mut card = (hash % left) as usize;
        hash /= left;
        let mut at = 0;
        while hand.get(at).is_some_and(|dealt| *dealt <= card) {
            card += 1;
            at += 1;
        }
        hand.insert(at, card);
    }
    hand
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[test]
    fn shuffle_sharding_selects_every_combination_of_queues_equally_often() {
        let mut seen = BTreeMap::<_, usize>::new();
        for hash in 0..7 * 6 * 5 {
            *seen.entry(deal(hash, 7, 3)).or_default() += 1;
        }
        assert_eq!(seen.len(), 35);
        for (hand, count) in seen {
            assert!(hand[0] < hand[1] && hand[1] < hand[2] && hand[2] < 7);
            assert_eq!(count, 6);
        }
    }
}
