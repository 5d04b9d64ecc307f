//! A short-lived cache of upstream DNS responses. It is needed because pods repeat their queries, and upstream resolvers apply rate limits.
//!
//! This module must not depend on which resolver is queried.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use hickory_proto::op::{Message, ResponseCode};
use hickory_proto::rr::{RData, Record};
use parking_lot::Mutex;

use super::response::Transport;

/// The longest time for which a DNS response is cached, the same as in Kubernetes' usual configuration of CoreDNS.
pub(super) const MAX_TTL_SECONDS: u32 = 30;
/// The maximum number of responses in the DNS cache.
const MAX_ENTRIES: usize = 10_000;
/// The size of the largest DNS response that is cached, in bytes.
const MAX_RESPONSE_BYTES: usize = 4096;

/// The cache key: a query without its id, and its transport, since a response over TCP may be too long for UDP.
type Key = (Vec<u8>, Transport);

struct Entry {
    response: Message,
    since: Instant,
    until: Instant,
}

/// A cache of upstream DNS responses, keyed by query.
#[derive(Default)]
pub(super) struct Cache(Mutex<HashMap<Key, Entry>>);

impl std::fmt::Debug for Cache {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} answers", self.0.lock().len())
    }
}

fn key(query: &[u8], transport: Transport) -> Option<Key> {
    Some((query.get(2..)?.to_vec(), transport))
}

impl Cache {
    /// Returns the cached response to a query, with the TTLs of its records reduced by its age.
    pub(super) fn find(&self, query: &[u8], transport: Transport, now: Instant) -> Option<Vec<u8>> {
        let id = u16::from_be_bytes(*query.first_chunk()?);
        let entries = self.0.lock();
        let found = entries.get(&key(query, transport)?)?;
        if found.until <= now {
            return None;
        }
        let age = u32::try_from(now.duration_since(found.since).as_secs()).ok()?;
        let mut response = found.response.clone();
        drop(entries);
        response.metadata.id = id;
        for record in records(&mut response) {
            record.ttl = record.ttl.saturating_sub(age);
        }
        response.to_vec().ok()
    }

    /// Caches a response for the TTL of its records.
    pub(super) fn insert(&self, query: &[u8], transport: Transport, response: &[u8], now: Instant) {
        if response.len() > MAX_RESPONSE_BYTES {
            return;
        }
        let (Some(key), Ok(mut response)) = (key(query, transport), Message::from_vec(response)) else {
            return;
        };
        let Some(lifetime) = lifetime(&mut response) else {
            return;
        };
        let mut entries = self.0.lock();
        if entries.len() >= MAX_ENTRIES {
            entries.retain(|_, entries| now < entries.until);
            if entries.len() >= MAX_ENTRIES {
                entries.clear();
            }
        }
        let until = now + lifetime;
        entries.insert(key, Entry { response, since: now, until });
    }
}

fn records(response: &mut Message) -> impl Iterator<Item = &mut Record> {
    let sections = [&mut response.answers, &mut response.authorities, &mut response.additionals];
    sections.into_iter().flatten()
}

/// Returns how long a DNS response may be cached, or `None` if it must not be. A negative response is cached for as long as its SOA record
/// specifies. The result is at most `MAX_TTL_SECONDS`.
fn lifetime(response: &mut Message) -> Option<Duration> {
    let code = response.metadata.response_code;
    if response.metadata.truncation || !matches!(code, ResponseCode::NoError | ResponseCode::NXDomain) {
        return None;
    }
    let lives = records(response).map(|record| match &record.data {
        RData::SOA(zone) => record.ttl.min(zone.minimum),
        _ => record.ttl,
    });
    let seconds = lives.min().filter(|seconds| *seconds > 0)?;
    Some(Duration::from_secs(seconds.min(MAX_TTL_SECONDS).into()))
}

#[cfg(test)]
mod tests {
    use hickory_proto::op::Query;
    use hickory_proto::rr::rdata::{A, SOA};
    use hickory_proto::rr::{Name, RecordType};

    use super::*;

    fn name() -> Name {
        Name::from_ascii("example.org.").expect("a name")
    }

    fn query(id: u16) -> Vec<u8> {
        let mut message = Message::query();
        message.metadata.id = id;
        message.add_query(Query::query(name(), RecordType::A));
        message.to_vec().expect("bytes")
    }

    fn response(seconds: u32, change: impl FnOnce(&mut Message)) -> Vec<u8> {
        let query = Message::from_vec(&query(1)).expect("a message");
        let mut message = Message::response(1, query.metadata.op_code);
        message.add_queries(query.queries);
        message.add_answer(Record::from_rdata(name(), seconds, RData::A(A::new(192, 0, 2, 1))));
        change(&mut message);
        message.to_vec().expect("bytes")
    }

    /// Caches `response`, and returns the remaining TTL of its record when it is looked up `seconds` later.
    fn after(response: &[u8], seconds: u64) -> Option<u32> {
        let (cache, now) = (Cache::default(), Instant::now());
        cache.insert(&query(1), Transport::Udp, response, now);
        let later = now + Duration::from_secs(seconds);
        let found = cache.find(&query(7), Transport::Udp, later)?;
        assert!(cache.find(&query(7), Transport::Tcp, later).is_none());
        let found = Message::from_vec(&found).expect("a message");
        assert_eq!(found.metadata.id, 7);
        found.answers.first().map(|record| record.ttl)
    }

    #[test]
    fn cached_dns_responses_expire_with_the_ttl_of_their_records() {
        assert_eq!(after(&response(20, |_| {}), 5), Some(15));
        assert_eq!(after(&response(20, |_| {}), 20), None);
        assert_eq!(after(&response(300, |_| {}), 29), Some(271));
        assert_eq!(after(&response(300, |_| {}), 30), None);
        assert_eq!(after(&response(0, |_| {}), 0), None);
        let cut = response(20, |message| message.metadata.truncation = true);
        assert_eq!(after(&cut, 1), None);
        let broken = response(20, |m| m.metadata.response_code = ResponseCode::ServFail);
        assert_eq!(after(&broken, 1), None);
        let zone = |m: &mut Message| {
            let soa = SOA::new(name(), name(), 1, 1, 1, 1, 3);
            m.add_authority(Record::from_rdata(name(), 60, RData::SOA(soa)));
        };
        assert_eq!(after(&response(20, zone), 2), Some(18));
        assert_eq!(after(&response(20, zone), 3), None);
    }
}
