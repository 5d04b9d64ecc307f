//! Serves an open tunnel: for each `CONNECT ADDRESS:PORT` request of the master, it relays bytes in both directions until one side is done.

use std::convert::Infallible;
use std::io::ErrorKind;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::{Method, Request, Response, StatusCode};
use http_body_util::Full;
use hyper::body::Incoming;
use hyper::server::conn::http2;
use hyper::service::service_fn;
use hyper::upgrade::Upgraded;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use net_util::relay;
use tokio::net::TcpStream;
use tokio::sync::Semaphore;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use crate::tunnel::Dependencies;

/// The maximum number of concurrent streams in one tunnel; further streams are refused.
const STREAMS_LIMIT: usize = 1000;
/// The number of streams beyond `STREAMS_LIMIT` that may be open, so that they can receive the error that the limit is reached.
const REFUSED_STREAMS: u32 = 24;
/// The timeout for connecting to a pod on behalf of a master. The master's own timeout is a little longer, so that the master receives this
/// error.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(8);
/// How often an idle tunnel is pinged, so that a dead master is noticed.
const PING_INTERVAL: Duration = Duration::from_secs(5);
/// How long a ping may stay unanswered before the tunnel is closed. The kubelet allows its connections the same.
const PING_TIMEOUT: Duration = Duration::from_secs(15);
/// The HTTP/2 flow control window of one stream, in bytes.
const STREAM_WINDOW_BYTES: u32 = 128 << 10;
/// The HTTP/2 flow control window of the whole tunnel. It is large so that streams which are not read do not block the others.
const TUNNEL_WINDOW_BYTES: u32 = 128 << 20;
/// The size of the send buffer of one HTTP/2 stream in a tunnel to a master, in bytes.
const SEND_BUFFER_BYTES: usize = 128 << 10;

/// Serves the master's `CONNECT` requests until the tunnel ends.
pub(super) async fn serve_tunnel(tunnel: Upgraded, deps: Arc<Dependencies>, stop: CancellationToken) {
    let allows = move |address| deps.tunnel_targets.allows(address, &deps.config);
    let served = serve(tunnel, Arc::new(allows));
    tokio::select! {
        () = served => {}
        () = stop.cancelled() => {}
    }
}

type IsAllowed = dyn Fn(SocketAddr) -> bool + Send + Sync;

async fn serve<T>(tunnel: T, allows: Arc<IsAllowed>)
where
    T: hyper::rt::Read + hyper::rt::Write + Unpin,
{
    let targets = Arc::new(Semaphore::new(STREAMS_LIMIT));
    let service = service_fn(move |request| {
        let (allows, targets) = (allows.clone(), targets.clone());
        async move { Ok::<_, Infallible>(respond(request, &*allows, targets).await) }
    });
    let served = http2::Builder::new(TokioExecutor::new())
        .timer(TokioTimer::new())
        .keep_alive_interval(PING_INTERVAL)
        .keep_alive_timeout(PING_TIMEOUT)
        .max_concurrent_streams(STREAMS_LIMIT as u32 + REFUSED_STREAMS)
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(TUNNEL_WINDOW_BYTES)
        .max_send_buf_size(SEND_BUFFER_BYTES)
        .serve_connection(tunnel, service)
        .await;
    if let Err(error) = served {
        tracing::debug!(%error, "tunnel to a master failed");
    }
}

async fn respond(mut request: Request<Incoming>, allows: &IsAllowed, targets: Arc<Semaphore>) -> Response<Full<Bytes>> {
    if request.method() != Method::CONNECT {
        return refuse(StatusCode::METHOD_NOT_ALLOWED, "only CONNECT is understood");
    }
    let authority = request.uri().authority().map_or("", |a| a.as_str());
    let Ok(address) = authority.parse::<SocketAddr>() else {
        return refuse(StatusCode::BAD_REQUEST, "CONNECT needs an IP address and a port");
    };
    if !allows(address) {
        let message = format!("{address} belongs to no pod of the node");
        return refuse(StatusCode::FORBIDDEN, message);
    }
    let Ok(target) = targets.try_acquire_owned() else {
        let message = format!("the node carries {STREAMS_LIMIT} connections for this server already");
        return refuse(StatusCode::SERVICE_UNAVAILABLE, message);
    };
    let stream = match timeout(CONNECT_TIMEOUT, TcpStream::connect(address)).await {
        Ok(Ok(stream)) => stream,
        Ok(Err(error)) => return refuse(StatusCode::BAD_GATEWAY, dial_error_text(&error)),
        Err(_) => return refuse(StatusCode::GATEWAY_TIMEOUT, "i/o timeout"),
    };
    let _ = stream.set_nodelay(true);
    tokio::spawn(async move {
        let _place = target;
        if let Ok(master) = hyper::upgrade::on(&mut request).await {
            relay::join(TokioIo::new(master), stream).await;
        }
    });
    Response::new(Full::default())
}

fn refuse(status: StatusCode, message: impl Into<Bytes>) -> Response<Full<Bytes>> {
    let mut response = Response::new(Full::new(message.into()));
    *response.status_mut() = status;
    response
}

/// Returns the message for a connection error, worded as upstream's API server words it.
fn dial_error_text(error: &std::io::Error) -> String {
    match error.kind() {
        ErrorKind::ConnectionRefused => "connect: connection refused".to_owned(),
        ErrorKind::HostUnreachable => "connect: no route to host".to_owned(),
        _ => error.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use http_body_util::{BodyExt, Empty};
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

    use super::*;

    type Master = hyper::client::conn::http2::SendRequest<Empty<Bytes>>;

    /// Returns a fake master with a tunnel to a node whose only pod has the address `pod`.
    async fn master(pod: SocketAddr) -> Master {
        let (near, far) = tokio::io::duplex(64 << 10);
        let rule = Arc::new(move |address: SocketAddr| address == pod);
        tokio::spawn(async move { serve(TokioIo::new(far), rule).await });
        let shaken = hyper::client::conn::http2::handshake(TokioExecutor::new(), TokioIo::new(near));
        let (sender, connection) = shaken.await.expect("HTTP/2");
        tokio::spawn(connection);
        sender
    }

    async fn connect(master: &mut Master, to: &str) -> Response<Incoming> {
        let request = Request::connect(to).body(Empty::new()).expect("request");
        master.send_request(request).await.expect("a response")
    }

    #[tokio::test]
    async fn tunnel_carries_bytes_both_ways_and_each_direction_closes_separately() {
        let pod = TcpListener::bind("127.0.0.1:0").await.expect("port");
        let address = pod.local_addr().expect("address");
        let mut master = master(address).await;
        let response = connect(&mut master, &address.to_string()).await;
        assert_eq!(response.status(), StatusCode::OK);
        let (mut inside, _) = pod.accept().await.expect("a connection");
        let outside = hyper::upgrade::on(response).await.expect("a stream");
        let mut outside = TokioIo::new(outside);
        let sent = vec![7; 1 << 20];
        let asked = async {
            outside.write_all(&sent).await.expect("written");
            outside.shutdown().await.expect("ended");
            let mut answered = String::new();
            outside.read_to_string(&mut answered).await.expect("read");
            answered
        };
        let answers = async {
            let mut received = Vec::new();
            inside.read_to_end(&mut received).await.expect("read");
            let response = format!("{} bytes", received.len());
            inside.write_all(response.as_bytes()).await.expect("written");
            drop(inside);
        };
        let (answered, ()) = tokio::join!(asked, answers);
        assert_eq!(answered, "1048576 bytes");
    }

    #[tokio::test]
    async fn tunnel_connects_only_to_pod_addresses_of_the_node() {
        let other = TcpListener::bind("127.0.0.1:0").await.expect("port");
        let other = other.local_addr().expect("address").to_string();
        let pod = SocketAddr::from(([127, 0, 0, 1], testbed_core::free_port().expect("a port")));
        let mut master = master(pod).await;
        for (to, code, reason) in [
            (other.as_str(), 403, "belongs to no pod of the node"),
            ("localhost:1", 400, "CONNECT needs an IP address"),
            (&pod.to_string(), 502, "connect: connection refused"),
        ] {
            let response = connect(&mut master, to).await;
            assert_eq!(response.status(), code, "{to}");
            let text = response.into_body().collect().await.expect("text").to_bytes();
            let text = String::from_utf8_lossy(&text);
            assert!(text.contains(reason), "{to}: {text}");
        }
    }
}
