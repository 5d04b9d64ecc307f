//! The API client of the simulated fleet. Like client-go, it retries requests that a busy server rejects.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Result, bail};
use bytes::Bytes;
use http_body_util::BodyExt;
use hyper::{Method, StatusCode};

use crate::connection::PROTOBUF;
use crate::{Connection, Kubeconfig};

/// The number of simulated nodes that share a connection. Each node holds a watch, and servers limit the streams of a connection.
const NODES_PER_CONNECTION: usize = 25;
const ATTEMPTS: usize = 60;
const RETRY_DELAY: Duration = Duration::from_secs(1);

#[derive(Clone, Copy)]
pub enum Verb {
    Create,
    MergePatch,
    StrategicPatch,
    JsonPatch,
    Delete,
}

pub struct Client {
    connections: Vec<Connection>,
    /// The number of requests that had to be retried.
    pub retries: AtomicU64,
}

impl Client {
    /// Opens the fleet's connections. Connection `n` goes to master `n` modulo the number of masters.
    pub async fn connect(masters: &[Kubeconfig], nodes: usize) -> Result<Self> {
        let count = nodes.div_ceil(NODES_PER_CONNECTION).max(masters.len());
        let mut connections = Vec::new();
        for master in masters.iter().cycle().take(count) {
            connections.push(Connection::open(master).await?);
        }
        Ok(Self { connections, retries: AtomicU64::new(0) })
    }

    pub fn connection(&self, number: usize) -> &Connection {
        &self.connections[number % self.connections.len()]
    }

    /// Sends a write request. It is not an error if the object to create already exists, or if the object to change is gone.
    pub async fn write(&self, number: usize, verb: Verb, path: &str, body: String) -> Result<()> {
        let (method, media_type) = match verb {
            Verb::Create => (Method::POST, "application/json"),
            Verb::MergePatch => (Method::PATCH, "application/merge-patch+json"),
            Verb::StrategicPatch => (Method::PATCH, "application/strategic-merge-patch+json"),
            Verb::JsonPatch => (Method::PATCH, "application/json-patch+json"),
            Verb::Delete => (Method::DELETE, ""),
        };
        let needless = match verb {
            Verb::Create => StatusCode::CONFLICT,
            _ => StatusCode::NOT_FOUND,
        };
        let connection = self.connection(number).accepting(PROTOBUF).accepting_gzip();
        let body = Bytes::from(body);
        for _ in 0..ATTEMPTS {
            let response = connection.send(method.clone(), path, media_type, body.clone()).await?;
            let status = response.status();
            let text = response.into_body().collect().await?.to_bytes();
            match status.as_u16() {
                _ if status.is_success() || status == needless => return Ok(()),
                409 | 429 | 500.. => self.retries.fetch_add(1, Ordering::Relaxed),
                _ => bail!("{method} {path}: {status}: {}", String::from_utf8_lossy(&text)),
            };
            tokio::time::sleep(RETRY_DELAY).await;
        }
        bail!("{method} {path} was rejected {ATTEMPTS} times")
    }
}
