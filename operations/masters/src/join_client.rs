//! The request with which a master or a witness joins.

mod retry;

use std::time::Duration;

use anyhow::Result;
use health::{Backoff, Check, Health};
use http::header::CONTENT_TYPE;
use serde::Serialize;
use serde::de::DeserializeOwned;

use self::retry::{FIRST_RETRY, RequestRetries};
use crate::join_token::{self, JoinToken, Token};
use crate::pre_shared::exchange;

/// The maximum backoff between two successful exchanges of a pre-shared token for a join token. Even successful exchanges back off, because
/// each one creates a Secret.
const MAX_BACKOFF: Duration = Duration::from_secs(60);
/// The read timeout of a request to join the cluster. It is longer than one minute, which is the time after which a master itself ends a
/// request.
const READ_TIMEOUT: Duration = Duration::from_secs(90);

/// The role in which a machine joins.
pub struct Role {
    path: &'static str,
    token: join_token::Role,
    name: &'static str,
    plural: &'static str,
}

pub const MASTER: Role = Role { path: super::PATH, token: join_token::Role::Server, name: "master", plural: "masters" };
pub const WITNESS: Role =
    Role { path: "/xebec/masters/witness", token: join_token::Role::Witness, name: "witness", plural: "witnesses" };

/// Sends a join request, and returns the response and the join token that was accepted. With a pre-shared token, it waits until the cluster
/// exists.
pub async fn ask<T: DeserializeOwned>(
    role: &Role,
    first: &str,
    token: &Token,
    request: &(impl Serialize + Sync),
    node_key: Option<String>,
    health: &Health,
) -> Result<(T, JoinToken)> {
    let check = health.check("join", "start that master, or correct --join");
    let pre_shared = match token {
        Token::PreShared(token) => token,
        Token::Generated(token) => {
            let response = ask_with(role, first, token, request, node_key, &check).await?;
            let response = response.map_err(|error| explained(role, first, error))?;
            check.pass();
            return Ok((response, token.clone()));
        }
    };
    let mut backoff = Backoff::new(FIRST_RETRY, MAX_BACKOFF);
    let waiting = format!("waiting to join at {first}");
    loop {
        let attempt = || exchange(first, role.token, pre_shared);
        let token = retry::run(&check, &waiting, attempt, retry::after_exchange).await?;
        let error = match ask_with(role, first, &token, request, node_key.clone(), &check).await {
            Ok(Ok(response)) => {
                check.pass();
                return Ok((response, token));
            }
            Ok(Err(error)) if is_final(&error) => return Err(explained(role, first, error)),
            Ok(Err(error)) => explained(role, first, error),
            Err(error) => error,
        };
        check.fail(format_args!("{waiting}: {error:#}"));
        tokio::time::sleep(backoff.next_delay()).await;
    }
}

/// Returns whether a retry cannot fix `error`. A 401 is retried, because another master behind a load balancer may not know a new token
/// yet.
fn is_final(error: &kube::Error) -> bool {
    matches!(error, kube::Error::Api(status) if !matches!(status.code, 401 | 429 | 500..))
}

/// Sends a join request to the master at `first`, and retries while the cluster is unavailable, as during an election or another master's
/// join. The outer `Result` is an error if nothing was sent, and the inner one is the result of the request.
async fn ask_with<T: DeserializeOwned>(
    role: &Role,
    first: &str,
    token: &JoinToken,
    request: &(impl Serialize + Sync),
    node_key: Option<String>,
    check: &Check,
) -> Result<Result<T, kube::Error>> {
    let waiting = format!("waiting to join at {first}");
    // Nothing secret is sent before this has found the cluster that the token names.
    let attempt = || node::cluster_ca(first, &token.ca_hash);
    let ca = retry::run(check, &waiting, attempt, retry::after_ca_request).await?;
    let mut headers = Vec::new();
    if let Some(key) = node_key {
        headers.push((super::node_name::HEADER.parse()?, key.parse()?));
    }
    let client = node::TokenClient {
        server: first,
        ca: &ca,
        token: &token.bootstrap.to_string(),
        headers,
        read_timeout: READ_TIMEOUT,
    };
    let client = client.build()?;
    let body = serde_json::to_vec(request)?;
    let waiting = format!("{waiting} as a {}", role.name);
    let attempt = || ask_once::<T>(&client, role, body.clone());
    let mut retries = RequestRetries::default();
    let decide = |error: &kube::Error, elapsed: Duration| retries.after(error, elapsed);
    Ok(retry::run(check, &waiting, attempt, decide).await)
}

async fn ask_once<T: DeserializeOwned>(client: &kube::Client, role: &Role, body: Vec<u8>) -> Result<T, kube::Error> {
    let request = http::Request::post(role.path)
        .header(CONTENT_TYPE, "application/json")
        .body(body)
        .map_err(kube::Error::HttpError)?;
    client.request(request).await
}

/// Converts the rejection of a join request into an error message for the operator.
fn explained(role: &Role, first: &str, error: kube::Error) -> anyhow::Error {
    let Role { token, name, plural, .. } = role;
    let token = token.name();
    match error {
        kube::Error::Api(status) if status.code == 401 => anyhow::anyhow!(
            "the cluster does not know this token: it is wrong, was deleted or has expired; create a new one with `xebec token \
             create --role {token}`"
        ),
        kube::Error::Api(status) if status.code == 403 => {
            anyhow::anyhow!("this token is not for {plural}: create one with `xebec token create --role {token}`")
        }
        kube::Error::Api(status) => {
            anyhow::anyhow!("the cluster refuses this {name}: {}", status.message)
        }
        other => anyhow::Error::new(other).context(format!("{first} does not respond")),
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn join_is_retried_unless_the_cluster_has_rejected_it_permanently() {
        for (code, is_final) in
            [(400, true), (401, false), (403, true), (409, true), (429, false), (500, false), (503, false)]
        {
            let status = serde_json::json!({"status": "Failure", "code": code, "reason": "", "message": ""});
            let error = kube::Error::Api(serde_json::from_value(status).unwrap());
            assert_eq!(super::is_final(&error), is_final, "{code}");
        }
    }
}
