//! The stream of append requests to one follower, pipelined and answered in order. A commit notification is delayed briefly so that the
//! next entries can carry it, unless a client is waiting for it or the log is quiet. It gets no response, because the follower's next one
//! says as much.

use std::pin::{Pin, pin};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::{BoxFuture, select};
use futures::stream::{self, FuturesOrdered};
use futures::{FutureExt, Stream, StreamExt};
use openraft::raft::{AppendEntriesRequest, AppendError, AppendResult};
use tokio::sync::watch;
use tokio::time::{Instant, Sleep, sleep};

use super::candidacy::reported_vote;
use super::commit_notice::Notices;
use super::types::{LogId, TypeConfig};
use super::verifier::{Unverified, Verifier};
use crate::limits;
use crate::peer::{self, Connection, Kind, Lane, Link, PeerError, decode_append_response, encode_append};

type Request = AppendEntriesRequest<TypeConfig>;
type Appended = Result<AppendResult<TypeConfig>, PeerError>;

/// The state of a stream of AppendEntries requests to one follower, over one connection.
pub struct Appends<S> {
    link: Arc<Link>,
    lane: Lane,
    verifier: Arc<Verifier>,
    /// The connection to the follower. It is opened only when the first request is sent, because openraft backs off before that request if
    /// the last attempt failed.
    connection: Option<Arc<Connection>>,
    input: S,
    /// Whether the stream of AppendEntries requests from openraft may yield more requests.
    more: bool,
    under_way: FuturesOrdered<BoxFuture<'static, Appended>>,
    notices: Notices,
    /// The id at which the last request ended, once there was one. A request without entries that also ends there is a commit notice.
    end: Option<Option<LogId>>,
    /// A delayed append request that only announces a new commit index. It has not been sent because no client is waiting for it. If
    /// another request follows, only that one is sent.
    held: Option<Request>,
    /// The deadline for sending the request in `held`, which only tells the follower a new commit index and is delayed in case new entries
    /// can carry that index.
    held_until: Pin<Box<Sleep>>,
    /// The newest read index that the follower was told to wait for before it serves a read. A commit notification that the follower needs
    /// for this is not delayed.
    asked: watch::Receiver<u64>,
}

impl<S: Stream<Item = Request> + Unpin> Appends<S> {
    pub fn new(link: Arc<Link>, lane: Lane, verifier: Arc<Verifier>, input: S) -> Self {
        Self {
            asked: link.asked.subscribe(),
            link,
            lane,
            verifier,
            connection: None,
            input,
            more: true,
            under_way: FuturesOrdered::new(),
            notices: Notices::default(),
            end: None,
            held: None,
            held_until: Box::pin(sleep(limits::COMMIT_NOTICE_DELAY)),
        }
    }

    /// Sends the AppendEntries requests from the input stream to the follower, and returns the stream of its responses. That stream ends
    /// after the first unsuccessful response.
    pub fn responses(self) -> impl Stream<Item = Appended> {
        stream::unfold(Some(self), |appends| async { appends?.next().await })
    }

    /// Sends AppendEntries requests to the follower until its next response arrives, and returns that response. Also returns `self`, unless
    /// the response was unsuccessful and so ends the stream.
    async fn next(mut self) -> Option<(Appended, Option<Self>)> {
        loop {
            let request = tokio::select! {
                biased;
                Some(response) = self.under_way.next() => {
                    let goes_on = matches!(response, Ok(Ok(_)));
                    return Some((response, goes_on.then_some(self)));
                }
                next = self.input.next(), if self.more && self.under_way.len() < limits::PEER_APPENDS => match next {
                    Some(request) => self.unless_it_can_wait(request),
                    None => {
                        self.more = false;
                        self.held.take()
                    }
                },
                // Its sender lives as long as the link.
                Ok(()) = self.asked.changed(), if self.held.is_some() => {
                    self.held.take().and_then(|held| self.unless_it_can_wait(held))
                }
                () = &mut self.held_until, if self.held.is_some() => self.held.take(),
                else => return None,
            };
            if let Some(request) = request
                && let Err(error) = self.start(&request).await
            {
                let response = match error {
                    Unverified::Peer(error) => Err(error),
                    Unverified::HigherVote(vote) => Ok(Err(AppendError::HigherVote(vote))),
                };
                return Some((response, None));
            }
        }
    }

    /// Returns the AppendEntries `request` if it must be sent now. A request that only announces a commit index for which no client waits
    /// is delayed instead, and `None` is returned. In both cases any earlier delayed request is dropped, because this one supersedes it.
    fn unless_it_can_wait(&mut self, request: Request) -> Option<Request> {
        self.held = None;
        let asked = *self.asked.borrow_and_update();
        if !request.entries.is_empty() || self.notices.is_urgent(request.leader_commit, asked) {
            return Some(request);
        }
        let until = Instant::now() + limits::COMMIT_NOTICE_DELAY;
        self.held_until.as_mut().reset(until);
        self.held = Some(request);
        None
    }

    async fn start(&mut self, request: &Request) -> Result<(), Unverified> {
        self.notices.sent(self.link.id, &request.entries, request.leader_commit, Instant::now());
        // A heartbeat, or a commit notice: nothing is written for it.
        let heartbeat = request.entries.is_empty();
        if heartbeat {
            // Whoever waits for what is committed is answered first: the others can wait that long, and would take the
            // processor from them.
            tokio::task::yield_now().await;
        }
        let connection = match &self.connection {
            Some(connection) => connection,
            None => {
                let connection = self.link.connection(self.lane).await?;
                self.verifier.verify(self.link.id, &connection, request.vote).await?;
                self.connection.insert(connection)
            }
        };
        let previous = request.prev_log_id;
        let last = request.entries.last().map(|entry| entry.log_id).or(previous);
        let body = encode_append(request);
        if self.end.replace(last) == Some(last) && heartbeat && self.lane == Lane::Entries {
            connection.start_quietly(Kind::Append, body)?;
            return Ok(());
        }
        let repeat =
            (self.lane == Lane::Control).then(|| repeat(connection.clone(), body.clone(), self.link.timers.heartbeat));
        let call = connection.start(Kind::Append, body);
        let heartbeat = heartbeat.then(|| (self.link.clone(), Instant::now()));
        let (leader, peer) = (request.vote.leader_id, self.link.id);
        let response = async move {
            let response = match repeat {
                Some(repeat) => select(call?, pin!(repeat)).await.factor_first().0?,
                None => call?.await?,
            };
            if let Some((link, begun)) = heartbeat {
                link.note_round_trip(begun.elapsed());
            }
            Ok(appended(response, previous, last)?.map_err(|error| match error {
                AppendError::HigherVote(vote) => {
                    AppendError::HigherVote(reported_vote(vote, leader.voted_for, leader.term, peer))
                }
                other => other,
            }))
        };
        self.under_way.push_back(response.boxed());
        Ok(())
    }
}

/// Resends `heartbeat` at every `interval`, until the connection fails. This is needed because openraft sends the next heartbeat only after
/// the response to the last one, which is late if the follower is distant or its disk is slow.
async fn repeat(connection: Arc<Connection>, heartbeat: Bytes, interval: Duration) -> Result<Bytes, PeerError> {
    loop {
        sleep(interval).await;
        connection.start(Kind::Append, heartbeat.clone())?;
    }
}

fn appended(response: Bytes, previous: Option<LogId>, last: Option<LogId>) -> Appended {
    let response = decode_append_response(response)
        .map_err(|error| PeerError::Unreachable(format!("malformed response: {error}")))?;
    Ok(match response {
        peer::Appended::Success => Ok(last),
        peer::Appended::PartialSuccess(matched) => Ok(matched),
        // Without a previous entry there is nothing to conflict with.
        peer::Appended::Conflict => {
            Err(AppendError::Conflict { log_id: previous.ok_or(PeerError::Broken)?, hint: None })
        }
        peer::Appended::HigherVote(vote) => Err(AppendError::HigherVote(vote)),
    })
}
