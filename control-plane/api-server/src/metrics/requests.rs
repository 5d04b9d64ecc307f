//! Metrics that count and time requests. Their labels name only resources and paths that the server serves, so clients cannot create new
//! series by requesting arbitrary paths.
//!
//! Upstream: `staging/src/k8s.io/apiserver/pkg/endpoints/metrics`.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::{Duration, Instant};

use api_machinery::Status;
use auth::{RequestInfo, query_pairs};
use component_metrics::Component::ApiServer;
use component_metrics::{Counter, Gauge, GaugeGuard, Histogram, Removable, exponential_buckets};
use futures::StreamExt;
use http::header::CONTENT_TYPE;
use http::{HeaderMap, StatusCode};
use http_body::Body;

use super::rest_client::RestClient;
use crate::endpoints::body::ResponseBody;
use crate::endpoints::connection::ConnectionGuard;
use crate::endpoints::{Request, Response};
use crate::registry::Resource;
use crate::registry::snapshot::Registry;

const SECONDS: [f64; 23] = [
    0.005, 0.025, 0.05, 0.1, 0.2, 0.4, 0.6, 0.8, 1.0, 1.25, 1.5, 2.0, 3.0, 4.0, 5.0, 6.0, 8.0, 10.0, 15.0, 20.0, 30.0,
    45.0, 60.0,
];
/// The non-resource paths whose requests are timed in the metrics. The path is the value of the label `subresource`.
const PATHS: [&str; 4] = ["/healthz", "/livez", "/readyz", "/version"];
#[rustfmt::skip]
const LABELS: [&str; 7] = ["component", "group", "resource", "scope", "subresource", "verb", "version"];

static REQUESTS: Removable<Counter, 9> =
    Removable::new(ApiServer, "apiserver_request_total", "Requests", and(LABELS, &["dry_run", "code"]), &[]);
static TERMINATIONS: Removable<Counter, 8> = Removable::new(
    ApiServer,
    "apiserver_request_terminations_total",
    "Requests that were rejected for load, or that timed out",
    and(LABELS, &["code"]),
    &[],
);
static DURATIONS: Removable<Histogram, 8> = Removable::new(
    ApiServer,
    "apiserver_request_duration_seconds",
    "Time until the response begins",
    and(LABELS, &["dry_run"]),
    &SECONDS,
);
static SLI_DURATIONS: Removable<Histogram, 7> = Removable::new(
    ApiServer,
    "apiserver_request_sli_duration_seconds",
    "Time until the response begins, without webhooks and the wait for a seat",
    LABELS,
    SECONDS.split_at(2).1,
);
static SIZES: Removable<Histogram, 7> = Removable::new(
    ApiServer,
    "apiserver_response_sizes",
    "Bytes of responses to reads, before compression",
    LABELS,
    &exponential_buckets::<7>(1000.0, 10.0),
);
static LONG_RUNNING: Removable<Gauge, 7> =
    Removable::new(ApiServer, "apiserver_longrunning_requests", "Watches and other streams that are open", LABELS, &[]);
static DEPRECATED: Removable<Gauge, 5> = Removable::new(
    ApiServer,
    "apiserver_requested_deprecated_apis",
    "Deprecated APIs that were requested",
    ["group", "removed_release", "resource", "subresource", "version"],
    &[],
);

/// The maximum number of request metric series with the status code 403 that name a resource. Further 403 responses are counted with empty
/// resource labels. Any user can cause a 403, and must not be able to exhaust the metric's limit on series that way.
const MAX_FORBIDDEN_SERIES: usize = 2000;
static FORBIDDEN_SERIES: AtomicUsize = AtomicUsize::new(0);

/// Initializes the metric series of failed reads and writes at zero. The usual alerting rules add the number of errors to the number of
/// slow requests, and that sum would be empty if the error series did not exist.
pub(super) fn register() {
    for verb in ["GET", "POST"] {
        let labels = ["", "", "", "", "", verb, ""];
        REQUESTS.with(and(labels, &["", "500"]));
        TERMINATIONS.with(and(labels, &["429"]));
    }
}

/// Removes the request metric series of resources that no longer exist. `is_gone` is called with each series' API group and resource.
pub(crate) fn remove_resources(is_gone: impl Fn(&str, &str) -> bool) {
    let keep = |labels: &[&str]| !is_gone(labels[1], labels[2]);
    REQUESTS.retain(|labels| {
        let is_kept = keep(&labels);
        if !is_kept && labels.last() == Some(&"403") {
            FORBIDDEN_SERIES.fetch_sub(1, Relaxed);
        }
        is_kept
    });
    TERMINATIONS.retain(|labels| keep(&labels));
    DURATIONS.retain(|labels| keep(&labels));
    SLI_DURATIONS.retain(|labels| keep(&labels));
    SIZES.retain(|labels| keep(&labels));
    LONG_RUNNING.retain(|labels| keep(&labels));
    DEPRECATED.retain(|[group, _, plural, ..]| !is_gone(group, plural));
}

/// Appends the labels in `more` to the seven labels that all request metrics share.
const fn and<'a, const N: usize>(shared: [&'a str; 7], more: &[&'a str]) -> [&'a str; N] {
    let mut all = [""; N];
    let (first, rest) = all.split_at_mut(shared.len());
    first.copy_from_slice(&shared);
    rest.copy_from_slice(more);
    all
}

/// The resource or path that a request is counted under.
enum Target {
    /// The request is for a resource that this server serves. The number is the index of the requested subresource, if there is one.
    Served(Arc<Resource>, Option<usize>),
    /// A resource that is not in this server's registry: an aggregated server serves it, its CRD is very new, or it does not exist. The
    /// array holds the request's group, version, resource and subresource.
    Unknown(Box<[String; 4]>),
    /// The request is for a non-resource path. The value is the path if it is one of [`PATHS`], and empty otherwise.
    Path(&'static str),
}

/// Measures a request from the arrival of its head to its response.
pub(crate) struct RequestTimer {
    started: Instant,
    pub verb: &'static str,
    scope: &'static str,
    dry_run: &'static str,
    target: Target,
    client: Option<&'static RestClient>,
    /// The request's connection, if the request asks to upgrade it.
    connection: Option<ConnectionGuard>,
}

impl RequestTimer {
    pub fn start(request: &Request, info: &RequestInfo, is_stream: bool, registry: &Registry) -> Self {
        let is_dry_run =
            request.query.contains("dryRun") && query_pairs(&request.query).any(|(key, _)| key == "dryRun");
        Self {
            started: Instant::now(),
            verb: verb(info, is_stream, &request.headers),
            scope: scope(info),
            dry_run: if is_dry_run { "All" } else { "" },
            target: target(info, registry),
            client: request.user.as_ref().map(|user| RestClient::of(&user.name)),
            connection: request.upgrade.as_ref().and_then(|_| request.connection.clone()),
        }
    }

    /// Returns the group, version, resource and subresource labels of the request.
    pub fn names(&self) -> [&str; 4] {
        match &self.target {
            Target::Served(resource, part) => {
                let kind = &resource.kind;
                let part = part.map_or("", |at| &*kind.subresources[at].name);
                [&*kind.group, &*resource.version, &*kind.plural, part]
            }
            Target::Unknown(names) => names.each_ref().map(String::as_str),
            Target::Path(path) => ["", "", "", *path],
        }
    }

    fn labels(&self, code: u16) -> [&str; 7] {
        let is_named = match (code, &self.target) {
            (401, _) | (300.., Target::Unknown(_)) => false,
            (403, _) => FORBIDDEN_SERIES.load(Relaxed) < MAX_FORBIDDEN_SERIES,
            _ => true,
        };
        let [group, version, resource, part] = if is_named { self.names() } else { [""; 4] };
        let component = if self.scope.is_empty() { "" } else { "apiserver" };
        [component, group, resource, self.scope, part, self.verb, version]
    }

    /// Records the metrics of a finished request. `waited` is the time spent in webhooks and flow control.
    pub fn finish(&self, outcome: &mut Result<Response, Status>, waited: Duration) {
        let took = self.started.elapsed();
        let code = outcome.as_ref().map_or_else(|s| s.code, |r| r.status.as_u16());
        let status = StatusCode::from_u16(code).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
        let labels = self.labels(code);
        let requests = REQUESTS.with(and(labels, &[self.dry_run, status.as_str()]));
        if code == 403 && requests.get() == 0 {
            FORBIDDEN_SERIES.fetch_add(1, Relaxed);
        }
        requests.inc();
        if let Some(client) = self.client {
            client.record(self.verb, status, took);
        }
        // The 429 of an eviction is the decision of a PodDisruptionBudget.
        if outcome.is_err() && (code == 504 || code == 429 && self.names()[3] != "eviction") {
            TERMINATIONS.with(and(labels, &[status.as_str()])).inc();
        }
        // A user without permissions creates no histograms.
        if matches!(code, 401 | 403 | 405) || matches!(self.target, Target::Path("")) {
            return;
        }
        self.record_deprecation();
        if matches!(self.verb, "WATCH" | "CONNECT") {
            if let Ok(response) = outcome {
                self.keep_while_open(response, GaugeGuard::new(LONG_RUNNING.with(labels)));
            }
            return;
        }
        DURATIONS.with(and(labels, &[self.dry_run])).observe(took.as_secs_f64());
        if self.dry_run.is_empty() {
            let own = took.saturating_sub(waited);
            SLI_DURATIONS.with(labels).observe(own.as_secs_f64());
        }
        if let (Ok(response), "GET" | "LIST") = (outcome, self.verb) {
            measure(&mut response.body, SIZES.with(labels));
        }
    }

    /// Records the use of a deprecated API. The control plane's own requests are not counted, because users cannot migrate them.
    fn record_deprecation(&self) {
        let [group, version, plural, part] = self.names();
        if let (Target::Served(resource, _), None) = (&self.target, self.client)
            && (resource.types.deprecation().is_some() || (group, plural) == ("", "componentstatuses"))
        {
            DEPRECATED.with([group, "", plural, part, version]).set(1.0);
        }
    }

    fn keep_while_open(&self, response: &mut Response, open: GaugeGuard<Arc<Gauge>>) {
        if let (StatusCode::SWITCHING_PROTOCOLS, Some(connection)) = (response.status, &self.connection) {
            return connection.count(open);
        }
        response.body = match std::mem::take(&mut response.body) {
            ResponseBody::Stream(stream) => ResponseBody::Stream(Box::pin(stream.inspect(move |_| {
                let _ends_with_the_stream = &open;
            }))),
            other => other,
        };
    }
}

/// Records the size of a response body. The size of a chunked body is recorded when it ends.
fn measure(body: &mut ResponseBody, sizes: Arc<Histogram>) {
    if let Some(bytes) = body.size_hint().exact() {
        return sizes.observe(bytes as f64);
    }
    if let ResponseBody::Pieces(pieces) = body {
        let mut source = std::mem::replace(pieces, Box::new(std::iter::empty()));
        let mut bytes = 0;
        let counted = std::iter::from_fn(move || {
            let next = source.next();
            match &next {
                Some(piece) => bytes += piece.as_ref().map_or(0, |piece| piece.len()),
                None => sizes.observe(bytes as f64),
            }
            next
        });
        *pieces = Box::new(counted.fuse());
    }
}

fn target(info: &RequestInfo, registry: &Registry) -> Target {
    if !info.is_resource {
        let known = PATHS.into_iter().find(|path| *path == info.path);
        return Target::Path(known.unwrap_or_default());
    }
    if let Some(resource) = registry.resource(&info.group, &info.version, &info.resource) {
        let parts = &resource.kind.subresources;
        let part = parts.iter().position(|part| *part.name == *info.subresource);
        return Target::Served(resource, part);
    }
    let names = [&info.group, &info.version, &info.resource, &info.subresource];
    Target::Unknown(Box::new(names.map(String::clone)))
}

fn verb(info: &RequestInfo, is_stream: bool, headers: &HeaderMap) -> &'static str {
    let is_apply = || {
        let media_type = headers.get(CONTENT_TYPE);
        media_type.is_some_and(|value| value.as_bytes().starts_with(b"application/apply-patch"))
    };
    match info.verb {
        "watch" => "WATCH",
        _ if is_stream => "CONNECT",
        "list" if info.name.is_empty() => "LIST",
        "get" | "head" | "list" => "GET",
        "create" | "post" => "POST",
        "update" | "put" => "PUT",
        "patch" if is_apply() => "APPLY",
        "patch" => "PATCH",
        "delete" | "deletecollection" => "DELETE",
        _ => "other",
    }
}

fn scope(info: &RequestInfo) -> &'static str {
    if !info.is_resource {
        ""
    } else if !info.name.is_empty() || info.verb == "create" {
        "resource"
    } else if info.namespace.is_empty() {
        "cluster"
    } else {
        "namespace"
    }
}
