//! Detects that an upstream resolver sends queries back to this server, and breaks that loop. It does no I/O.
//!
//! Many copies of one question are only a suspicion, since pods may ask at the same time. The proof is a probe for a random name that comes
//! back. A resolver that loops is still used, because it may loop for only one zone, but it gets one copy of a question at a time.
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
    /// The number of unanswered queries for each question, which is in lower case.
    in_flight: HashMap<Vec<u8>, usize>,
    /// The question of the last probe.
    probe: Vec<u8>,
    has_probe_returned: bool,
    is_looping: bool,
}

/// Counts a query as unanswered until it is dropped.
pub(super) struct InFlight<'a> {
    detector: &'a LoopDetector,
    question: Vec<u8>,
    pub(super) is_suspicious: bool,
}

impl LoopDetector {
    /// Counts a query for the resolver. Returns `None` if it must not be sent, because it would go round a known loop again.
    pub(super) fn admit(&self, query: &[u8]) -> Option<InFlight<'_>> {
        let question = question(query).unwrap_or_default().to_ascii_lowercase();
        let state = &mut *self.0.lock();
        let copies = state.in_flight.entry(question.clone()).or_default();
        if state.is_looping && *copies > 0 {
            return None;
        }
        *copies += 1;
        Some(InFlight { detector: self, question, is_suspicious: *copies >= SUSPICIOUS_COPIES })
    }

    /// Returns a probe for a random name below that of the query `suspect`, so that resolvers forward both alike.
    pub(super) fn begin_probe(&self, suspect: &[u8]) -> Option<Vec<u8>> {
        let label = format!("loop-{:x}", RandomState::new().hash_one(suspect));
        let name = Message::from_vec(suspect).ok()?.queries.first()?.name().prepend_label(label.as_str()).ok()?;
        let mut probe = Message::query();
        probe.metadata.recursion_desired = true;
        probe.add_query(Query::query(name, RecordType::HINFO));
        let probe = probe.to_vec().ok()?;
        let mut state = self.0.lock();
        state.probe = question(&probe)?.to_vec();
        state.has_probe_returned = false;
        Some(probe)
    }

    /// Returns whether a query that this server has received is its own probe, and records the loop if it is.
    pub(super) fn catch_probe(&self, query: &[u8]) -> bool {
        let mut state = self.0.lock();
        let is_probe = question(query).is_some_and(|asked| asked.eq_ignore_ascii_case(&state.probe));
        state.has_probe_returned |= is_probe;
        state.is_looping |= is_probe;
        is_probe
    }

    /// Returns whether the last probe has come back. If it has not, there is no loop any more.
    pub(super) fn end_probe(&self) -> bool {
        let mut state = self.0.lock();
        state.is_looping = state.has_probe_returned;
        state.probe.clear();
        state.is_looping
    }
}

impl Drop for InFlight<'_> {
    fn drop(&mut self) {
        let mut state = self.detector.0.lock();
        if let Some((question, copies @ 2..)) = state.in_flight.remove_entry(&self.question) {
            state.in_flight.insert(question, copies - 1);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const QUERY: &[u8] = b"\0\x07\x01\0\0\x01\0\0\0\0\0\0\x01a\0\0\x01\0\x01";

    #[test]
    fn copies_of_a_question_are_rejected_only_while_probes_come_back() {
        let detector = LoopDetector::default();
        for (comes_back, expected) in [(false, 20), (true, 1), (false, 20)] {
            let probe = detector.begin_probe(QUERY).unwrap();
            assert_eq!(detector.catch_probe(if comes_back { probe.as_slice() } else { QUERY }), comes_back);
            assert_eq!(detector.end_probe(), comes_back);
            let admitted = Vec::from_iter((0..20).filter_map(|_| detector.admit(QUERY)));
            assert_eq!(admitted.len(), expected);
        }
        assert!(detector.0.lock().in_flight.is_empty());
    }
}
