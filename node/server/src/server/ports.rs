//! Port-forward over the channels of a WebSocket, as client libraries speak it. Each port has a data channel, followed by an error channel.
//! Both begin with the port number.

use std::io;

use axum::extract::ws::{Message, WebSocket};
use futures::stream::{SplitSink, SplitStream};
use futures::{SinkExt, StreamExt};
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};

use super::channels::Protocol;
use super::closing::close;
use super::exec::form;
use super::spdy;
use super::spdy::{Encoder, Frame, StreamId};
use super::streams::read_frame;

/// The WebSocket subprotocols for port forwarding that multiplex channels, the preferred one first. A client that names no subprotocol gets
/// `channel.k8s.io`, the unversioned form of the first.
pub(super) const PROTOCOLS: [&str; 2] = ["v4.channel.k8s.io", "v4.base64.channel.k8s.io"];
/// The maximum number of forwarded ports per connection. It is small because the base64 WebSocket protocol identifies a channel by a single
/// character.
const MAX_PORTS: usize = 32;

/// The reason why the `port` parameters of a port-forward request are invalid.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum PortsError {
    #[error("unable to parse \"{0}\" as a port")]
    Invalid(String),
    #[error("query parameter \"port\" is required")]
    Missing,
    #[error("one connection forwards {MAX_PORTS} ports at most")]
    TooMany,
}

/// The ports that a query names: `port=80&port=81` or `port=80,81`.
pub(super) fn from_query(query: &str) -> Result<Vec<u16>, PortsError> {
    let mut ports = Vec::new();
    for (_, value) in form(query).iter().filter(|(name, _)| name == "port") {
        for text in value.split(',') {
            match text.parse() {
                Ok(port) if port > 0 => ports.push(port),
                _ => return Err(PortsError::Invalid(value.to_string())),
            }
        }
    }
    match ports.len() {
        0 => Err(PortsError::Missing),
        1..=MAX_PORTS => Ok(ports),
        _ => Err(PortsError::TooMany),
    }
}

/// Returns the IDs of the error stream and the data stream that are opened to the container runtime for the forwarded port at `index`.
fn streams(index: usize) -> (StreamId, StreamId) {
    let first = index as StreamId * 4 + 1;
    (first, first + 2)
}

/// Returns the client's data channel and error channel for the port at `index`.
fn channels(index: usize) -> (u8, u8) {
    let first = index as u8 * 2;
    (first, first + 1)
}

async fn open(writer: &mut OwnedWriteHalf, ports: &[u16]) -> io::Result<()> {
    let mut encoder = Encoder::default();
    for (index, port) in ports.iter().enumerate() {
        let (port, request) = (port.to_string(), index.to_string());
        let (errors, data) = streams(index);
        for (stream, kind) in [(errors, "error"), (data, "data")] {
            let headers = [("streamType", kind), ("port", port.as_str()), ("requestID", request.as_str())];
            writer.write_all(&encoder.open(stream, &headers)).await?;
        }
    }
    Ok(())
}

/// Relays the ports' data between the client and the runtime until all ports are closed or the client disconnects. Neither direction waits
/// for the other.
pub(super) async fn carry(
    socket: WebSocket,
    runtime: TcpStream,
    ports: &[u16],
    protocol: &'static Protocol,
) -> io::Result<()> {
    let (reader, mut writer) = runtime.into_split();
    let (mut client, mut messages) = socket.split();
    open(&mut writer, ports).await?;
    for (index, port) in ports.iter().enumerate() {
        let (data, errors) = channels(index);
        for channel in [data, errors] {
            let first_message = protocol.message(channel, &port.to_le_bytes());
            client.send(first_message).await.map_err(io::Error::other)?;
        }
    }
    let result = tokio::select! {
        result = to_pod(&mut messages, writer, ports.len(), protocol) => result,
        result = to_client(reader, &mut client, ports.len(), protocol) => result,
    };
    close(client, messages, None).await;
    result
}

async fn to_pod(
    messages: &mut SplitStream<WebSocket>,
    mut writer: OwnedWriteHalf,
    ports: usize,
    protocol: &Protocol,
) -> io::Result<()> {
    while let Some(message) = messages.next().await {
        let message = match message.map_err(io::Error::other)? {
            Message::Close(_) => break,
            Message::Ping(_) | Message::Pong(_) => continue,
            message => message.into_data(),
        };
        let Some((channel, payload)) = protocol.read(&message) else {
            continue;
        };
        let index = usize::from(channel / 2);
        if channel % 2 != 0 || index >= ports {
            continue;
        }
        for chunk in payload.chunks(spdy::MAX_DATA) {
            let frame = spdy::data(streams(index).1, chunk, false);
            if writer.write_all(&frame).await.is_err() {
                // What the runtime said last is still on its way to the client.
                return std::future::pending().await;
            }
        }
    }
    Ok(())
}

async fn to_client(
    mut reader: OwnedReadHalf,
    client: &mut SplitSink<WebSocket, Message>,
    ports: usize,
    protocol: &Protocol,
) -> io::Result<()> {
    let mut open: Vec<StreamId> = (0..ports).map(|index| streams(index).1).collect();
    while !open.is_empty() {
        let (stream, ends, payload) = match read_frame(&mut reader).await? {
            Frame::Data { stream, fin, payload } => (stream, fin, payload),
            Frame::Reset { stream } => (stream, true, Vec::new()),
            Frame::GoAway => break,
            Frame::Ping { .. } | Frame::Other => continue,
        };
        let index = stream as usize / 4;
        if index >= ports {
            continue;
        }
        let (data, errors) = channels(index);
        let is_data = stream == streams(index).1;
        if !payload.is_empty() {
            let message = protocol.message(if is_data { data } else { errors }, &payload);
            client.send(message).await.map_err(io::Error::other)?;
        }
        open.retain(|other| !ends || *other != stream);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn port_forward_ports_are_parsed_from_the_url_query_and_invalid_ones_are_rejected() {
        assert_eq!(from_query("port=80&port=81%2C82&x=1"), Ok(vec![80, 81, 82]));
        for query in ["", "port=", "port=0", "port=70000", "ports=80"] {
            assert!(from_query(query).is_err(), "{query}");
        }
        let many = "port=1&".repeat(MAX_PORTS + 1);
        assert!(from_query(&many).is_err());
    }
}
