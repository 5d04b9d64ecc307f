//! The request and response types of the pipeline, which follow HTTP but are not tied to a connection.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Instant;

use admission::RequestRecorder;
use api_machinery::PROTOBUF_MEDIA_TYPE;
use auth::{PeerCertificates, RequestInfo, UserInfo};
use bytes::Bytes;
use features::Features;
use http::header::{CONTENT_TYPE, HeaderValue};
use http::{HeaderMap, Method, StatusCode};
use hyper::upgrade::OnUpgrade;
use parking_lot::Mutex;

use crate::endpoints::body::{RequestBody, ResponseBody};
use crate::endpoints::connection::ConnectionGuard;
use crate::endpoints::negotiation::Accepted;
use crate::endpoints::options::Query;
use crate::endpoints::origin::{Origin, Undo};

/// An HTTP request whose method, path and headers are known, but whose body has not been read yet.
pub(crate) struct Request {
    pub method: Method,
    pub path: String,
    /// The raw query string, without the question mark.
    pub query: String,
    pub headers: HeaderMap,
    pub body: RequestBody,
    pub peer: Option<PeerCertificates>,
    /// The IP address of the connection's peer, or `None` for in-process callers.
    pub remote: Option<IpAddr>,
    pub connection: Option<ConnectionGuard>,
    /// The request's user, if the caller is in this process or was already authenticated.
    pub user: Option<Arc<UserInfo>>,
    pub fence: Option<Bytes>,
    pub upgrade: Option<OnUpgrade>,
    pub undo: Option<Arc<Undo>>,
    /// See [`Origin::is_bootstrap`].
    pub is_bootstrap: bool,
}

/// The parsed request, as the verb handlers see it.
pub(crate) struct Context {
    pub info: RequestInfo,
    pub method: Method,
    pub raw_query: String,
    pub query: Query,
    pub user: Arc<UserInfo>,
    pub origin: Origin,
    pub accepted: Accepted,
    pub headers: HeaderMap,
    pub fence: Option<Bytes>,
    pub upgrade: Mutex<Option<OnUpgrade>>,
    /// When the request times out; none for streams.
    pub deadline: Option<Instant>,
    /// The recorder that collects the request's warnings for the user and its annotations for the audit log.
    pub recorder: Arc<RequestRecorder>,
    /// The Kubernetes version and feature gates of the cluster.
    pub features: Features,
}

impl Context {
    pub fn warn(&self, sentence: impl Into<String>) {
        self.recorder.warn(sentence);
    }

    /// Returns a copy of this request context whose `RequestInfo` is replaced by `info`. It lets a request on a legacy route be handled as
    /// a request on the equivalent new route.
    pub fn about(&self, info: RequestInfo) -> Self {
        Self {
            info,
            method: self.method.clone(),
            raw_query: self.raw_query.clone(),
            query: self.query.clone(),
            user: self.user.clone(),
            origin: self.origin.clone(),
            accepted: self.accepted,
            headers: self.headers.clone(),
            fence: self.fence.clone(),
            upgrade: Mutex::default(),
            deadline: self.deadline,
            recorder: self.recorder.clone(),
            features: self.features,
        }
    }

    /// Returns whether this request is a status update from an in-process controller that omits the object's `spec`. The server must then
    /// fill in the `spec` itself.
    pub fn lacks_spec(&self) -> bool {
        self.origin.remote.is_none()
            && self.info.subresource == "status"
            && self.content_type() == api_client::WITHOUT_SPEC
    }

    pub fn content_type(&self) -> &str {
        self.headers.get(CONTENT_TYPE).and_then(|v| v.to_str().ok()).unwrap_or_default()
    }
}

/// A response of the API server.
pub(crate) struct Response {
    pub status: StatusCode,
    pub headers: HeaderMap,
    pub body: ResponseBody,
}

pub(crate) const JSON: HeaderValue = HeaderValue::from_static("application/json");
pub(crate) const YAML: HeaderValue = HeaderValue::from_static("application/yaml");
pub(crate) const PROTOBUF: HeaderValue = HeaderValue::from_static(PROTOBUF_MEDIA_TYPE);
pub(crate) const TEXT: HeaderValue = HeaderValue::from_static("text/plain; charset=utf-8");

impl Response {
    pub fn new(status: StatusCode, content_type: HeaderValue, body: ResponseBody) -> Self {
        let mut headers = HeaderMap::with_capacity(6);
        headers.insert(CONTENT_TYPE, content_type);
        Self { status, headers, body }
    }

    pub fn json(status: StatusCode, body: impl Into<Bytes>) -> Self {
        Self::new(status, JSON, ResponseBody::Bytes(body.into()))
    }

    pub fn text(status: StatusCode, body: impl Into<Bytes>) -> Self {
        Self::new(status, TEXT, ResponseBody::Bytes(body.into()))
    }
}
