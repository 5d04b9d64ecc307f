//! The one call of the gRPC health-checking protocol that probes make. With TLS, the certificate is not verified.
//!
//! Upstream: `pkg/probe/grpc`.

use std::io;
use std::sync::Arc;

use features::Features;
use hyper_util::rt::TokioIo;
use rustls::pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncWrite};
use tonic::Code;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::transport::{Channel, Endpoint, Uri};

use super::http_get::dial_error;

#[derive(Clone, PartialEq, prost::Message)]
struct HealthCheckRequest {
    #[prost(string, tag = "1")]
    service: String,
}

#[derive(Clone, PartialEq, prost::Message)]
struct HealthCheckResponse {
    #[prost(int32, tag = "1")]
    status: i32,
}

/// The reason why a gRPC health check got no response. The messages are the same as the kubelet's.
#[derive(Debug, thiserror::Error)]
pub enum GrpcHealthError {
    #[error(transparent)]
    Transport(#[from] tonic::transport::Error),
    #[error(transparent)]
    Address(#[from] http::uri::InvalidUri),
    #[error("error: failed to connect service at \"{authority}\": connection error: desc = \"transport: {why}\"")]
    Connect { authority: String, why: String },
    #[error("error: this server does not implement the grpc health protocol (grpc.health.v1.Health): {}", .0.message())]
    Unimplemented(tonic::Status),
    #[error("error: health rpc probe failed: {}", node_runtime::cri::describe(.0))]
    Call(tonic::Status),
}

/// The service whose health is checked.
pub(super) struct Target<'a> {
    pub host: &'a str,
    pub port: u16,
    pub service: String,
    pub tls: bool,
}

impl Target<'_> {
    /// Calls the gRPC health check, and returns the serving status that it reports.
    pub(super) async fn check(self, features: Features) -> Result<&'static str, GrpcHealthError> {
        let Target { host, port, service, tls } = self;
        let authority = if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") };
        let failed = |why: String| GrpcHealthError::Connect { authority: authority.clone(), why };
        let endpoint =
            Endpoint::from_shared(format!("http://{authority}"))?.user_agent(super::check::user_agent(features))?;
        let tcp = net_util::connect::tcp(host, port).await;
        let tcp = tcp.map_err(|error| failed(format!("Error while dialing: {}", dial_error(&authority, &error))))?;
        let channel = if tls {
            let stream = handshake(host, tcp).await;
            let stream = stream.map_err(|error| failed(format!("authentication handshake failed: {error}")))?;
            channel(endpoint.origin(format!("https://{authority}").parse()?), stream).await
        } else {
            channel(endpoint, tcp).await
        };
        call(channel.map_err(|error| failed(error.to_string()))?, service).await
    }
}

async fn handshake<S: AsyncRead + AsyncWrite + Unpin>(
    host: &str,
    stream: S,
) -> io::Result<tokio_rustls::client::TlsStream<S>> {
    let mut config = node_core::tls::unverified_client_config();
    config.alpn_protocols = vec![b"h2".to_vec()];
    let name = ServerName::try_from(host.to_owned()).map_err(io::Error::other)?;
    tokio_rustls::TlsConnector::from(Arc::new(config)).connect(name, stream).await
}

/// Returns a channel over a connection that is already open.
async fn channel<S>(endpoint: Endpoint, stream: S) -> Result<Channel, tonic::transport::Error>
where
    S: AsyncRead + AsyncWrite + Send + Unpin + 'static,
{
    let mut stream = Some(TokioIo::new(stream));
    let once = move |_: Uri| std::future::ready(stream.take().ok_or(io::Error::from(io::ErrorKind::ConnectionReset)));
    endpoint.connect_with_connector(tower::service_fn(once)).await
}

async fn call(channel: Channel, service: String) -> Result<&'static str, GrpcHealthError> {
    let mut client = tonic::client::Grpc::new(channel);
    client.ready().await?;
    let codec = tonic_prost::ProstCodec::<HealthCheckRequest, HealthCheckResponse>::default();
    let path = PathAndQuery::from_static("/grpc.health.v1.Health/Check");
    let request = tonic::Request::new(HealthCheckRequest { service });
    let response = client.unary(request, path, codec).await.map_err(|status| match status.code() {
        Code::Unimplemented => GrpcHealthError::Unimplemented(status),
        _ => GrpcHealthError::Call(status),
    })?;
    Ok(match response.into_inner().status {
        1 => "SERVING",
        2 => "NOT_SERVING",
        3 => "SERVICE_UNKNOWN",
        _ => "UNKNOWN",
    })
}
