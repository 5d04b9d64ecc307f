//! The Lease service.
//!
//! Upstream: `vendor/go.etcd.io/etcd/server/v3/etcdserver/api/v3rpc/lease.go`.

use std::pin::Pin;

use futures::{Stream, StreamExt};
use raft_store::{self as store, Store};
use tonic::{Request, Response, Status, Streaming};
use xebec_proto::etcdserverpb as pb;
use xebec_proto::etcdserverpb::lease_server::Lease;

use crate::auth::Operation;
use crate::error::status;
use crate::front::Front;
use crate::until::until;

impl Front {
    pub(crate) async fn grant_lease(
        &self,
        request: store::LeaseGrantRequest,
    ) -> Result<store::LeaseGrantResponse, Status> {
        let run = |store: Store, request| async move { store.lease_grant(request).await };
        Ok(self.authorized(request, |_, _| Ok(()), run).await?)
    }

    /// Serves one `LeaseKeepAlive` stream. It renews the requested leases in the order of the requests.
    pub(crate) fn keep_alive_stream<S>(
        &self,
        requests: S,
    ) -> impl Stream<Item = Result<pb::LeaseKeepAliveResponse, Status>> + Send + use<S>
    where
        S: Stream<Item = Result<pb::LeaseKeepAliveRequest, Status>> + Send + 'static,
    {
        let front = self.clone();
        let responses = requests.then(move |request| {
            let front = front.clone();
            async move {
                let id = request?.id;
                front.authorize(|access| access.lease(Operation::Write, id)).await?;
                // Taken before the renewal: a lease that ends later ends at a later revision.
                let header = front.current_header();
                let response = front.store.lease_keep_alive(id).await;
                let response = response.map_err(status)?;
                Ok(pb::LeaseKeepAliveResponse { header, id: response.id, ttl: response.ttl })
            }
        });
        until(responses, self.stopped())
    }
}

#[tonic::async_trait]
impl Lease for Front {
    async fn lease_grant(
        &self,
        request: Request<pb::LeaseGrantRequest>,
    ) -> Result<Response<pb::LeaseGrantResponse>, Status> {
        let request = request.into_inner();
        let request = store::LeaseGrantRequest { id: request.id, ttl: request.ttl };
        let response = self.grant_lease(request).await?;
        Ok(Response::new(pb::LeaseGrantResponse {
            header: self.header(response.revision),
            id: response.id,
            ttl: response.ttl,
            error: String::new(),
        }))
    }

    async fn lease_revoke(
        &self,
        request: Request<pb::LeaseRevokeRequest>,
    ) -> Result<Response<pb::LeaseRevokeResponse>, Status> {
        // The keys that it has by now decide who may revoke it.
        self.store.read_index().await.map_err(status)?;
        let run = |store: Store, id| async move { store.lease_revoke(id).await };
        let revoked = self.authorized(request.into_inner().id, |access, id| access.lease(Operation::Write, *id), run);
        let response = revoked.await?;
        Ok(Response::new(pb::LeaseRevokeResponse { header: self.header(response.revision) }))
    }

    type LeaseKeepAliveStream = Pin<Box<dyn Stream<Item = Result<pb::LeaseKeepAliveResponse, Status>> + Send>>;

    async fn lease_keep_alive(
        &self,
        request: Request<Streaming<pb::LeaseKeepAliveRequest>>,
    ) -> Result<Response<Self::LeaseKeepAliveStream>, Status> {
        let responses = self.keep_alive_stream(request.into_inner());
        Ok(Response::new(Box::pin(responses)))
    }

    async fn lease_time_to_live(
        &self,
        request: Request<pb::LeaseTimeToLiveRequest>,
    ) -> Result<Response<pb::LeaseTimeToLiveResponse>, Status> {
        let request = request.into_inner();
        let response = self.store.lease_time_to_live(request.id, request.keys).await.map_err(status)?;
        self.authorize(|access| access.keys(Operation::Read, &response.keys)).await?;
        Ok(Response::new(pb::LeaseTimeToLiveResponse {
            header: self.header(response.revision),
            id: response.id,
            ttl: response.ttl,
            granted_ttl: response.granted_ttl,
            keys: response.keys,
        }))
    }

    async fn lease_leases(
        &self,
        _: Request<pb::LeaseLeasesRequest>,
    ) -> Result<Response<pb::LeaseLeasesResponse>, Status> {
        let response = self.store.leases_by_expiry().await.map_err(status)?;
        self.authorize(|access| response.ids.iter().try_for_each(|id| access.lease(Operation::Read, *id))).await?;
        let leases = response.ids.into_iter().map(|id| pb::LeaseStatus { id }).collect();
        Ok(Response::new(pb::LeaseLeasesResponse { header: self.header(response.revision), leases }))
    }
}
