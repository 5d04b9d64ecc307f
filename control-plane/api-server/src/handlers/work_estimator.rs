//! Estimates the work of a request before it starts.
//!
//! Upstream: `staging/src/k8s.io/apiserver/pkg/util/flowcontrol/request`.

use flow_control::RequestDigest;

use crate::endpoints::Context;
use crate::endpoints::negotiation::{Accepted, Offered};
use crate::endpoints::options::Query;
use crate::handlers::Core;

/// The object size from which a request counts as CPU-heavy, because decoding, validating and encoding the object take milliseconds.
const HEAVY_BYTES: usize = 64 << 10;
/// The estimated cost from which a request counts as CPU-heavy, because it takes milliseconds. The unit is one step of a cache scan, which
/// takes on the order of ten nanoseconds.
const HEAVY_STEPS: usize = 200_000;
/// The estimated cost of looking up one object in the cache and adding it to a response. The unit is one step of a cache scan, which takes
/// on the order of ten nanoseconds.
const STEPS_PER_OBJECT: usize = 4;
/// The estimated cost of comparing one label of an object with a selector, in steps of about ten nanoseconds.
const STEPS_PER_LABEL: usize = 1;
/// The estimated cost of searching an object's JSON for one field, in steps of about ten nanoseconds.
const STEPS_PER_FIELD: usize = 50;
/// The estimated extra cost per object of a list request that reads an earlier revision, for which the object's state at that revision must
/// be computed. The unit is a scan step, which takes on the order of ten nanoseconds.
const STEPS_INTO_THE_PAST: usize = 20;
/// The URL paths whose requests always count as CPU-heavy, because their responses describe everything that the server serves.
const HEAVY_PATHS: [&str; 2] = ["/openapi/", "/metrics"];

/// The number of listed objects that cost one flow control seat.
const OBJECTS_PER_SEAT: usize = 100;
/// The number of written bytes that cost one flow control seat.
const BYTES_PER_SEAT: usize = 100_000;
/// A write is charged one flow control seat for every this many watches that it notifies. The watches share one encoding of the event.
const WATCHES_PER_SEAT: usize = 100;

/// Returns the number of flow control seats that a request needs. Its priority level caps that number.
pub(crate) fn seats(core: &Core, request: &RequestDigest<'_>, query: &Query, body_bytes: usize) -> usize {
    let is_scan = match request.verb {
        "list" | "deletecollection" => true,
        "watch" => query.send_initial_events.unwrap_or(matches!(query.resource_version.as_str(), "" | "0")),
        "create" | "update" | "patch" | "delete" => {
            return 1 + body_bytes / BYTES_PER_SEAT + core.flow.watchers(request) / WATCHES_PER_SEAT;
        }
        _ => false,
    };
    if !is_scan || !request.name.is_empty() {
        return 1;
    }
    let resource = core.registry.resource(request.api_group, request.api_version, request.resource);
    let stored = resource.and_then(|r| Some(r.source()?.len())).unwrap_or(0);
    let selectors = [&query.label_selector, &query.field_selector, &query.shard_selector];
    let is_page = query.page_limit() > 0 && selectors.iter().all(|selector| selector.is_empty());
    let scanned = if is_page { stored.min(query.limit) } else { stored };
    scanned.div_ceil(OBJECTS_PER_SEAT)
}

/// Returns whether a request is costly enough to run on the heavy work pool. `body_bytes` is the size of its body.
pub(crate) fn is_heavy(core: &Core, cx: &Context, body_bytes: usize) -> bool {
    let info = &cx.info;
    if core.aggregator.remote_for(info).is_some() {
        // Another server does the work.
        return false;
    }
    if body_bytes >= HEAVY_BYTES {
        return true;
    }
    if !info.is_resource {
        return HEAVY_PATHS.iter().any(|path| info.path.starts_with(path));
    }
    // Most requests: nothing is looked up for them.
    let is_small = match info.verb {
        "get" => is_plain(cx),
        "create" => info.name.is_empty(),
        _ => false,
    };
    if is_small {
        return false;
    }
    let resource = core.registry.resource(&info.group, &info.version, &info.resource);
    let Some(resource) = resource else {
        return false;
    };
    let Some(cache) = &resource.cache else {
        return false;
    };
    match info.verb {
        "list" | "watch" | "deletecollection" => cache.len().saturating_mul(steps_per_object(&cx.query)) >= HEAVY_STEPS,
        _ => {
            let key = resource.key(&info.namespace, &info.name);
            cache.get(&key).is_some_and(|o| o.json_len() >= HEAVY_BYTES)
        }
    }
}

/// Returns whether the response is the object as it is stored, without conversion to another form or indentation.
fn is_plain(cx: &Context) -> bool {
    !cx.query.pretty && Accepted::of(&cx.headers, Offered::ALL).is_ok_and(Accepted::is_plain)
}

/// Returns the estimated cost of evaluating a list query on one object. The unit is a scan step, which takes on the order of ten
/// nanoseconds.
fn steps_per_object(query: &Query) -> usize {
    // Every term has its comma, also those within a set.
    let terms = |selector: &str| {
        if selector.is_empty() { 0 } else { 1 + selector.bytes().filter(|b| *b == b',').count() }
    };
    let into_the_past = !query.continue_token.is_empty() || !matches!(query.resource_version.as_str(), "" | "0");
    STEPS_PER_OBJECT
        + terms(&query.label_selector) * STEPS_PER_LABEL
        + terms(&query.field_selector) * STEPS_PER_FIELD
        + terms(&query.shard_selector) * STEPS_PER_FIELD
        + usize::from(into_the_past) * STEPS_INTO_THE_PAST
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(query: &str, objects: usize, expect: bool) {
        let query = Query::parse(query).expect("query");
        let is_heavy = objects * steps_per_object(&query) >= HEAVY_STEPS;
        assert_eq!(is_heavy, expect, "{objects} objects");
    }

    #[test]
    fn list_cost_grows_with_object_count_and_selector_complexity() {
        check("", 10_000, false);
        check("", 100_000, true);
        check("labelSelector=app%3Dweb", 10_000, false);
        let terms = vec!["a!=b"; 8000].join(",");
        check(&format!("labelSelector={terms}"), 100, true);
        check("fieldSelector=spec.nodeName%3Da", 1000, false);
        check("fieldSelector=spec.nodeName%3Da", 10_000, true);
    }
}
