//! A session for comparing `xebec store` with etcd: the connection of one test case to one store, and the recorded responses.
//!
//! The responses are normalized for comparison. Revisions become relative to the start of the case. Ids and terms, which must differ, are
//! replaced by a placeholder.

use std::fmt::Write;
use std::time::Duration;

use anyhow::{Context, Result};
use futures::future::BoxFuture;
use serde::Serialize;
use serde_json::Value;
use tests::eventually_async;
use tonic::transport::{Channel, Endpoint};
use tonic::{Response, Status};
use xebec_proto::etcdserverpb as pb;
use xebec_proto::etcdserverpb::auth_client::AuthClient;
use xebec_proto::etcdserverpb::cluster_client::ClusterClient;
use xebec_proto::etcdserverpb::kv_client::KvClient;
use xebec_proto::etcdserverpb::lease_client::LeaseClient;
use xebec_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use xebec_proto::etcdserverpb::watch_client::WatchClient;
use xebec_proto::grpc_health_v1::health_client::HealthClient;
use xebec_proto::v3electionpb::election_client::ElectionClient;
use xebec_proto::v3lockpb::lock_client::LockClient;

/// The test client's limit on the size of a gRPC message. It must be high enough for the largest requests of the test cases, and for
/// responses of the same size.
const MAX_MESSAGE: usize = 64 * 1024 * 1024;

/// The timeout after which a missing response counts as a difference. etcd itself gives up after seven seconds.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(15);

/// A comparison case: a named function that sends requests to a store and records the responses.
pub struct Case {
    pub name: &'static str,
    pub run: for<'a> fn(&'a mut Session) -> BoxFuture<'a, Result<()>>,
}

/// Defines the constant `CASES`, which lists a file's functions as test cases for the comparison with etcd. For example: `cases!("range":
/// limit, count, …);`
#[macro_export]
macro_rules! cases {
    ($file:literal: $($case:ident),* $(,)?) => {
        pub const CASES: &[$crate::store::etcd_compare::session::Case] = &[$($crate::store::etcd_compare::session::Case {
            name: concat!($file, "::", stringify!($case)),
            run: |session| Box::pin($case(session)),
        }),*];
    };
}

pub struct Session {
    channel: Channel,
    pub port: u16,
    /// The store's revision at the start of the test case. Recorded revisions are made relative to it.
    base: i64,
    lines: Vec<String>,
}

impl Session {
    /// Opens a session with the member that listens on `port`.
    pub async fn at(port: u16) -> Result<Self> {
        Ok(Self { channel: connect(port).await?, port, base: 0, lines: Vec::new() })
    }

    /// Connects to the member at `port` to run the test case `case`, and records the store's current revision as the case's base revision.
    pub async fn open(port: u16, case: &str) -> Result<Self> {
        let mut session = Self::at(port).await?;
        let request = pb::RangeRequest { key: case.as_bytes().to_vec().into(), ..Default::default() };
        let response = session.kv().range(request).await?.into_inner();
        session.base = response.header.context("a header")?.revision;
        Ok(session)
    }

    /// Reconnects this session to the member at `port`, so that later requests go there. It retries, because that member may still be
    /// starting.
    pub async fn turn_to(&mut self, port: u16) -> Result<()> {
        let connected = eventually_async("it takes connections", RESPONSE_TIMEOUT, || connect(port));
        self.channel = connected.await?;
        self.port = port;
        Ok(())
    }

    pub fn into_lines(self) -> Vec<String> {
        self.lines
    }

    /// Returns the store's revision at the start of the test case.
    pub fn base(&self) -> i64 {
        self.base
    }

    pub fn kv(&self) -> KvClient<Channel> {
        KvClient::new(self.channel.clone())
            .max_decoding_message_size(MAX_MESSAGE)
            .max_encoding_message_size(MAX_MESSAGE)
    }

    pub fn watch_client(&self) -> WatchClient<Channel> {
        WatchClient::new(self.channel.clone()).max_decoding_message_size(MAX_MESSAGE)
    }

    pub fn lease(&self) -> LeaseClient<Channel> {
        LeaseClient::new(self.channel.clone())
    }

    pub fn cluster(&self) -> ClusterClient<Channel> {
        ClusterClient::new(self.channel.clone())
    }

    pub fn maintenance(&self) -> MaintenanceClient<Channel> {
        MaintenanceClient::new(self.channel.clone())
    }

    pub fn auth(&self) -> AuthClient<Channel> {
        AuthClient::new(self.channel.clone())
    }

    pub fn health(&self) -> HealthClient<Channel> {
        HealthClient::new(self.channel.clone())
    }

    pub fn locks(&self) -> LockClient<Channel> {
        LockClient::new(self.channel.clone())
    }

    pub fn elections(&self) -> ElectionClient<Channel> {
        ElectionClient::new(self.channel.clone())
    }

    /// Records a line of text for the comparison between etcd and `xebec store`.
    pub fn note(&mut self, line: impl Into<String>) {
        self.lines.push(line.into());
    }

    /// Records a gRPC `message` under the label `what`, for the comparison between etcd and `xebec store`, and returns the message.
    pub fn message<T: Serialize>(&mut self, what: &str, message: T) -> Result<T> {
        let mut value = serde_json::to_value(&message)?;
        comparable(&mut value, self.base);
        self.note(format!("{what}: {value}"));
        Ok(message)
    }

    /// Records a gRPC response or its error, for the comparison between etcd and `xebec store`. An error does not fail the test case.
    pub fn record<T: Serialize>(&mut self, what: &str, response: Result<Response<T>, Status>) -> Result<Option<T>> {
        match response {
            Ok(response) => self.message(what, response.into_inner()).map(Some),
            Err(status) => {
                self.error(what, &status);
                Ok(None)
            }
        }
    }

    pub fn error(&mut self, what: &str, status: &Status) {
        self.note(format!("{what}: {:?} {:?}", status.code(), status.message()));
    }

    pub async fn range(&mut self, request: pb::RangeRequest) -> Result<Option<pb::RangeResponse>> {
        let response = self.kv().range(request).await;
        self.record("range", response)
    }

    pub async fn put(&mut self, request: pb::PutRequest) -> Result<Option<pb::PutResponse>> {
        let response = self.kv().put(request).await;
        self.record("put", response)
    }

    pub async fn delete(&mut self, request: pb::DeleteRangeRequest) -> Result<Option<pb::DeleteRangeResponse>> {
        let response = self.kv().delete_range(request).await;
        self.record("delete", response)
    }

    pub async fn txn(&mut self, request: pb::TxnRequest) -> Result<Option<pb::TxnResponse>> {
        let response = self.kv().txn(request).await;
        self.record("txn", response)
    }

    /// Waits until a membership change has finished, because etcd does not answer a change that overlaps an earlier one.
    pub async fn settle(&self) -> Result<()> {
        let request = pb::PutRequest { key: "settled".into(), ..Default::default() };
        Ok(self.kv().put(request).await.map(drop)?)
    }

    /// Compacts the store at the revision that is `relative` above the one at which the test case began, and records the response.
    pub async fn compact(&mut self, relative: i64, physical: bool) -> Result<()> {
        let request = pb::CompactionRequest { revision: self.base + relative, physical };
        let response = self.kv().compact(request).await;
        self.record("compact", response).map(drop)
    }
}

async fn connect(port: u16) -> Result<Channel> {
    let endpoint = Endpoint::from_shared(format!("http://127.0.0.1:{port}"))?;
    Ok(endpoint.timeout(RESPONSE_TIMEOUT).connect().await?)
}

/// Normalizes a response so that etcd's and Xebec's can be compared. Ids and terms are replaced with a placeholder, and revisions become
/// relative to `base`.
pub fn comparable(value: &mut Value, base: i64) {
    match value {
        Value::Object(fields) => {
            fields.sort_keys();
            for (name, value) in fields.iter_mut() {
                match name.as_str() {
                    "cluster_id" | "member_id" | "raft_term" | "raftTerm" | "memberID" => {
                        *value = Value::from("some");
                    }
                    "revision" | "create_revision" | "mod_revision" | "compact_revision" | "hash_revision" | "rev" => {
                        relative(value, base)
                    }
                    "member" | "members" => {
                        unnamed(value);
                        comparable(value, base);
                    }
                    _ => comparable(value, base),
                }
            }
        }
        Value::Array(items) => items.iter_mut().for_each(|item| comparable(item, base)),
        _ => {}
    }
}

/// Normalizes an etcd member list for comparison: it replaces each member's id and URLs with a placeholder, and sorts the list.
fn unnamed(value: &mut Value) {
    match value {
        Value::Array(members) => {
            members.iter_mut().for_each(unnamed);
            members.sort_by_key(Value::to_string);
        }
        Value::Object(member) => {
            for (name, value) in member.iter_mut() {
                match (name.as_str(), value) {
                    ("ID", value) => *value = Value::from("some"),
                    ("peerURLs" | "clientURLs", Value::Array(urls)) => {
                        *urls = vec![Value::from("some"); urls.len()];
                    }
                    _ => {}
                }
            }
        }
        _ => {}
    }
}

fn relative(value: &mut Value, base: i64) {
    let number = value.as_str().and_then(|text| text.parse::<i64>().ok());
    if let Some(number) = number
        && number > 0
    {
        *value = Value::from(format!("start{:+}", number - base));
    }
}

/// Describes the first steps, at most three, at which the recorded responses of `xebec store` (`ours`) differ from those of etcd
/// (`theirs`).
pub fn first_difference(ours: &[String], theirs: &[String]) -> String {
    let longest = ours.len().max(theirs.len());
    let mut text = String::new();
    let differing = (0..longest).filter(|at| ours.get(*at) != theirs.get(*at));
    for at in differing.take(3) {
        let line = |lines: &[String]| match lines.get(at) {
            Some(line) if line.len() > 2000 => format!("{}… ({} bytes)", &line[..200], line.len()),
            Some(line) => line.clone(),
            None => "(nothing)".to_owned(),
        };
        let _ = writeln!(text, "  step {}", at + 1);
        let _ = writeln!(text, "    xebec: {}", line(ours));
        let _ = writeln!(text, "    etcd:  {}", line(theirs));
    }
    text
}
