//! A table of the small API requests that could make the server do a lot of work. Each row defines what is sent and which response is
//! correct.

use std::future::Future;
use std::pin::Pin;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use futures::future::{join_all, try_join_all};
use futures::{StreamExt, TryStreamExt};
use http::Method;
use serde_json::json;
use tests::eventually_async;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::raw_client::{Client, NOBODY, Reply, read};

type Request<'a> = Pin<Box<dyn Future<Output = Result<()>> + Send + 'a>>;

/// A kind of small API request that could make the server do a lot of work, with the memory limit that the test sets for it.
pub struct Kind {
    pub name: &'static str,
    /// The peak memory in megabytes that the server may use for all requests of this kind together.
    pub megabytes: u64,
    pub ask: fn(&Client) -> Request<'_>,
}

const fn kind(name: &'static str, megabytes: u64, ask: fn(&Client) -> Request<'_>) -> Kind {
    Kind { name, megabytes, ask }
}

/// The peak memory in megabytes that the API server may use for a single expensive request.
const ONE: u64 = 64;
const MANY: u64 = 192;

pub const KINDS: &[Kind] = &[
    kind("review with duplicates under a long key", ONE, |c| Box::pin(long_key(c))),
    kind("two reviews with 140,000 duplicates", 2 * ONE, |c| Box::pin(duplicates(c))),
    kind("JSON patch that copies", ONE, |c| Box::pin(copies(c))),
    kind("1,500 controllers of one object", ONE, |c| Box::pin(owners(c))),
    kind("8,000 defaults for 1,000 containers", ONE, |c| Box::pin(defaults(c))),
    kind("60,000 invalid labels", ONE, |c| Box::pin(labels(c))),
    kind("strategic patch that deletes 30,000 entries", 2 * ONE, |c| Box::pin(deletions(c))),
    kind("quantity beyond all numbers", ONE, |c| Box::pin(quantity(c))),
    kind("30 lists with 8,000 selector terms", ONE, |c| Box::pin(selectors(c, 8000, 400))),
    kind("30 lists with 1,000 selector terms", MANY, |c| Box::pin(selectors(c, 1000, 200))),
    kind("30 unread lists of 100 MB", MANY, |c| Box::pin(unread(c, "application/json", ""))),
    kind("30 unread lists of 100 MB, compressed", MANY, |c| Box::pin(unread(c, "application/json", "gzip"))),
    kind("30 unread lists of 100 MB as YAML", MANY, |c| Box::pin(unread(c, "application/yaml", ""))),
    kind("30 unread lists of 100 MB as Tables", MANY, |c| Box::pin(unread(c, TABLE, ""))),
    kind("30 unread lists of 100 MB as protobuf", MANY, |c| Box::pin(unread(c, PROTOBUF, ""))),
    kind("1,000 unread HTTP/2 streams", MANY, |c| Box::pin(streams(c))),
    kind("10,000 unread requests in a row", MANY, |c| Box::pin(pipeline(c))),
    kind("1,000 idle connections", MANY, |c| Box::pin(idle(c))),
    kind("body of 20 MB, announced", ONE, |c| Box::pin(too_large(c, true))),
    kind("body of 20 MB, in chunks", ONE, |c| Box::pin(too_large(c, false))),
    kind("body of 20 MB over HTTP/2", ONE, |c| Box::pin(too_large2(c))),
];

const TABLE: &str = "application/json;as=Table;v=v1;g=meta.k8s.io";
const PROTOBUF: &str = "application/vnd.kubernetes.protobuf";
const MAPS: &str = "/api/v1/namespaces/default/configmaps";
const REVIEWS: &str = "/apis/authorization.k8s.io/v1/selfsubjectaccessreviews";
/// The API path of the collection whose objects have one megabyte each.
const LARGE: &str = "/api/v1/namespaces/large/configmaps";
const SMALL: &str = "/api/v1/namespaces/small/configmaps";
/// How long the test's clients wait without reading the responses to their requests.
const UNREAD: Duration = Duration::from_secs(2);
const WAIT_TIMEOUT: Duration = Duration::from_secs(30);

/// Creates 100 MB in 100 objects, and 5,000 small objects.
pub async fn prepare(client: &Client) -> Result<()> {
    for name in ["large", "small", "defaults"] {
        let namespace = json!({"metadata": {"name": name}}).to_string();
        made(client, "/api/v1/namespaces", namespace).await?;
    }
    let text = "x".repeat(1_000_000);
    let large = (0..100).map(|n| (LARGE, n, text.as_str()));
    let small = (0..5000).map(|n| (SMALL, n, "x"));
    let sender = client.http2().await?;
    futures::stream::iter(large.chain(small))
        .map(|(path, n, text)| {
            let mut sender = sender.clone();
            async move {
                let map = json!({"metadata": {"name": format!("m{n}")}, "data": {"k": text}});
                let request = client.request2(Method::POST, path, map.to_string().into())?;
                let response = read(sender.send_request(request).await?).await?;
                expect(&response, response.status == 201)
            }
        })
        .buffer_unordered(8)
        .try_collect()
        .await
}

fn expect(response: &Reply, is_right: bool) -> Result<()> {
    let text = &response.body[..response.body.len().min(300)];
    let text = String::from_utf8_lossy(text);
    ensure!(is_right, "it was answered {}: {text}", response.status);
    Ok(())
}

async fn made(client: &Client, path: &str, body: String) -> Result<()> {
    let response = client.call(Method::POST, path, &[], body).await?;
    expect(&response, response.status == 201)
}

async fn refused(client: &Client, path: &str, body: String, status: u16) -> Result<()> {
    let response = client.call(Method::POST, path, &[], body).await?;
    expect(&response, response.status == status)
}

async fn review(client: &Client, fields: String) -> Result<()> {
    let body = format!(
        r#"{{"apiVersion":"authorization.k8s.io/v1","kind":"SelfSubjectAccessReview",
            "spec":{{"resourceAttributes":{{"verb":"get","resource":"pods"}},{fields}}}}}"#
    );
    let response = client.call(Method::POST, REVIEWS, &NOBODY, body).await?;
    expect(&response, response.status == 201)
}

async fn long_key(client: &Client) -> Result<()> {
    let key = "k".repeat(600_000);
    let fields = vec![r#""a":0"#; 10_000].join(",");
    review(client, format!(r#""{key}":{{{fields}}}"#)).await
}

async fn duplicates(client: &Client) -> Result<()> {
    let fields = vec![r#""fieldfield":"text""#; 140_000].join(",");
    let one = || review(client, fields.clone());
    tokio::try_join!(one(), one()).map(drop)
}

async fn copies(client: &Client) -> Result<()> {
    let map = json!({"metadata": {"name": "copied"}, "data": {"a": "x".repeat(500_000)}});
    made(client, MAPS, map.to_string()).await?;
    let copy = |n| json!({"op": "copy", "from": "/data/a", "path": format!("/data/{n}")});
    let patch = json!((0..2000).map(copy).collect::<Vec<_>>()).to_string();
    let headers = [("content-type", "application/json-patch+json")];
    let path = format!("{MAPS}/copied");
    let response = client.call(Method::PATCH, &path, &headers, patch).await?;
    expect(&response, response.status == 422)
}

async fn owners(client: &Client) -> Result<()> {
    let owner = |n| json!({"apiVersion": "v1", "kind": "Pod", "name": "p", "uid": format!("u{n}"), "controller": true});
    let owners: Vec<_> = (0..1500).map(owner).collect();
    let map = json!({"metadata": {"name": "owned", "ownerReferences": owners}});
    refused(client, MAPS, map.to_string(), 422).await
}

async fn defaults(client: &Client) -> Result<()> {
    let account = "/api/v1/namespaces/defaults/serviceaccounts/default";
    eventually_async("the namespace has its account", WAIT_TIMEOUT, || async {
        let response = client.call(Method::GET, account, &[], "").await?;
        expect(&response, response.status == 200)
    })
    .await?;
    let resources: serde_json::Map<_, _> = (0..8000).map(|n| (format!("example.com/r{n}"), json!("1"))).collect();
    let range = json!({"metadata": {"name": "r"}, "spec": {"limits": [{"type": "Container", "default": resources}]}});
    let path = "/api/v1/namespaces/defaults/limitranges";
    made(client, path, range.to_string()).await?;
    let containers: Vec<_> = (0..1000).map(|n| json!({"name": format!("c{n}"), "image": "i"})).collect();
    let pod = json!({"metadata": {"name": "p"}, "spec": {"containers": containers}});
    let path = "/api/v1/namespaces/defaults/pods";
    let response = client.call(Method::POST, path, &[], pod.to_string()).await?;
    expect(&response, response.status.is_client_error())
}

async fn labels(client: &Client) -> Result<()> {
    let labels: serde_json::Map<_, _> = (0..60_000).map(|n| (format!("-{n}"), json!("!"))).collect();
    let map = json!({"metadata": {"name": "labelled", "labels": labels}});
    refused(client, MAPS, map.to_string(), 422).await
}

async fn deletions(client: &Client) -> Result<()> {
    let accounts = "/api/v1/namespaces/default/serviceaccounts";
    let names = || (0..30_000).map(|n| format!("s{n}"));
    let secrets: Vec<_> = names().map(|name| json!({"name": name})).collect();
    let account = json!({"metadata": {"name": "long"}, "secrets": secrets});
    made(client, accounts, account.to_string()).await?;
    let gone: Vec<_> = names().map(|name| json!({"name": name, "$patch": "delete"})).collect();
    let patch = json!({"secrets": gone}).to_string();
    let headers = [("content-type", "application/strategic-merge-patch+json")];
    let path = format!("{accounts}/long");
    let response = client.call(Method::PATCH, &path, &headers, patch).await?;
    expect(&response, response.status == 200)
}

async fn quantity(client: &Client) -> Result<()> {
    let resources = json!({"requests": {"cpu": "1e2147483647"}});
    let pod = json!({"metadata": {"name": "huge"}, "spec": {
        "containers": [{"name": "c", "image": "i", "resources": resources}]}});
    let path = "/api/v1/namespaces/default/pods";
    let response = client.call(Method::POST, path, &[], pod.to_string()).await?;
    expect(&response, !response.status.is_server_error())
}

async fn selectors(client: &Client, terms: usize, right: u16) -> Result<()> {
    let terms: Vec<String> = (0..terms).map(|n| format!("!k{n}")).collect();
    let path = format!("{SMALL}?labelSelector={}", terms.join(","));
    let lists = (0..30).map(|_| client.call(Method::GET, &path, &[], ""));
    for response in try_join_all(lists).await? {
        // A client that asks for so much may be throttled.
        expect(&response, response.status == right || response.status == 429)?;
    }
    Ok(())
}

async fn unread(client: &Client, accept: &str, encoding: &str) -> Result<()> {
    let headers = [("accept", accept), ("accept-encoding", encoding)];
    let path = format!("{LARGE}?includeObject=Object");
    let lists = (0..30).map(|_| client.unread(&path, &headers));
    let lists = try_join_all(lists).await?;
    ensure!(lists.iter().all(|list| list.status == 200), "all are begun");
    tokio::time::sleep(UNREAD).await;
    Ok(())
}

async fn streams(client: &Client) -> Result<()> {
    let sender = client.http2().await?;
    let answers = (0..1000).map(|_| {
        let mut sender = sender.clone();
        async move {
            let request = client.request2(Method::GET, LARGE, Bytes::new())?;
            let response = tokio::time::timeout(UNREAD, sender.send_request(request)).await??;
            Ok::<_, anyhow::Error>(response)
        }
    });
    let begun = join_all(answers).await;
    let begun = begun.iter().filter(|response| response.is_ok()).count();
    ensure!((1..=100).contains(&begun), "{begun} streams at once");
    Ok(())
}

async fn pipeline(client: &Client) -> Result<()> {
    let mut stream = client.connect("http/1.1").await?;
    let request = format!("GET {LARGE} HTTP/1.1\r\nhost: a\r\n\r\n");
    let requests = request.repeat(10_000);
    // The server reads no further than it answers.
    let _ = tokio::time::timeout(UNREAD, stream.write_all(requests.as_bytes())).await;
    let mut begin = [0; 12];
    stream.read_exact(&mut begin).await?;
    ensure!(&begin == b"HTTP/1.1 200");
    Ok(())
}

async fn idle(client: &Client) -> Result<()> {
    let connections = futures::stream::iter(0..1000).map(|_| client.connect("http/1.1"));
    let idle: Vec<_> = connections.buffer_unordered(8).try_collect().await?;
    let response = client.call(Method::GET, "/readyz", &[], "").await?;
    expect(&response, response.status == 200)?;
    drop(idle);
    Ok(())
}

/// Sends an oversized request, and asserts that the response is 413. Like a simple client, it sends the whole body before it reads
/// anything. With `announced`, the request has a `Content-Length`; otherwise it is chunked.
async fn too_large(client: &Client, announced: bool) -> Result<()> {
    const PIECE: usize = 1 << 20;
    let (piece, pieces) = ("x".repeat(PIECE), 20);
    let length =
        if announced { format!("content-length: {}", PIECE * pieces) } else { "transfer-encoding: chunked".into() };
    let mut stream = client.connect("http/1.1").await?;
    let head = format!("POST {MAPS} HTTP/1.1\r\nhost: a\r\ncontent-type: application/json\r\n{length}\r\n\r\n");
    stream.write_all(head.as_bytes()).await?;
    for _ in 0..pieces {
        if announced {
            stream.write_all(piece.as_bytes()).await?
        } else {
            let chunk = format!("{PIECE:x}\r\n{piece}\r\n");
            stream.write_all(chunk.as_bytes()).await?;
        }
    }
    let mut response = vec![0; 2048];
    let read = tokio::time::timeout(WAIT_TIMEOUT, stream.read(&mut response));
    let read = read.await.context("no answer")??;
    let response = String::from_utf8_lossy(&response[..read]).into_owned();
    ensure!(response.starts_with("HTTP/1.1 413 "), "{response}");
    Ok(())
}

async fn too_large2(client: &Client) -> Result<()> {
    let mut sender = client.http2().await?;
    let body = Bytes::from("x".repeat(20 << 20));
    let request = client.request2(Method::POST, MAPS, body)?;
    let response = read(sender.send_request(request).await?).await?;
    expect(&response, response.status == 413)?;
    let request = client.request2(Method::GET, "/readyz", Bytes::new())?;
    let response = read(sender.send_request(request).await?).await?;
    expect(&response, response.status == 200)
}
