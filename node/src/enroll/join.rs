//! Obtains a client certificate for the node with its token: the first one, and another when the current one is no longer usable, or is
//! for another name or cluster.

use std::time::{Duration, SystemTime};

use futures::future::join_all;
use health::Check;
use kube::Client;
use node_core::api;
use node_core::api::Servers;
use node_core::tasks::Tasks;
use node_server::healthz::startup_check;

use super::request::{Purpose, Subject};
use super::{EnrollError, EnrollToken, Enrolled, TokenClient, TokenSource, request, trust};
use crate::UNAVAILABLE_FIX;

pub(super) const RETRY: Duration = Duration::from_secs(3);
/// The number of join attempts that reuse one join token before the pre-shared token is exchanged for a new one. The join token is reused
/// because each exchange creates a Secret.
const ATTEMPTS_PER_EXCHANGE: u32 = 20;
/// The read timeout of the node's connections to a master while the node joins the cluster.
const READ_TIMEOUT: Duration = Duration::from_secs(15);
/// How long a starting node tries to join the cluster that its token names, before it stays in its own.
const MOVE_TIMEOUT: Duration = Duration::from_secs(60);

impl Enrolled {
    /// Returns the health check that reports whether the node has a certificate that the cluster accepts.
    pub(super) fn check(&self) -> Check {
        let fix = "check --server, --token and this machine's clock";
        self.config.health.check("certificates", fix)
    }

    /// Joins the cluster for the first time under this name. It keeps waiting for a master, the network, the right time or free disk space,
    /// but gives up if the cluster rejects the node.
    pub(super) async fn join_first(&self) -> Result<(), EnrollError> {
        let (server, check) = (&self.config.server, self.check());
        startup_check(&self.config.health).pending(format_args!("waiting to join at {server}"));
        loop {
            match self.join(server).await {
                Err(error) if error.is_transient() => check.fail_with_fix(&error, advice(&error, server)),
                outcome => return outcome.inspect(|()| check.pass()),
            }
            tokio::time::sleep(RETRY).await;
        }
    }

    /// Moves the node to the cluster of its join token, if the node does not trust that token's CA. A node that cannot move stays where it
    /// is: the token may be from before a rotation of the CA, and still be in the environment.
    pub(super) async fn follow_token(&mut self) {
        let Some(TokenSource::Given(token)) = &self.config.token else {
            return;
        };
        if !self.is_foreign(token) {
            return;
        }
        let server = &self.config.server;
        startup_check(&self.config.health).pending(format_args!("joining the token's cluster at {server}"));
        let error = match tokio::time::timeout(MOVE_TIMEOUT, self.join_with(server, token)).await {
            Ok(Ok(())) => return,
            Ok(Err(error)) => error.to_string(),
            Err(_) => format!("no certificate within {MOVE_TIMEOUT:?}"),
        };
        tracing::warn!(error, "the token is of another cluster, which this node cannot join; it stays in its own");
        // Or else the node would move at the next outage of its masters.
        let (urls, trusted) = (self.servers(), self.files.ca_hashes().unwrap_or_default());
        let answers = join_all(urls.iter().map(|url| trust::ca_hashes(url))).await;
        if answers.iter().flatten().flatten().any(|hash| trusted.contains(hash)) {
            self.config.token = None;
        }
    }

    /// Returns whether the node has joined a cluster, and `token` names none of its CAs.
    fn is_foreign(&self, token: &EnrollToken) -> bool {
        let has_joined = self.files.client_certificate().is_ok_and(|certificate| certificate.is_some());
        has_joined && self.files.ca_hashes().is_ok_and(|trusted| !trusted.contains(&token.ca_hash))
    }

    async fn join(&self, server: &str) -> Result<(), EnrollError> {
        let token = match self.config.token.as_ref().ok_or(EnrollError::NoToken)? {
            TokenSource::Given(token) => return self.join_with(server, token).await,
            TokenSource::Exchange(pre_shared) => pre_shared.exchange(server).await?,
        };
        // Two clusters may have the same pre-shared token, so it takes no node from one to the other.
        if self.is_foreign(&token) {
            return Err(EnrollError::CaChanged { server: server.to_owned(), found: trust::hex_list(&[token.ca_hash]) });
        }
        for _ in 1..ATTEMPTS_PER_EXCHANGE {
            match self.join_with(server, &token).await {
                // Behind a load balancer, another master may not know the new token yet.
                Err(error) if error.is_transient() || matches!(error, EnrollError::UnknownToken) => {
                    self.check().fail_with_fix(&error, advice(&error, server))
                }
                outcome => return outcome,
            }
            tokio::time::sleep(RETRY).await;
        }
        self.join_with(server, &token).await
    }

    /// Requests a client certificate from `server` with `token`. Nothing on the disk is replaced before the cluster has issued it.
    async fn join_with(&self, server: &str, token: &EnrollToken) -> Result<(), EnrollError> {
        let ca = trust::cluster_ca_once(server, &token.ca_hash).await?;
        let client =
            TokenClient { server, ca: &ca, token: &token.bootstrap, headers: Vec::new(), read_timeout: READ_TIMEOUT };
        let client = client.build()?;
        let pair = request::certificate(&client, &Subject::of(&self.config, Purpose::Client)).await?;
        let trusted = self.files.ca_hashes().unwrap_or_default();
        if !trusted.contains(&token.ca_hash) {
            self.files.forget_cluster()?;
            self.files.write_ca(&ca)?;
        }
        self.ensure_serving()?;
        self.files.write_client(&pair)?;
        tracing::info!(node = self.config.node_name, server, "joined the cluster");
        Ok(())
    }

    /// Watches the health check of the node's connection to the API. Whenever it fails, this finds out why the masters do not answer or
    /// accept the node, and tries to recover. It does not return in normal operation.
    pub(crate) async fn keep_joined(self, client: Client, servers: Servers, tasks: Tasks) {
        let health = &self.config.health;
        loop {
            let problems = health.problems();
            if !problems.iter().any(|problem| problem.check == api::CHECK) {
                self.check().pass();
                health.changed_from(&problems).await;
                continue;
            }
            if let Err(error) = super::settings::fetch(&client).await
                && let Err(taken) = self.recover(&servers, &error).await
            {
                return tasks.end(Err(taken.into())).await;
            }
            tokio::time::sleep(RETRY).await;
        }
    }

    /// Handles an API request that failed with `error`. If a new certificate can fix the failure, the node joins again to get one. Problems
    /// that remain are reported in a health check. Fails only if the node's name is taken.
    pub(super) async fn recover(
        &self,
        servers: &Servers,
        error: &kube::Error,
    ) -> Result<(), node_core::error::NameTaken> {
        let outcome = match api::code(error) {
            None => self.rejoin(servers, false).await,
            Some(401) => self.rejoin(servers, true).await,
            Some(_) => Ok(()),
        };
        match &outcome {
            Err(error @ EnrollError::MasterUnavailable(_)) => self.check().fail_with_fix(error, UNAVAILABLE_FIX),
            outcome => self.check().record(outcome),
        }
        match outcome {
            Err(EnrollError::NameTaken(taken)) => Err(taken),
            _ => Ok(()),
        }
    }

    async fn rejoin(&self, servers: &Servers, unauthorized: bool) -> Result<(), EnrollError> {
        let urls = servers.urls();
        let answers = join_all(urls.iter().map(|url| trust::ca_hashes(url))).await;
        let answers = urls.iter().zip(answers);
        let answers: Vec<_> = answers.filter_map(|(url, found)| Some((url, found.ok()?))).collect();
        let with_ca = |hashes: &[[u8; 32]]| {
            let mut answers = answers.iter();
            answers.find(|(_, found)| found.iter().any(|hash| hashes.contains(hash)))
        };
        let trusted = with_ca(&self.files.ca_hashes()?);
        let of_token = match &self.config.token {
            Some(TokenSource::Given(token)) => with_ca(&[token.ca_hash]),
            // A master that lost its disk founds an empty cluster with the same pre-shared token. Joining that would stop all pods.
            Some(TokenSource::Exchange(_)) => trusted,
            None => None,
        };
        match (trusted, answers.first()) {
            (Some(_), _) if unauthorized => {
                // One that is good by this clock is kept: the master's clock is wrong, and it would issue a worse one.
                if self.files.has_usable_client(SystemTime::now())? {
                    return Ok(());
                }
                if !self.files.restore_client(SystemTime::now())? {
                    self.join(of_token.ok_or(EnrollError::Expired)?.0).await?;
                }
            }
            (None, Some((server, found))) => {
                let changed = || EnrollError::CaChanged { server: (*server).clone(), found: trust::hex_list(found) };
                self.join(of_token.ok_or_else(changed)?.0).await?;
            }
            (Some(_), _) | (None, None) => return Ok(()),
        }
        servers.reconnect();
        Ok(())
    }
}

/// Returns the advice for an attempt to join at `server` that has failed with `error` and will be repeated.
fn advice(error: &EnrollError, server: &str) -> &'static str {
    match error {
        EnrollError::Unreachable { .. } if lacks_port(server) => {
            "--server has no port, so 443 is used; masters listen on 6443"
        }
        EnrollError::File { .. } => "make room on that disk, or make it writable",
        EnrollError::MasterUnavailable(_) => UNAVAILABLE_FIX,
        EnrollError::UnknownToken => "wait until every master knows the new join token",
        _ => "check that --server leads to a running master, and this machine's clock",
    }
}

fn lacks_port(server: &str) -> bool {
    let uri = server.parse::<http::Uri>();
    uri.is_ok_and(|uri| uri.port().is_none())
}
