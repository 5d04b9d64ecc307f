//! The membership calls of the store's public API.

use futures::FutureExt;
use rand::Rng;

use crate::peer::Kind;
use crate::raft::{Change, best_successor, check_urls, is_witness, list_members, members_reported};
use crate::*;

impl Store {
    /// Returns the cluster's members: the current list if `linearizable`, and otherwise the list that this member knows.
    pub async fn members(&self, linearizable: bool) -> Result<Vec<Member>, Error> {
        if linearizable {
            self.learn_members().await?;
        }
        let metrics = self.inner.node.raft.server_metrics();
        let metrics = openraft::async_runtime::WatchReceiver::borrow_watched(&metrics);
        Ok(list_members(metrics.committed_membership_config.membership()))
    }

    /// Returns whether the member `id` is a voter. A member that was added as a voter has no vote until it has caught up.
    pub fn has_vote(&self, id: u64) -> bool {
        self.inner.node.raft.voter_ids().any(|voter| voter == id)
    }

    /// Adds a member that others reach at `peer_urls`, and returns the new member and the list of all members.
    ///
    /// The member has no name until it has started. Unless `is_learner` is set, it becomes a voter once it has caught up.
    pub async fn member_add(&self, peer_urls: Vec<String>, is_learner: bool) -> Result<(Member, Vec<Member>), Error> {
        let peer_urls = check_urls(&peer_urls)?;
        self.add(|id| Change::Add { id, peer_urls, is_learner }).await
    }

    /// Adds a witness to the cluster, as [`Self::member_add`] adds an ordinary member. A witness is a voting member that, if it is elected,
    /// stays the leader only until another member has caught up with it. A cluster has at most one witness.
    pub async fn member_add_witness(&self, peer_urls: Vec<String>) -> Result<(Member, Vec<Member>), Error> {
        let peer_urls = check_urls(&peer_urls)?;
        self.add(|id| Change::AddWitness { id, peer_urls }).await
    }

    /// Whether a member was added as a witness.
    pub fn is_witness(&self, id: u64) -> bool {
        let metrics = self.inner.node.raft.server_metrics();
        let metrics = openraft::async_runtime::WatchReceiver::borrow_watched(&metrics);
        is_witness(metrics.membership_config.membership(), id)
    }

    async fn add(&self, change: impl FnOnce(u64) -> Change) -> Result<(Member, Vec<Member>), Error> {
        let id = rand::rng().random_range(1..u64::MAX);
        let members = self.change_members(change(id)).await?;
        let added = members.iter().find(|member| member.id == id).cloned();
        Ok((added.ok_or(Error::MemberNotFound)?, members))
    }

    /// Removes a member permanently, and returns the remaining members.
    pub async fn member_remove(&self, id: u64) -> Result<Vec<Member>, Error> {
        self.change_members(Change::Remove { id }).await
    }

    /// Changes a member's peer URLs.
    pub async fn member_update(&self, id: u64, peer_urls: Vec<String>) -> Result<Vec<Member>, Error> {
        let peer_urls = check_urls(&peer_urls)?;
        self.change_members(Change::Update { id, peer_urls }).await
    }

    /// Promotes the learner `id` to a voter, and returns the members. Fails if the learner has not caught up with the leader yet.
    pub async fn member_promote(&self, id: u64) -> Result<Vec<Member>, Error> {
        self.change_members(Change::Promote { id }).await
    }

    /// Transfers leadership to the voter `target_id`, and waits until that voter is the leader. Fails if this member is not the leader.
    pub async fn move_leader(&self, target_id: u64) -> Result<(), Error> {
        self.check_leads()?;
        let raft = &self.inner.node.raft;
        if target_id == 0 || self.is_witness(target_id) || !raft.voter_ids().any(|voter| voter == target_id) {
            return Err(Error::BadLeaderTransferee);
        }
        let mut leadership = self.inner.leadership.clone();
        if leadership.borrow().leader == Some(target_id) {
            return Ok(());
        }
        raft.trigger().transfer_leader(target_id).await.map_err(|_| Error::Stopped)?;
        let moved = leadership.wait_for(|now| now.leader == Some(target_id));
        match tokio::time::timeout(self.inner.config.request_timeout(), moved).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(_)) => Err(Error::Stopped),
            Err(_) => Err(Error::Timeout),
        }
    }

    /// Transfers leadership to the most up-to-date voter if this member leads, so that proposals go to that voter. Call it before the
    /// member stops.
    pub async fn hand_over(&self) {
        let node = &self.inner.node;
        let Ok((membership, facts)) = node.reconfigure.look(&node.raft) else {
            return;
        };
        let Some(target) = best_successor(&membership, &facts) else {
            return;
        };
        let mut leadership = self.inner.leadership.clone();
        if node.raft.trigger().transfer_leader(target).await.is_err() {
            return;
        }
        let moved = leadership.wait_for(|now| now.leader == Some(target));
        let limit = 2 * node.peers.election_timeout();
        match tokio::time::timeout(limit, moved).await {
            Ok(_) => tracing::info!(to = format_args!("{target:x}"), "transferred leadership"),
            Err(_) => tracing::warn!("leadership transfer timed out"),
        }
    }

    async fn change_members(&self, change: Change) -> Result<Vec<Member>, Error> {
        let members = self.have_leader_change(&change).await?;
        // As in etcd, the member that responds lists the change from then on. The change holds even if this member does not
        // hear of it in time: the leader may look for it at a new address by now.
        let own = self.inner.node.peers.me.member;
        if members.iter().any(|member| member.id == own) {
            let limit = self.inner.node.peers.election_timeout();
            let _ = tokio::time::timeout(limit, self.learn_members()).await;
        }
        Ok(members)
    }

    async fn have_leader_change(&self, change: &Change) -> Result<Vec<Member>, Error> {
        let (node, to_leader) = (&self.inner.node, &self.inner.to_leader);
        let made_before = change.is_refused_as_made(&self.members(false).await?);
        let body = serde_json::to_vec(change).expect("a change is JSON").into();
        let here = || node.reconfigure.change(&node.raft, change).boxed();
        let decode = |response: bytes::Bytes| serde_json::from_slice(&response).ok();
        let mut attempts = 0;
        let response = to_leader.ask_counting(Kind::ChangeMembers, body, here, decode, &mut attempts);
        match response.await {
            // An earlier attempt may have made the change and lost its response.
            Err(rejection @ (Error::MemberNotFound | Error::MemberNotLearner)) if attempts > 1 && !made_before => {
                let members = self.members(true).await?;
                let made = change.is_refused_as_made(&members);
                made.then_some(members).ok_or(rejection)
            }
            response => response,
        }
    }

    /// Waits until this member's membership list includes every change that was acknowledged before the call.
    async fn learn_members(&self) -> Result<(), Error> {
        self.inner.read_index.wait().await?;
        members_reported(&self.inner.node.raft).await
    }
}
