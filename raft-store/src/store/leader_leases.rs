//! The lease operations that only the leader can serve, because only it knows the remaining TTLs.

use std::sync::Arc;

use arc_swap::ArcSwap;
use bytes::Bytes;

use super::lessor::Lessor;
use super::read_index::{Pace, ReadIndex};
use crate::codec::{DecodeError, Reader, put_bytes, put_i64, put_u64};
use crate::mvcc::apply::attached_keys;
use crate::raft::Applied;
use crate::threads::on_another_thread;
use crate::{Error, LeaseKeepAliveResponse, LeaseTimeToLiveResponse};

pub struct LeaderLeases {
    pub lessor: Arc<Lessor>,
    pub reads: ReadIndex,
    pub view: Arc<ArcSwap<Applied>>,
}

impl LeaderLeases {
    /// Renews a lease. The returned `ttl` is 0 if the lease does not exist or is being revoked.
    pub async fn keep_alive(&self, id: i64, pace: Pace) -> Result<LeaseKeepAliveResponse, Error> {
        self.reads.at(pace).wait_as_leader().await?;
        let ttl = self.lessor.renew(id).unwrap_or(0);
        Ok(LeaseKeepAliveResponse { revision: self.view.load().horizon.revision, id, ttl })
    }

    /// Returns the remaining time of the lease `id`, and its attached keys if `keys` is set. If the lease does not exist, the response has
    /// a `ttl` of -1.
    pub async fn time_to_live(&self, id: i64, keys: bool) -> Result<LeaseTimeToLiveResponse, Error> {
        self.reads.wait_as_leader().await?;
        let view = self.view.load_full();
        let mut response =
            LeaseTimeToLiveResponse { revision: view.horizon.revision, id, ttl: -1, ..Default::default() };
        if let Some(remaining) = self.lessor.remaining(id) {
            response.ttl = remaining.ttl;
            response.granted_ttl = remaining.granted_ttl;
            if keys {
                // A call from another member runs on Raft's thread.
                let attached = on_another_thread(move || attached_keys(&view.snapshot, id)).await;
                response.keys = attached.map_err(|error| Error::Storage(error.to_string()))?;
            }
        }
        Ok(response)
    }
}

/// Encodes a lease's time-to-live response for transmission to another member.
pub fn encode_time_to_live(response: &LeaseTimeToLiveResponse) -> Bytes {
    let mut out = Vec::new();
    for number in [response.revision, response.id, response.ttl, response.granted_ttl] {
        put_i64(&mut out, number);
    }
    put_u64(&mut out, response.keys.len() as u64);
    for key in &response.keys {
        put_bytes(&mut out, key);
    }
    out.into()
}

pub fn decode_time_to_live(raw: Bytes) -> Result<LeaseTimeToLiveResponse, DecodeError> {
    let mut reader = Reader::new(raw);
    let mut response = LeaseTimeToLiveResponse {
        revision: reader.i64()?,
        id: reader.i64()?,
        ttl: reader.i64()?,
        granted_ttl: reader.i64()?,
        keys: Vec::new(),
    };
    for _ in 0..reader.count()? {
        response.keys.push(reader.bytes()?);
    }
    Ok(response)
}
