//! A client for one master's Kubernetes API. Calls have a timeout, and the client reconnects after a failure.

use std::time::Duration;

use anyhow::{Context, Result, bail};
use bench::{Connection, Kubeconfig, WatchEvents};
use bytes::Bytes;
use http_body_util::BodyExt;
use hyper::Method;
use tokio::time::timeout;

pub struct Api {
    config: Kubeconfig,
    connection: Option<Connection>,
}

impl Api {
    pub fn new(config: Kubeconfig) -> Self {
        Self { config, connection: None }
    }

    async fn connection(&mut self) -> Result<Connection> {
        if self.connection.is_none() {
            self.connection = Some(Connection::open(&self.config).await?);
        }
        self.connection.clone().context("made above")
    }

    /// Sends a request, and returns the status and body of the response. After an error, the outcome of the request is unknown.
    pub async fn call(&mut self, method: Method, path: &str, body: &str, limit: Duration) -> Result<(u16, Bytes)> {
        let kind = match method {
            Method::PATCH => "application/merge-patch+json",
            _ => "application/json",
        };
        let reply = async {
            let connection = self.connection().await?;
            let body = Bytes::copy_from_slice(body.as_bytes());
            let response = connection.send(method, path, kind, body).await?;
            let status = response.status().as_u16();
            Ok((status, response.into_body().collect().await?.to_bytes()))
        };
        let reply = timeout(limit, reply).await.unwrap_or_else(|_| bail!("no response in time"));
        if reply.is_err() {
            self.connection = None;
        }
        reply
    }

    /// Sends a request, and returns the response body if the status is a success.
    pub async fn ok(&mut self, method: Method, path: &str, body: &str, limit: Duration) -> Result<Bytes> {
        let (status, body) = self.call(method, path, body, limit).await?;
        if !(200..300).contains(&status) {
            let said = String::from_utf8_lossy(&body[..body.len().min(300)]).into_owned();
            bail!("{path}: {status}: {said}");
        }
        Ok(body)
    }

    pub async fn get(&mut self, path: &str, limit: Duration) -> Result<Bytes> {
        self.ok(Method::GET, path, "", limit).await
    }

    pub async fn watch(&mut self, path: &str, limit: Duration) -> Result<WatchEvents> {
        let opened = async {
            let connection = self.connection().await?;
            let response = connection.send(Method::GET, path, "", Bytes::new()).await?;
            let status = response.status();
            anyhow::ensure!(status.is_success(), "{path}: {status}");
            Ok(WatchEvents::new(response))
        };
        let opened = timeout(limit, opened).await.unwrap_or_else(|_| bail!("no response in time"));
        if opened.is_err() {
            self.connection = None;
        }
        opened
    }
}
