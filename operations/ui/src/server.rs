//! Serves the web UI: the page, its table rows, the journal of changes, and pods' logs and usage. It is not a proxy, so the browser cannot
//! reach any other part of the API.

use std::convert::Infallible;
use std::io;
use std::sync::Arc;

use api_machinery::dns_subdomain_errors;
use axum::body::Body;
use axum::extract::{Query, RawQuery, Request, State};
use axum::middleware::{Next, from_fn, from_fn_with_state};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use axum::{Json, Router};
use futures::{StreamExt, stream};
use http::header::CONTENT_TYPE;
use http::{HeaderMap, StatusCode};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::net::TcpListener;
use tokio::sync::watch;

use crate::access::{self, Access};
use crate::history;
use crate::kinds::pod_usage;
use crate::live::View;
use crate::row::{Row, Rows};
use crate::sources::{self, Sources};

const JS: &str = "text/javascript";
#[rustfmt::skip]
const FILES: [(&str, &str, &str); 13] = [
    ("/", "text/html", include_str!("../page/index.html")),
    ("/style.css", "text/css", include_str!("../page/style.css")),
    ("/icon.svg", "image/svg+xml", include_str!("../page/icon.svg")),
    ("/main.js", JS, include_str!("../page/main.js")),
    ("/api.js", JS, include_str!("../page/api.js")),
    ("/changes.js", JS, include_str!("../page/changes.js")),
    ("/dom.js", JS, include_str!("../page/dom.js")),
    ("/logs.js", JS, include_str!("../page/logs.js")),
    ("/tables.js", JS, include_str!("../page/tables.js")),
    ("/timeline.js", JS, include_str!("../page/timeline.js")),
    ("/usage.js", JS, include_str!("../page/usage.js")),
    ("/views.js", JS, include_str!("../page/views.js")),
    ("/widgets.js", JS, include_str!("../page/widgets.js")),
];
const POLICY: &str = "default-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'";
const HEADERS: [(&str, &str); 5] = [
    ("content-security-policy", POLICY),
    ("cache-control", "no-store"),
    ("cross-origin-opener-policy", "same-origin"),
    ("cross-origin-resource-policy", "same-origin"),
    ("x-content-type-options", "nosniff"),
];
/// The maximum number of table rows in one line of the stream that is sent to the browser. The browser parses each line in one go, during
/// which the page cannot respond.
const ROWS_PER_LINE: usize = 250;
/// A few more than the page shows, so that it knows when a log is cut, also if the runtime has split some lines.
const LOG_LINES: usize = 510;

struct Server {
    access: Access,
    client: watch::Receiver<kube::Client>,
    view: watch::Receiver<Arc<View>>,
    on_token: Box<dyn Fn(&str) + Send + Sync>,
}

/// Serves the web UI until the future is dropped. The link that opens the UI contains an access token that works only once. `on_token` is
/// called with the first such token, and with a new one whenever a token has been used.
pub async fn serve(
    listener: TcpListener,
    sources: &Sources,
    on_token: Box<dyn Fn(&str) + Send + Sync>,
) -> io::Result<()> {
    let (sender, view) = watch::channel(Arc::default());
    let server = Arc::new(Server { access: Access::new(), client: sources.client.subscribe(), view, on_token });
    (server.on_token)(&server.access.link_token());
    tokio::select! {
        served = axum::serve(listener, router(server)).into_future() => served,
        () = sources.follow(sender) => Ok(()),
    }
}

fn router(server: Arc<Server>) -> Router {
    let mut router = Router::new()
        .route("/rows", get(rows))
        .route("/changes", get(changes))
        .route("/logs", get(logs))
        .route("/usage", get(usage))
        .route_layer(from_fn_with_state(server.clone(), require_session))
        .route("/session", post(session));
    for (path, media_type, text) in FILES {
        router = router.route(path, get(([(CONTENT_TYPE, media_type)], text)));
    }
    router.layer(from_fn(require_same_origin)).with_state(server)
}

async fn require_same_origin(request: Request, next: Next) -> Response {
    if access::is_same_origin(request.headers()) {
        (HEADERS, next.run(request).await).into_response()
    } else {
        (StatusCode::FORBIDDEN, "open the link that `xebec ui` printed\n").into_response()
    }
}

async fn require_session(State(server): State<Arc<Server>>, request: Request, next: Next) -> Response {
    if server.access.has_session(request.headers()) {
        next.run(request).await
    } else {
        StatusCode::UNAUTHORIZED.into_response()
    }
}

async fn session(State(server): State<Arc<Server>>, headers: HeaderMap) -> Result<String, StatusCode> {
    let session = server.access.redeem(&headers).ok_or(StatusCode::UNAUTHORIZED)?;
    (server.on_token)(&server.access.link_token());
    Ok(session)
}

/// Streams all rows of the web page's tables to the browser, and then the changes to them. Each batch ends with a heartbeat, which tells
/// how long ago the rows were known to be current. A slow reader skips intermediate states, so nothing queues up for it.
async fn rows(State(server): State<Arc<Server>>) -> Body {
    let mut view = server.view.clone();
    view.mark_changed();
    let changes = stream::unfold((view, Arc::<View>::default()), |(mut view, sent)| async move {
        view.changed().await.ok()?;
        let now = view.borrow_and_update().clone();
        let age = now.confirmed.map(|confirmed| confirmed.elapsed().as_secs_f64());
        let heartbeat = json!({"ageSeconds": age, "why": now.why});
        Some((format!("{}{heartbeat}\n", difference(&sent.rows, &now.rows)), (view, now)))
    });
    Body::from_stream(changes.map(Ok::<_, Infallible>))
}

/// A change of one row: its key, and the new row or `None` if it was removed.
#[derive(Serialize)]
struct Change<'a>(&'a str, Option<&'a Row>);

/// Encodes the rows that were added, changed or removed between `sent` and `now`. Each line of the result is a JSON array of changes.
fn difference(sent: &Rows, now: &Rows) -> String {
    let changed = now.iter().filter(|(key, row)| sent.get(*key) != Some(*row)).map(|(key, row)| Change(key, Some(row)));
    let gone = sent.keys().filter(|key| !now.contains_key(*key)).map(|key| Change(key, None));
    let changes: Vec<_> = changed.chain(gone).collect();
    changes.chunks(ROWS_PER_LINE).map(|line| serde_json::to_string(line).expect("rows are JSON") + "\n").collect()
}

#[derive(Deserialize)]
struct Container {
    namespace: String,
    pod: String,
    container: String,
    previous: bool,
}

async fn logs(
    State(server): State<Arc<Server>>,
    Query(wanted): Query<Container>,
) -> Result<Response, (StatusCode, String)> {
    let Container { namespace, pod, container, previous } = wanted;
    let are_names = [&namespace, &pod, &container].iter().all(|name| dns_subdomain_errors(name).is_empty());
    let query = format!("container={container}&previous={previous}&follow=true&timestamps=true&tailLines={LOG_LINES}");
    let path = format!("/api/v1/namespaces/{namespace}/pods/{pod}/log?{query}");
    relay(&server, are_names.then_some(path)).await
}

async fn changes(
    State(server): State<Arc<Server>>,
    RawQuery(query): RawQuery,
) -> Result<Response, (StatusCode, String)> {
    relay(&server, history::path(&query.unwrap_or_default())).await
}

/// Streams the API's response to a GET of `path`. `path` is `None` if the web UI's page has sent an invalid name from which no path could
/// be built, and the result is then a 400 error.
async fn relay(server: &Server, path: Option<String>) -> Result<Response, (StatusCode, String)> {
    let request = path.and_then(|path| http::Request::get(path).body(Vec::new().into()).ok());
    let request = request.ok_or((StatusCode::BAD_REQUEST, "invalid name".to_owned()))?;
    let client = server.client.borrow().clone();
    let response = client.send(request).await;
    let response = response.map_err(|error| (StatusCode::BAD_GATEWAY, sources::message(&error)))?;
    Ok((response.status(), [(CONTENT_TYPE, "text/plain")], Body::new(response.into_body())).into_response())
}

#[derive(Deserialize)]
struct Pod {
    namespace: String,
    pod: String,
}

/// Returns a pod's resource usage, or null if the pod has not been measured.
async fn usage(
    State(server): State<Arc<Server>>,
    Query(Pod { namespace, pod }): Query<Pod>,
) -> Result<Json<Option<Value>>, StatusCode> {
    let are_names = [&namespace, &pod].iter().all(|name| dns_subdomain_errors(name).is_empty());
    let request = http::Request::get(format!("/apis/metrics.k8s.io/v1beta1/namespaces/{namespace}/pods/{pod}"));
    let request = request.body(Vec::new()).ok().filter(|_| are_names);
    let client = server.client.borrow().clone();
    let metrics = client.request(request.ok_or(StatusCode::BAD_REQUEST)?).await;
    Ok(Json(metrics.ok().as_ref().map(pod_usage)))
}
