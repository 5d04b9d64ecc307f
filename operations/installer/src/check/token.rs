//! Checks that the cluster accepts the join token for this role, without joining.

use std::io::ErrorKind;
use std::time::Duration;

use admin::errors::{self, describe};
use anyhow::{Context, Result, bail, ensure};
use file_util::text_file;
use k8s_openapi::api::authorization::v1::SelfSubjectAccessReview;
use kube::{Api, Client};
use machine::service::Service;
use masters::PATH;
use masters::join_token::{self, JoinToken};
use masters::pre_shared::{self, ExchangeError};
use masters::preflight::{Applicant, Verdict};
use node::{EnrollError, PreflightFailure, TokenClient, UNAVAILABLE_FIX};
use serde_json::json;

use crate::Role;

/// The timeout of a request that checks the join token with a master. It is longer than the 13 s that a master without a quorum may take to
/// respond.
const TIMEOUT: Duration = Duration::from_secs(20);

/// Why one attempt to check the token has failed.
enum CheckError {
    PreShared(ExchangeError),
    Generated(anyhow::Error),
    TimedOut,
}

impl CheckError {
    /// Returns whether the master has responded that it cannot use its datastore.
    fn is_unavailable(&self) -> bool {
        match self {
            Self::PreShared(error) => matches!(error, ExchangeError::Unavailable(_)),
            Self::Generated(error) => errors::is_unavailable(error),
            Self::TimedOut => false,
        }
    }

    fn into_failure(self, role: &Role, url: &str) -> PreflightFailure {
        match self {
            Self::PreShared(error) => pre_shared_failure(role, url, error),
            Self::Generated(error) => match errors::advice(&error) {
                Some(fix) => PreflightFailure::fatal(unverified(url, &describe(&error)), fix),
                None => PreflightFailure::fatal(describe(&error), advice(role, &error)),
            },
            Self::TimedOut => {
                PreflightFailure::fatal(unverified(url, "the request timed out"), "run `xebec status` on that master")
            }
        }
    }
}

/// Checks that the cluster at `url` accepts the join token. If it does, returns the cluster's verdict on whether it would admit this
/// machine, which `applicant` describes.
///
/// If the master cannot verify the token, that is treated as if the master were unreachable. Both are errors, unless the token is a
/// pre-shared one, because machines with such a token may start in any order.
pub async fn check(
    role: &Role,
    url: &str,
    token: &str,
    applicant: Option<Applicant>,
) -> Result<Verdict, PreflightFailure> {
    let attempt = || check_once(role, url, token, applicant.as_ref());
    let mut outcome = attempt().await;
    // The master may be cut off from the others. The client tries its address last from now on.
    let is_unavailable = outcome.as_ref().is_err_and(CheckError::is_unavailable);
    if is_unavailable && has_several_addresses(url).await {
        outcome = attempt().await;
    }
    outcome.map_err(|error| error.into_failure(role, url))
}

async fn has_several_addresses(url: &str) -> bool {
    let uri = url.parse::<http::Uri>().unwrap_or_default();
    let found = net_util::connect::resolve(uri.host().unwrap_or_default(), 0).await;
    found.is_ok_and(|addresses| addresses.len() > 1)
}

async fn check_once(role: &Role, url: &str, token: &str, applicant: Option<&Applicant>) -> Result<Verdict, CheckError> {
    if let Some(token) = role.pre_shared_token() {
        let checked = pre_shared::check(url, role.token_role(), &token, applicant).await;
        return checked.map_err(CheckError::PreShared);
    }
    match tokio::time::timeout(TIMEOUT, verify(role, url, token)).await {
        Ok(Ok(client)) => Ok(match applicant {
            Some(applicant) => {
                let verdict = tokio::time::timeout(TIMEOUT, applicant.ask(&client)).await;
                verdict.unwrap_or(Verdict::Unknown)
            }
            None => Verdict::Unknown,
        }),
        Ok(Err(error)) => Err(CheckError::Generated(error)),
        Err(_) => Err(CheckError::TimedOut),
    }
}

/// Formats the message that the master at `url` could not verify the join token, for the reason `why`.
fn unverified(url: &str, why: &str) -> String {
    format!("the token may be wrong, because {url} could not verify it: {why}")
}

/// Returns a preflight failure for a machine that must join a cluster but was given no token. Returns `None` if the environment of its
/// installed service may contain a token, or if it may have joined already.
pub fn check_missing(role: &Role) -> Option<PreflightFailure> {
    let may_have_one = match text_file::read(role.service.environment_file()) {
        Ok(variables) => variables.contains("_TOKEN") || variables.contains("K3S_CLUSTER_SECRET"),
        Err(error) => error.kind() != ErrorKind::NotFound,
    };
    // A master that has joined may start without a store and without a token.
    let may_have_joined = match role.data_dir.join(role.service.role).read_dir() {
        Ok(_) => role.service != Service::AGENT,
        Err(error) => error.kind() != ErrorKind::NotFound,
    };
    (!may_have_one && !may_have_joined).then(|| {
        PreflightFailure::fatal("this machine has not joined a cluster, so it needs --token", create_advice(role))
    })
}

fn create_advice(role: &Role) -> String {
    format!("run `xebec token create --role {}` on a master", role.service.role)
}

/// Returns the advice for a failed token check. It suggests a new token only if the master was reached.
fn advice(role: &Role, error: &anyhow::Error) -> String {
    let create = create_advice(role);
    match error.downcast_ref() {
        Some(EnrollError::WrongCa { .. }) => {
            format!("name a master of the token's cluster, or {create} of this one")
        }
        Some(EnrollError::UnknownToken) => create,
        None if !error.is::<kube::Error>() => create,
        _ => "check that this address leads to a master's API, and this machine's clock".to_owned(),
    }
}

fn pre_shared_failure(role: &Role, url: &str, error: ExchangeError) -> PreflightFailure {
    match error {
        ExchangeError::Unreachable(why) => {
            PreflightFailure::warning(unverified(url, &why), "start that master; this machine will wait for it")
        }
        ExchangeError::Unavailable(why) => PreflightFailure::warning(unverified(url, &why), UNAVAILABLE_FIX),
        error @ ExchangeError::NotSet => PreflightFailure::fatal(error.to_string(), create_advice(role)),
        error => PreflightFailure::fatal(error.to_string(), "give the --token that the first master was started with"),
    }
}

async fn connect(url: &str, token: &JoinToken) -> Result<Client> {
    let url = url.trim_end_matches('/');
    // The secret goes only to a server whose CA the token names.
    let ca = node::cluster_ca(url, &token.ca_hash).await?;
    let client = TokenClient {
        server: url,
        ca: &ca,
        token: &token.bootstrap.to_string(),
        headers: Vec::new(),
        read_timeout: TIMEOUT,
    };
    Ok(client.build()?)
}

async fn verify(role: &Role, url: &str, token: &str) -> Result<Client> {
    let token: JoinToken = token.parse().context("--token")?;
    let client = connect(url, &token).await?;
    let spec = match role.token_role() {
        join_token::Role::Agent => {
            json!({"resourceAttributes": {"verb": "create", "group": "certificates.k8s.io", "resource": "certificatesigningrequests"}})
        }
        join_token::Role::Server => {
            json!({"nonResourceAttributes": {"verb": "post", "path": PATH}})
        }
        join_token::Role::Witness => {
            json!({"nonResourceAttributes": {"verb": "post", "path": format!("{PATH}/witness")}})
        }
    };
    let review: SelfSubjectAccessReview = serde_json::from_value(json!({"spec": spec}))?;
    let reviews = Api::<SelfSubjectAccessReview>::all(client.clone());
    let review = match reviews.create(&Default::default(), &review).await {
        Err(kube::Error::Api(status)) if status.code == 401 => bail!(EnrollError::UnknownToken),
        review => review?,
    };
    ensure!(review.status.is_some_and(|status| status.allowed), "the token is for another role");
    Ok(client)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn join_token_check_tries_another_address_only_if_the_master_reports_that_it_is_unavailable() {
        let why = || "no leader".to_owned();
        let generated = |error: EnrollError| CheckError::Generated(error.into());
        assert!(CheckError::PreShared(ExchangeError::Unavailable(why())).is_unavailable());
        assert!(generated(EnrollError::MasterUnavailable(why())).is_unavailable());
        assert!(!CheckError::PreShared(ExchangeError::Unreachable(why())).is_unavailable());
        assert!(!generated(EnrollError::UnknownToken).is_unavailable());
        assert!(!CheckError::TimedOut.is_unavailable());
    }
}
