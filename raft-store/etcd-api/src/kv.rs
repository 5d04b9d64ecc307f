//! The KV service.
//!
//! Upstream: `vendor/go.etcd.io/etcd/server/v3/etcdserver/api/v3rpc/key.go`.

use raft_store::ResponsePermit;
use tonic::{Request, Response, Status};
use xebec_proto::etcdserverpb as pb;
use xebec_proto::etcdserverpb::kv_server::Kv;

use crate::convert::{delete_request, put_request, range_request, txn_request};
use crate::error::status;
use crate::front::{Front, not_for_learners};

impl Front {
    /// A learner reads only its own state.
    pub(crate) fn check_learner(&self, request: &pb::RangeRequest) -> Result<(), Status> {
        match !request.serializable && self.store.is_learner() {
            true => Err(not_for_learners()),
            false => Ok(()),
        }
    }

    pub(crate) async fn handle_range(
        &self,
        request: pb::RangeRequest,
    ) -> Result<pb::RangeResponse, Status> {
        self.check_learner(&request)?;
        let response = self.store.range(range_request(request)?).await;
        Ok(self.range_response(response.map_err(status)?))
    }

    pub(crate) async fn handle_put(
        &self,
        request: pb::PutRequest,
    ) -> Result<pb::PutResponse, Status> {
        let response = self.store.put(put_request(request)?).await;
        Ok(self.put_response(response.map_err(status)?))
    }

    pub(crate) async fn handle_delete(
        &self,
        request: pb::DeleteRangeRequest,
    ) -> Result<pb::DeleteRangeResponse, Status> {
        let response = self.store.delete_range(delete_request(request)?).await;
        Ok(self.delete_response(response.map_err(status)?))
    }

    /// The response, with the permit that it holds until it is sent.
    pub(crate) async fn handle_txn(
        &self,
        request: pb::TxnRequest,
    ) -> Result<(pb::TxnResponse, ResponsePermit), Status> {
        let response = self.store.txn_with_permit(txn_request(request)?).await;
        let (response, permit) = response.map_err(status)?;
        Ok((self.txn_response(response), permit))
    }
}

#[tonic::async_trait]
impl Kv for Front {
    async fn range(
        &self,
        request: Request<pb::RangeRequest>,
    ) -> Result<Response<pb::RangeResponse>, Status> {
        self.handle_range(request.into_inner())
            .await
            .map(Response::new)
    }

    async fn put(
        &self,
        request: Request<pb::PutRequest>,
    ) -> Result<Response<pb::PutResponse>, Status> {
        self.handle_put(request.into_inner())
            .await
            .map(Response::new)
    }

    async fn delete_range(
        &self,
        request: Request<pb::DeleteRangeRequest>,
    ) -> Result<Response<pb::DeleteRangeResponse>, Status> {
        self.handle_delete(request.into_inner())
            .await
            .map(Response::new)
    }

    async fn txn(
        &self,
        request: Request<pb::TxnRequest>,
    ) -> Result<Response<pb::TxnResponse>, Status> {
        let (response, _) = self.handle_txn(request.into_inner()).await?;
        Ok(Response::new(response))
    }

    async fn compact(
        &self,
        request: Request<pb::CompactionRequest>,
    ) -> Result<Response<pb::CompactionResponse>, Status> {
        let request = request.into_inner();
        let response = self
            .store
            .compact(request.revision, request.physical)
            .await
            .map_err(status)?;
        Ok(Response::new(pb::CompactionResponse {
            header: self.header(response.revision),
        }))
    }
}
