//! Sends one HTTP request over a connection. It accepts the same nonstandard responses as Go's HTTP client, because applications are tested
//! against the kubelet, which uses that client.

use http::Response;
use http_body_util::Empty;
use hyper::body::{Bytes, Incoming};
use hyper::client::conn;
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_util::task::AbortOnDropHandle;

/// The maximum number of headers in the response to an HTTP probe. It is high because the kubelet's Go client limits only their total size,
/// and not their number.
const MAX_HEADERS: usize = 1000;
const MAX_HEAD_BYTES: u32 = 256 << 10;

pub(super) type Request = http::Request<Empty<Bytes>>;
/// The result of sending an HTTP request: the response, and the task that drives the connection. The task must keep running for the body to
/// arrive.
pub(super) type Head = (Response<Incoming>, AbortOnDropHandle<hyper::Result<()>>);
type Sent = hyper::Result<Head>;

pub(super) async fn http1<S>(stream: S, request: Request) -> Sent
where
    S: AsyncRead + AsyncWrite + Send + Unpin + 'static,
{
    let (mut sender, connection) = conn::http1::Builder::new()
        .title_case_headers(true)
        .allow_obsolete_multiline_headers_in_responses(true)
        .allow_spaces_after_header_name_in_responses(true)
        .ignore_invalid_headers_in_responses(true)
        .max_headers(MAX_HEADERS)
        .handshake(TokioIo::new(stream))
        .await?;
    let driver = AbortOnDropHandle::new(tokio::spawn(connection));
    Ok((sender.send_request(request).await?, driver))
}

pub(super) async fn http2<S>(stream: S, request: Request) -> Sent
where
    S: AsyncRead + AsyncWrite + Send + Unpin + 'static,
{
    let (mut sender, connection) = conn::http2::Builder::new(TokioExecutor::new())
        .max_header_list_size(MAX_HEAD_BYTES)
        .handshake(TokioIo::new(stream))
        .await?;
    let driver = AbortOnDropHandle::new(tokio::spawn(connection));
    Ok((sender.send_request(request).await?, driver))
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::core::v1::Container;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::super::{Target, Version};
    use super::*;

    fn request(version: Version) -> Request {
        let action =
            serde_json::json!({"port": 80, "path": "/ready", "httpHeaders": [{"name": "Host", "value": "app"}]});
        let action = serde_json::from_value(action).expect("an action");
        let target = Target::new(&Container::default(), &action, "10.42.0.2").expect("a target");
        target.request("probe", version).expect("a request")
    }

    #[tokio::test]
    async fn http_probe_accepts_folded_malformed_and_very_many_response_headers() {
        let many = "Set-Cookie: a=b\r\n".repeat(120);
        for headers in ["A: b;\r\n  c\r\n", "A : b\r\n", "A B: c\r\n", &many] {
            let (client, mut server) = tokio::io::duplex(1 << 16);
            let respond = async {
                assert!(server.read(&mut [0; 1024]).await.expect("a request") > 0);
                let response = format!("HTTP/1.1 200 OK\r\n{headers}Content-Length: 0\r\n\r\n");
                server.write_all(response.as_bytes()).await.expect("a response");
            };
            let (sent, ()) = tokio::join!(http1(client, request(Version::HTTP_11)), respond);
            assert_eq!(sent.expect(headers).0.status(), 200);
        }
    }

    #[tokio::test]
    async fn http2_probe_sends_the_host_in_the_authority_pseudo_header() {
        let (client, server) = tokio::io::duplex(1 << 16);
        let echo = hyper::service::service_fn(|request: http::Request<Incoming>| async move {
            Response::builder().header("uri", request.uri().to_string()).body(Empty::<Bytes>::new())
        });
        let builder = hyper::server::conn::http2::Builder::new(TokioExecutor::new());
        tokio::spawn(builder.serve_connection(TokioIo::new(server), echo));
        let (response, _) = http2(client, request(Version::HTTP_2)).await.expect("a response");
        assert_eq!(response.headers()["uri"], "http://app/ready");
    }
}
