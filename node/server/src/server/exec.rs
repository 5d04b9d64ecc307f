//! Handles `/exec` and `/attach`: relays a command's streams between a client's WebSocket and the container runtime. The WebSocket
//! protocols are defined in `channels`. The connection of a client that uses SPDY is forwarded to the runtime unchanged.

use std::sync::atomic::{AtomicBool, Ordering};

use axum::extract::ws::{Message, WebSocket, WebSocketUpgrade};
use axum::extract::{FromRequestParts, Path, Request, State};
use axum::http::StatusCode;
use axum::http::header::SEC_WEBSOCKET_PROTOCOL;
use axum::response::Response;
use futures::{Sink, SinkExt, Stream, StreamExt};
use k8s_cri::v1 as cri;
use k8s_openapi::api::core::v1::Pod;
use node_core::pod_set::PodSet;
use node_core::spec;
use tokio::io::AsyncWriteExt;
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::sync::mpsc;

use super::channels::{ERROR, PROTOCOLS, Protocol, RESIZE, STDERR, STDIN, STDOUT};
use super::closing::close;
use super::limits::MAX_MESSAGE_BYTES;
use super::spdy::{Encoder, Frame, StreamId};
use super::streams::read_frame;
use super::{Context, error_response, spdy, streams, tunnel};

/// The streaming protocol that the agent requests from the container runtime for exec and attach sessions.
const RUNTIME_PROTOCOL: &str = "v4.channel.k8s.io";

/// The maximum number of SPDY pings from the container runtime that may be queued for an answer.
const MAX_PENDING_PINGS: usize = 4;
/// The special channel number with which a message of the WebSocket protocol v5 closes a stream. The message's next byte is the number of
/// the channel to close.
const CLOSE: u8 = 255;
/// The failure `Status` that is sent to the client of an exec or attach session if the runtime has reported no exit status. Clients would
/// treat a session without a `Status` as a success.
const NO_STATUS: &[u8] = br#"{"metadata":{},"status":"Failure","message":"the container runtime closed the connection without reporting the command's exit"}"#;

/// The options of an exec or attach request: the command, which standard streams the client wants, and whether it wants a terminal.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct StreamOptions {
    command: Vec<String>,
    stdin: bool,
    stdout: bool,
    stderr: bool,
    tty: bool,
}

impl StreamOptions {
    /// Parses a query such as `command=a&command=b&input=1&output=1&error=1&tty=1`. It accepts both the kubelet's and the API's parameter
    /// names.
    fn parse(query: &str) -> StreamOptions {
        let mut options = StreamOptions::default();
        for (name, value) in form(query) {
            let on = matches!(value.as_str(), "1" | "true");
            match name.as_str() {
                "command" => options.command.push(value),
                "input" | "stdin" => options.stdin |= on,
                "output" | "stdout" => options.stdout |= on,
                "error" | "stderr" => options.stderr |= on,
                "tty" => options.tty |= on,
                _ => {}
            }
        }
        // A terminal has one output.
        options.stderr &= !options.tty;
        options
    }

    fn any(&self) -> bool {
        self.stdin || self.stdout || self.stderr
    }
}

/// Decodes a URL query into its key-value pairs.
pub(super) fn form(query: &str) -> Vec<(String, String)> {
    let decode = |text: &str| {
        let bytes = text.as_bytes();
        let mut out = Vec::with_capacity(bytes.len());
        let mut index = 0;
        while index < bytes.len() {
            let hex = bytes.get(index + 1..index + 3).and_then(|h| std::str::from_utf8(h).ok());
            match (bytes[index], hex.and_then(|h| u8::from_str_radix(h, 16).ok())) {
                (b'%', Some(byte)) => {
                    out.push(byte);
                    index += 2;
                }
                (b'+', _) => out.push(b' '),
                (byte, _) => out.push(byte),
            }
            index += 1;
        }
        String::from_utf8_lossy(&out).into_owned()
    };
    let pair = |part: &str| {
        let (name, value) = part.split_once('=').unwrap_or((part, ""));
        (decode(name), decode(value))
    };
    query.split('&').filter(|p| !p.is_empty()).map(pair).collect()
}

/// Handles `/exec/NAMESPACE/POD/CONTAINER`.
pub(super) async fn exec(
    State(context): State<Context>,
    Path((namespace, pod, container)): Path<(String, String, String)>,
    request: Request,
) -> Response {
    let options = StreamOptions::parse(request.uri().query().unwrap_or_default());
    if !options.any() {
        return error_response(StatusCode::BAD_REQUEST, "you must specify at least 1 of stdin, stdout, stderr");
    }
    let id = match context.running_container(&namespace, &pod, &container).await {
        Ok(id) => id,
        Err(response) => return *response,
    };
    let exec = cri::ExecRequest {
        container_id: id,
        cmd: options.command.clone(),
        tty: options.tty,
        stdin: options.stdin,
        stdout: options.stdout,
        stderr: options.stderr,
    };
    let url = context.deps.cri.exec_url(exec).await;
    stream(&context, url, options, request).await
}

/// Handles `/exec/NAMESPACE/POD/UID/CONTAINER`.
pub(super) async fn exec_with_uid(
    state: State<Context>,
    Path((namespace, pod, _, container)): Path<(String, String, String, String)>,
    request: Request,
) -> Response {
    exec(state, Path((namespace, pod, container)), request).await
}

/// Handles `/attach/NAMESPACE/POD/CONTAINER`.
pub(super) async fn attach(
    State(context): State<Context>,
    Path((namespace, pod, container)): Path<(String, String, String)>,
    request: Request,
) -> Response {
    let options = StreamOptions::parse(request.uri().query().unwrap_or_default());
    if !options.any() {
        return error_response(StatusCode::BAD_REQUEST, "you must specify at least 1 of stdin, stdout, stderr");
    }
    let id = match context.running_container(&namespace, &pod, &container).await {
        Ok(id) => id,
        Err(response) => return *response,
    };
    // Whether there is a terminal was decided when the container started. The runtime rejects one beside stderr.
    let found = context.pods.find(&namespace, &pod);
    let options =
        StreamOptions { tty: !options.stderr && found.is_some_and(|pod| has_terminal(&pod, &container)), ..options };
    let attach = cri::AttachRequest {
        container_id: id,
        tty: options.tty,
        stdin: options.stdin,
        stdout: options.stdout,
        stderr: options.stderr,
    };
    let url = context.deps.cri.attach_url(attach).await;
    stream(&context, url, options, request).await
}

fn has_terminal(pod: &Pod, container: &str) -> bool {
    spec::any_container(pod, container).is_some_and(|container| container.tty == Some(true))
}

async fn stream(
    context: &Context,
    url: Result<String, tonic::Status>,
    options: StreamOptions,
    request: Request,
) -> Response {
    let permit = match context.limits.session() {
        Ok(permit) => permit,
        Err(response) => return *response,
    };
    let url = match url {
        Ok(url) => url,
        Err(status) => {
            return error_response(StatusCode::INTERNAL_SERVER_ERROR, status.message().to_string());
        }
    };
    if tunnel::is_spdy(&request) {
        return tunnel::raw(&url, request, permit).await;
    }
    let (mut parts, _) = request.into_parts();
    let upgrade = match WebSocketUpgrade::from_request_parts(&mut parts, &()).await {
        Ok(upgrade) => upgrade
            .protocols(PROTOCOLS.iter().map(|protocol| protocol.name))
            .max_frame_size(MAX_MESSAGE_BYTES)
            .max_message_size(MAX_MESSAGE_BYTES),
        Err(_) => return error_response(StatusCode::BAD_REQUEST, "Upgrade request required"),
    };
    let selected = upgrade.selected_protocol().and_then(|p| p.to_str().ok());
    // Who offers protocols and none that is spoken would not understand the others.
    let offers_others = selected.is_none() && parts.headers.contains_key(SEC_WEBSOCKET_PROTOCOL);
    let Some(protocol) = Protocol::named(selected).filter(|_| !offers_others) else {
        let supported = PROTOCOLS.map(|protocol| protocol.name).join(", ");
        let message = format!("requested protocol(s) are not supported; supports {supported}");
        return error_response(StatusCode::BAD_REQUEST, message);
    };
    let session = match Session::open(&url, &options).await {
        Ok(session) => session,
        Err(error) => return error_response(StatusCode::INTERNAL_SERVER_ERROR, error.to_string()),
    };
    upgrade.on_upgrade(move |socket| async move {
        if let Err(error) = session.run(socket, protocol).await {
            tracing::debug!(%error, "an exec or attach session ended with an error");
        }
        drop(permit);
    })
}

/// An exec or attach session with the runtime, which carries a command's streams.
struct Session {
    reader: OwnedReadHalf,
    writer: OwnedWriteHalf,
    /// The id of each SPDY stream to the container runtime, with the number of the client's WebSocket channel that it is relayed to or
    /// from.
    streams: Vec<(StreamId, u8)>,
}

impl Session {
    async fn open(url: &str, options: &StreamOptions) -> std::io::Result<Session> {
        let upgraded = streams::upgrade(url, &[RUNTIME_PROTOCOL.to_string()]).await?;
        let (reader, mut writer) = upgraded.stream.into_split();
        let all = [
            ("error", ERROR, true),
            ("stdin", STDIN, options.stdin),
            ("stdout", STDOUT, options.stdout),
            ("stderr", STDERR, options.stderr),
            ("resize", RESIZE, options.tty),
        ];
        let mut encoder = Encoder::default();
        let mut streams = Vec::new();
        for (name, channel, _) in all.into_iter().filter(|(_, _, on)| *on) {
            let stream = streams.len() as StreamId * 2 + 1;
            writer.write_all(&encoder.open(stream, &[("streamType", name)])).await?;
            streams.push((stream, channel));
        }
        Ok(Session { reader, writer, streams })
    }

    async fn run(self, socket: WebSocket, protocol: &'static Protocol) -> std::io::Result<()> {
        let relay = Relay { streams: self.streams, protocol, awaits_client: AtomicBool::new(false) };
        let (mut client, mut messages) = socket.split();
        let (pings, pinged) = mpsc::channel(MAX_PENDING_PINGS);
        let result = tokio::select! {
            result = relay.to_runtime(&mut messages, self.writer, pinged) => result,
            result = relay.to_client(self.reader, &mut client, pings) => result,
        };
        let failure = result.as_ref().err().map(ToString::to_string);
        close(client, messages, failure).await;
        result
    }
}

trait Client: Sink<Message, Error = axum::Error> + Unpin {}

impl<T: Sink<Message, Error = axum::Error> + Unpin> Client for T {}

/// Relays messages between a client and the runtime. Neither direction waits for the other, since a command may write a lot before it has
/// read all its input.
struct Relay {
    streams: Vec<(StreamId, u8)>,
    protocol: &'static Protocol,
    /// Whether output is held up by a client that reads slowly.
    awaits_client: AtomicBool,
}

impl Relay {
    async fn to_runtime(
        &self,
        messages: &mut (impl Stream<Item = Result<Message, axum::Error>> + Unpin),
        mut writer: OwnedWriteHalf,
        mut pinged: mpsc::Receiver<Vec<u8>>,
    ) -> std::io::Result<()> {
        loop {
            let written = tokio::select! {
                Some(payload) = pinged.recv() => writer.write_all(&spdy::pong(&payload)).await,
                message = messages.next() => match message {
                    Some(Ok(Message::Binary(data))) => self.send_to_runtime(&data, &mut writer).await,
                    Some(Ok(Message::Text(text))) => self.send_to_runtime(text.as_bytes(), &mut writer).await,
                    Some(Ok(Message::Close(_))) | None => return Ok(()),
                    // A message beyond the limit, or a client that went without a word.
                    Some(Err(error)) => return Err(std::io::Error::other(error)),
                    // The command may have ended. The runtime's kernel would then answer with a reset, and drop the output that it still holds.
                    Some(Ok(Message::Ping(_))) if self.awaits_client.load(Ordering::Relaxed) => Ok(()),
                    // The runtime closes a session that has carried no frame for four hours.
                    Some(Ok(Message::Ping(_))) => writer.write_all(&spdy::ping()).await,
                    Some(Ok(Message::Pong(_))) => Ok(()),
                },
            };
            if written.is_err() {
                // The command has ended; what it said last is still on its way to the client.
                return std::future::pending().await;
            }
        }
    }

    async fn to_client(
        &self,
        mut reader: OwnedReadHalf,
        client: &mut impl Client,
        pings: mpsc::Sender<Vec<u8>>,
    ) -> std::io::Result<()> {
        self.signal_ready(client).await.map_err(std::io::Error::other)?;
        // The command's end, as a Status, gathered until it is whole. None once it is sent.
        let mut status = Some(Vec::new());
        loop {
            let sent = match read_frame(&mut reader).await {
                Ok(Frame::Ping { payload }) if payload == spdy::PING_ID => Ok(()),
                Ok(Frame::Ping { payload }) => {
                    // A peer with so many unread pongs needs no further one.
                    let _ = pings.try_send(payload);
                    Ok(())
                }
                Ok(Frame::Data { stream, fin, payload }) => {
                    self.awaits_client.store(true, Ordering::Relaxed);
                    let sent = self.send_to_client(stream, fin, payload, &mut status, client).await;
                    self.awaits_client.store(false, Ordering::Relaxed);
                    sent
                }
                Ok(Frame::Reset { .. } | Frame::Other) => Ok(()),
                Ok(Frame::GoAway) | Err(_) => {
                    let reported = self.send_status(&mut status, client).await;
                    return reported.map_err(std::io::Error::other);
                }
            };
            sent.map_err(std::io::Error::other)?;
        }
    }

    /// Tells the client of an exec or attach session that its streams are open, by sending an empty WebSocket message on the first channel
    /// that the client reads.
    async fn signal_ready(&self, client: &mut impl Client) -> Result<(), axum::Error> {
        let mut outputs = [STDOUT, STDERR].into_iter();
        let first = outputs.find(|channel| self.stream(*channel).is_some());
        let first_message = self.protocol.message(first.unwrap_or(ERROR), &[]);
        client.send(first_message).await
    }

    fn stream(&self, channel: u8) -> Option<StreamId> {
        self.streams.iter().find(|(_, c)| *c == channel).map(|(stream, _)| *stream)
    }

    async fn send_to_runtime(&self, data: &[u8], writer: &mut OwnedWriteHalf) -> std::io::Result<()> {
        let Some((channel, payload)) = self.protocol.read(data) else {
            return Ok(());
        };
        if channel == CLOSE && self.protocol.closes {
            let ended = payload.first().copied().filter(|c| *c == STDIN).and_then(|c| self.stream(c));
            return match ended {
                Some(stream) => writer.write_all(&spdy::data(stream, &[], true)).await,
                None => Ok(()),
            };
        }
        let Some(stream) = self.stream(channel).filter(|_| matches!(channel, STDIN | RESIZE)) else {
            return Ok(());
        };
        for chunk in payload.chunks(spdy::MAX_DATA) {
            writer.write_all(&spdy::data(stream, chunk, false)).await?;
        }
        Ok(())
    }

    async fn send_to_client(
        &self,
        stream: StreamId,
        fin: bool,
        payload: Vec<u8>,
        status: &mut Option<Vec<u8>>,
        client: &mut impl Client,
    ) -> Result<(), axum::Error> {
        let Some(channel) = self.streams.iter().find(|(s, _)| *s == stream).map(|(_, c)| *c) else {
            return Ok(());
        };
        if channel == ERROR {
            if let Some(status) = status {
                status.extend(payload);
            }
            return if fin { self.send_status(status, client).await } else { Ok(()) };
        }
        if payload.is_empty() {
            return Ok(());
        }
        client.send(self.protocol.message(channel, &payload)).await
    }

    /// Sends the command's exit status to the client of an exec or attach session. It takes the value out of `status`, so that it is sent
    /// at most once.
    async fn send_status(&self, status: &mut Option<Vec<u8>>, client: &mut impl Client) -> Result<(), axum::Error> {
        let Some(status) = status.take() else {
            return Ok(());
        };
        let status = if status.is_empty() { NO_STATUS } else { &status };
        match self.protocol.outcome(status) {
            Some(message) => client.send(message).await,
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::io::AsyncReadExt;
    use tokio::net::{TcpListener, TcpStream};
    use tokio::time::timeout;

    use super::*;

    #[tokio::test]
    async fn ping_reaches_the_runtime_only_while_no_output_waits_for_the_client() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let (reader, writer) = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap().into_split();
        let (mut runtime, _) = listener.accept().await.unwrap();
        let relay =
            Relay { streams: vec![(1, STDOUT)], protocol: &PROTOCOLS[0], awaits_client: AtomicBool::new(false) };
        let (mut input, mut messages) = futures::channel::mpsc::channel(0);
        let (client, mut output) = futures::channel::mpsc::channel(0);
        let mut client = client.sink_map_err(axum::Error::new);
        let (pings, pinged) = mpsc::channel(1);
        let script = async {
            let ping = || Ok(Message::Ping(Vec::new().into()));
            let mut received = spdy::ping();
            output.next().await.expect("the sign that the streams are open");
            runtime.write_all(&spdy::data(1, b"output", false)).await.unwrap();
            while !relay.awaits_client.load(Ordering::Relaxed) {
                tokio::task::yield_now().await;
            }
            input.send(ping()).await.unwrap();
            assert!(timeout(Duration::from_millis(100), runtime.read_exact(&mut received)).await.is_err());

            output.next().await.expect("the output");
            tokio::task::yield_now().await;
            input.send(ping()).await.unwrap();
            runtime.read_exact(&mut received).await.unwrap();
            assert_eq!(received, spdy::ping());
        };
        tokio::select! {
            biased;
            ended = relay.to_client(reader, &mut client, pings) => panic!("{ended:?}"),
            ended = relay.to_runtime(&mut messages, writer, pinged) => panic!("{ended:?}"),
            () = script => {}
        }
    }

    #[test]
    fn exec_query_is_parsed_into_stream_options() {
        let options =
            StreamOptions::parse("command=sh&command=-c&command=echo+%22a%20b%22&input=1&output=1&error=1&tty=1");
        assert_eq!(options.command, ["sh", "-c", "echo \"a b\""]);
        assert!(options.stdin && options.stdout && options.tty && !options.stderr);
        assert!(!StreamOptions::parse("command=a").any());
    }

    #[test]
    fn container_has_a_terminal_only_if_its_spec_sets_tty() {
        let spec = serde_json::json!({"spec": {"containers": [{"name": "plain"}, {"name": "shell", "tty": true}],
            "ephemeralContainers": [{"name": "debugger", "tty": true}]}});
        let pod: Pod = serde_json::from_value(spec).expect("a pod");
        let found = ["plain", "shell", "debugger"].map(|name| has_terminal(&pod, name));
        assert_eq!(found, [false, true, true]);
    }
}
