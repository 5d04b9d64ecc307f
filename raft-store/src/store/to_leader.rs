//! Calls that only the leader can serve. They are sent to the leader, and retried when the leader changes.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::peer::{Kind, PeerError, Peers};
use crate::raft::within_term;
use crate::{Error, Leadership};

/// Routes calls to the current leader.
pub struct ToLeader {
    pub peers: Arc<Peers>,
    pub leadership: watch::Receiver<Leadership>,
    pub timeout: Duration,
    /// Retry interval after the leader failed to respond.
    pub retry: Duration,
}

impl ToLeader {
    /// Gets a result from the leader. If this member is the leader, it runs `here`. Otherwise it sends `body` to the leader as a call of
    /// this `kind`, and parses the response with `decode`. It retries until a leader responds or the timeout has passed.
    pub async fn ask<'a, T>(
        &'a self,
        kind: Kind,
        body: Bytes,
        here: impl Fn() -> BoxFuture<'a, Result<T, Error>> + Send + Sync,
        decode: impl Fn(Bytes) -> Option<T> + Send + Sync,
    ) -> Result<T, Error> {
        self.ask_counting(kind, body, here, decode, &mut 0).await
    }

    /// Calls the leader like [`Self::ask`], and counts the attempts. An attempt whose response was lost may have taken effect.
    pub async fn ask_counting<'a, T>(
        &'a self,
        kind: Kind,
        body: Bytes,
        here: impl Fn() -> BoxFuture<'a, Result<T, Error>> + Send + Sync,
        decode: impl Fn(Bytes) -> Option<T> + Send + Sync,
        attempts: &mut usize,
    ) -> Result<T, Error> {
        let mut leadership = self.leadership.clone();
        let deadline = Instant::now() + self.timeout;
        loop {
            *attempts += 1;
            let now = *leadership.borrow_and_update();
            let attempt = async {
                match now.leader {
                    Some(leader) if leader == self.peers.me.member => here().await,
                    Some(leader) => {
                        let link = self.peers.link(leader);
                        let call = link.call(kind, body.clone(), self.timeout);
                        let response = within_term(&self.leadership, now.term, call).await;
                        match response.ok_or(Error::LeaderChanged)? {
                            Ok(response) => decode(response).ok_or(Error::NoLeader),
                            Err(PeerError::Failed(error)) => Err(error),
                            Err(_) => Err(Error::NoLeader),
                        }
                    }
                    None => Err(Error::NoLeader),
                }
            };
            match tokio::time::timeout_at(deadline, attempt).await {
                Ok(Err(Error::NotLeader { .. } | Error::NoLeader | Error::LeaderChanged)) => {}
                Ok(result) => return result,
                Err(_) => return Err(timeout(now)),
            }
            tokio::select! {
                () = tokio::time::sleep_until(deadline) => return Err(timeout(now)),
                () = tokio::time::sleep(self.retry) => {}
                changed = leadership.changed() => changed.map_err(|_| Error::Stopped)?,
            }
        }
    }
}

fn timeout(now: Leadership) -> Error {
    match now.leader {
        Some(_) => Error::Timeout,
        None => Error::NoLeader,
    }
}
