//! A fake node agent for tests, which serves the agent's end of an HTTP/2 tunnel over an in-memory connection.

use std::convert::Infallible;
use std::net::SocketAddr;

use bytes::Bytes;
use http::{Request, Response, StatusCode};
use http_body_util::{Empty, Full};
use hyper::body::Incoming;
use hyper::client::conn::http2::SendRequest;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::io::copy_bidirectional;
use tokio::net::TcpStream;

/// Returns an in-memory tunnel to a fake agent that responds with `status` and connects every stream to `server`.
pub async fn tunnel(status: StatusCode, server: Option<SocketAddr>) -> SendRequest<Empty<Bytes>> {
    let (near, far) = tokio::io::duplex(64 << 10);
    let service = service_fn(move |mut request: Request<Incoming>| async move {
        if let Some(server) = server {
            tokio::spawn(async move {
                let stream = hyper::upgrade::on(&mut request).await.expect("a stream");
                let mut server = TcpStream::connect(server).await.expect("a server");
                let mut stream = TokioIo::new(stream);
                copy_bidirectional(&mut stream, &mut server).await.ok();
            });
        }
        let mut response = Response::new(Full::new(Bytes::new()));
        *response.status_mut() = status;
        Ok::<_, Infallible>(response)
    });
    let server = hyper::server::conn::http2::Builder::new(TokioExecutor::new());
    tokio::spawn(server.serve_connection(TokioIo::new(far), service));
    let client = hyper::client::conn::http2::handshake(TokioExecutor::new(), TokioIo::new(near));
    let (sender, connection) = client.await.expect("HTTP/2");
    tokio::spawn(connection);
    sender
}
