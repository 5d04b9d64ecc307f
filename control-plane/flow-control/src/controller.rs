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

/// The limit on concurrent writes by the in-process scheduler and controllers, per CPU. The store commits writes in order, so another
/// client's write may have to wait behind this many writes for each CPU.
const LOOPBACK_WRITES_PER_PROCESSOR: usize = 32;
const LOOPBACK_WRITES_LIMIT: usize = 128;
/// The maximum number of requests per priority level that may have released their seats while they wait for another process. One flow may
/// have at most half of them.
const RELEASED_LIMIT: usize = 2000;
/// The maximum number of seats that one request takes.
const REQUEST_SEATS_LIMIT: usize = 10;
/// The largest fraction of a priority level's seats that a single request may take, for priority levels that queue requests.
const REQUEST_SEATS_FRACTION: f64 = 0.15;

static UID_HEADERS: [HeaderName; 2] = [
    HeaderName::from_static("x-kubernetes-pf-flowschema-uid"),
    HeaderName::from_static("x-kubernetes-pf-prioritylevel-uid"),
];

/// The API server's limits on concurrent requests.
#[derive(Clone, Copy, Debug)]
pub struct InflightLimits {
    /// The value of `--max-requests-inflight`.
    pub read_only: u32,
    /// The value of `--max-mutating-requests-inflight`.
    pub mutating: u32,
    /// Whether API Priority and Fairness is enabled. If so, the priority levels share the sum of the limits on read-only and on mutating
    /// requests. Otherwise each of the two limits applies separately, and 0 means unlimited.
    pub priority_and_fairness: bool,
}

impl Default for InflightLimits {
    fn default() -> Self {
        Self { read_only: 400, mutating: 200, priority_and_fairness: true }
    }
}

/// Flow control of one API server.
#[derive(Debug)]
pub struct FlowControl {
    limits: InflightLimits,
    /// The FlowSchemas with their levels, in order of matching precedence. They always include `catch-all`.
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
    /// Whether the level's PriorityLevelConfiguration is deleted and its last requests are draining.
    pub is_quiescing: bool,
    queuing: Queuing,
    uid: Option<HeaderValue>,
}

/// A FlowSchema together with the priority level to which it assigns the requests that it matches.
#[derive(Debug)]
pub struct Classification {
    name: Arc<str>,
    spec: SchemaSpec,
    level: Arc<Level>,
    is_exempt: bool,
    seats_limit: usize,
    /// The UIDs of the FlowSchema and the priority level, as values of [`UID_HEADERS`].
    uids: [Option<HeaderValue>; 2],
}

impl Classification {
    /// Sets the response headers that identify the request's FlowSchema and priority level. They carry UIDs, because not every client is
    /// permitted to see the names of those objects.
    pub fn set_headers(&self, headers: &mut HeaderMap) {
        for (name, uid) in UID_HEADERS.iter().zip(&self.uids) {
            if let Some(uid) = uid {
                headers.insert(name, uid.clone());
            }
        }
    }
}

impl FlowControl {
    /// Creates flow control with only the mandatory FlowSchemas and levels, which apply until [`Self::configure`] is called.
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

    /// Applies the stored priority levels and FlowSchemas. Waiting and running requests keep their places.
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
        let mut schemas: Vec<_> = objects.filter_map(|object| self.classification(&levels, object)).collect();
        schemas.sort_by_key(|schema| (schema.spec.matching_precedence, schema.name.clone()));
        for ConfiguredLevel { level, .. } in levels.by_name.values() {
            let own = schemas.iter().filter(|s| Arc::ptr_eq(&s.level, level));
            let stats = &mut level.lock().schemas;
            *stats = own.map(|s| (s.name.clone(), stats.remove(&s.name).unwrap_or_default())).collect();
        }
        self.schemas.store(Arc::new(schemas));
    }

    /// Pairs a FlowSchema with its priority level. Returns `None` if that level does not exist.
    fn classification(&self, levels: &Levels, schema: &Value) -> Option<Arc<Classification>> {
        let spec = SchemaSpec::deserialize(&schema["spec"]).ok()?;
        let level = levels.by_name.get(&spec.priority_level_configuration.name);
        let level = level.filter(|level| !level.is_quiescing)?;
        let nominal = level.allocation.nominal;
        let seats_limit = match level.queuing.hand_size {
            _ if !self.limits.priority_and_fairness => 1,
            0 => REQUEST_SEATS_LIMIT,
            hand => (nominal * REQUEST_SEATS_FRACTION).ceil().min(nominal / hand as f64) as usize,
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

    /// Redistributes the seats according to the demand since the last call. Call it every [`crate::BORROWING_PERIOD`].
    pub fn update_borrowing(&self) {
        let mut levels = self.levels.lock();
        for configured in levels.by_name.values_mut() {
            let demand = configured.level.lock().utilization.take_demand();
            configured.allocation.observe(demand);
        }
        levels.allocate();
    }

    /// Returns the first FlowSchema that matches the request, with its priority level.
    pub fn classify(&self, request: &RequestDigest<'_>) -> Arc<Classification> {
        let schemas = self.schemas.load();
        let found = schemas.iter().find(|schema| schema.spec.matches(request));
        let found = found.or_else(|| schemas.iter().find(|s| &*s.name == bootstrap::CATCH_ALL));
        found.expect("catch-all is mandatory").clone()
    }

    /// Waits until the request is granted `seats` seats in its priority level. The number is capped at the level's maximum per request.
    ///
    /// # Errors
    ///
    /// Returns 429 if the priority level rejects requests instead of queuing them, if the flow's queues are full, or if the request has
    /// waited a quarter of the time until `deadline`.
    pub async fn enter(
        &self,
        schema: &Classification,
        digest: &RequestDigest<'_>,
        seats: usize,
        deadline: Option<Instant>,
    ) -> Result<Seats, Status> {
        let distinguisher = schema.spec.distinguisher(digest);
        let flow = Flow { hash: hash((&schema.name, distinguisher)), is_loopback: digest.is_loopback };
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

    /// Counts a watch or another stream against its user's limit.
    ///
    /// # Errors
    ///
    /// Returns 429 if the user has too many open.
    pub fn stream(&self, user: &str, is_watch: bool) -> Result<StreamSeat, Status> {
        self.streams.enter(user, is_watch)
    }

    /// Returns the number of open watches that must be notified of the request `write`. Watches are registered for this count with
    /// [`StreamSeat::track`].
    pub fn watchers(&self, write: &RequestDigest<'_>) -> usize {
        self.streams.watchers(write)
    }

    /// Returns the numbers of queued read requests and queued write requests.
    pub fn waiting(&self) -> (usize, usize) {
        let own = self.loopback_writes.lock().waiting.requests();
        let levels = self.levels.lock();
        let waiting = levels.by_name.values().map(|l| l.level.lock().waiting.by_kind);
        waiting.fold((0, own), |sum, [reads, writes]| (sum.0 + reads, sum.1 + writes))
    }
}

impl Levels {
    fn configure(&mut self, objects: &[&Value], server_seats: f64) {
        let number = |object: &Value, field: &str| {
            let limited = object.number(&["spec", "limited", field]);
            limited.or(object.number(&["spec", "exempt", field])).map(|n| n as f64)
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
        self.by_name.retain(|_, l| !l.is_quiescing || !l.level.lock().entries.is_empty());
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
    let missing = defaults
        .iter()
        .filter(|default| bootstrap::is_mandatory(default) && stored.iter().all(|o| o.name() != default.name()));
    stored.iter().copied().chain(missing).collect()
}

fn uid(object: &Value) -> Option<HeaderValue> {
    HeaderValue::from_str(object.uid()).ok().filter(|uid| !uid.is_empty())
}

#[cfg(test)]
mod tests;
