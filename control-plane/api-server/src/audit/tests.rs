//! Tests the audit log of a whole API server: the content of the file after several kinds of requests.

use std::path::Path;

use api_machinery::{ProtobufObject, Schema, Status};
use auth::Decision;
use bytes::Bytes;
use features::Features;
use http::{HeaderMap, Method, StatusCode};
use serde_json::Value;

use super::*;
use crate::endpoints::body::ResponseBody;
use crate::endpoints::{PROTOBUF, Response};

fn auditor(directory: &Path, rules: &str) -> Auditor {
    let policy = directory.join("policy.yaml");
    let text = format!("apiVersion: audit.k8s.io/v1\nkind: Policy\nrules: {rules}\n");
    std::fs::write(&policy, text).expect("write");
    open(directory, Some(policy))
}

fn open(directory: &Path, policy_file: Option<PathBuf>) -> Auditor {
    let config = AuditConfig {
        policy_file,
        path: directory.join("audit.log"),
        max_size_megabytes: 10,
        max_age_days: 0,
        max_backups: 1,
        compress: false,
        webhook: None,
    };
    let (auditor, writer) = Auditor::open(&config).expect("opens");
    drop(writer.spawn());
    auditor
}

async fn lines(auditor: &Auditor, directory: &Path) -> Vec<Value> {
    auditor.flush().await;
    let text = std::fs::read_to_string(directory.join("audit.log")).expect("log");
    let parse = |line: &str| serde_json::from_str(line).expect("JSON");
    text.lines().map(parse).collect()
}

fn begin(auditor: &Auditor, method: Method, path: &str) -> Option<Box<Record>> {
    let mut headers = HeaderMap::new();
    headers.insert("user-agent", "kubectl/v1".parse().expect("header"));
    headers.insert("x-forwarded-for", "192.0.2.9".parse().expect("header"));
    let received = Received {
        path,
        query: "dryRun=All",
        headers: &headers,
        remote: Some([127, 0, 0, 1].into()),
        in_process: false,
    };
    let user = UserInfo { name: "alice".into(), groups: vec!["staff".into()], ..UserInfo::default() };
    let info = RequestInfo::parse(&method, path, "");
    auditor.begin(Some(&user.into()), &info, &received)
}

const CREATED: &str = r#"{"kind":"ConfigMap","metadata":{"resourceVersion":"7","name":"m","uid":"u","managedFields":[{}]},"data":{"a":"b"}}"#;

fn create(auditor: &Auditor) {
    let mut record = begin(auditor, Method::POST, "/api/v1/namespaces/ns/configmaps").expect("wanted");
    record.decided(&Decision::allow("because"));
    let body = Bytes::from("{\"metadata\":{\"name\":\"m\",\"managedFields\":[{}]}}");
    record.set_request_body(&body, |body| serde_json::from_slice(body).ok());
    let mut outcome = Ok(Response::json(StatusCode::CREATED, CREATED));
    record.conclude(&mut outcome, false, Features::NEWEST);
    let Ok(response) = outcome else {
        panic!("the outcome is kept");
    };
    assert!(matches!(response.body, ResponseBody::Bytes(bytes) if bytes == CREATED));
}

#[tokio::test]
async fn audit_events_have_the_same_shape_as_upstream() {
    let directory = tempfile::tempdir().expect("directory");
    let auditor = auditor(directory.path(), "[{level: Metadata, omitStages: [RequestReceived]}]");
    create(&auditor);
    let mut lines = lines(&auditor, directory.path()).await;
    assert_eq!(lines.len(), 1);
    let event = lines[0].as_object_mut().expect("event");
    for time in ["requestReceivedTimestamp", "stageTimestamp", "auditID"] {
        let text = event.shift_remove(time).expect(time);
        assert!(text.as_str().expect("text").len() >= 27, "{text}");
    }
    let expect = serde_json::json!({
        "kind": "Event", "apiVersion": "audit.k8s.io/v1", "level": "Metadata", "stage": "ResponseComplete",
        "requestURI": "/api/v1/namespaces/ns/configmaps?dryRun=All", "verb": "create",
        "user": {"username": "alice", "groups": ["staff"]},
        "sourceIPs": ["192.0.2.9", "127.0.0.1"], "userAgent": "kubectl/v1",
        "objectRef": {"resource": "configmaps", "namespace": "ns", "name": "m", "uid": "u", "apiVersion": "v1",
            "resourceVersion": "7"},
        "responseStatus": {"metadata": {}, "code": 201},
        "annotations": {"authorization.k8s.io/decision": "allow", "authorization.k8s.io/reason": "because"},
    });
    assert_eq!(lines[0], expect);
}

#[tokio::test]
async fn protobuf_responses_are_audited_like_json_responses() {
    for (level, is_whole) in [("Metadata", false), ("RequestResponse", true)] {
        let directory = tempfile::tempdir().expect("directory");
        let rules = format!("[{{level: {level}, omitStages: [RequestReceived]}}]");
        let auditor = auditor(directory.path(), &rules);
        let record = begin(&auditor, Method::POST, "/api/v1/namespaces/ns/configmaps");
        let created = CREATED.replacen('{', r#"{"apiVersion":"v1","#, 1);
        let created = ProtobufObject::encode(Schema::newest(), created.as_bytes()).expect("JSON");
        let body = ResponseBody::Bytes(created.bytes().clone());
        let mut outcome = Ok(Response::new(StatusCode::CREATED, PROTOBUF, body));
        record.expect("wanted").conclude(&mut outcome, false, Features::NEWEST);
        let lines = lines(&auditor, directory.path()).await;
        let object = &lines[0]["objectRef"];
        assert_eq!((&object["name"], &object["uid"]), (&"m".into(), &"u".into()));
        let data = lines[0]["responseObject"]["data"]["a"].as_str();
        assert_eq!(data, is_whole.then_some("b"));
    }
}

#[tokio::test]
async fn audit_policy_decides_which_requests_are_logged_and_in_how_much_detail() {
    let directory = tempfile::tempdir().expect("directory");
    let auditor =
        auditor(directory.path(), "[{level: None, verbs: [get]}, {level: RequestResponse, omitManagedFields: true}]");
    assert!(begin(&auditor, Method::GET, "/api/v1/pods/a").is_none());
    create(&auditor);
    let record = begin(&auditor, Method::DELETE, "/api/v1/namespaces/ns/configmaps/m");
    let mut refused = Err(Status::not_found("", "configmaps", "m"));
    record.expect("wanted").conclude(&mut refused, false, Features::NEWEST);
    drop(begin(&auditor, Method::PUT, "/api/v1/nodes/n"));
    let lines = lines(&auditor, directory.path()).await;
    let stages: Vec<&str> = lines.iter().map(|l| l["stage"].as_str().expect("stage")).collect();
    assert_eq!(stages, ["RequestReceived", "ResponseComplete"].repeat(3));
    assert_eq!(lines[0]["auditID"], lines[1]["auditID"]);
    assert_eq!(lines[1]["requestObject"], serde_json::json!({"metadata": {"name": "m"}}));
    assert_eq!(lines[1]["responseObject"]["data"]["a"], "b");
    assert!(lines[1]["responseObject"]["metadata"].get("managedFields").is_none());
    assert_eq!(lines[3]["responseStatus"]["reason"], "NotFound");
    assert_eq!(lines[3]["responseStatus"]["code"], 404);
    assert_eq!(lines[3]["responseObject"]["kind"], "Status");
    assert_eq!(lines[5]["responseStatus"]["message"], "Connection closed early");
}

#[tokio::test]
async fn list_response_that_is_too_large_is_omitted_from_the_audit_event() {
    let directory = tempfile::tempdir().expect("directory");
    let auditor = auditor(directory.path(), "[{level: RequestResponse}]");
    for (megabytes, recorded) in [(1, true), (11, false)] {
        let record = begin(&auditor, Method::GET, "/api/v1/pods").expect("wanted");
        let piece = Bytes::from(vec![b' '; 1 << 20]);
        let pieces = std::iter::repeat_n(piece, megabytes).chain(["{}".into()]);
        let body = crate::endpoints::body::ResponseBody::Pieces(Box::new(pieces.map(Ok)));
        let mut outcome = Ok(Response::new(StatusCode::OK, crate::endpoints::JSON, body));
        record.conclude(&mut outcome, false, Features::NEWEST);
        let sent = outcome.expect("a response").body.collect().await.expect("body");
        assert_eq!(sent.len(), (megabytes << 20) + 2);
        let lines = lines(&auditor, directory.path()).await;
        let event = lines.last().expect("an event");
        assert_eq!(event.get("responseObject").is_some(), recorded);
        let truncated = event["annotations"].get("audit.k8s.io/truncated").is_some();
        assert_eq!(truncated, !recorded);
    }
}

#[tokio::test]
async fn audit_record_of_a_stream_completes_when_the_stream_ends() {
    let directory = tempfile::tempdir().expect("directory");
    let auditor = auditor(directory.path(), "[{level: Metadata}]");
    let record = begin(&auditor, Method::GET, "/api/v1/watch/pods").expect("wanted");
    let stream = futures::stream::iter([Ok(Bytes::from("x"))]);
    let body = crate::endpoints::body::ResponseBody::Stream(Box::pin(stream));
    let mut outcome = Ok(Response::new(StatusCode::OK, crate::endpoints::JSON, body));
    record.conclude(&mut outcome, true, Features::NEWEST);
    assert_eq!(lines(&auditor, directory.path()).await.len(), 2);
    drop(outcome);
    let lines = lines(&auditor, directory.path()).await;
    assert_eq!(lines[1]["stage"], "ResponseStarted");
    assert_eq!(lines[2]["stage"], "ResponseComplete");
    assert_eq!(lines[2]["responseStatus"]["code"], 200);
}

#[test]
fn missing_audit_policy_file_is_an_error() {
    let config = AuditConfig {
        policy_file: Some("/nowhere/policy.yaml".into()),
        path: "-".into(),
        max_size_megabytes: 1,
        max_age_days: 0,
        max_backups: 0,
        compress: false,
        webhook: None,
    };
    let error = Auditor::open(&config).err().expect("refused");
    assert!(error.to_string().starts_with("failed to read audit policy /nowhere/policy.yaml"), "{error}");
}

#[tokio::test]
async fn audit_event_of_a_create_takes_the_name_from_the_response_or_on_failure_from_the_request() {
    let directory = tempfile::tempdir().expect("a directory");
    let auditor = auditor(directory.path(), "[{level: Metadata, omitStages: [RequestReceived], stray: 1}]\n---");
    assert_eq!(auditor.0.policy.unknown_fields(), ["rules[0].stray"]);
    for mut outcome in [Ok(Response::json(StatusCode::CREATED, CREATED)), Err(api_machinery::Status::bad_request("no"))]
    {
        let mut record = begin(&auditor, Method::POST, "/api/v1/namespaces/ns/configmaps").expect("wanted");
        let recorder = Arc::new(admission::RequestRecorder::default());
        record.track(recorder.clone());
        record.set_request_body(&Bytes::from(r#"{"metadata":{"name":"first","name":"second"}}"#), |_| None);
        recorder.decoded(&serde_json::json!({"metadata": {"name": "second"}}));
        record.conclude(&mut outcome, false, Features::NEWEST);
    }
    let lines = lines(&auditor, directory.path()).await;
    assert_eq!(Vec::from_iter(lines.iter().map(|line| &line["objectRef"]["name"])), ["m", "second"]);
}

#[tokio::test]
async fn default_log_leaves_out_only_the_allowed_scrapes_of_a_node() {
    let directory = tempfile::tempdir().expect("a directory");
    let auditor = open(directory.path(), None);
    for (method, rest, is_allowed, is_recorded) in [
        (Method::GET, "metrics/cadvisor", true, false),
        (Method::GET, "metrics/cadvisor", false, true),
        (Method::POST, "metrics/cadvisor", true, true),
        (Method::GET, "metrics/../exec/a/b/c", true, true),
    ] {
        let before = lines(&auditor, directory.path()).await.len();
        let mut record = begin(&auditor, method, &format!("/api/v1/nodes/n/proxy/{rest}")).expect("wanted");
        record.decided(&if is_allowed { Decision::allow("") } else { Decision::no_opinion("") });
        let mut outcome = if is_allowed { Ok(Response::json(StatusCode::OK, "{}")) } else { Err(forbidden()) };
        record.conclude(&mut outcome, false, Features::NEWEST);
        assert_eq!(lines(&auditor, directory.path()).await.len() > before, is_recorded, "{rest} {is_allowed}");
    }
}

fn forbidden() -> Status {
    Status::new(403, api_machinery::Reason::Forbidden, "no role")
}

#[tokio::test]
async fn account_without_roles_cannot_fill_the_default_log() {
    let directory = tempfile::tempdir().expect("a directory");
    let auditor = open(directory.path(), None);
    let path = format!("/{}", "a".repeat(100_000));
    for _ in 0..30 {
        let mut record = begin(&auditor, Method::POST, &path).expect("wanted");
        record.decided(&Decision::no_opinion(""));
        record.conclude(&mut Err(forbidden()), false, Features::NEWEST);
    }
    create(&auditor);
    let lines = lines(&auditor, directory.path()).await;
    let codes = Vec::from_iter(lines.iter().map(|line| line["responseStatus"]["code"].as_u64()));
    assert_eq!(codes, [vec![Some(403); 10], vec![Some(201)]].concat());
}
