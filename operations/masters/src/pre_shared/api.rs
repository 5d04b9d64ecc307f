//! A master's side of the pre-shared token exchange, and the routes by which administrators change the tokens.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use api_client::Client;
use api_machinery::{Reason, Status};
use api_server::{Extension, ExtensionRequest};
use dyn_async::dyn_async;
use http::Method;
use jiff::{SignedDuration, Timestamp};
use pki::Pki;
use raft_store::Store;
use serde_json::{Value, json};
use tokio::sync::{Mutex, mpsc, oneshot};
use tokio::time::{Instant, sleep};

use super::handshake::{self, Challenge, Request, Scope, SessionId, SessionKey};
use super::record::{KEY, Record};
use super::spake2::{Message, Side};
use super::{EXCHANGE, PATH, PreSharedToken};
use crate::join_token::{BootstrapToken, JoinToken, NAMESPACE, Role};
use crate::json_key;
use crate::keys::Keys;
use crate::preflight::{Applicant, Verdict};

/// The maximum number of unfinished token exchanges. A further exchange evicts the oldest.
const MAX_SESSIONS: usize = 4096;
const SESSION_TIMEOUT: Duration = Duration::from_secs(60);
/// The maximum number of join attempts that wait for the verification of their proof that the client knows the pre-shared token.
const MAX_QUEUED: usize = 256;
/// How long verification pauses after a client has sent a wrong proof that it knows the pre-shared token.
const DELAY_AFTER_FAILURE: Duration = Duration::from_millis(100);
const WARNING_INTERVAL: Duration = Duration::from_secs(60);
/// The lifetime of an issued join token. It leaves enough time for a person to start the master after running `xebec cluster rejoin`.
const TTL: SignedDuration = SignedDuration::from_hours(1);

struct Session {
    id: SessionId,
    begun: Instant,
    role: Role,
    key: SessionKey,
}

struct Attempt {
    session: Session,
    proof: String,
    /// The JSON description of a machine for which `xebec check` asks whether it could join, or `None` for a real join attempt. Such a
    /// check is answered without issuing a join token.
    question: Option<String>,
    response: oneshot::Sender<Result<Value, Status>>,
}

/// The handler of the requests to [`PATH`], with which a machine exchanges a pre-shared token for a join token.
pub struct Api {
    store: Store,
    keys: Keys,
    /// A cache of the decrypted tokens, with the revision of their record, because decryption is slow by design.
    tokens: Mutex<(i64, BTreeMap<Scope, PreSharedToken>)>,
    sessions: Mutex<VecDeque<Session>>,
    attempts: mpsc::Sender<Attempt>,
}

/// Verifies, one at a time, the proofs that joining machines know a pre-shared token, and creates join tokens for those machines.
pub struct Issuer(Mutex<mpsc::Receiver<Attempt>>);

#[dyn_async]
impl Extension for Api {
    fn path(&self) -> &'static str {
        PATH
    }

    async fn call(&self, request: ExtensionRequest<'_>) -> Result<Value, Status> {
        let scope = || serde_json::from_value::<Scope>(request.rest.into()).map_err(|_| Status::no_such_path());
        match (request.method, request.rest) {
            (&Method::POST, EXCHANGE) => match serde_json::from_slice(&request.body).map_err(bad_request)? {
                Request::Start { role, scope, message } => self.start(role, scope, &message).await,
                Request::Finish { session, proof } => self.verify(self.take(session).await?, proof, None).await,
                Request::Check { session, proof, question } => self.check(session, proof, question).await,
            },
            (&Method::PUT, _) => {
                let text = str::from_utf8(&request.body).map_err(bad_request)?;
                self.change(scope()?, Some(text.parse().map_err(bad_request)?)).await
            }
            (&Method::DELETE, _) => self.change(scope()?, None).await,
            _ => Err(Status::method_not_allowed()),
        }
    }
}

impl Api {
    /// Creates the handler of pre-shared token exchanges, and its [`Issuer`]. The caller must run the issuer, or no exchange will finish.
    pub fn new(keys: Keys) -> (Self, Issuer) {
        let (attempts, queue) = mpsc::channel(MAX_QUEUED);
        let api =
            Self { store: keys.store().clone(), keys, tokens: Mutex::default(), sessions: Mutex::default(), attempts };
        (api, Issuer(Mutex::new(queue)))
    }

    async fn token(&self, scope: Scope) -> anyhow::Result<Option<PreSharedToken>> {
        let (revision, record) = Record::read(&self.store).await?;
        let mut known = self.tokens.lock().await;
        if known.0 < revision {
            let own = self.keys.server_token().await?;
            let tokens = [Scope::Server, Scope::Agent].map(|scope| Some((scope, record.token(scope, &own)?)));
            *known = (revision, tokens.into_iter().flatten().collect());
        }
        Ok(known.1.get(&scope).cloned())
    }

    async fn start(&self, role: Role, scope: Scope, theirs: &Message) -> Result<Value, Status> {
        if !Scope::admitting(role).contains(&scope) {
            return Err(bad_request("the agent token joins only agents"));
        }
        let token = self.token(scope).await.map_err(unavailable)?;
        let token = token.ok_or_else(|| Status::new(410, Reason::Gone, "the cluster has no such pre-shared token"))?;
        let (own, message) = handshake::start(Side::Server, role, &token);
        let key = SessionKey::agree(own, theirs).ok_or_else(|| bad_request("the message is not one of SPAKE2"))?;
        let (id, begun) = (rand::random(), Instant::now());
        let mut sessions = self.sessions.lock().await;
        sessions.truncate(MAX_SESSIONS - 1);
        sessions.push_front(Session { id, begun, role, key });
        Ok(json!(Challenge { session: id, message }))
    }

    /// Handles a request from `xebec check`, without changing anything. It verifies `proof`, reviews the machine that `question` describes,
    /// and returns the verdict on whether that machine could join.
    async fn check(&self, id: SessionId, proof: String, question: String) -> Result<Value, Status> {
        let session = self.take(id).await?;
        let (role, key) = (session.role, session.key.clone());
        self.verify(session, proof, Some(question.clone())).await?;
        let verdict = match serde_json::from_str::<Applicant>(&question) {
            Ok(applicant) if applicant.role() == role => applicant.review(&self.store, self.keys.server()).await,
            _ => Verdict::Unknown,
        };
        Ok(json!(key.answer(&verdict).map_err(unavailable)?))
    }

    /// Removes and returns the unfinished exchange `id`, so that each exchange allows only one guess of the pre-shared token.
    async fn take(&self, id: SessionId) -> Result<Session, Status> {
        let session = {
            let mut sessions = self.sessions.lock().await;
            let place = sessions.iter().position(|session| session.id == id);
            place.and_then(|place| sessions.remove(place))
        };
        let session = session.filter(|session| session.begun.elapsed() < SESSION_TIMEOUT);
        session.ok_or_else(|| unavailable("the exchange has expired, or began at another master"))
    }

    /// Passes a joining machine's `proof` of the pre-shared token to the [`Issuer`] for verification, and returns the response. If there is
    /// no `question` about whether the cluster would admit the machine, the response holds a join token.
    async fn verify(&self, session: Session, proof: String, question: Option<String>) -> Result<Value, Status> {
        let (response, outcome) = oneshot::channel();
        let queued = self.attempts.try_send(Attempt { session, proof, question, response });
        queued.map_err(|_| Status::too_many_requests("too many machines are joining", 1))?;
        outcome.await.map_err(|_| unavailable("this master is stopping"))?
    }

    async fn change(&self, scope: Scope, token: Option<PreSharedToken>) -> Result<Value, Status> {
        // In this order: a rotation of the server token also changes the record, so no token is stored under a former one.
        let (revision, mut record) = Record::read(&self.store).await.map_err(unavailable)?;
        let own = self.keys.server_token().await.map_err(unavailable)?;
        if token.as_ref().is_some_and(|token| record.has_retired(token)) {
            return Err(bad_request(
                "a rotation of the server token has retired this pre-shared token: choose a new one",
            ));
        }
        record.set(scope, token.as_ref(), &own).map_err(Status::internal_error)?;
        if json_key::put(&self.store, KEY, revision, &record).await.map_err(unavailable)? {
            Ok(json!({}))
        } else {
            Err(Status::new(409, Reason::Conflict, "the tokens were changed at the same time; try again"))
        }
    }
}

impl Issuer {
    /// Processes the queue of machines that want to join with a pre-shared token. It verifies each machine's proof that it knows the token,
    /// and then issues a join token, whose Secret it creates with the `admin` client.
    pub async fn run(&self, admin: &Client, pki: &Pki) {
        let (mut queue, mut next_warning, mut failures) = (self.0.lock().await, Instant::now(), 0_u64);
        while let Some(Attempt { session, proof, question, response }) = queue.recv().await {
            // A machine that no longer waits for the response tries again.
            if session.key.verifies(&proof, question.as_deref()) {
                let _ = response.send(match question {
                    Some(_) => Ok(Value::Null),
                    None => issue(&session, admin, pki).await.map_err(unavailable),
                });
                continue;
            }
            let _ = response.send(Err(Status::new(409, Reason::Conflict, "the token is wrong")));
            failures += 1;
            if Instant::now() >= next_warning {
                tracing::warn!(failures, "a machine tried to join with a wrong pre-shared token");
                next_warning = Instant::now() + WARNING_INTERVAL;
            }
            sleep(DELAY_AFTER_FAILURE).await;
        }
    }
}

async fn issue(session: &Session, admin: &Client, pki: &Pki) -> anyhow::Result<Value> {
    let token =
        JoinToken { ca_hash: node::pem_key_hash(pki.ca_pem().as_bytes())?, bootstrap: BootstrapToken::random() };
    let expires = Timestamp::from_second(Timestamp::now().as_second())? + TTL;
    let secret = token.bootstrap.to_secret(session.role, Some(expires), "exchanged for a pre-shared token");
    admin.create(Some(NAMESPACE), &secret).await?;
    Ok(json!(session.key.grant(&token)?))
}

fn bad_request(why: impl ToString) -> Status {
    Status::bad_request(why.to_string())
}

fn unavailable(why: impl ToString) -> Status {
    Status::service_unavailable(why.to_string())
}
