//! The audit record of one request. It gathers data while the request runs, and writes a line at each stage. The last line is written when
//! the record is dropped, so that an aborted or panicking request is recorded like any other.
//!
//! Upstream: `staging/src/k8s.io/apiserver/pkg/endpoints/filters/audit.go`.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use admission::{AuditLevel, RequestRecorder};
use api_machinery::{
    Schema, Status, decode_protobuf, format_micro_time, is_protobuf, parse_stored, protobuf_metadata, scan,
};
use auth::{Decision, RequestInfo, UserInfo};
use bytes::Bytes;
use features::Features;
use futures::StreamExt;
use http::HeaderMap;
use http::header::{HeaderValue, USER_AGENT};
use jiff::Timestamp;
use serde_json::{Value, json};

use super::allowance::{Allowance, Refused};
use super::event::{Event, ObjectReference, User};
use super::log::Log;
use super::policy::{Level, RequestAuditConfig, Stage};
use crate::endpoints::Response;
use crate::endpoints::body::ResponseBody;

/// The maximum number of bytes of a User-Agent header that an audit event records.
const USER_AGENT_LIMIT: usize = 1024;
/// The maximum size of a streamed response (a list) that an audit line includes. It is the default of upstream's
/// `--audit-log-truncate-max-event-size`.
const RESPONSE_BYTES_LIMIT: usize = 10 << 20;
/// The typical size of an audit line without objects.
const USUAL_LINE_BYTES: usize = 1024;
/// The annotation that marks an audit event whose objects were left out.
const TRUNCATED: &str = "audit.k8s.io/truncated";
const DECISION: &str = "authorization.k8s.io/decision";
const MANAGED_FIELDS: &str = "managedFields";

/// The head of a request as it was received, before it is parsed.
pub(crate) struct Received<'a> {
    pub path: &'a str,
    pub query: &'a str,
    pub headers: &'a HeaderMap,
    /// The IP address of the connection's peer.
    pub remote: Option<IpAddr>,
    /// Whether the caller is a component of this process.
    pub in_process: bool,
}

/// The audit record of one request. It writes a line at each stage, and the last one when it is dropped.
pub(crate) struct Record {
    log: Log,
    allowance: Option<Arc<Allowance>>,
    /// Whether the request reads a node's metrics under the built-in policy, which records that only if it is refused.
    is_scrape: bool,
    audit_config: RequestAuditConfig,
    id: String,
    received: String,
    uri: String,
    verb: &'static str,
    user: Option<Arc<UserInfo>>,
    impersonated: Option<UserInfo>,
    source_ips: Vec<String>,
    user_agent: String,
    object: Option<ObjectReference>,
    request: Option<Value>,
    response: Option<Value>,
    status: Option<Value>,
    annotations: BTreeMap<&'static str, String>,
    /// Warnings and annotations that are added while the request goes on.
    recorder: Arc<RequestRecorder>,
}

impl Record {
    pub(super) fn new(
        log: Log,
        allowance: Option<Arc<Allowance>>,
        audit_config: RequestAuditConfig,
        user: Option<&Arc<UserInfo>>,
        info: &RequestInfo,
        received: &Received<'_>,
    ) -> Self {
        let object = info.is_resource.then(|| ObjectReference {
            resource: info.resource.clone(),
            namespace: info.namespace.clone(),
            name: info.name.clone(),
            api_group: info.group.clone(),
            api_version: info.version.clone(),
            subresource: info.subresource.clone(),
            ..ObjectReference::default()
        });
        let record = Self {
            log,
            is_scrape: allowance.is_some() && is_scrape(info),
            allowance,
            audit_config,
            id: api_machinery::new_uid(),
            received: format_micro_time(Timestamp::now()),
            uri: match received.query {
                "" => received.path.to_owned(),
                query => format!("{}?{query}", received.path),
            },
            verb: info.verb,
            user: user.cloned(),
            impersonated: None,
            source_ips: source_ips(received.headers, received.remote),
            user_agent: user_agent(received.headers),
            object,
            request: None,
            response: None,
            status: None,
            annotations: BTreeMap::new(),
            recorder: Arc::default(),
        };
        record.write(Stage::RequestReceived);
        record
    }

    /// Returns the value for the response's `Audit-Id` header.
    pub fn id(&self) -> Option<HeaderValue> {
        let mut id = HeaderValue::from_str(&self.id).ok()?;
        // It never repeats: this keeps it out of HTTP/2's table of headers, where it would displace those that do.
        id.set_sensitive(true);
        Some(id)
    }

    pub fn set_impersonated_user(&mut self, user: &UserInfo) {
        self.impersonated = Some(user.clone());
    }

    pub fn decided(&mut self, decision: &Decision) {
        let word = if decision.is_allowed() { "allow" } else { "forbid" };
        self.annotations.insert(DECISION, word.to_owned());
        self.annotations.insert("authorization.k8s.io/reason", decision.reason.clone());
    }

    /// Attaches the request's recorder, so that its annotations are logged even if the request is aborted.
    pub fn track(&mut self, recorder: Arc<RequestRecorder>) {
        recorder.audit(match self.audit_config.level {
            Level::Request | Level::RequestResponse => AuditLevel::Request,
            _ => AuditLevel::Metadata,
        });
        self.recorder = recorder;
    }

    /// Records as much of the request body as the policy requires. `parse` converts the body to JSON.
    pub fn set_request_body(&mut self, body: &Bytes, parse: impl FnOnce(&Bytes) -> Option<Value>) {
        if self.audit_config.level >= Level::Request && !body.is_empty() {
            self.request = parse(body).map(|object| self.without_managed_fields(object));
        }
    }

    /// Returns whether the audit policy requires the response body to be recorded.
    pub fn wants_response(&self) -> bool {
        self.audit_config.level == Level::RequestResponse
    }

    /// Records the request's outcome. The record of a streaming response ends when the stream does.
    pub fn conclude(mut self: Box<Self>, outcome: &mut Result<Response, Status>, is_stream: bool, features: Features) {
        self.set_response(outcome, features);
        if !is_stream {
            return;
        }
        self.write(Stage::ResponseStarted);
        let Ok(response) = outcome else { return };
        response.body = match std::mem::take(&mut response.body) {
            ResponseBody::Stream(stream) => {
                let recorded = stream.inspect(move |_| {
                    let _ends_with_the_stream = &self;
                });
                ResponseBody::Stream(Box::pin(recorded))
            }
            other => other,
        };
    }

    /// Records the response. A streamed list is buffered if the policy requires the body and the list is not too large for a line.
    fn set_response(&mut self, outcome: &mut Result<Response, Status>, features: Features) {
        let whole = self.wants_response();
        match outcome {
            Ok(response) => {
                self.status = Some(json!({"metadata": {}, "code": response.status.as_u16()}));
                if whole {
                    response.body = std::mem::take(&mut response.body).gathered(RESPONSE_BYTES_LIMIT);
                    if matches!(response.body, ResponseBody::List(_) | ResponseBody::Pieces(_)) {
                        self.annotations.insert(TRUNCATED, "true".to_owned());
                    }
                }
                if let ResponseBody::Bytes(body) = &response.body {
                    let body = as_json(body, whole, features);
                    // A new object is what was stored, whatever the client sent. An update names the version that it replaces.
                    if self.verb != "create" {
                        self.complete_reference(self.recorder.identity());
                    }
                    let stored = |field| scan::metadata_text(&body, field).unwrap_or_default().into_owned();
                    self.complete_reference(RequestRecorder::IDENTITY.map(stored));
                    if whole {
                        let object = parse_stored(&body);
                        self.response = object.map(|object| self.without_managed_fields(object));
                    }
                }
            }
            Err(status) => {
                let object: Value = serde_json::from_slice(&status.to_json()).unwrap_or_default();
                let mut short = object.clone();
                if let Some(fields) = short.as_object_mut() {
                    fields.shift_remove("kind");
                    fields.shift_remove("apiVersion");
                }
                self.status = Some(short);
                self.response = whole.then_some(object);
            }
        }
    }

    /// Fills in the empty fields of the audit event's `objectRef`. These are the fields that the request's URL does not give, such as the
    /// uid, or the name of a new object.
    fn complete_reference(&mut self, [name, uid, version]: [String; 3]) {
        let Some(object) = &mut self.object else {
            return;
        };
        let fill = |field: &mut String, text| {
            if field.is_empty() {
                *field = text;
            }
        };
        fill(&mut object.name, name);
        // A list's version is that of no object.
        if !object.name.is_empty() {
            fill(&mut object.uid, uid);
            fill(&mut object.resource_version, version);
        }
    }

    fn without_managed_fields(&self, mut object: Value) -> Value {
        if self.audit_config.omit_managed_fields {
            drop_managed_fields(&mut object);
            let items = object.get_mut("items").and_then(Value::as_array_mut);
            items.into_iter().flatten().for_each(drop_managed_fields);
        }
        object
    }

    fn write(&self, stage: Stage) {
        if self.audit_config.omit_stages.contains(&stage) || self.is_scrape && self.refused().is_none() {
            return;
        }
        let now = match stage {
            Stage::RequestReceived => self.received.clone(),
            _ => format_micro_time(Timestamp::now()),
        };
        let noted = self.recorder.annotations();
        let own = self.annotations.iter().map(|(key, text)| (*key, text));
        let annotations = own.chain(noted.iter().map(|(key, text)| (key.as_str(), text)));
        let event = Event {
            kind: "Event",
            api_version: "audit.k8s.io/v1",
            level: self.audit_config.level.as_str(),
            audit_id: &self.id,
            stage: stage.as_str(),
            request_uri: &self.uri,
            verb: self.verb,
            user: self.user.as_deref().map(User::from).unwrap_or_default(),
            impersonated_user: self.impersonated.as_ref().map(User::from),
            source_ips: &self.source_ips,
            user_agent: &self.user_agent,
            object_ref: self.object.as_ref(),
            response_status: self.status.as_ref(),
            request_object: self.request.as_ref(),
            response_object: self.response.as_ref(),
            request_received_timestamp: &self.received,
            stage_timestamp: &now,
            annotations: annotations.collect(),
        };
        let mut line = Vec::with_capacity(USUAL_LINE_BYTES);
        serde_json::to_writer(&mut line, &event).expect("an event is JSON");
        line.push(b'\n');
        if self.allowance.as_ref().is_none_or(|allowance| allowance.admits(line.len(), self.refused())) {
            self.log.write(line);
        }
    }

    /// Returns the kind of client, if the request has failed and was either not authorized or had no credentials.
    fn refused(&self) -> Option<Refused> {
        let has_succeeded = self
            .status
            .as_ref()
            .is_some_and(|status| status["code"].as_u64() < Some(400) && status["message"].is_null());
        let is_allowed = self.annotations.get(DECISION).is_some_and(|decision| decision == "allow");
        let is_anonymous = self.user.as_ref().is_none_or(|user| user.name == "system:anonymous");
        let clients = if is_anonymous { Refused::Anonymous } else { Refused::Authenticated };
        (!has_succeeded && (is_anonymous || !is_allowed)).then_some(clients)
    }
}

impl Drop for Record {
    fn drop(&mut self) {
        self.complete_reference(self.recorder.identity());
        if std::thread::panicking() {
            self.status = Some(json!({
                "metadata": {}, "status": "Failure", "message": "APIServer panic'd",
                "reason": "InternalError", "code": 500,
            }));
            return self.write(Stage::Panic);
        }
        if self.status.is_none() {
            self.status = Some(json!({
                "metadata": {}, "status": "Success", "message": "Connection closed early", "code": 200,
            }));
        }
        self.write(Stage::ResponseComplete);
    }
}

/// Returns whether the request reads a node's metrics. A policy cannot say that, because its rules do not see the path behind a proxy.
fn is_scrape(info: &RequestInfo) -> bool {
    const PATHS: [&str; 6] =
        ["/metrics", "/metrics/cadvisor", "/metrics/probes", "/metrics/resource", "/metrics/slis", "/stats/summary"];
    (info.verb, &*info.group, &*info.resource, &*info.subresource) == ("get", "", "nodes", "proxy")
        && PATHS.contains(&&*info.rest)
}

/// Returns a response body as JSON for the audit log. A protobuf body is converted: completely if `whole` is set, and otherwise only its
/// metadata.
fn as_json(body: &Bytes, whole: bool, features: Features) -> Bytes {
    if !is_protobuf(body) {
        return body.clone();
    }
    let schema = Schema::of(features.version());
    let object = if whole {
        decode_protobuf(schema, body, ("", "")).ok()
    } else {
        protobuf_metadata(schema, body).map(|metadata| json!({"metadata": metadata}))
    };
    object.map_or_else(Bytes::new, |object| object.to_string().into())
}

fn drop_managed_fields(object: &mut Value) {
    if let Some(metadata) = object.get_mut("metadata").and_then(Value::as_object_mut) {
        metadata.shift_remove(MANAGED_FIELDS);
    }
}

fn user_agent(headers: &HeaderMap) -> String {
    let agent = headers.get(USER_AGENT).and_then(|v| v.to_str().ok());
    let agent = agent.unwrap_or_default();
    // Header values that are text are ASCII: any byte is a boundary.
    match agent.get(..USER_AGENT_LIMIT) {
        Some(start) if agent.len() > USER_AGENT_LIMIT => format!("{start}...TRUNCATED"),
        _ => agent.to_owned(),
    }
}

/// Returns the client addresses that proxies report in headers, followed by the address of the connection's peer.
fn source_ips(headers: &HeaderMap, remote: Option<IpAddr>) -> Vec<String> {
    let address = |text: &str| text.trim().parse::<IpAddr>().ok();
    let header = |name: &str| headers.get(name).and_then(|v| v.to_str().ok());
    let forwarded = header("x-forwarded-for").unwrap_or_default();
    let mut found: Vec<IpAddr> = forwarded.split(',').filter_map(address).collect();
    if found.is_empty() {
        found.extend(header("x-real-ip").and_then(address));
    }
    let remote = remote.map(|ip| ip.to_canonical());
    found.extend(remote.filter(|remote| found.last() != Some(remote)));
    found.iter().map(IpAddr::to_string).collect()
}
