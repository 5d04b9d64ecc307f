//! The one call of the gRPC health-checking protocol that probes make.
//!
//! Upstream: `pkg/probe/grpc`.

use features::Features;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::transport::Endpoint;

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
    #[error("timeout: failed to connect service \"{authority}\": {source}")]
    Connect { authority: String, source: tonic::transport::Error },
    #[error("error: this server does not implement the grpc health protocol (grpc.health.v1.Health): {}", .0.message())]
    Unimplemented(tonic::Status),
    #[error("error: health rpc probe failed: {}", node_runtime::cri::describe(.0))]
    Call(tonic::Status),
}

/// Calls the gRPC health check of `service`, and returns the serving status that it reports.
pub async fn check(
    host: &str,
    port: u16,
    service: String,
    features: Features,
) -> Result<&'static str, GrpcHealthError> {
    let authority = if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") };
    let endpoint =
        Endpoint::from_shared(format!("http://{authority}"))?.user_agent(super::check::user_agent(features))?;
    let channel = endpoint.connect().await.map_err(|source| GrpcHealthError::Connect { authority, source })?;
    let mut client = tonic::client::Grpc::new(channel);
    client.ready().await?;
    let codec = tonic_prost::ProstCodec::<HealthCheckRequest, HealthCheckResponse>::default();
    let path = PathAndQuery::from_static("/grpc.health.v1.Health/Check");
    let request = tonic::Request::new(HealthCheckRequest { service });
    let response = client.unary(request, path, codec).await.map_err(|status| match status.code() {
        tonic::Code::Unimplemented => GrpcHealthError::Unimplemented(status),
        _ => GrpcHealthError::Call(status),
    })?;
    Ok(match response.into_inner().status {
        1 => "SERVING",
        2 => "NOT_SERVING",
        3 => "SERVICE_UNKNOWN",
        _ => "UNKNOWN",
    })
}
