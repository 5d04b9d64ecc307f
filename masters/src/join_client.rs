//! The request with which a master or a witness joins.

use std::time::Duration;

use anyhow::{Context, Result};
use http::header::CONTENT_TYPE;
use kube::config::AuthInfo;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::join_token::JoinToken;

/// How often a cluster that cannot decide is asked again, and the first wait; each further one is twice as long.
const ATTEMPTS: u32 = 5;
const FIRST_RETRY: Duration = Duration::from_secs(1);

/// As what a machine joins.
pub struct Role {
    path: &'static str,
    /// As in `xebec token create --role`.
    token: &'static str,
    name: &'static str,
    plural: &'static str,
}

pub const MASTER: Role = Role {
    path: super::PATH,
    token: "server",
    name: "master",
    plural: "masters",
};
pub const WITNESS: Role = Role {
    path: "/xebec/masters/witness",
    token: "witness",
    name: "witness",
    plural: "witnesses",
};

/// Asks until the cluster can decide: it may be electing, or have another master that joins.
pub async fn ask<T: DeserializeOwned>(
    role: &Role,
    first: &str,
    token: &JoinToken,
    request: &(impl Serialize + Sync),
    node_key: Option<String>,
) -> Result<T> {
    // Nothing secret is sent before this has found the cluster that the token names.
    let ca = node::cluster_ca(first, &token.ca_hash).await?;
    let mut config = kube::Config::new(first.parse().context("--join")?);
    config.root_cert = Some(vec![node::pem_der(ca.as_bytes())?]);
    config.auth_info = AuthInfo {
        token: Some(token.bootstrap.to_string().into()),
        ..AuthInfo::default()
    };
    if let Some(key) = node_key {
        let header = (super::node_name::HEADER.parse()?, key.parse()?);
        config.headers.push(header);
    }
    let client = kube::Client::try_from(config)?;
    let body = serde_json::to_vec(request)?;
    let mut delay = FIRST_RETRY;
    for _ in 0..ATTEMPTS {
        match ask_once(&client, role, body.clone()).await {
            Err(kube::Error::Api(status)) if status.code == 503 => {
                tracing::info!(reason = status.message, retry_in = ?delay, "cannot join as a {} yet; retrying", role.name);
                tokio::time::sleep(delay).await;
                delay *= 2;
            }
            response => return response.map_err(|error| explained(role, first, error)),
        }
    }
    let last = ask_once(&client, role, body).await;
    last.map_err(|error| explained(role, first, error))
}

async fn ask_once<T: DeserializeOwned>(
    client: &kube::Client,
    role: &Role,
    body: Vec<u8>,
) -> Result<T, kube::Error> {
    let request = http::Request::post(role.path)
        .header(CONTENT_TYPE, "application/json")
        .body(body)
        .map_err(kube::Error::HttpError)?;
    client.request(request).await
}

/// What a person is notified of a rejection.
fn explained(role: &Role, first: &str, error: kube::Error) -> anyhow::Error {
    let Role {
        token,
        name,
        plural,
        ..
    } = role;
    match error {
        kube::Error::Api(status) if status.code == 401 => anyhow::anyhow!(
            "the cluster does not know this token: it is wrong, was deleted or has expired; create a new one with `xebec token \
             create --role {token}`"
        ),
        kube::Error::Api(status) if status.code == 403 => anyhow::anyhow!(
            "this token is not for {plural}: create one with `xebec token create --role {token}`"
        ),
        kube::Error::Api(status) => {
            anyhow::anyhow!("the cluster refuses this {name}: {}", status.message)
        }
        other => anyhow::Error::new(other).context(format!("{first} does not respond")),
    }
}
