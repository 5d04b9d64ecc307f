//! The Cluster service.
//!
//! Upstream: `vendor/go.etcd.io/etcd/server/v3/etcdserver/api/v3rpc/member.go`.

use raft_store as store;
use tonic::{Request, Response, Status};
use xebec_proto::etcdserverpb as pb;
use xebec_proto::etcdserverpb::cluster_server::Cluster;

use crate::error::status;
use crate::front::Front;

fn member(member: store::Member) -> pb::Member {
    pb::Member {
        id: member.id,
        name: member.name,
        peer_ur_ls: member.peer_urls,
        client_ur_ls: member.client_urls,
        is_learner: member.is_learner,
    }
}

fn members(members: Vec<store::Member>) -> Vec<pb::Member> {
    members.into_iter().map(member).collect()
}

impl Front {
    /// Returns the header for a membership response, which carries no revision, as in etcd.
    fn members_header(&self) -> Option<pb::ResponseHeader> {
        self.header(0)
    }

    /// Performs etcd's strict reconfiguration check: fails unless the voters that respond would be a majority of the cluster with one more
    /// member.
    async fn check_quorum_after_add(&self) -> Result<(), store::Error> {
        let holds = || {
            let mut voters = self.store.health().members;
            voters.retain(|member| self.store.has_vote(member.id));
            let responding = voters.iter().filter(|member| member.responds).count();
            voters.len() == 1 || 2 * responding > voters.len() + 1
        };
        // A voter that has just started counts from its next probe on.
        for _ in 0..2 {
            if holds() {
                return Ok(());
            }
            tokio::time::sleep(store::limits::PROBE_INTERVAL).await;
        }
        holds().then_some(()).ok_or(store::Error::Unhealthy)
    }
}

#[tonic::async_trait]
impl Cluster for Front {
    async fn member_add(
        &self,
        request: Request<pb::MemberAddRequest>,
    ) -> Result<Response<pb::MemberAddResponse>, Status> {
        self.require_root().await?;
        self.check_quorum_after_add().await.map_err(status)?;
        let request = request.into_inner();
        let added = self.store.member_add(request.peer_ur_ls, request.is_learner);
        let (added, all) = added.await.map_err(status)?;
        Ok(Response::new(pb::MemberAddResponse {
            header: self.members_header(),
            member: Some(member(added)),
            members: members(all),
        }))
    }

    async fn member_remove(
        &self,
        request: Request<pb::MemberRemoveRequest>,
    ) -> Result<Response<pb::MemberRemoveResponse>, Status> {
        self.require_root().await?;
        let left = self.store.member_remove(request.into_inner().id);
        Ok(Response::new(pb::MemberRemoveResponse {
            members: members(left.await.map_err(status)?),
            header: self.members_header(),
        }))
    }

    async fn member_update(
        &self,
        request: Request<pb::MemberUpdateRequest>,
    ) -> Result<Response<pb::MemberUpdateResponse>, Status> {
        self.require_root().await?;
        let request = request.into_inner();
        let all = self.store.member_update(request.id, request.peer_ur_ls);
        Ok(Response::new(pb::MemberUpdateResponse {
            members: members(all.await.map_err(status)?),
            header: self.members_header(),
        }))
    }

    async fn member_list(
        &self,
        request: Request<pb::MemberListRequest>,
    ) -> Result<Response<pb::MemberListResponse>, Status> {
        // As in etcd 3.5, it needs no user: its clients list the members before they log in.
        let all = self.store.members(request.into_inner().linearizable);
        Ok(Response::new(pb::MemberListResponse {
            members: members(all.await.map_err(status)?),
            header: self.members_header(),
        }))
    }

    async fn member_promote(
        &self,
        request: Request<pb::MemberPromoteRequest>,
    ) -> Result<Response<pb::MemberPromoteResponse>, Status> {
        self.require_root().await?;
        let all = self.store.member_promote(request.into_inner().id);
        Ok(Response::new(pb::MemberPromoteResponse {
            members: members(all.await.map_err(status)?),
            header: self.members_header(),
        }))
    }
}
