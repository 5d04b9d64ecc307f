//! Forwards queries to upstream resolvers, and caches their responses briefly.
//!
//! It must not know the cluster's own names.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use super::cache::{Cache, MAX_TTL_SECONDS};
use super::metrics::{Metric, SERVER, code_label};
use super::resolv_conf::ResolvConf;
use super::resolver::Resolver;
use super::response::Transport;
use super::wire::{is_truncated, limit_ttls};

/// How many times each upstream resolver is tried for one DNS query.
const ATTEMPTS: usize = 2;
/// How long a DNS query may be retried with upstream resolvers. No further resolver is tried after that, since the client has given up.
const DEADLINE: Duration = Duration::from_secs(5);

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Options {
    pub(super) force_tcp: bool,
    /// Whether all DNS queries are forwarded to the first healthy upstream resolver. Otherwise they are distributed round-robin.
    pub(super) sequential: bool,
}

/// A set of upstream resolvers, with a cache of their responses.
#[derive(Debug)]
pub(super) struct Forwarder {
    resolvers: Vec<Arc<Resolver>>,
    /// Whether DNS queries are also forwarded to the resolvers in the host's `resolv.conf`, after the explicitly configured ones.
    with_host: bool,
    options: Options,
    turn: AtomicUsize,
    answers: Cache,
}

impl Forwarder {
    pub(super) fn new(resolvers: Vec<Arc<Resolver>>, with_host: bool, options: Options) -> Forwarder {
        Forwarder { resolvers, with_host, options, turn: AtomicUsize::new(0), answers: Cache::default() }
    }

    /// Creates a forwarder that uses the host's resolvers, in the order of its `resolv.conf`.
    pub(super) fn host() -> Forwarder {
        let options = Options { sequential: true, force_tcp: false };
        Forwarder::new(Vec::new(), true, options)
    }

    /// Returns the upstream DNS resolvers to try for one query, in order. If all are down, it returns one of them, which may have
    /// recovered.
    fn attempts(&self, host: &ResolvConf) -> Vec<Arc<Resolver>> {
        let mut all = self.resolvers.clone();
        if self.with_host {
            all.extend(host.resolvers());
        }
        let turn = self.turn.fetch_add(1, Ordering::Relaxed);
        let (down, mut up): (Vec<_>, Vec<_>) = all.into_iter().partition(|r| r.is_down());
        if up.is_empty() {
            Metric::AllResolversDown.count(&[]);
            let one = turn.checked_rem(down.len()).map(|index| down[index].clone());
            return one.into_iter().collect();
        }
        if !self.options.sequential {
            let first = turn % up.len();
            up.rotate_left(first);
        }
        up.iter().cycle().take(ATTEMPTS * up.len()).cloned().collect()
    }

    fn transport(&self, of_client: Transport) -> Transport {
        if self.options.force_tcp { Transport::Tcp } else { of_client }
    }

    /// Returns the cached response to a query, with the query's id.
    pub(super) fn cached(&self, query: &[u8], transport: Transport) -> Option<Vec<u8>> {
        let known = self.answers.find(query, self.transport(transport), Instant::now())?;
        let kind = if code_label(&known) == "NOERROR" { "success" } else { "denial" };
        Metric::CacheHits.count(&[SERVER, kind, "."]);
        Some(known)
    }

    /// Answers `query` from the cache, or else by asking the upstream resolvers one after the other. Returns `None` if none of them
    /// answers. The response has the query's ID. As in libc, SERVFAIL or REFUSED is final only if no other resolver does better.
    pub(super) async fn ask(&self, query: &[u8], transport: Transport, host: &ResolvConf) -> Option<Vec<u8>> {
        if let Some(known) = self.cached(query, transport) {
            return Some(known);
        }
        Metric::CacheMisses.count(&[SERVER, "."]);
        let (begun, transport) = (Instant::now(), self.transport(transport));
        let attempts = self.attempts(host);
        if attempts.iter().any(|resolver| resolver.loops.catch_probe(query)) {
            return None;
        }
        let (count, mut rejection) = (attempts.len() / ATTEMPTS, None::<Vec<u8>>);
        for (attempt, resolver) in attempts.into_iter().enumerate() {
            // Resolvers are asked again only if none has responded.
            if attempt >= count && rejection.is_some() {
                break;
            }
            let mut response = resolver.ask(query, transport).await;
            // The client may have turned to TCP because of our limit for UDP, which a resolver without TCP need not have.
            if response.is_none() && transport == Transport::Tcp && !self.options.force_tcp {
                let over_udp = resolver.ask(query, Transport::Udp).await;
                response = over_udp.filter(|response| !is_truncated(response));
            }
            if response.as_deref().is_some_and(|bytes| matches!(code_label(bytes), "SERVFAIL" | "REFUSED")) {
                rejection = rejection.or(response);
            } else if let Some(mut response) = response {
                // As with CoreDNS's `cache 30`, clients keep it no longer than the cache does.
                limit_ttls(&mut response, MAX_TTL_SECONDS);
                self.answers.insert(query, transport, &response, Instant::now());
                return Some(response);
            }
            if begun.elapsed() > DEADLINE {
                break;
            }
        }
        rejection
    }
}
