//! Sends requests as client-go does: each carries the name of the simulated program, which becomes the field manager, and is retried after
//! a 429 response.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use bytes::Bytes;
use hdrhistogram::Histogram;
use http_body_util::BodyExt;
use hyper::body::Incoming;
use hyper::{Method, Response, StatusCode};
use parking_lot::Mutex;
use prost::Message;
use serde_json::Value;

use crate::Connection;
use crate::messages::{self, Object};

const ATTEMPTS: usize = 120;
const RETRY_DELAY: Duration = Duration::from_millis(500);

/// One API client that the benchmark's load simulates, with its connection to the server.
pub struct Program<'a> {
    pub(super) connection: Connection,
    /// The histogram of request latencies in microseconds, which all simulated programs share.
    pub(super) latency: &'a Mutex<Histogram<u64>>,
}

impl Program<'_> {
    pub async fn get(&self, path: &str) -> Result<Value> {
        let response = self.call(Method::GET, path, "", Bytes::new()).await?;
        Ok(serde_json::from_slice(&response)?)
    }

    pub async fn create(&self, path: &str, object: &Value) -> Result<()> {
        self.write(Method::POST, path, "application/json", object).await
    }

    pub async fn update(&self, path: &str, object: &Value) -> Result<()> {
        self.write(Method::PUT, path, "application/json", object).await
    }

    pub async fn merge_patch(&self, path: &str, patch: &Value) -> Result<()> {
        self.write(Method::PATCH, path, "application/merge-patch+json", patch).await
    }

    pub async fn strategic_patch(&self, path: &str, patch: &Value) -> Result<()> {
        self.write(Method::PATCH, path, "application/strategic-merge-patch+json", patch).await
    }

    pub async fn apply(&self, path: &str, object: &Value) -> Result<()> {
        let path = format!("{path}?fieldManager=gitops&force=true");
        self.write(Method::PATCH, &path, "application/apply-patch+yaml", object).await
    }

    pub async fn delete(&self, path: &str) -> Result<()> {
        self.call(Method::DELETE, path, "", Bytes::new()).await.map(drop)
    }

    /// Sends an object of a built-in kind as protobuf, and returns the response.
    pub async fn protobuf(
        &self,
        method: Method,
        path: &str,
        (api_version, kind): (&str, &str),
        object: &impl Message,
    ) -> Result<Object> {
        let body = messages::encode(api_version, kind, object);
        let media_type = "application/vnd.kubernetes.protobuf";
        messages::decode(&self.call(method, path, media_type, body.into()).await?)
    }

    async fn write(&self, method: Method, path: &str, media_type: &str, body: &Value) -> Result<()> {
        self.call(method, path, media_type, body.to_string().into()).await.map(drop)
    }

    async fn call(&self, method: Method, path: &str, media_type: &str, body: Bytes) -> Result<Bytes> {
        let start = Instant::now();
        let response = send(&self.connection, method, path, media_type, body).await?;
        warn_of_unknown_field(path, &response);
        let body = response.into_body().collect().await?.to_bytes();
        self.latency.lock().record(start.elapsed().as_micros() as u64)?;
        Ok(body)
    }
}

/// Sends a request, and retries it while the server responds with 429. Returns the successful response, whose body has not been read yet.
/// Any other status is an error.
pub async fn send(
    to: &Connection,
    method: Method,
    path: &str,
    media_type: &str,
    body: Bytes,
) -> Result<Response<Incoming>> {
    for _ in 0..ATTEMPTS {
        let response = to.send(method.clone(), path, media_type, body.clone()).await?;
        let status = response.status();
        if status.is_success() {
            return Ok(response);
        }
        let text = response.into_body().collect().await?.to_bytes();
        if status != StatusCode::TOO_MANY_REQUESTS {
            bail!("{method} {path}: {status}: {}", String::from_utf8_lossy(&text));
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
    bail!("{method} {path} was rejected {ATTEMPTS} times")
}

/// Prints a warning if the response reports an unknown field, but only the first time. A server that has other versions of the CRDs may
/// drop such fields, and the load test then writes less data than intended.
fn warn_of_unknown_field(path: &str, response: &Response<Incoming>) {
    static HAS_WARNED: AtomicBool = AtomicBool::new(false);
    let warnings = response.headers().get_all("warning");
    let unknown = warnings.iter().filter_map(|text| text.to_str().ok()).find(|text| text.contains("unknown field"));
    if let Some(warning) = unknown
        && !HAS_WARNED.swap(true, Ordering::Relaxed)
    {
        eprintln!("warning: {path}: {warning}");
    }
}
