//! Tests the guarantees of every response: the same content in every format and size, errors that reach the client, and a panic in one
//! request that affects no other.

use features::KubernetesVersion;
use flate2::read::GzDecoder;
use serde_json::{Value, json};
use std::io::Read;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::server::{Server, start, start_at};
use super::{MAPS, map};

/// Gets `path` and returns the response's head and body. Uses HTTP/1.0, so that the body is not chunked.
async fn content(server: &Server, path: &str, headers: &str) -> (String, Vec<u8>) {
    let request = format!("GET {path} HTTP/1.0\r\nhost: a\r\n{headers}\r\n");
    let (head, mut reader) = server.http(&request).await;
    let mut content = Vec::new();
    reader.read_to_end(&mut content).await.expect("content");
    assert!(head.contains(" 200 "), "{head}");
    (head.to_lowercase(), content)
}

/// Parses a list or Table response, and returns the document without its items or rows, and those items or rows. The last cell of each row
/// is removed, because it is an age that changes between responses.
fn items(head: &str, content: &[u8]) -> (Value, Vec<Value>) {
    let text = std::str::from_utf8(content).expect("UTF-8");
    let mut list: Value = if head.contains("application/yaml") {
        serde_saphyr::from_str(text).expect("YAML")
    } else {
        serde_json::from_str(text).expect("JSON")
    };
    let items = ["items", "rows"].map(|field| list[field].take());
    let items = items.into_iter().find_map(|items| match items {
        Value::Array(items) => Some(items),
        _ => None,
    });
    let mut items = items.expect("a list");
    for row in &mut items {
        // An object's age goes on between two responses.
        if let Some(cells) = row.get_mut("cells").and_then(Value::as_array_mut) {
            cells.pop();
        }
    }
    (list, items)
}

#[tokio::test]
async fn a_large_list_has_the_same_items_as_many_small_pages() {
    let server = start().await;
    for n in 0..12 {
        let map = map(&format!("m{n:02}"), &format!("{n}: \"x\"\n").repeat(5000));
        server.post(MAPS, &map).await.expect("create");
    }
    let table = "application/json;as=Table;g=meta.k8s.io;v=v1";
    let metadata = "application/json;as=PartialObjectMetadataList;g=meta.k8s.io;v=v1";
    for (accept, query) in
        [("application/json", "pretty=true"), ("application/yaml", ""), (table, "includeObject=Object"), (metadata, "")]
    {
        let headers = format!("accept: {accept}\r\n");
        let (head, whole) = content(&server, &format!("{MAPS}?{query}"), &headers).await;
        assert!(!head.contains("content-length"), "it is not built: {head}");
        let (list, all) = items(&head, &whole);
        let mut singles = Vec::new();
        for n in 0..12 {
            let path = format!("{MAPS}?{query}&fieldSelector=metadata.name%3Dm{n:02}");
            let (head, content) = content(&server, &path, &headers).await;
            let (single, mut items) = items(&head, &content);
            assert_eq!(single["kind"], list["kind"]);
            singles.append(&mut items);
        }
        assert_eq!(all.len(), 12);
        assert!(all == singles, "{accept}");
        let headers = format!("{headers}accept-encoding: gzip\r\n");
        let (head, packed) = content(&server, &format!("{MAPS}?{query}"), &headers).await;
        assert!(head.contains("content-encoding: gzip"), "{head}");
        let mut unpacked = Vec::new();
        GzDecoder::new(packed.as_slice()).read_to_end(&mut unpacked).expect("gzip");
        assert!(items(&head, &unpacked).1 == all, "{accept}, compressed");
    }
}

#[tokio::test]
async fn compact_tables_and_lists_of_metadata_equal_the_indented_ones() {
    let server = start().await;
    let metadata = json!({"name": "m", "annotations": {"a": "null} \"ü\" <\n"}});
    let map = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata, "data": {"metadata": "{}"}});
    server.post(MAPS, &map).await.expect("create");
    for shape in ["Table", "PartialObjectMetadataList"] {
        for version in ["v1", "v1beta1"] {
            let headers = format!("accept: application/json;as={shape};g=meta.k8s.io;v={version}\r\n");
            let get = async |query: &str| {
                let (head, content) = content(&server, &format!("{MAPS}?{query}"), &headers).await;
                Value::from(items(&head, &content).1).to_string()
            };
            let compact = get("pretty=false").await;
            assert!(compact.contains(r#""fieldsV1":{"#), "{compact}");
            assert_eq!(compact, get("pretty=true").await);
        }
    }
}

#[tokio::test]
async fn openapi_documents_are_compressed_in_advance_for_clients_that_accept_gzip() {
    let server = start().await;
    for path in ["/openapi/v2", "/openapi/v3/api/v1"] {
        let (head, packed) = content(&server, path, "accept-encoding: gzip\r\n").await;
        assert!(head.contains("content-encoding: gzip") && head.contains("content-length"), "{head}");
        let mut unpacked = Vec::new();
        GzDecoder::new(packed.as_slice()).read_to_end(&mut unpacked).expect("gzip");
        let (head, plain) = content(&server, path, "").await;
        assert!(!head.contains("content-encoding") && unpacked == plain, "{path}: {head}");
    }
}

#[tokio::test]
async fn an_oversized_request_gets_an_error_and_the_client_can_continue() {
    let server = start().await;
    let address = server.api.address().expect("listens");
    for length in ["content-length: 8388608", "transfer-encoding: chunked"] {
        let mut stream = TcpStream::connect(address).await.expect("connect");
        let head = format!("POST {MAPS} HTTP/1.1\r\nhost: a\r\n{length}\r\n\r\n");
        let mut body = "x".repeat(8 << 20);
        if length.contains("chunked") {
            body = format!("800000\r\n{body}\r\n0\r\n\r\n");
        }
        // All is sent before anything is read.
        stream.write_all(head.as_bytes()).await.expect("head");
        stream.write_all(body.as_bytes()).await.expect("body");
        let next = "GET /readyz HTTP/1.1\r\nhost: a\r\nconnection: close\r\n\r\n";
        stream.write_all(next.as_bytes()).await.expect("next");
        let mut responses = String::new();
        stream.read_to_string(&mut responses).await.expect("answers");
        assert!(responses.starts_with("HTTP/1.1 413 "), "{length}: {responses}");
        let words = "Request entity too large: limit is 3145728";
        assert!(responses.contains(words), "{responses}");
        assert!(responses.ends_with("\r\n\r\nok"), "{responses}");
    }
}

#[tokio::test]
async fn a_panic_fails_only_its_own_request() {
    let server = start().await;
    let (head, mut reader) = server.http("GET /faulty HTTP/1.1\r\nhost: a\r\n\r\n").await;
    assert!(head.starts_with("HTTP/1.1 500 "), "{head}");
    let next = "GET /readyz HTTP/1.1\r\nhost: a\r\nconnection: close\r\n\r\n";
    reader.write_all(next.as_bytes()).await.expect("it is open");
    let mut responses = String::new();
    reader.read_to_string(&mut responses).await.expect("answers");
    let words = "This request caused apiserver to panic. Look in the logs for details.";
    assert!(responses.contains(words), "{responses}");
    assert!(responses.ends_with("\r\n\r\nok"), "{responses}");
}

#[tokio::test]
async fn create_only_kinds_cannot_be_served_as_a_table() {
    let server = start().await;
    let path = "/apis/authorization.k8s.io/v1/selfsubjectaccessreviews";
    let accept = "application/json;as=Table;g=meta.k8s.io;v=v1";
    let request = format!("POST {path} HTTP/1.1\r\nhost: a\r\naccept: {accept}\r\ncontent-length: 2\r\n\r\n{{}}");
    let (head, _) = server.http(&request).await;
    assert!(head.starts_with("HTTP/1.1 406 "), "{head}");
}

#[tokio::test]
async fn list_items_have_kind_and_api_version_only_for_custom_resources() {
    use super::custom::{GADGETS, define, gadget, gadgets};

    let server = start().await;
    define(&server, &gadgets()).await;
    let created = server.post(GADGETS, &gadget("a", serde_json::json!({}))).await;
    created.expect("created");
    // The second is sent without a copy.
    for (name, bytes) in [("a", 1), ("b", 100_000), ("c", 1)] {
        let created = server.post(MAPS, &map(name, &"x".repeat(bytes))).await;
        created.expect("created");
    }
    for headers in ["", "accept: application/yaml\r\n", "user-agent: curl/8\r\n"] {
        for (path, name) in [(MAPS, "a"), (MAPS, "b"), (MAPS, "c"), (GADGETS, "a")] {
            let mut expected = server.get(&format!("{path}/{name}")).await.expect("read");
            let members = expected.as_object_mut().expect("an object");
            members.retain(|name, _| path == GADGETS || name != "kind" && name != "apiVersion");
            let (head, list) = content(&server, path, headers).await;
            assert!(items(&head, &list).1.contains(&expected), "{path} {headers}");
        }
    }
}

#[tokio::test]
async fn json_is_indented_for_curl_wget_browsers_and_pretty_true_and_compact_otherwise() {
    let server = start().await;
    for path in ["/api/v1/namespaces/default", "/api/v1/namespaces", "/api/v1/namespaces/none", "/apis"] {
        for (agent, query, is_indented) in [
            ("kubectl/v1.36", "", false),
            ("kubectl/v1.36", "pretty=true", true),
            ("curl/8.5.0", "", true),
            ("curl/8.5.0", "pretty=false", false),
            ("Wget/1.21", "pretty=", true),
            ("Mozilla/5.0 (X11)", "", true),
        ] {
            let request = format!("GET {path}?{query} HTTP/1.0\r\nuser-agent: {agent}\r\n\r\n");
            let mut text = String::new();
            let read = server.http(&request).await.1.read_to_string(&mut text).await;
            read.expect("a body");
            let form = (text.starts_with("{\n  \""), text.find('\n') == Some(text.len() - 1));
            assert_eq!(form, (is_indented, !is_indented), "{path}?{query} {agent}");
        }
    }
}

/// Creates three StorageClasses on a server of this Kubernetes `version`, and returns the name cells of their Table. The classes `b` and
/// `a` are both marked as the default, and are created in that order.
async fn storage_class_names(version: KubernetesVersion) -> Vec<Value> {
    const CLASSES: &str = "/apis/storage.k8s.io/v1/storageclasses";
    let server = start_at(version, &Default::default()).await;
    for (name, is_default) in [("b", "true"), ("a", "true"), ("c", "false")] {
        let annotations = json!({"storageclass.kubernetes.io/is-default-class": is_default});
        let class = json!({"apiVersion": "storage.k8s.io/v1", "kind": "StorageClass",
            "metadata": {"name": name, "annotations": annotations}, "provisioner": "example.com/p"});
        server.post(CLASSES, &class).await.expect("create");
    }
    let accept = "accept: application/json;as=Table;g=meta.k8s.io;v=v1\r\n";
    let (head, table) = content(&server, CLASSES, accept).await;
    let (_, rows) = items(&head, &table);
    rows.iter().map(|row| row["cells"][0].clone()).collect()
}

#[tokio::test]
async fn table_of_storage_classes_marks_only_the_newest_of_several_default_classes_as_default() {
    let names = storage_class_names(KubernetesVersion::V1_37).await;
    assert_eq!(names, ["a (default)", "b", "c"]);
}

#[tokio::test]
async fn a_table_of_kubernetes_1_36_marks_every_default_storage_class() {
    let names = storage_class_names(KubernetesVersion::V1_36).await;
    assert_eq!(names, ["a (default)", "b (default)", "c"]);
}
