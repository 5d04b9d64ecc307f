//! Detects that an upstream resolver sends queries back to this server, and breaks that loop. It does no I/O.
//!
//! Many copies of one question are only a suspicion, since pods may ask at the same time. The proof is a probe for a random name that comes
//! back. A resolver that loops is still used, because it may loop for only one zone. Only a question whose own probe has come back is
//! cut off.
//!
//! Upstream: CoreDNS's `plugin/loop`, which probes only at its start, and exits.

use std::collections::HashMap;
use std::hash::{BuildHasher, RandomState};

use hickory_proto::op::{Message, Query};
use hickory_proto::rr::RecordType;
use parking_lot::Mutex;

use super::wire::question;

/// The number of unanswered copies of one question at which a resolver is probed.
const SUSPICIOUS_COPIES: usize = 8;

/// The loop detection for one resolver.
#[derive(Debug, Default)]
pub(super) struct LoopDetector(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    /// The questions with unanswered queries. All questions are in lower case.
    in_flight: HashMap<Vec<u8>, Copies>,
    /// The unanswered probes by their question, each with the question that it stands for, and whether it has come back.
    probes: HashMap<Vec<u8>, (Vec<u8>, bool)>,
}

/// The unanswered queries with one question.
#[derive(Debug, Default)]
struct Copies {
    count: usize,
    is_probed: bool,
    is_looping: bool,
}

/// Counts a query as unanswered until it is dropped.
pub(super) struct InFlight<'a> {
    detector: &'a LoopDetector,
    question: Vec<u8>,
    /// Whether the question has many copies, and no probe yet.
    pub(super) is_suspicious: bool,
}

fn key(query: &[u8]) -> Vec<u8> {
    question(query).unwrap_or_default().to_ascii_lowercase()
}

impl LoopDetector {
    /// Counts a query for the resolver. Returns `None` if it must not be sent, because it would go round a known loop again.
    pub(super) fn admit(&self, query: &[u8]) -> Option<InFlight<'_>> {
        let (question, mut state) = (key(query), self.0.lock());
        let copies = state.in_flight.entry(question.clone()).or_default();
        if copies.is_looping {
            return None;
        }
        copies.count += 1;
        let is_suspicious = copies.count >= SUSPICIOUS_COPIES && !copies.is_probed;
        Some(InFlight { detector: self, question, is_suspicious })
    }

    /// Returns a probe for a random name below that of the query `suspect`, so that resolvers forward both alike.
    pub(super) fn begin_probe(&self, suspect: &[u8]) -> Option<Vec<u8>> {
        let label = format!("loop-{:x}", RandomState::new().hash_one(suspect));
        let name = Message::from_vec(suspect).ok()?.queries.first()?.name().prepend_label(label.as_str()).ok()?;
        let mut probe = Message::query();
        probe.metadata.recursion_desired = true;
        probe.add_query(Query::query(name, RecordType::HINFO));
        let (probe, suspect) = (probe.to_vec().ok()?, key(suspect));
        let mut state = self.0.lock();
        state.in_flight.entry(suspect.clone()).and_modify(|copies| copies.is_probed = true);
        state.probes.insert(key(&probe), (suspect, false));
        Some(probe)
    }

    /// Returns whether a query that this server has received is its own probe, and records the loop if it is.
    pub(super) fn catch_probe(&self, query: &[u8]) -> bool {
        let State { in_flight, probes } = &mut *self.0.lock();
        let Some((suspect, has_returned)) = probes.get_mut(&key(query)) else {
            return false;
        };
        *has_returned = true;
        in_flight.entry(suspect.clone()).and_modify(|copies| copies.is_looping = true);
        true
    }

    /// Returns whether the probe has come back.
    pub(super) fn end_probe(&self, probe: &[u8]) -> bool {
        self.0.lock().probes.remove(&key(probe)).is_some_and(|(_, has_returned)| has_returned)
    }
}

impl Drop for InFlight<'_> {
    fn drop(&mut self) {
        let mut state = self.detector.0.lock();
        if let Some((question, copies @ Copies { count: 2.., .. })) = state.in_flight.remove_entry(&self.question) {
            state.in_flight.insert(question, Copies { count: copies.count - 1, ..copies });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const QUERY: &[u8] = b"\0\x07\x01\0\0\x01\0\0\0\0\0\0\x01a\0\0\x01\0\x01";
    const OTHER: &[u8] = b"\0\x07\x01\0\0\x01\0\0\0\0\0\0\x01b\0\0\x01\0\x01";

    #[test]
    fn copies_of_a_question_are_rejected_only_if_its_own_probe_has_come_back() {
        let detector = LoopDetector::default();
        let admitted = |query| Vec::from_iter((0..20).filter_map(|_| detector.admit(query))).len();
        for (comes_back, expected) in [(false, 20), (true, 0), (false, 20)] {
            let _first = detector.admit(QUERY).unwrap();
            let probe = detector.begin_probe(QUERY).unwrap();
            assert_eq!(detector.catch_probe(if comes_back { probe.as_slice() } else { QUERY }), comes_back);
            assert_eq!(detector.end_probe(&probe), comes_back);
            assert_eq!((admitted(QUERY), admitted(OTHER)), (expected, 20));
        }
        assert!(detector.0.lock().in_flight.is_empty());
    }
}
