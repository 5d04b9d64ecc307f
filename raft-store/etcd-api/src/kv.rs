//! The KV service.
//!
//! Upstream: `vendor/go.etcd.io/etcd/server/v3/etcdserver/api/v3rpc/key.go`.

use raft_store::{self as store, ResponsePermit, Store};
use tonic::{Request, Response, Status};
use xebec_proto::etcdserverpb as pb;
use xebec_proto::etcdserverpb::kv_server::Kv;

use crate::convert::{delete_request, put_request, range_request, txn_request};
use crate::front::{Front, not_for_learners};
use crate::range_stream;

/// These methods authorize the caller, and then forward the request to the store.
impl Front {
    pub(crate) async fn read_keys(&self, request: store::RangeRequest) -> Result<store::RangeResponse, Status> {
        let run = |store: Store, request| async move { store.range(request).await };
        Ok(self.authorized(request, |access, r| access.read(r), run).await?)
    }

    pub(crate) async fn put_key(&self, request: store::PutRequest) -> Result<store::PutResponse, Status> {
        let run = |store: Store, request| async move { store.put(request).await };
        Ok(self.authorized(request, |access, r| access.put(r), run).await?)
    }

    pub(crate) async fn delete_keys(
        &self,
        request: store::DeleteRangeRequest,
    ) -> Result<store::DeleteRangeResponse, Status> {
        let run = |store: Store, request| async move { store.delete_range(request).await };
        Ok(self.authorized(request, |access, r| access.delete(r), run).await?)
    }

    pub(crate) async fn run_txn(
        &self,
        request: store::TxnRequest,
    ) -> Result<(store::TxnResponse, ResponsePermit), Status> {
        let run = |store: Store, request| async move { store.txn_with_permit(request).await };
        Ok(self.authorized(request, |access, r| access.txn(r), run).await?)
    }
}

impl Front {
    /// Rejects a linearizable range request on a learner, which serves only reads of its local state.
    pub(crate) fn check_learner(&self, request: &pb::RangeRequest) -> Result<(), Status> {
        if !request.serializable && self.store.is_learner() { Err(not_for_learners()) } else { Ok(()) }
    }

    pub(crate) async fn handle_range(&self, request: pb::RangeRequest) -> Result<pb::RangeResponse, Status> {
        self.check_learner(&request)?;
        let response = self.read_keys(range_request(request)?).await;
        Ok(self.range_response(response?))
    }

    pub(crate) async fn handle_put(&self, request: pb::PutRequest) -> Result<pb::PutResponse, Status> {
        let response = self.put_key(put_request(request)?).await;
        Ok(self.put_response(response?))
    }

    pub(crate) async fn handle_delete(
        &self,
        request: pb::DeleteRangeRequest,
    ) -> Result<pb::DeleteRangeResponse, Status> {
        let response = self.delete_keys(delete_request(request)?).await;
        Ok(self.delete_response(response?))
    }

    /// Executes a transaction. Returns the response, and a permit for the response's share of the memory budget for responses. The caller
    /// must hold the permit until the response has been sent.
    pub(crate) async fn handle_txn(
        &self,
        request: pb::TxnRequest,
    ) -> Result<(pb::TxnResponse, ResponsePermit), Status> {
        let (response, permit) = self.run_txn(txn_request(request)?).await?;
        Ok((self.txn_response(response), permit))
    }
}

#[tonic::async_trait]
impl Kv for Front {
    type RangeStreamStream = range_stream::Chunks;

    async fn range(&self, request: Request<pb::RangeRequest>) -> Result<Response<pb::RangeResponse>, Status> {
        self.handle_range(request.into_inner()).await.map(Response::new)
    }

    async fn range_stream(
        &self,
        request: Request<pb::RangeRequest>,
    ) -> Result<Response<Self::RangeStreamStream>, Status> {
        let request = range_request(request.into_inner())?;
        range_stream::start(self, request).await.map(Response::new)
    }

    async fn put(&self, request: Request<pb::PutRequest>) -> Result<Response<pb::PutResponse>, Status> {
        self.handle_put(request.into_inner()).await.map(Response::new)
    }

    async fn delete_range(
        &self,
        request: Request<pb::DeleteRangeRequest>,
    ) -> Result<Response<pb::DeleteRangeResponse>, Status> {
        self.handle_delete(request.into_inner()).await.map(Response::new)
    }

    async fn txn(&self, request: Request<pb::TxnRequest>) -> Result<Response<pb::TxnResponse>, Status> {
        let (response, _) = self.handle_txn(request.into_inner()).await?;
        Ok(Response::new(response))
    }

    async fn compact(
        &self,
        request: Request<pb::CompactionRequest>,
    ) -> Result<Response<pb::CompactionResponse>, Status> {
        let request = request.into_inner();
        let run = |store: Store, ()| async move { store.compact(request.revision, request.physical).await };
        let response = self.authorized((), |access, ()| access.root(), run).await?;
        Ok(Response::new(pb::CompactionResponse { header: self.header(response.revision) }))
    }
}
