//! A joining machine's side of the pre-shared token exchange.

use std::time::Duration;

use futures::future::BoxFuture;
use http::header::CONTENT_TYPE;
use kube::{Client, Config};
use node::{EnrollError, EnrollToken, TokenExchange};
use serde::de::DeserializeOwned;

use super::handshake::{self, Challenge, Grant, Request, Scope, SessionKey};
use super::spake2::Side;
use super::{EXCHANGE, PATH, PreSharedToken};
use crate::join_token::{JoinToken, Role};
use crate::preflight::{Applicant, Verdict};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// The timeout of a request in the exchange of a pre-shared token for a join token. It is longer than a master takes to work through a full
/// queue of attempts with a wrong token.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(40);

#[derive(Debug, thiserror::Error)]
pub enum ExchangeError {
    /// The master does not respond, or does not offer the exchange yet. A retry may succeed.
    #[error("{0}")]
    Unreachable(String),
    /// The master responds, but cannot use its datastore, as when the cluster has no quorum. A retry may succeed.
    #[error("the master runs, but cannot serve requests now: {0}")]
    Unavailable(String),
    #[error("{0:?} is not of the form https://HOST:6443")]
    Url(String),
    #[error(
        "--token: the cluster has no pre-shared token; use the whole line that `xebec token create` prints, or set one with `xebec token rotate`"
    )]
    NotSet,
    #[error("--token: this is not the cluster's pre-shared token for this role; nothing secret was sent")]
    Wrong,
    #[error("the server did not prove that it knows the pre-shared token; nothing secret was sent")]
    Unproven,
}

/// Gets a join token from the master at `url`.
pub async fn exchange(url: &str, role: Role, token: &PreSharedToken) -> Result<JoinToken, ExchangeError> {
    let (key, grant) = prove(url, role, token, None).await?;
    key.open(&grant).ok_or(ExchangeError::Unproven)
}

/// Has the master at `url` verify the token and evaluate the `applicant`. Changes nothing in the cluster.
pub async fn check(
    url: &str,
    role: Role,
    token: &PreSharedToken,
    applicant: Option<&Applicant>,
) -> Result<Verdict, ExchangeError> {
    let question = serde_json::to_string(&applicant).expect("the applicant is JSON");
    let (key, grant) = prove(url, role, token, Some(&question)).await?;
    key.open_answer(&grant).ok_or(ExchangeError::Unproven)
}

/// Proves to the master at `url` that this machine knows the pre-shared `token`. Returns the session key and the master's encrypted
/// response.
///
/// A master may have a server token and an agent token. The function tries each one that allows a machine to join in `role`, until one
/// matches. If `question` is set, it is sent with the proof, and the master only answers it.
async fn prove(
    url: &str,
    role: Role,
    token: &PreSharedToken,
    question: Option<&str>,
) -> Result<(SessionKey, Grant), ExchangeError> {
    let uri = url.parse().ok().filter(|_| url.starts_with("https://"));
    let mut config = Config::new(uri.ok_or_else(|| ExchangeError::Url(url.to_owned()))?);
    // Trust comes from the exchange, whose result names the CA.
    config.accept_invalid_certs = true;
    config.root_cert = Some(Vec::new());
    config.connect_timeout = Some(CONNECT_TIMEOUT);
    // Callers retry, and say why.
    config.default_retry = false;
    let client = node::master_client(&config).map_err(classified)?;
    let mut failure = ExchangeError::NotSet;
    for scope in Scope::admitting(role) {
        match attempt(&client, role, *scope, token, question).await {
            Err(ExchangeError::NotSet) => {}
            Err(ExchangeError::Wrong) => failure = ExchangeError::Wrong,
            outcome => return outcome,
        }
    }
    Err(failure)
}

async fn attempt(
    client: &Client,
    role: Role,
    scope: Scope,
    token: &PreSharedToken,
    question: Option<&str>,
) -> Result<(SessionKey, Grant), ExchangeError> {
    let (own, message) = handshake::start(Side::Client, role, token);
    let Challenge { session, message } = post(client, &Request::Start { role, scope, message }).await?;
    let key = SessionKey::agree(own, &message).ok_or(ExchangeError::Unproven)?;
    let proof = key.proof(question);
    let request = match question.map(str::to_owned) {
        Some(question) => Request::Check { session, proof, question },
        None => Request::Finish { session, proof },
    };
    Ok((key, post(client, &request).await?))
}

async fn post<T: DeserializeOwned>(client: &Client, request: &Request) -> Result<T, ExchangeError> {
    let request = http::Request::post(format!("{PATH}/{EXCHANGE}"))
        .header(CONTENT_TYPE, "application/json")
        .body(serde_json::to_vec(request).expect("the request is JSON"))
        .expect("the path and the header are valid");
    let response = tokio::time::timeout(REQUEST_TIMEOUT, client.request(request)).await;
    response.map_err(|_| ExchangeError::Unreachable("timed out".to_owned()))?.map_err(classified)
}

fn classified(error: kube::Error) -> ExchangeError {
    let is_unavailable = node::is_unavailable(&error);
    let kube::Error::Api(status) = error else {
        return ExchangeError::Unreachable(health::describe(&error));
    };
    match status.code {
        409 => ExchangeError::Wrong,
        410 => ExchangeError::NotSet,
        401 | 403 | 404 => ExchangeError::Unreachable(
            "the server accepts no pre-shared token: it is not a master, or is still starting".to_owned(),
        ),
        _ if is_unavailable => ExchangeError::Unavailable(status.message.clone()),
        _ => ExchangeError::Unreachable(status.message.clone()),
    }
}

impl std::fmt::Debug for PreSharedToken {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("PreSharedToken(..)")
    }
}

impl TokenExchange for PreSharedToken {
    fn exchange<'a>(&'a self, server: &'a str) -> BoxFuture<'a, Result<EnrollToken, EnrollError>> {
        Box::pin(async move {
            match exchange(server, Role::Agent, self).await {
                Ok(token) => Ok(token.into()),
                Err(ExchangeError::Unavailable(why)) => Err(EnrollError::MasterUnavailable(why)),
                Err(ExchangeError::Unreachable(message)) => {
                    Err(EnrollError::Unreachable { server: server.to_owned(), message })
                }
                Err(error) => Err(EnrollError::Exchange(error.into())),
            }
        })
    }
}
