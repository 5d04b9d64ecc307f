//! Splits the response of a watch into its events.

use anyhow::{Context, Result};
use bytes::{Bytes, BytesMut};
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
        Self { body: response.into_body(), buffer: BytesMut::new() }
    }

    /// The next event of a watch in JSON. `None` once the server has ended the watch.
    pub async fn next<T: DeserializeOwned>(&mut self) -> Result<Option<T>> {
        let line = self.take(|buffer| Some(memchr::memchr(b'\n', buffer)? + 1)).await?;
        line.map(|line| serde_json::from_slice(&line)).transpose().context("unexpected watch event")
    }

    /// Returns the next event of a protobuf watch, where a four-byte length precedes each event, or `None` once the server has ended the
    /// watch.
    pub async fn next_protobuf<T: prost::Message + Default>(&mut self) -> Result<Option<T>> {
        let frame = self.take(|buffer| Some(4 + u32::from_be_bytes(*buffer.first_chunk()?) as usize)).await?;
        frame.map(|frame| T::decode(frame.slice(4..))).transpose().context("unexpected watch event")
    }

    /// Returns the bytes of the next event. `length` returns the length of the buffer's first event, once enough of it has arrived.
    async fn take(&mut self, length: fn(&[u8]) -> Option<usize>) -> Result<Option<Bytes>> {
        loop {
            if let Some(length) = length(&self.buffer).filter(|length| *length <= self.buffer.len()) {
                return Ok(Some(self.buffer.split_to(length).freeze()));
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
