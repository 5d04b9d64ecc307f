//! The Lock service (v3lock): a lock is held by the oldest key under its name.
//!
//! Upstream: `vendor/go.etcd.io/etcd/server/v3/etcdserver/api/v3lock`.

use tonic::{Request, Response, Status};
use xebec_proto::v3lockpb as pb;
use xebec_proto::v3lockpb::lock_server::Lock;

use crate::front::Front;
use crate::queue::{LeaveOnDrop, prefix_of};

#[tonic::async_trait]
impl Lock for Front {
    async fn lock(&self, request: Request<pb::LockRequest>) -> Result<Response<pb::LockResponse>, Status> {
        let request = request.into_inner();
        let prefix = prefix_of(&request.name);
        let lease = self.session(request.lease).await?;
        let ticket = self.enqueue(&prefix, lease, Default::default()).await?;
        let mut revision = ticket.header_revision;
        let mut waiting = LeaveOnDrop { front: self.clone(), key: Some(ticket.key.clone()) };
        if !ticket.is_first {
            self.wait_first(&prefix, ticket.revision).await?;
            // The lease may have ended meanwhile.
            let (first, now) = self.first(&prefix).await?;
            if first.is_none_or(|first| first.key != ticket.key) {
                return Err(Status::unknown("mutex: session is expired"));
            }
            revision = now;
        }
        waiting.key = None;
        Ok(Response::new(pb::LockResponse { header: self.header(revision), key: ticket.key.into() }))
    }

    async fn unlock(&self, request: Request<pb::UnlockRequest>) -> Result<Response<pb::UnlockResponse>, Status> {
        let revision = self.leave(request.into_inner().key).await?;
        Ok(Response::new(pb::UnlockResponse { header: self.header(revision) }))
    }
}
