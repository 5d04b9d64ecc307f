//! The API under `/xebec/settings`: GET lists the settings, POST changes them, and POST to `promote` makes a restored copy take the place
//! of the original cluster. It is for administrators: no default role grants access to the path.

use api_machinery::Status;
use api_server::{Extension, ExtensionRequest};
use cluster_settings::{ClusterSettings, VXLAN_FILTER};
use dyn_async::dyn_async;
use http::Method;
use jiff::Timestamp;
use raft_store::Store;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::error::{Result, SettingsError};
use super::{Change, Current, Occupied, Record, Setting, check_gates, update, vxlan_filter};
use crate::member::{first_listening, socket_address};

pub const PATH: &str = "/xebec/settings";

/// The response to every request of the settings API.
#[derive(Serialize, Deserialize)]
pub struct Listing {
    pub settings: Vec<Setting>,
    /// Whether this cluster was restored from another cluster's snapshot as a separate copy, and not as its replacement.
    pub copy: bool,
}

pub struct Api {
    pub store: Store,
    pub current: Current,
    /// This master's `--network-interface`.
    pub interface: Option<String>,
}

#[dyn_async]
impl Extension for Api {
    fn path(&self) -> &'static str {
        PATH
    }

    async fn call(&self, request: ExtensionRequest<'_>) -> Result<Value, Status> {
        let user = &request.user.name;
        let record = match (request.method, request.rest.trim_matches('/')) {
            (&Method::GET, "") => self.update(|_| Ok(())).await,
            (&Method::POST, "") => self.change(&request.body, user).await,
            (&Method::POST, "promote") => self.promote(user).await,
            (_, "" | "promote") => return Err(Status::method_not_allowed()),
            _ => return Err(Status::no_such_path()),
        };
        let record = record.map_err(|error| match error {
            SettingsError::Store(_) => Status::service_unavailable(error.to_string()),
            SettingsError::DamagedKey(_) => Status::internal_error(error),
            _ => Status::bad_request(error.to_string()),
        })?;
        let members = self.store.status().members.into_iter();
        let listing = Listing {
            settings: record.describe(&Vec::from_iter(members.map(|member| member.name))),
            copy: record.original.is_some(),
        };
        serde_json::to_value(listing).map_err(Status::internal_error)
    }
}

impl Api {
    async fn update(&self, change: impl Fn(&mut Record) -> Result<()>) -> Result<Record> {
        let current = self.current.borrow().clone();
        update(&self.store, &current, change).await
    }

    async fn change(&self, body: &[u8], user: &str) -> Result<Record> {
        let change: Change = serde_json::from_slice(body).map_err(SettingsError::MalformedRequest)?;
        let current = self.current.borrow().clone();
        let occupied = Occupied::read(&self.store, &current, &change.set).await?;
        let mut obstacles = Vec::new();
        if change.set.get(VXLAN_FILTER).is_some_and(|value| value == "true") {
            obstacles = vxlan_filter::obstacles(&self.store).await?;
        }
        self.update(|record| {
            let before = record.settings.clone();
            record.change(&change, user, Timestamp::now())?;
            if before.vxlan_filter != Some(true) && !obstacles.is_empty() {
                return Err(SettingsError::FilterCutsOff(obstacles.clone()));
            }
            occupied.check(&before, &record.settings)?;
            let masters = crate::kubernetes_version::members(&self.store);
            check_gates(&before, record, &masters)?;
            let vip = record.settings.api_vip;
            if let Some(vip) = vip.filter(|_| vip != before.api_vip) {
                node::VirtualIp::check(vip, self.interface.as_deref())
                    .map_err(|error| SettingsError::UnusableVip(error.into()))?;
            }
            self.check_addresses(&record.settings)
        })
        .await
    }

    async fn promote(&self, user: &str) -> Result<Record> {
        let original = self.update(|_| Ok(())).await?.original;
        let own = self.peer_urls();
        let mut urls = original.map(|original| original.peer_urls).unwrap_or_default();
        urls.retain(|url| !own.contains(url));
        if let Some(url) = first_listening(urls).await {
            return Err(SettingsError::OriginalResponds { url });
        }
        self.update(|record| {
            record.promote(user, Timestamp::now())?;
            self.check_addresses(&record.settings)
        })
        .await
    }

    fn peer_urls(&self) -> Vec<String> {
        let members = self.store.status().members.into_iter();
        members.flat_map(|member| member.peer_urls).collect()
    }

    /// Rejects settings whose load balancer pool or API virtual IP includes the address of a store member.
    fn check_addresses(&self, settings: &ClusterSettings) -> Result<()> {
        for member in self.peer_urls().iter().filter_map(|url| socket_address(url)) {
            let own = member.ip();
            let is_in_pool = settings.load_balancer_pool.iter().any(|range| range.contains(&own));
            if is_in_pool {
                return Err(SettingsError::MasterInPool(own));
            }
            if settings.api_vip == Some(own) {
                return Err(SettingsError::VipOfMaster(own));
            }
        }
        Ok(())
    }
}
