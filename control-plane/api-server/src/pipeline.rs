//! The filter chain that every request passes through, from its headers to its response.
//!
//! The chain parses the URL, authenticates, authorizes, waits for a flow control seat, runs the verb's handler, and writes the audit event.
//! Requests from within the process pass through it like those from the network.
//!
//! Upstream: `staging/src/k8s.io/apiserver/pkg/endpoints/filters`.

mod heads;
mod seats;

use std::any::Any;
use std::future::poll_fn;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Instant;

use admission::RequestRecorder;
use api_machinery::Status;
use auth::{PeerCertificates, RequestInfo, UserInfo};
use bytes::Bytes;
use futures::StreamExt;
use futures::future::BoxFuture;
use http::StatusCode;
use http::header::{HeaderName, HeaderValue};
use parking_lot::Mutex;
use serde_json::Value;
use tracing::{Instrument, Span};

use crate::audit::{Received, Record};
use crate::endpoints::body::{RequestBody, ResponseBody};
use crate::endpoints::connection::ConnectionGuard;
use crate::endpoints::negotiation::{Accepted, BodyFormat, body_format};
use crate::endpoints::options::{Query, is_pretty};
use crate::endpoints::origin::Origin;
use crate::endpoints::{Context, Request, Response, deadline, protobuf, render};
use crate::handlers::authorization::require;
use crate::handlers::{Core, nonresource, subresources, verbs, work_estimator};
use crate::metrics::{RequestTimer, authentication};

use crate::endpoints::warnings::add_warnings;
use seats::Classified;

impl Core {
    /// Handles a request; failures are `Status` responses too.
    pub async fn respond(self: &Arc<Self>, request: Request) -> Response {
        let format = Accepted::of_errors(&request.headers);
        let is_pretty = is_pretty(&request.query, &request.headers);
        let recorder = Arc::default();
        let mut classified = None;
        let (outcome, audit_id) = self.process(request, &recorder, &mut classified).await;
        let mut response = outcome.unwrap_or_else(|status| {
            let mut rejection = crate::endpoints::render::status(&status, format, is_pretty, self.settings.features);
            add_warnings(&mut rejection, &recorder.warnings());
            rejection
        });
        if let Some(classified) = classified {
            classified.schema.set_headers(&mut response.headers);
        }
        if let Some(id) = audit_id {
            response.headers.insert(AUDIT_ID, id);
        }
        response
    }

    /// Handles an API request.
    ///
    /// # Errors
    ///
    /// Returns the `Status` that is sent to the client if the request fails.
    pub async fn handle(self: &Arc<Self>, request: Request) -> Result<Response, Status> {
        self.process(request, &Arc::default(), &mut None).await.0
    }

    /// Runs a request, and records it in the metrics and the audit log. Returns the outcome and the request's audit id.
    async fn process(
        self: &Arc<Self>,
        request: Request,
        recorder: &Arc<RequestRecorder>,
        classified: &mut Option<Classified>,
    ) -> (Result<Response, Status>, Option<HeaderValue>) {
        let info = RequestInfo::parse(&request.method, &request.path, &request.query);
        let is_stream = is_stream(&info);
        let timer = RequestTimer::start(&request, &info, is_stream, &self.registry);
        let span = request_span(&info);
        let mut record = None;
        let mut outcome = {
            let mut work = pin!(self.run(request, info, recorder, &mut record, classified, &span));
            // In place: to hand on all that a request holds would cost small ones much.
            let guarded = poll_fn(|cx| {
                let _entered = span.enter();
                let step = catch_unwind(AssertUnwindSafe(|| work.as_mut().poll(cx)));
                step.unwrap_or_else(|panic| Poll::Ready(Err(panicked(&timer, &*panic))))
            });
            guarded.await
        };
        timer.finish(&mut outcome, recorder.waited());
        let audit_id = record.as_ref().and_then(|record| record.id());
        if let Some(record) = record {
            outcome = Box::pin(self.concluded(record, outcome, is_stream)).await;
        }
        (outcome, audit_id)
    }

    /// Records a request's outcome in the audit log. If the log needs the whole body of a list response, the body is assembled on the
    /// thread pool for heavy work.
    async fn concluded(
        &self,
        record: Box<Record>,
        mut outcome: Result<Response, Status>,
        is_stream: bool,
    ) -> Result<Response, Status> {
        let is_list = outcome
            .as_ref()
            .is_ok_and(|response| matches!(response.body, ResponseBody::List(_) | ResponseBody::Pieces(_)));
        let is_heavy = is_list && record.wants_response();
        let features = self.settings.features;
        let conclude = async move {
            record.conclude(&mut outcome, is_stream, features);
            outcome
        };
        if is_heavy { self.heavy.run(conclude).await } else { conclude.await }
    }

    async fn run(
        self: &Arc<Self>,
        request: Request,
        info: RequestInfo,
        recorder: &Arc<RequestRecorder>,
        record: &mut Option<Box<Record>>,
        classified: &mut Option<Classified>,
        span: &Span,
    ) -> Result<Response, Status> {
        let _head = heads::reserve(&request)?;
        let received = Received {
            path: &request.path,
            query: &request.query,
            headers: &request.headers,
            remote: request.remote,
            in_process: request.user.is_some() && request.remote.is_none(),
        };
        let known = request.user.clone();
        let (user, impersonator) = self.identify(known, &received, request.peer.as_ref(), &info, record).await?;
        *classified = self.classify(&user, &info, received.in_process);
        let classified = classified.as_ref();
        span.record("user", user.name.as_str());
        let started = Instant::now();
        let decision = self.authorizer.authorize_async(&user, &info).await;
        authentication::authorized(&decision, started);
        if let Some(record) = record {
            record.decided(&decision);
            record.track(recorder.clone());
        }
        require(&decision, &user, &info)?;
        // The query of a proxied request is meant for the server behind the proxy.
        let mut query = Query::parse(if info.subresource == "proxy" { "" } else { &request.query })?;
        query.pretty = is_pretty(&request.query, &request.headers);
        let is_stream = is_stream(&info);
        let longest = self.settings.request_timeout;
        let deadline = (!is_stream).then(|| deadline::of(&query.timeout, longest));
        let warning = user.warning.map(str::to_owned);
        let cx = Context {
            info,
            method: request.method,
            raw_query: request.query,
            query,
            user,
            origin: Origin {
                remote: request.remote,
                impersonator,
                undo: request.undo,
                is_bootstrap: request.is_bootstrap,
            },
            accepted: Accepted::default(),
            headers: request.headers,
            fence: request.fence,
            upgrade: Mutex::new(request.upgrade),
            deadline: deadline.transpose()?,
            recorder: recorder.clone(),
            features: self.settings.features,
        };
        let mut response = if is_stream {
            Box::pin(self.stream(cx, classified, request.body, request.connection)).await?
        } else {
            // Other paths, such as that of a snapshot, may take long unless the client says otherwise.
            let has_deadline = cx.info.is_resource || !cx.query.timeout.is_empty();
            let deadline = cx.deadline.filter(|_| has_deadline);
            let work = pin!(self.with_seat(cx, classified, request.body, record));
            deadline::within(deadline, work).await?
        };
        response.headers.entry(http::header::CACHE_CONTROL).or_insert(NO_CACHE);
        add_warnings(&mut response, warning.as_slice());
        Ok(response)
    }

    /// Runs a non-streaming request, once its body has arrived and flow control has given it a seat.
    async fn with_seat(
        self: &Arc<Self>,
        cx: Context,
        classified: Option<&Classified>,
        body: RequestBody,
        record: &mut Option<Box<Record>>,
    ) -> Result<Response, Status> {
        let body = body.read_for(&cx.user.name).await?;
        let seats = self.wait_for_seats(&cx, classified, body.len()).await?;
        if let Some(record) = record
            && cx.info.is_resource
            && !cx.info.is_read_only()
        {
            record.set_request_body(&body, |body| self.body_as_json(&cx, body));
        }
        seats::holding(seats, pin!(self.work(cx, body))).await
    }

    /// Runs a non-streaming request, either on the main runtime or on the heavy work pool.
    async fn work(self: &Arc<Self>, cx: Context, body: Bytes) -> Result<Response, Status> {
        let info = &cx.info;
        let sort = flow_control::hash((&cx.user.name, info.verb, &info.resource, &info.namespace));
        let is_heavy = work_estimator::is_heavy(self, &cx, body.len());
        let body = RequestBody::Ready(body);
        if !is_heavy && self.heavy.costs.is_costly(sort) {
            let (core, work) = (self.clone(), self.clone().owned(cx, body));
            return self.heavy.run(async move { core.heavy.costs.measure(sort, work).await }).await;
        }
        if is_heavy {
            self.heavy.run(self.clone().owned(cx, body)).await
        } else if cx.info.is_resource {
            self.heavy.costs.measure(sort, pin!(verbs::run(self, cx, body))).await
        } else {
            Box::pin(nonresource::run(self, cx, body)).await
        }
    }

    /// Returns a future that owns everything needed to run the request, so that it can move to another thread.
    fn owned(self: Arc<Self>, cx: Context, body: RequestBody) -> BoxFuture<'static, Result<Response, Status>> {
        let work = async move {
            if cx.info.is_resource {
                verbs::run(&self, cx, body).await
            } else {
                nonresource::run(&self, cx, body).await
            }
        };
        Box::pin(work.in_current_span())
    }

    /// Runs a streaming request. A watch holds its flow control seats only until its response begins.
    async fn stream(
        self: &Arc<Self>,
        cx: Context,
        classified: Option<&Classified>,
        body: RequestBody,
        connection: Option<ConnectionGuard>,
    ) -> Result<Response, Status> {
        let is_watch = cx.info.verb == "watch";
        let seat = self.count_stream(&cx, is_watch)?;
        let seats = self.wait_for_seats(&cx, classified, 0).await?;
        let is_heavy = is_watch && work_estimator::is_heavy(self, &cx, 0);
        let work = self.clone().owned(cx, body);
        let mut response = if is_heavy {
            seats::holding(seats, self.heavy.run(work)).await?
        } else {
            seats::holding(seats, work).await?
        };
        if response.status == StatusCode::SWITCHING_PROTOCOLS {
            if let Some(connection) = connection {
                connection.keep(seat);
            }
            return Ok(response);
        }
        response.body = match response.body {
            ResponseBody::Stream(stream) => {
                let stream = if is_heavy { self.heavy.stream(stream) } else { stream };
                let counted = stream.inspect(move |_| {
                    let _ends_with_the_stream = &seat;
                });
                ResponseBody::Stream(Box::pin(counted))
            }
            other => other,
        };
        Ok(response)
    }

    /// Authenticates the request, and returns its user and the impersonating user, if any. It also starts the audit record if the policy
    /// requires one.
    async fn identify(
        &self,
        known: Option<Arc<UserInfo>>,
        received: &Received<'_>,
        peer: Option<&PeerCertificates>,
        info: &RequestInfo,
        record: &mut Option<Box<Record>>,
    ) -> Result<(Arc<UserInfo>, Option<Arc<UserInfo>>), Status> {
        let begin = |user: Option<&Arc<UserInfo>>| {
            let audit = self.audit.as_ref()?;
            audit.begin(user, info, received)
        };
        let found = match known {
            Some(user) => Ok(user),
            None => {
                let started = Instant::now();
                let found = self.authenticator.authenticate(received.headers, peer, info).await;
                authentication::authenticated(&found, started);
                found.and_then(|user| user.map(Arc::new).ok_or_else(|| Status::unauthorized("Unauthorized")))
            }
        };
        *record = begin(found.as_ref().ok());
        let user = found?;
        if received.in_process {
            return Ok((user, None));
        }
        let other = self.impersonation.impersonate(&user, received.headers, info).await?;
        if let (Some(record), Some(other)) = (record, &other) {
            record.set_impersonated_user(other);
        }
        Ok(match other {
            Some(other) => (Arc::new(other), Some(user)),
            None => (user, None),
        })
    }

    fn body_as_json(&self, cx: &Context, body: &[u8]) -> Option<Value> {
        let info = &cx.info;
        if let Ok(BodyFormat::Protobuf) = body_format(cx.content_type()) {
            let resource = self.registry.resource(&info.group, &info.version, &info.resource)?;
            return protobuf::decode(body, &resource.api_version, &resource.kind.kind, self.settings.features).ok();
        }
        let mut json = api_machinery::parse_json(body).ok().map(|parsed| parsed.value);
        if cx.lacks_spec()
            && let Some(Value::Object(object)) = &mut json
        {
            object.extend(self.cached_spec(info).map(|spec| ("spec".into(), spec)));
        }
        json.or_else(|| Some(crate::endpoints::yaml::parse(body).ok()?.0))
    }

    /// Returns the `spec` of the object that a request names, in the request's version.
    fn cached_spec(&self, info: &RequestInfo) -> Option<Value> {
        let resource = self.registry.resource(&info.group, &info.version, &info.resource)?;
        let key = resource.key(&info.namespace, &info.name);
        let cached = resource.cache.as_ref()?.get(&key)?;
        let mut object = render::served(&resource, &cached.json()).ok()?;
        object.get_mut("spec").map(Value::take)
    }
}

/// Returns the tracing span that identifies a request in each of its log lines. The span has the level `debug`, because an enabled span
/// formats its fields for every request, even if nothing is logged. `--log-level info,api_server::pipeline=debug` enables only this span.
fn request_span(info: &RequestInfo) -> Span {
    tracing::debug_span!(
        "request",
        verb = info.verb,
        resource = info.resource,
        subresource = info.subresource,
        namespace = info.namespace,
        name = info.name,
        path = (!info.is_resource).then_some(info.path.as_str()),
        user = tracing::field::Empty,
    )
}

fn is_stream(info: &RequestInfo) -> bool {
    info.verb == "watch" || subresources::has_own_form(info)
}

const NO_CACHE: HeaderValue = HeaderValue::from_static("no-cache, private");
/// The response header that holds the request's id in the audit log.
const AUDIT_ID: HeaderName = HeaderName::from_static("audit-id");

/// Builds the response for a request whose handler panicked. The panic ends only that request.
fn panicked(request: &RequestTimer, panic: &(dyn Any + Send)) -> Status {
    let text = panic.downcast_ref::<&str>().copied();
    let text = text.or_else(|| panic.downcast_ref::<String>().map(String::as_str));
    tracing::error!(
        verb = request.verb,
        resource = ?request.names(),
        panic = text.unwrap_or_default(),
        "API request handler panicked"
    );
    Status::internal_error("This request caused apiserver to panic. Look in the logs for details.")
}
