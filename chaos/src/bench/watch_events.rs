//! Splits the response of a watch into its JSON events.

use anyhow::{Context, Result};
use bytes::BytesMut;
use http_body_util::BodyExt;
use hyper::Response;
use hyper::body::Incoming;
use serde::de::DeserializeOwned;

pub struct WatchEvents {
    body: Incoming,
    buffer: BytesMut,
}

impl WatchEvents {
    pub fn new(response: Response<Incoming>) -> Self {
        Self {
            body: response.into_body(),
            buffer: BytesMut::new(),
        }
    }

    /// `None` once the server has ended the watch.
    pub async fn next<T: DeserializeOwned>(&mut self) -> Result<Option<T>> {
        loop {
            if let Some(end) = memchr::memchr(b'\n', &self.buffer) {
                let event = serde_json::from_slice(&self.buffer.split_to(end + 1));
                return event.map(Some).context("unexpected watch event");
            }
            let Some(frame) = self.body.frame().await else {
                return Ok(None);
            };
            if let Some(data) = frame?.data_ref() {
                self.buffer.extend_from_slice(data);
            }
        }
    }
}
