//! The API at `/xebec/kubernetes-version`. GET shows the cluster's Kubernetes version and each master's progress in switching to it, and
//! POST begins a change of the version. It is for administrators: no default role grants access to the path.

use api_machinery::{Reason, Status};
use api_server::{Extension, ExtensionRequest};
use control_plane::LivingMasters;
use dyn_async::dyn_async;
use features::KubernetesVersion;
use http::Method;
use jiff::Timestamp;
use raft_store::Store;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::obstacles;
use crate::settings::{Current, Record, SettingsError, update};

pub const PATH: &str = "/xebec/kubernetes-version";

/// A request to raise or lower the cluster's Kubernetes version.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Change {
    pub version: KubernetesVersion,
    #[serde(default)]
    pub dry_run: bool,
}

/// The response to every request of the Kubernetes version API: the cluster's version and the masters' progress.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Listing {
    pub version: KubernetesVersion,
    /// The newest Kubernetes version that the responding master supports.
    pub newest: String,
    pub masters: Vec<Master>,
    /// Always false. The commands of Xebec 0.6 reject a response without it.
    #[serde(default)]
    suits_older_masters: bool,
    /// The objects that were written during the last downgrade of the Kubernetes version, and that caused it to be undone.
    pub undone_by: Vec<String>,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Master {
    pub name: String,
    /// The Kubernetes version with which the master last started, and the feature gates that differed from their defaults.
    pub kubernetes: String,
    pub up: bool,
    /// Whether the master is restarting to apply a change of the version or feature gates.
    pub restarting: bool,
    /// Whether this master has completed the change to the cluster's Kubernetes version and feature gates, by restarting with them. During
    /// a downgrade, the objects that it wrote under the higher version must also have been checked.
    pub done: bool,
}

impl Master {
    /// Returns the Kubernetes version with which the master last started.
    pub fn version(&self) -> Option<KubernetesVersion> {
        super::rollout::version_in(&self.kubernetes)
    }
}

pub struct Api {
    pub store: Store,
    pub current: Current,
    pub living: LivingMasters,
}

#[dyn_async]
impl Extension for Api {
    fn path(&self) -> &'static str {
        PATH
    }

    async fn call(&self, request: ExtensionRequest<'_>) -> Result<Value, Status> {
        let record = match (request.method, request.rest) {
            (&Method::GET, "") => self.update(|_| {}).await?,
            (&Method::POST, "") => self.change(&request.body, &request.user.name).await?,
            (_, "") => return Err(Status::method_not_allowed()),
            _ => return Err(Status::no_such_path()),
        };
        serde_json::to_value(self.list(&record)).map_err(Status::internal_error)
    }
}

impl Api {
    async fn change(&self, body: &[u8], user: &str) -> Result<Record, Status> {
        let change: Change = serde_json::from_slice(body).map_err(|error| Status::bad_request(error.to_string()))?;
        let (held, to) = (self.update(|_| {}).await?, change.version);
        let from = held.settings.kubernetes_version;
        if from == to {
            return Ok(held);
        }
        let (mut wanted, members) = (held.clone(), super::members(&self.store));
        let stepped = wanted.change_version(to, &members, user, Timestamp::now());
        stepped.map_err(|error| Status::bad_request(error.to_string()))?;
        let found = self.obstacles(&wanted, from).await;
        let found = found.map_err(|error| Status::service_unavailable(error.to_string()))?;
        if !found.is_empty() {
            let fix = if to < from { "delete or change these" } else { "upgrade or remove these machines" };
            let list = found.join("\n  ");
            let why = format!("the cluster stays at Kubernetes {from}; to go to {to}, first {fix}:\n  {list}");
            return Err(Status::new(409, Reason::Conflict, why));
        }
        if change.dry_run {
            return Ok(held);
        }
        self.update(|record| {
            // The checks hold only for this step. If the version has changed meanwhile, the response shows that.
            if record.settings.kubernetes_version == from {
                let _ = record.change_version(to, &members, user, Timestamp::now());
            }
        })
        .await
    }

    async fn obstacles(&self, wanted: &Record, from: KubernetesVersion) -> Result<Vec<String>, raft_store::Error> {
        let to = wanted.settings.kubernetes_version;
        let mut found = obstacles::machines(&self.store, to).await?;
        if to < from {
            let members = super::members(&self.store);
            found.extend(wanted.rollout.obstacles(&members, wanted.settings.features()));
            found.extend(obstacles::objects(&self.store, &wanted.settings, from).await?);
        }
        Ok(found)
    }

    fn list(&self, record: &Record) -> Listing {
        let rollout = &record.rollout;
        let master = |name: String| Master {
            kubernetes: rollout.features_of(&name),
            up: self.living.borrow().contains_key(&name),
            restarting: rollout.restarting.as_ref() == Some(&name),
            done: record.is_done(&name),
            name,
        };
        Listing {
            version: record.settings.kubernetes_version,
            newest: KubernetesVersion::NEWEST.into(),
            masters: super::members(&self.store).into_iter().map(master).collect(),
            suits_older_masters: false,
            undone_by: rollout.undone_by.clone(),
        }
    }

    async fn update(&self, change: impl Fn(&mut Record) + Sync) -> Result<Record, Status> {
        let current = self.current.borrow().clone();
        let updated = update(&self.store, &current, |record| {
            change(record);
            Ok(())
        });
        updated.await.map_err(|error| match error {
            SettingsError::Store(_) => Status::service_unavailable(error.to_string()),
            _ => Status::internal_error(error),
        })
    }
}
