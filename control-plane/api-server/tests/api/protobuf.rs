//! Tests that protobuf responses, as Go clients request them, have the same content as JSON responses.

use std::io::Read;

use api_machinery::{ProtobufObject, Schema, decode_protobuf};
use flate2::read::GzDecoder;
use http::{Method, StatusCode};
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;

use super::custom::{GADGETS, define, gadget, gadgets};
use super::server::{Server, start};
use super::{MAPS, map, pod};

const ALONE: &str = "application/vnd.kubernetes.protobuf";
const METADATA: &str = "application/vnd.kubernetes.protobuf;as=PartialObjectMetadata;g=meta.k8s.io;v=v1";
const METADATA_LIST: &str = "application/vnd.kubernetes.protobuf;as=PartialObjectMetadataList;g=meta.k8s.io;v=v1";
const PODS: &str = "/api/v1/namespaces/default/pods";

/// A whole response: code, content type, content.
struct Response(StatusCode, String, Vec<u8>);

impl Response {
    /// Decodes the response's protobuf body.
    fn object(&self) -> Value {
        assert_eq!(self.1, ALONE, "{}", String::from_utf8_lossy(&self.2));
        object(&self.2)
    }
}

fn object(bytes: &[u8]) -> Value {
    decode_protobuf(Schema::newest(), bytes, ("v1", "")).expect("protobuf")
}

async fn send(server: &Server, head: &str, body: &[u8]) -> TcpStream {
    let address = server.api.address().expect("listens");
    let mut stream = TcpStream::connect(address).await.expect("connect");
    let length = body.len();
    let head = format!("{head}host: a\r\ncontent-length: {length}\r\n\r\n");
    stream.write_all(head.as_bytes()).await.expect("head");
    stream.write_all(body).await.expect("body");
    stream
}

/// Sends a request whose body, if any, is encoded as protobuf.
async fn ask(server: &Server, method: Method, path: &str, accept: &str, body: &Value) -> Response {
    let body = match body {
        Value::Null => Vec::new(),
        body => {
            let encoded = ProtobufObject::encode(Schema::newest(), body.to_string().as_bytes());
            encoded.expect("an object").bytes().to_vec()
        }
    };
    let head = format!("{method} {path} HTTP/1.0\r\naccept: {accept}\r\ncontent-type: {ALONE}\r\n");
    let mut stream = send(server, &head, &body).await;
    let mut response = Vec::new();
    stream.read_to_end(&mut response).await.expect("answer");
    let end = response.windows(4).position(|w| w == b"\r\n\r\n");
    let content = response.split_off(end.expect("a head") + 4);
    let head = String::from_utf8(response).expect("text");
    let code = head.split(' ').nth(1).and_then(|code| code.parse().ok());
    let header = |line: &str| Some(line.strip_prefix("content-type: ")?.to_owned());
    let content_type = head.lines().find_map(header).unwrap_or_default();
    Response(code.expect("a code"), content_type, content)
}

async fn get(server: &Server, path: &str, accept: &str) -> Response {
    ask(server, Method::GET, path, accept, &Value::Null).await
}

#[tokio::test]
async fn protobuf_objects_lists_and_errors_match_their_json() {
    let server = start().await;
    let created = ask(&server, Method::POST, PODS, ALONE, &pod("a")).await;
    assert_eq!(created.0, StatusCode::CREATED);
    let path = format!("{PODS}/a");
    let json = server.get(&path).await.expect("get");
    assert_eq!(created.object(), json);
    for accept in [ALONE.to_owned(), format!("{ALONE},application/json")] {
        assert_eq!(get(&server, &path, &accept).await.object(), json);
    }
    server.post(PODS, &pod("b")).await.expect("create");
    for query in ["", "?limit=1", "?fieldSelector=metadata.name%3Db"] {
        let path = format!("{PODS}{query}");
        let list = get(&server, &path, ALONE).await.object();
        let expected = server.get(&path).await.expect("list");
        assert_eq!(list, expected, "{query}");
    }
    let missing = format!("{PODS}/c");
    let rejection = get(&server, &missing, ALONE).await;
    let status = rejection.object();
    assert_eq!(rejection.0, StatusCode::NOT_FOUND);
    assert_eq!(status["message"], "pods \"c\" not found");
    assert_eq!(status["details"], json!({"name": "c", "kind": "pods"}));
    // What is found out before anybody knows what the request is about.
    let rejection = get(&server, &format!("{PODS}?limit=x"), ALONE).await;
    assert_eq!((rejection.0.as_u16(), &rejection.object()["code"]), (400, &json!(400)));
    let watch = format!("{PODS}?watch=1");
    let rejection = get(&server, &watch, "application/yaml").await;
    assert_eq!(rejection.0, StatusCode::NOT_ACCEPTABLE);
    let table = format!("{ALONE};as=Table;g=meta.k8s.io;v=v1");
    let rejection = get(&server, PODS, &table).await;
    assert_eq!(rejection.0, StatusCode::NOT_ACCEPTABLE);
    assert_eq!(rejection.1, "application/json");
    for path in ["/api", "/apis", "/apis/apps", "/apis/apps/v1"] {
        let document = get(&server, path, ALONE).await.object();
        let expected = get(&server, path, "application/json").await;
        let expected: Value = serde_json::from_slice(&expected.2).expect("JSON");
        assert_eq!(document["kind"], expected["kind"], "{path}");
        for field in ["resources", "groups", "versions"] {
            assert_eq!(document[field], expected[field], "{path}");
        }
    }
}

fn only_metadata(object: &Value) -> Value {
    json!({"kind": "PartialObjectMetadata", "apiVersion": "meta.k8s.io/v1", "metadata": object["metadata"]})
}

#[tokio::test]
async fn partial_object_metadata_is_served_for_objects_and_lists() {
    let server = start().await;
    let created = server.post(MAPS, &map("a", "1")).await.expect("create");
    let found = get(&server, &format!("{MAPS}/a"), METADATA).await;
    assert_eq!(found.object(), only_metadata(&created));
    let list = get(&server, MAPS, METADATA_LIST).await.object();
    assert_eq!(list["kind"], "PartialObjectMetadataList");
    assert_eq!(list["items"], json!([{"metadata": created["metadata"]}]));
    assert!(list["metadata"]["resourceVersion"].is_string());
}

#[tokio::test]
async fn custom_resources_are_served_as_json_and_only_their_metadata_also_as_protobuf() {
    let server = start().await;
    define(&server, &gadgets()).await;
    let red = gadget("a", json!({"color": "red"}));
    let created = server.post(GADGETS, &red).await.expect("create");
    let path = format!("{GADGETS}/a");
    for path in [GADGETS, &path, &format!("{path}/status"), &format!("{path}/scale"), &format!("{GADGETS}?watch=1")] {
        let rejection = get(&server, path, ALONE).await;
        assert_eq!(rejection.0, StatusCode::NOT_ACCEPTABLE, "{path}");
        assert_eq!(rejection.object()["reason"], "NotAcceptable", "{path}");
    }
    let or_json = format!("{ALONE},application/json");
    let found = get(&server, &path, &or_json).await;
    assert_eq!(found.1, "application/json");
    let found: Value = serde_json::from_slice(&found.2).expect("JSON");
    assert_eq!(found, created);
    for version in ["/v1/", "/v1beta1/"] {
        let path = path.replace("/v1/", version);
        let found = get(&server, &path, METADATA).await.object();
        assert_eq!(found, only_metadata(&created), "{version}");
        let path = GADGETS.replace("/v1/", version);
        let list = get(&server, &path, METADATA_LIST).await.object();
        let expected = json!([{"metadata": created["metadata"]}]);
        assert_eq!(list["items"], expected, "{version}");
    }
    let options = json!({"apiVersion": "v1", "kind": "DeleteOptions", "gracePeriodSeconds": 0});
    let deleted = ask(&server, Method::DELETE, &path, &or_json, &options).await;
    let deleted: Value = serde_json::from_slice(&deleted.2).expect("JSON");
    assert_eq!(deleted["status"], "Success", "{deleted}");
}

#[tokio::test]
async fn a_protobuf_list_is_converted_from_the_stored_to_the_requested_api_version() {
    let server = start().await;
    let event = |name: &str| {
        json!({"apiVersion": "v1", "kind": "Event", "metadata": {"name": name}, "message": "m".repeat(900),
               "involvedObject": {"kind": "Pod", "namespace": "default", "name": "p"}, "reason": "R", "type": "Normal",
               "source": {"component": "c"}, "firstTimestamp": null, "lastTimestamp": null, "eventTime": null})
    };
    for n in 0..100 {
        let path = "/api/v1/namespaces/default/events";
        let created = server.post(path, &event(&format!("e{n:02}"))).await;
        created.expect("create");
    }
    // More than one piece.
    let path = "/apis/events.k8s.io/v1/namespaces/default/events";
    let list = get(&server, path, ALONE).await.object();
    let expected = server.get(path).await.expect("list");
    assert_eq!(list["items"].as_array().map(Vec::len), Some(100));
    let note = &list["items"][99]["note"];
    assert_eq!(note, &expected["items"][99]["note"]);
    assert_eq!(list["metadata"], expected["metadata"]);
    let one = get(&server, &format!("{path}/e07"), ALONE).await.object();
    assert_eq!((&one["apiVersion"], &one["reason"]), (&json!("events.k8s.io/v1"), &json!("R")));
}

#[tokio::test]
async fn large_lists_are_complete_and_compressed_on_request() {
    let server = start().await;
    for n in 0..12 {
        let map = map(&format!("m{n:02}"), &format!("{n}: \"x\"\n").repeat(9000));
        server.post(MAPS, &map).await.expect("create");
    }
    let expected = server.get(MAPS).await.expect("list");
    let whole = get(&server, MAPS, ALONE).await;
    assert_eq!(whole.object(), expected);
    let packed = get(&server, MAPS, &format!("{ALONE}\r\naccept-encoding: gzip")).await;
    let mut unpacked = Vec::new();
    let mut decoder = GzDecoder::new(packed.2.as_slice());
    decoder.read_to_end(&mut unpacked).expect("gzip");
    assert!(packed.2.len() < whole.2.len() && unpacked == whole.2);
}

#[tokio::test]
async fn protobuf_request_bodies_are_accepted_wherever_clients_send_them() {
    let server = start().await;
    for name in ["a", "b", "c"] {
        let created = ask(&server, Method::POST, PODS, ALONE, &pod(name)).await;
        assert_eq!(created.0, StatusCode::CREATED);
    }
    let post = async |path: &str, body: Value| {
        let response = ask(&server, Method::POST, path, ALONE, &body).await;
        (response.0.as_u16(), response.object())
    };
    let binding = json!({"apiVersion": "v1", "kind": "Binding", "metadata": {"name": "a"},
        "target": {"kind": "Node", "name": "n"}});
    assert_eq!(post(&format!("{PODS}/a/binding"), binding).await.0, 201);
    let uid = json!({"uid": "other"});
    let options = json!({"apiVersion": "v1", "kind": "DeleteOptions", "preconditions": uid});
    let refused = ask(&server, Method::DELETE, &format!("{PODS}/a"), ALONE, &options).await;
    assert_eq!(refused.0, StatusCode::CONFLICT);
    let eviction = json!({"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": "b"},
        "deleteOptions": {"gracePeriodSeconds": 0}});
    let (code, status) = post(&format!("{PODS}/b/eviction"), eviction).await;
    assert_eq!((code, &status["status"]), (201, &json!("Success")));
    assert_eq!(get(&server, &format!("{PODS}/b"), ALONE).await.0, StatusCode::NOT_FOUND);
    let options = json!({"apiVersion": "v1", "kind": "DeleteOptions", "gracePeriodSeconds": 0});
    let deleted = ask(&server, Method::DELETE, PODS, ALONE, &options).await;
    assert_eq!(deleted.object()["kind"], "PodList");
    let left = get(&server, PODS, ALONE).await.object();
    assert_eq!(left.get("items"), None, "{left}");
}

/// The next event of a watch: its type and its object.
async fn next_event(reader: &mut (impl AsyncReadExt + Unpin)) -> (String, Value) {
    let length = reader.read_u32().await.expect("a length");
    let mut event = vec![0; length as usize];
    reader.read_exact(&mut event).await.expect("an event");
    event_of(&event)
}

fn event_of(event: &[u8]) -> (String, Value) {
    let length = usize::from(event[1]);
    let event_type = String::from_utf8(event[2..2 + length].to_vec()).expect("text");
    let start = event.windows(4).position(|w| w == b"k8s\0");
    (event_type, object(&event[start.expect("an object")..]))
}

#[tokio::test]
async fn protobuf_watches_send_one_frame_per_event() {
    let server = start().await;
    server.post(MAPS, &map("a", "1")).await.expect("create");
    let query = "watch=1&sendInitialEvents=true&resourceVersionMatch=NotOlderThan&allowWatchBookmarks=true";
    let open = async |accept: &str| {
        let head = format!("GET {MAPS}?{query} HTTP/1.0\r\naccept: {accept}\r\n");
        let mut reader = BufReader::new(send(&server, &head, &[]).await);
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") {
            head.push(char::from(reader.read_u8().await.expect("a head")));
        }
        let content_type = format!("content-type: {ALONE};stream=watch\r\n");
        assert!(head.contains(&content_type), "{head}");
        reader
    };
    let (mut whole, mut metadata) = (open(ALONE).await, open(METADATA).await);
    let first = server.get(&format!("{MAPS}/a")).await.expect("get");
    assert_eq!(next_event(&mut whole).await, ("ADDED".into(), first.clone()));
    let (kind, mark) = next_event(&mut whole).await;
    assert_eq!((kind.as_str(), &mark["kind"]), ("BOOKMARK", &json!("ConfigMap")));
    let annotations = &mark["metadata"]["annotations"];
    assert_eq!(annotations["k8s.io/initial-events-end"], "true");
    for expected in ["ADDED", "BOOKMARK"] {
        assert_eq!(next_event(&mut metadata).await.0, expected);
    }
    let path = format!("{MAPS}/a");
    let changed = server.merge(&path, &json!({"data": {"k": "2"}})).await;
    let changed = changed.expect("patch");
    let event = next_event(&mut whole).await;
    assert_eq!(event, ("MODIFIED".into(), changed.clone()));
    let event = next_event(&mut metadata).await;
    assert_eq!(event, ("MODIFIED".into(), only_metadata(&changed)));
    server.delete(&path, &Value::Null).await.expect("delete");
    let (kind, last) = next_event(&mut whole).await;
    assert_eq!((kind.as_str(), &last["data"]), ("DELETED", &changed["data"]));
    let version = |object: &Value| {
        let text = object["metadata"]["resourceVersion"].as_str();
        text.and_then(|text| text.parse::<u64>().ok()).expect("a version")
    };
    assert!(version(&last) > version(&changed));
}

/// One message of a WebSocket: its opcode and its bytes.
async fn next_message(reader: &mut (impl AsyncReadExt + Unpin)) -> (u8, Vec<u8>) {
    let opcode = reader.read_u8().await.expect("a message") & 0xf;
    let length = match reader.read_u8().await.expect("a length") {
        126 => usize::from(reader.read_u16().await.expect("a length")),
        short => usize::from(short),
    };
    let mut message = vec![0; length];
    reader.read_exact(&mut message).await.expect("a message");
    (opcode, message)
}

#[tokio::test]
async fn watches_are_served_over_websockets() {
    const TEXT: u8 = 1;
    const BINARY: u8 = 2;
    let server = start().await;
    let created = server.post(MAPS, &map("a", "1")).await.expect("create");
    for (accept, offered, agreed) in [
        ("application/json", "", ""),
        (ALONE, "", ""),
        (
            "*/*",
            "sec-websocket-protocol: base64url.bearer.authorization.k8s.io.YQ, own\r\n",
            "sec-websocket-protocol: own\r\n",
        ),
    ] {
        let (head, mut reader) = server
            .http(&format!(
                "GET {MAPS}?watch=1 HTTP/1.1\r\nhost: a\r\naccept: {accept}\r\nconnection: Upgrade\r\nupgrade: websocket\r\n\
                 sec-websocket-version: 13\r\nsec-websocket-key: dGhlIHNhbXBsZSBub25jZQ==\r\n{offered}\r\n"
            ))
            .await;
        assert!(head.starts_with("HTTP/1.1 101 "), "{head}");
        let key = "sec-websocket-accept: s3pPLMBiTxaQ9kYGzzhZRbK+xOo=\r\n";
        assert!(head.contains(key) && head.contains(agreed), "{head}");
        let (opcode, message) = next_message(&mut reader).await;
        let event = match opcode {
            TEXT => {
                let event: Value = serde_json::from_slice(&message).expect("JSON");
                (event["type"].as_str().expect("type").to_owned(), event["object"].clone())
            }
            _ => event_of(&message),
        };
        assert_eq!(event, ("ADDED".into(), created.clone()));
        assert_eq!(opcode, if accept == ALONE { BINARY } else { TEXT });
        // The client's end is the end.
        let close = [0x88, 0x80, 0, 0, 0, 0];
        reader.write_all(&close).await.expect("close");
        let mut rest = Vec::new();
        reader.read_to_end(&mut rest).await.expect("the end");
        assert!(rest.starts_with(&[0x88]), "{rest:?}");
    }
}
