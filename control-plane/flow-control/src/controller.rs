//! Turns FlowSchemas and PriorityLevelConfigurations into running levels, and classifies requests.
//!
//! Upstream: `staging/src/k8s.io/apiserver/pkg/util/flowcontrol/apf_controller.go`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Instant;

use api_machinery::{ObjectExt, Status};
use arc_swap::ArcSwap;
use http::{HeaderMap, HeaderName, HeaderValue};
use parking_lot::Mutex;
use serde::Deserialize;
use serde_json::Value;

use crate::borrowing::{self, Allocation};
use crate::level::{INTERNAL_QUEUING, Level};
use crate::queue_set::{Limits, Queuing};
use crate::request::{Details, Flow, Request};
use crate::schema::SchemaSpec;
use crate::streams::Streams;
use crate::{RequestDigest, Seats, StreamSeat, bootstrap, hash};

/// Writes of scheduler and controllers that run at once. The store commits in order, so every other write waits for as many.
const LOOPBACK_WRITES_PER_PROCESSOR: usize = 32;
const LOOPBACK_WRITES_LIMIT: usize = 128;
/// Requests of a level that wait for another process; one flow gets half.
const RELEASED_LIMIT: usize = 2000;
/// Seats of one request at most,
const REQUEST_SEATS_LIMIT: usize = 10;
/// and its part of a level that has queues.
const REQUEST_SEATS_FRACTION: f64 = 0.15;

static UID_HEADERS: [HeaderName; 2] = [
    HeaderName::from_static("x-kubernetes-pf-flowschema-uid"),
    HeaderName::from_static("x-kubernetes-pf-prioritylevel-uid"),
];

/// The size of a server.
#[derive(Clone, Copy, Debug)]
pub struct InflightLimits {
    /// `--max-requests-inflight`.
    pub read_only: u32,
    /// `--max-mutating-requests-inflight`.
    pub mutating: u32,
    /// With it the priority levels share the sum of both. Without it each is a limit of its own, and 0 is none.
    pub priority_and_fairness: bool,
}

impl Default for InflightLimits {
    fn default() -> Self {
        Self {
            read_only: 400,
            mutating: 200,
            priority_and_fairness: true,
        }
    }
}

/// Flow control of one API server.
#[derive(Debug)]
pub struct FlowControl {
    limits: InflightLimits,
    /// In the order of their precedence. One is `catch-all`.
    schemas: ArcSwap<Vec<Arc<Classification>>>,
    pub(crate) levels: Mutex<Levels>,
    loopback_writes: Arc<Level>,
    streams: Streams,
}

#[derive(Debug, Default)]
pub(crate) struct Levels {
    pub by_name: BTreeMap<String, ConfiguredLevel>,
    pub fair_fraction: f64,
}

#[derive(Debug)]
pub(crate) struct ConfiguredLevel {
    pub level: Arc<Level>,
    pub allocation: Allocation,
    /// Its object is deleted, and its last requests drain.
    pub is_quiescing: bool,
    queuing: Queuing,
    uid: Option<HeaderValue>,
}

/// A FlowSchema with its priority level.
#[derive(Debug)]
pub struct Classification {
    name: Arc<str>,
    spec: SchemaSpec,
    level: Arc<Level>,
    is_exempt: bool,
    seats_limit: usize,
    /// For [`UID_HEADERS`].
    uids: [Option<HeaderValue>; 2],
}

impl Classification {
    /// Names both in a response, by uid: not every client may know their names.
    pub fn set_headers(&self, headers: &mut HeaderMap) {
        for (name, uid) in UID_HEADERS.iter().zip(&self.uids) {
            if let Some(uid) = uid {
                headers.insert(name, uid.clone());
            }
        }
    }
}

impl FlowControl {
    /// With the mandatory objects alone, until [`Self::configure`].
    pub fn new(limits: InflightLimits) -> Self {
        let processors = std::thread::available_parallelism().map_or(1, usize::from);
        let flow = Self {
            limits,
            schemas: ArcSwap::default(),
            levels: Mutex::default(),
            loopback_writes: Level::new(Limits {
                seats: LOOPBACK_WRITES_LIMIT.min(processors * LOOPBACK_WRITES_PER_PROCESSOR),
                queuing: INTERNAL_QUEUING,
                ..Limits::default()
            }),
            streams: Streams::default(),
        };
        flow.configure(&[], &[]);
        flow
    }

    /// Follows the stored objects from now on. Requests that wait or run keep their places.
    pub fn configure(&self, levels: &[&Value], schemas: &[&Value]) {
        if self.limits.priority_and_fairness {
            return self.apply(levels, schemas);
        }
        let (levels, schemas) = bootstrap::max_in_flight(self.limits);
        self.apply(&Vec::from_iter(&levels), &Vec::from_iter(&schemas));
    }

    fn apply(&self, level_objects: &[&Value], schema_objects: &[&Value]) {
        let seats = f64::from(self.limits.read_only) + f64::from(self.limits.mutating);
        let mut levels = self.levels.lock();
        levels.configure(&with_mandatory(level_objects, &bootstrap::levels()), seats);
        let defaults = bootstrap::schemas();
        let objects = with_mandatory(schema_objects, &defaults).into_iter();
        let mut schemas: Vec<_> = objects
            .filter_map(|object| self.classification(&levels, object))
            .collect();
        schemas.sort_by_key(|schema| (schema.spec.matching_precedence, schema.name.clone()));
        for ConfiguredLevel { level, .. } in levels.by_name.values() {
            let own = schemas.iter().filter(|s| Arc::ptr_eq(&s.level, level));
            let stats = &mut level.lock().schemas;
            *stats = own
                .map(|s| (s.name.clone(), stats.remove(&s.name).unwrap_or_default()))
                .collect();
        }
        self.schemas.store(Arc::new(schemas));
    }

    /// None for a dangling FlowSchema.
    fn classification(&self, levels: &Levels, schema: &Value) -> Option<Arc<Classification>> {
        let spec = SchemaSpec::deserialize(&schema["spec"]).ok()?;
        let level = levels.by_name.get(&spec.priority_level_configuration.name);
        let level = level.filter(|level| !level.is_quiescing)?;
        let nominal = level.allocation.nominal;
        let seats_limit = match level.queuing.hand_size {
            _ if !self.limits.priority_and_fairness => 1,
            0 => REQUEST_SEATS_LIMIT,
            hand => (nominal * REQUEST_SEATS_FRACTION)
                .ceil()
                .min(nominal / hand as f64) as usize,
        };
        Some(Arc::new(Classification {
            name: schema.name().into(),
            spec,
            level: level.level.clone(),
            is_exempt: level.allocation.is_exempt,
            seats_limit: seats_limit.clamp(1, REQUEST_SEATS_LIMIT),
            uids: [uid(schema), level.uid.clone()],
        }))
    }

    /// Divides the seats by the demand since the last call; due every [`crate::BORROWING_PERIOD`].
    pub fn update_borrowing(&self) {
        let mut levels = self.levels.lock();
        for configured in levels.by_name.values_mut() {
            let demand = configured.level.lock().utilization.take_demand();
            configured.allocation.observe(demand);
        }
        levels.allocate();
    }

    /// The first FlowSchema that matches.
    pub fn classify(&self, request: &RequestDigest<'_>) -> Arc<Classification> {
        let schemas = self.schemas.load();
        let found = schemas.iter().find(|schema| schema.spec.matches(request));
        let found = found.or_else(|| schemas.iter().find(|s| &*s.name == bootstrap::CATCH_ALL));
        found.expect("catch-all is mandatory").clone()
    }

    /// Waits for `seats`, or for as many as the level gives one request.
    ///
    /// # Errors
    /// 429 where the level rejects, the flow's queues are full, or a quarter of the time until the deadline has passed.
    pub async fn enter(
        &self,
        schema: &Classification,
        digest: &RequestDigest<'_>,
        seats: usize,
        deadline: Option<Instant>,
    ) -> Result<Seats, Status> {
        let distinguisher = schema.spec.distinguisher(digest);
        let flow = Flow {
            hash: hash((&schema.name, distinguisher)),
            is_loopback: digest.is_loopback,
        };
        let mut outer = None;
        if digest.is_loopback && digest.is_mutating && !schema.is_exempt {
            outer = Some(Seats::new(self.loopback_writes.enter_as(flow).await?, None));
        }
        let request = Request {
            flow,
            schema: schema.name.clone(),
            seats: seats.clamp(1, schema.seats_limit),
            is_mutating: digest.is_mutating,
            is_watch: digest.verb == "watch",
            details: Details::new(distinguisher, digest),
        };
        let ticket = schema.level.enter(request, deadline).await?;
        Ok(Seats::new(ticket, outer))
    }

    /// Counts a stream of a user.
    ///
    /// # Errors
    /// 429 where the user has too many.
    pub fn stream(&self, user: &str, is_watch: bool) -> Result<StreamSeat, Status> {
        self.streams.enter(user, is_watch)
    }

    /// The watches that a write must notify ([`StreamSeat::track`]).
    pub fn watchers(&self, write: &RequestDigest<'_>) -> usize {
        self.streams.watchers(write)
    }

    /// Requests that wait: reads, writes.
    pub fn waiting(&self) -> (usize, usize) {
        let own = self.loopback_writes.lock().waiting.requests();
        let levels = self.levels.lock();
        let waiting = levels
            .by_name
            .values()
            .map(|l| l.level.lock().waiting.by_kind);
        waiting.fold((0, own), |sum, [reads, writes]| {
            (sum.0 + reads, sum.1 + writes)
        })
    }
}

impl Levels {
    fn configure(&mut self, objects: &[&Value], server_seats: f64) {
        let number = |object: &Value, field: &str| {
            let limited = object.number(&["spec", "limited", field]);
            limited
                .or(object.number(&["spec", "exempt", field]))
                .map(|n| n as f64)
        };
        let shares = |object: &Value| number(object, "nominalConcurrencyShares").unwrap_or(0.0);
        let all_shares: f64 = objects.iter().map(|object| shares(object)).sum();
        for level in self.by_name.values_mut() {
            level.is_quiescing = true;
        }
        for object in objects {
            let nominal = (server_seats * shares(object) / all_shares.max(1.0)).ceil();
            let percent = |field| number(object, field).map(|p| (nominal * p / 100.0).round());
            let queuing = &object["spec"]["limited"]["limitResponse"]["queuing"];
            let count = |field: &str| queuing[field].as_u64().unwrap_or(0) as usize;
            let old = self.by_name.remove(object.name());
            let configured = ConfiguredLevel {
                allocation: Allocation {
                    is_exempt: object.text(&["spec", "type"]) == "Exempt",
                    nominal,
                    lower: nominal - percent("lendablePercent").unwrap_or(0.0),
                    upper: nominal + percent("borrowingLimitPercent").unwrap_or(server_seats),
                    ..old.as_ref().map(|old| old.allocation).unwrap_or_default()
                },
                level: old.map_or_else(|| Level::new(Limits::default()), |old| old.level),
                is_quiescing: false,
                queuing: Queuing {
                    queues: count("queues"),
                    hand_size: count("handSize"),
                    length_limit: count("queueLengthLimit"),
                },
                uid: uid(object),
            };
            self.by_name.insert(object.name().to_owned(), configured);
        }
        self.allocate();
    }

    fn allocate(&mut self) {
        self.by_name
            .retain(|_, l| !l.is_quiescing || !l.level.lock().entries.is_empty());
        let live = self.by_name.values_mut().filter(|l| !l.is_quiescing);
        let mut allocations: Vec<_> = live.map(|l| &mut l.allocation).collect();
        self.fair_fraction = borrowing::allocate(&mut allocations);
        for configured in self.by_name.values() {
            configured.level.lock().set_limits(Limits {
                is_exempt: configured.allocation.is_exempt,
                seats: configured.allocation.current as usize,
                queuing: configured.queuing,
                released: RELEASED_LIMIT,
                requeues: false,
            });
        }
    }
}

fn with_mandatory<'a>(stored: &[&'a Value], defaults: &'a [Value]) -> Vec<&'a Value> {
    let missing = defaults.iter().filter(|default| {
        bootstrap::is_mandatory(default) && stored.iter().all(|o| o.name() != default.name())
    });
    stored.iter().copied().chain(missing).collect()
}

fn uid(object: &Value) -> Option<HeaderValue> {
    HeaderValue::from_str(object.uid())
        .ok()
        .filter(|uid| !uid.is_empty())
}

#[cfg(test)]
mod tests;
