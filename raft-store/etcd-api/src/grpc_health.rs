//! gRPC's health checking protocol, as etcd serves it: for the server as a whole, not for single services.
//!
//! Upstream: `vendor/go.etcd.io/etcd/server/v3/etcdserver/api/v3rpc/health.go`.

use std::pin::Pin;

use futures::{Stream, StreamExt};
use tonic::{Request, Response, Status};
use xebec_proto::grpc_health_v1::health_check_response::ServingStatus;
use xebec_proto::grpc_health_v1::health_server::Health;
use xebec_proto::grpc_health_v1::{HealthCheckRequest, HealthCheckResponse};

use crate::front::Front;

fn respond(service: &str) -> HealthCheckResponse {
    let status = if service.is_empty() { ServingStatus::Serving } else { ServingStatus::ServiceUnknown };
    HealthCheckResponse { status: status as i32 }
}

#[tonic::async_trait]
impl Health for Front {
    async fn check(&self, request: Request<HealthCheckRequest>) -> Result<Response<HealthCheckResponse>, Status> {
        let service = request.into_inner().service;
        if !service.is_empty() {
            return Err(Status::not_found("unknown service"));
        }
        Ok(Response::new(respond(&service)))
    }

    type WatchStream = Pin<Box<dyn Stream<Item = Result<HealthCheckResponse, Status>> + Send>>;

    /// Streams the current health status, which does not change until the server stops and ends the stream.
    async fn watch(&self, request: Request<HealthCheckRequest>) -> Result<Response<Self::WatchStream>, Status> {
        let now = respond(&request.into_inner().service);
        let stop = self.shutdown.clone().cancelled_owned();
        let forever = futures::stream::iter([Ok(now)]).chain(futures::stream::pending());
        Ok(Response::new(Box::pin(forever.take_until(stop))))
    }
}
