//! The lease calls of the store's public API.

use bytes::Bytes;
use futures::{FutureExt, TryFutureExt};
use rand::Rng;

use super::leader_leases::decode_time_to_live;
use super::read_index::Pace;
use crate::command::{Command, Outcome};
use crate::peer::Kind;
use crate::raft::AboutLease;
use crate::*;

fn about(id: i64, keys: bool, pace: Pace) -> Bytes {
    let about = AboutLease { id, keys, pace };
    serde_json::to_vec(&about).expect("it is JSON").into()
}

impl Store {
    /// Grants a lease. A requested TTL below the minimum is raised to the minimum.
    pub async fn lease_grant(&self, request: LeaseGrantRequest) -> Result<LeaseGrantResponse, Error> {
        if request.ttl > limits::MAX_LEASE_TTL_SECONDS {
            return Err(Error::LeaseTtlTooLarge);
        }
        let ttl = request.ttl.max(self.inner.config.min_lease_ttl_seconds());
        loop {
            let id = if request.id == 0 { rand::rng().random_range(1..i64::MAX) } else { request.id };
            match self.propose(Command::LeaseGrant { id, ttl }).await {
                Ok(Outcome::LeaseGrant(response)) => return Ok(response),
                Ok(other) => unreachable!("unexpected outcome of a lease grant: {other:?}"),
                // Chosen by chance, so choose again.
                Err(Error::LeaseExists) if request.id == 0 => {}
                Err(error) => return Err(error),
            }
        }
    }

    /// Ends a lease and deletes its keys, in one revision.
    pub async fn lease_revoke(&self, id: i64) -> Result<LeaseRevokeResponse, Error> {
        match self.propose(Command::LeaseRevoke { id }).await? {
            Outcome::LeaseRevoke(response) => Ok(response),
            other => unreachable!("unexpected outcome of a lease revoke: {other:?}"),
        }
    }

    /// Renews a lease on the leader. The response has a `ttl` of 0 if the lease does not exist or is being revoked.
    pub async fn lease_keep_alive(&self, id: i64) -> Result<LeaseKeepAliveResponse, Error> {
        let leases = &self.inner.leases;
        let here = || leases.keep_alive(id, self.pace).map_ok(|response| response.ttl).boxed();
        let decode = |reply: Bytes| serde_json::from_slice(&reply).ok();
        let body = about(id, false, self.pace);
        let ttl = self.inner.to_leader.ask(Kind::KeepAlive, body, here, decode).await?;
        Ok(LeaseKeepAliveResponse { revision: self.revision(), id, ttl })
    }

    /// Returns the remaining time of a lease as the leader knows it and, if `keys` is set, its attached keys. The `ttl` is -1 if the lease
    /// does not exist.
    pub async fn lease_time_to_live(&self, id: i64, keys: bool) -> Result<LeaseTimeToLiveResponse, Error> {
        let leases = &self.inner.leases;
        let here = || leases.time_to_live(id, keys).boxed();
        let decode = |reply| decode_time_to_live(reply).ok();
        let body = about(id, keys, Pace::AtOnce);
        self.inner.to_leader.ask(Kind::TimeToLive, body, here, decode).await
    }

    /// All leases, in order of their ids.
    pub async fn lease_leases(&self) -> Result<LeaseLeasesResponse, Error> {
        let mut response = self.leases_by_expiry().await?;
        response.ids.sort_unstable();
        Ok(response)
    }

    /// Returns all leases in the order of their expiry, as etcd does. Only the leader knows of renewals.
    pub async fn leases_by_expiry(&self) -> Result<LeaseLeasesResponse, Error> {
        self.inner.read_index.wait().await?;
        Ok(LeaseLeasesResponse { revision: self.revision(), ids: self.inner.lessor.ids() })
    }

    pub(super) fn check_leads(&self) -> Result<(), Error> {
        let leadership = *self.inner.leadership.borrow();
        match leadership.leader {
            _ if leadership.is_leader => Ok(()),
            None => Err(Error::NoLeader),
            leader => Err(Error::NotLeader { leader }),
        }
    }
}
