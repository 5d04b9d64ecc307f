//! The API under `/xebec/masters`: POST joins a master, GET lists the masters, and DELETE removes one. RBAC authorizes the requests: master
//! tokens may join, witness tokens may join only at the subpath `witness`, and administrators may do the rest.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::SystemTime;

use api_machinery::{Kind, Reason, Status};
use api_server::{Extension, ExtensionRequest};
use control_plane::LivingMasters;
use dyn_async::dyn_async;
use http::Method;
use http::header::AUTHORIZATION;
use raft_store::{Error, Member, Store};
use serde_json::{Value, json};

use tokio::sync::watch;

use super::admission::{self, Admission};
use super::join::{DryRun, JoinRequest, JoinResponse};
use super::member::peer_url;
use super::{CertificatesApi, PATH, keys, kubernetes_version, node_name, retired, settings, witness};
use crate::backups;
use crate::redundancy::Redundancy;

use crate::join_token::BootstrapToken;

/// The prefix of the user name that a joining master's bootstrap token authenticates as.
const JOINING_USER: &str = "system:bootstrap:";

/// The handler of `/xebec/masters`, on each master.
pub struct Masters {
    pub store: Store,
    /// The path of `DATA_DIR/server`.
    pub server: PathBuf,
    pub pki: pki::Pki,
    pub keys: keys::Keys,
    pub living: LivingMasters,
    /// A function that returns a digest of each security setting that must be the same on all masters, keyed by the setting's flag.
    pub fingerprints: Box<dyn Fn() -> BTreeMap<&'static str, String> + Send + Sync>,
    /// The status of the automatic snapshots, or `None` if they are turned off.
    pub snapshots: Option<watch::Receiver<backups::Report>>,
}

#[dyn_async]
impl Extension for Masters {
    fn path(&self) -> &'static str {
        PATH
    }

    fn deletion_warning(&self, kind: &Kind, name: &str) -> Option<String> {
        (kind.group.is_empty() && kind.plural == "nodes").then(|| retired::deletion_warning(&self.store, name))?
    }

    async fn call(&self, request: ExtensionRequest<'_>) -> Result<Value, Status> {
        let parts: Vec<&str> = request.rest.split('/').filter(|p| !p.is_empty()).collect();
        match (request.method, parts.as_slice()) {
            (&Method::POST, []) => self.join(&request).await,
            (&Method::POST, ["witness"]) => self.join_witness(&request).await,
            // As this master knows them: without a majority as well.
            (&Method::GET, []) => {
                let members = self.store.members(false).await.map_err(status)?;
                Ok(self.list(&members))
            }
            (&Method::DELETE, [member]) => {
                let id = self.find(member).await?;
                self.check_not_last(id)?;
                Ok(self.list(&self.remove(id).await?))
            }
            (&Method::POST, [member, "promote"]) => {
                let id = self.find(member).await?;
                let members = self.store.member_promote(id).await.map_err(status)?;
                Ok(self.list(&members))
            }
            (_, [] | [_] | [_, "promote"]) => Err(Status::method_not_allowed()),
            _ => Err(Status::no_such_path()),
        }
    }
}

impl Masters {
    /// Returns the API server extensions of a master: this handler of `/xebec/masters`, and the handlers for keys, certificates, settings and the
    /// Kubernetes version.
    pub fn into_extensions(self, current: settings::Current, interface: Option<String>) -> Vec<Arc<dyn Extension>> {
        let store = self.store.clone();
        let certificates = CertificatesApi { keys: self.keys.clone(), pki: self.pki.clone() };
        let kubernetes =
            kubernetes_version::Api { store: store.clone(), current: current.clone(), living: self.living.clone() };
        vec![
            Arc::new(keys::rotation::Api::new(self.keys.clone())),
            Arc::new(self),
            Arc::new(certificates),
            Arc::new(kubernetes),
            Arc::new(settings::Api { store, current, interface }),
        ]
    }

    async fn members(&self) -> Result<Vec<Member>, Status> {
        self.store.members(true).await.map_err(status)
    }

    fn list(&self, members: &[Member]) -> Value {
        let own = self.store.status();
        let living = self.living.borrow().clone();
        let members = members.iter().map(|member| {
            json!({
                "id": format!("{:x}", member.id),
                "name": member.name,
                "peerURLs": member.peer_urls,
                "clientURLs": member.client_urls,
                "apiURL": living.get(&member.name).map(|api| format!("https://{api}")),
                "version": crate::versions::of(&self.store, &member.name).ok().flatten().map(|version| version.to_string()),
                "votes": self.store.has_vote(member.id),
                "leads": own.leader == Some(member.id),
                "witness": self.store.is_witness(member.id),
                "problems": witness::problems(&self.store, member.id),
            })
        });
        json!({
            "clusterID": format!("{:x}", own.cluster_id),
            "members": members.collect::<Vec<_>>(),
            "self": {
                "id": format!("{:x}", own.member_id),
                "revision": own.revision,
                "raftTerm": own.raft_term,
                "raftAppliedIndex": own.raft_applied_index,
                "dbSizeBytes": own.db_size,
                "quotaAllowanceBytes": self.store.quota_allowance(),
                "redundancy": Redundancy::of(&self.store),
                "settings": (self.fingerprints)(),
                "snapshots": self.snapshots.as_ref().map(|report| report.borrow().current()),
            },
        })
    }

    fn check_not_last(&self, id: u64) -> Result<(), Status> {
        let members = self.store.status().members;
        if members.iter().all(|member| member.id == id || self.store.is_witness(member.id)) {
            Err(refused("the last master cannot be removed"))
        } else {
            Ok(())
        }
    }

    /// Returns the id of the member whose id or name is `wanted`.
    async fn find(&self, wanted: &str) -> Result<u64, Status> {
        let members = self.members().await?;
        let named: Vec<u64> = members
            .iter()
            .filter(|member| member.name == wanted || format!("{:x}", member.id) == wanted)
            .map(|member| member.id)
            .collect();
        match named.as_slice() {
            [id] => Ok(*id),
            [] => Err(Status::new(404, Reason::NotFound, format!("there is no master with the name or id {wanted:?}"))),
            _ => Err(Status::bad_request(format!("there are several masters with the name {wanted:?}: give the id"))),
        }
    }

    async fn join(&self, request: &ExtensionRequest<'_>) -> Result<Value, Status> {
        let secret = token_secret(request)?;
        let node_key = request.headers.get(node_name::HEADER);
        let node_key = node_key.map(|key| key.to_str().unwrap_or_default());
        if let Ok(DryRun { dry_run }) = serde_json::from_slice(&request.body) {
            admission::dry_run_master(&self.store, &self.server, &dry_run, node_key).await?;
            return Ok(json!({"warning": retired::join_warning(&self.store).await}));
        }
        let master: JoinRequest =
            serde_json::from_slice(&request.body).map_err(|error| Status::bad_request(error.to_string()))?;
        admission::check_master(&self.store, &self.server, &master, node_key).await?;
        let unavailable = |error| Status::service_unavailable(format!("{error:#}"));
        self.keys.settled().await.map_err(unavailable)?;
        let members = self.add(&master.name, &master.peer_url, false).await?;
        // Only now, because a rotation of the server token does not begin while a master joins.
        let encrypted = self.keys.encrypted_for_join(&secret).await.map_err(unavailable)?;
        tracing::info!(name = master.name, peer_url = master.peer_url, "an additional master is joining");
        super::warn_about_two(&self.store);
        let warning = retired::join_warning(&self.store).await;
        let response = JoinResponse { encrypted: hex::encode(encrypted), members: peer_urls(members), warning };
        serde_json::to_value(response).map_err(Status::internal_error)
    }

    /// Handles a witness's join request. The response contains no secrets.
    async fn join_witness(&self, request: &ExtensionRequest<'_>) -> Result<Value, Status> {
        if let Ok(DryRun { dry_run }) = serde_json::from_slice(&request.body) {
            admission::dry_run_witness(&self.store, &dry_run).await?;
            return Ok(json!({"warning": retired::join_warning(&self.store).await}));
        }
        let witness::JoinRequest { name, address, request } =
            serde_json::from_slice(&request.body).map_err(|error| Status::bad_request(error.to_string()))?;
        if name.is_empty() || address.ip().is_unspecified() || address.port() == 0 {
            return Err(Status::bad_request(
                "a witness needs a --node-name, and an --advertise-address that masters can connect to",
            ));
        }
        let certificate = self.pki.sign_witness(&request, address.ip(), SystemTime::now());
        let certificate = certificate.map_err(|error| Status::bad_request(error.to_string()))?;
        let members = self.add(&name, &peer_url(address.ip(), address.port()), true).await?;
        tracing::info!(name, %address, "a witness is joining");
        super::warn_about_two(&self.store);
        let response =
            witness::JoinResponse { certificate, ca: self.pki.peer_ca_pem().to_owned(), members: peer_urls(members) };
        serde_json::to_value(response).map_err(Status::internal_error)
    }

    async fn remove(&self, id: u64) -> Result<Vec<Member>, Status> {
        let error = match self.store.member_remove(id).await {
            Ok(left) => return Ok(left),
            Err(error) => error,
        };
        let members = self.members().await?;
        match members.iter().find(|member| member.name.is_empty()) {
            Some(joining) if error == Error::NotEnoughStarted => Err(refused(format!(
                "the member at {} is still joining, and those that would be left are no majority without it; wait for it, or first \
                 run `xebec member remove {:x}` and rejoin it afterwards",
                joining.peer_urls.join(", "),
                joining.id
            ))),
            _ if error == Error::Unhealthy => Err(refused(
                "the members that would be left have no healthy majority that has disk space and works together; try again, \
                 solve the problems that `xebec status` reports, or first remove the member that has them"
                    .to_owned(),
            )),
            _ => Err(status(error)),
        }
    }

    /// Adds a member to the store, or reuses the member that an interrupted join added earlier. Returns all members.
    async fn add(&self, name: &str, url: &str, is_witness: bool) -> Result<Vec<Member>, Status> {
        let members = self.members().await?;
        let admitted = admission::admit(&self.store, &members, name, url, is_witness).await?;
        if let Admission::Replacing(id) = admitted {
            self.store.member_remove(id).await.map_err(status)?;
        }
        let urls = vec![url.to_owned()];
        match admitted {
            Admission::Resumed => {}
            _ if is_witness => drop(self.store.member_add_witness(urls).await.map_err(add_status)?),
            _ => drop(self.store.member_add(urls, false).await.map_err(add_status)?),
        }
        admission::claim_name(&self.store, name, url).await
    }
}

/// Returns the response to a join request whose member the store could not add.
pub(crate) fn add_status(error: Error) -> Status {
    match error {
        // An earlier request of the same machine got no response, and has been committed meanwhile. The next one resumes that join.
        Error::PeerUrlExists => Status::service_unavailable("an earlier request has just added this member"),
        error => status(error),
    }
}

/// Returns the name and the peer URL of each member.
fn peer_urls(members: Vec<Member>) -> Vec<(String, String)> {
    let named = members.into_iter().flat_map(|member| {
        let name = member.name;
        let urls = member.peer_urls.into_iter();
        urls.map(move |url| (name.clone(), url))
    });
    named.collect()
}

/// Returns the secret part of the bootstrap token with which a join request was authenticated.
fn token_secret(request: &ExtensionRequest<'_>) -> Result<String, Status> {
    let header = request.headers.get(AUTHORIZATION);
    let bearer = header
        .and_then(|value| value.to_str().ok())
        .and_then(|value| value.split_once(' '))
        .and_then(|(_, token)| token.trim().parse::<BootstrapToken>().ok());
    let bearer = bearer.filter(|token| request.user.name == format!("{JOINING_USER}{}", token.id));
    let bearer = bearer.ok_or_else(|| refused("a master must join with a bootstrap token"))?;
    Ok(bearer.secret)
}

pub(crate) fn refused(why: impl Into<String>) -> Status {
    Status::new(409, Reason::Conflict, why.into())
}

pub(crate) fn status(error: Error) -> Status {
    match error {
        Error::NoLeader
        | Error::Timeout
        | Error::TimeoutLeaderFailed
        | Error::TimeoutConnectionLost
        | Error::TimeoutApplied
        | Error::LeaderChanged
        | Error::Stopped => Status::service_unavailable(error.to_string()),
        Error::NotEnoughStarted => Status::service_unavailable(
            "another master is still joining, or too many masters are down; one that never starts is removed after five minutes",
        ),
        Error::MemberNotFound => Status::new(404, Reason::NotFound, error.to_string()),
        error => refused(error.to_string()),
    }
}
