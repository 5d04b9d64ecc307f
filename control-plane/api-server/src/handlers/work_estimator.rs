//! How much work a request will be, as far as that shows before it begins.
//!
//! Upstream: `staging/src/k8s.io/apiserver/pkg/util/flowcontrol/request`.

use flow_control::RequestDigest;

use crate::endpoints::Context;
use crate::endpoints::negotiation::{Accepted, Offered};
use crate::endpoints::options::Query;
use crate::handlers::Core;

/// Bytes of an object from which on decoding, checking and encoding it takes milliseconds.
const HEAVY_BYTES: usize = 64 << 10;
/// Steps of a scan, of some ten nanoseconds each, that take milliseconds.
const HEAVY_STEPS: usize = 200_000;
/// Steps for each object that a scan passes: to find and take it,
const STEPS_PER_OBJECT: usize = 4;
/// to compare one label,
const STEPS_PER_LABEL: usize = 1;
/// to look for one field in its text,
const STEPS_PER_FIELD: usize = 50;
/// and to compute what it was at an earlier revision.
const STEPS_INTO_THE_PAST: usize = 20;
/// Documents that describe everything that is served.
const HEAVY_PATHS: [&str; 2] = ["/openapi/", "/metrics"];

/// What one seat stands for: objects of a list,
const OBJECTS_PER_SEAT: usize = 100;
/// bytes of a write,
const BYTES_PER_SEAT: usize = 100_000;
/// or watches that it notifies, which share one encoding of the event.
const WATCHES_PER_SEAT: usize = 100;

/// The seats that a request needs; its priority level caps them.
pub(crate) fn seats(
    core: &Core,
    request: &RequestDigest<'_>,
    query: &Query,
    body_bytes: usize,
) -> usize {
    let is_scan = match request.verb {
        "list" | "deletecollection" => true,
        "watch" => query
            .send_initial_events
            .unwrap_or(matches!(query.resource_version.as_str(), "" | "0")),
        "create" | "update" | "patch" | "delete" => {
            return 1
                + body_bytes / BYTES_PER_SEAT
                + core.flow.watchers(request) / WATCHES_PER_SEAT;
        }
        _ => false,
    };
    if !is_scan || !request.name.is_empty() {
        return 1;
    }
    let resource = core
        .registry
        .resource(request.api_group, request.api_version, request.resource);
    let stored = resource.and_then(|r| Some(r.source()?.len())).unwrap_or(0);
    let is_page =
        query.limit > 0 && query.label_selector.is_empty() && query.field_selector.is_empty();
    let scanned = if is_page {
        stored.min(query.limit)
    } else {
        stored
    };
    scanned.div_ceil(OBJECTS_PER_SEAT)
}

/// Whether a request belongs to the heavy work. `body_bytes` is the size of its body.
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
    let resource = core
        .registry
        .resource(&info.group, &info.version, &info.resource);
    let Some(resource) = resource else {
        return false;
    };
    let Some(cache) = &resource.cache else {
        return false;
    };
    match info.verb {
        "list" | "watch" | "deletecollection" => {
            cache.len().saturating_mul(steps_per_object(&cx.query)) >= HEAVY_STEPS
        }
        _ => {
            let key = resource.key(&info.namespace, &info.name);
            cache.get(&key).is_some_and(|o| o.json_len() >= HEAVY_BYTES)
        }
    }
}

/// Whether an object is answered as it is stored.
fn is_plain(cx: &Context) -> bool {
    !cx.query.pretty && Accepted::of(&cx.headers, Offered::ALL).is_ok_and(Accepted::is_plain)
}

/// Steps that a scan takes for each object.
fn steps_per_object(query: &Query) -> usize {
    // Every term has its comma, also those within a set.
    let terms = |selector: &str| {
        if selector.is_empty() {
            0
        } else {
            1 + selector.bytes().filter(|b| *b == b',').count()
        }
    };
    let into_the_past =
        !query.continue_token.is_empty() || !matches!(query.resource_version.as_str(), "" | "0");
    STEPS_PER_OBJECT
        + terms(&query.label_selector) * STEPS_PER_LABEL
        + terms(&query.field_selector) * STEPS_PER_FIELD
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
    fn what_is_scanned_counts_with_what_is_asked_of_each() {
        check("", 10_000, false);
        check("", 100_000, true);
        check("labelSelector=app%3Dweb", 10_000, false);
        let terms = vec!["a!=b"; 8000].join(",");
        check(&format!("labelSelector={terms}"), 100, true);
        check("fieldSelector=spec.nodeName%3Da", 1000, false);
        check("fieldSelector=spec.nodeName%3Da", 10_000, true);
    }
}
