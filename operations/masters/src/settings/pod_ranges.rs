//! Checks a change of the cluster CIDR, or of the mask of new nodes, against the cluster's machines and ServiceCIDRs.

use api_machinery::ObjectExt;
use cluster_settings::{ClusterSettings, Values};
use raft_store::Store;
use serde_json::Value;

use super::differing;
use super::error::{Result, SettingsError};
use crate::Versions;
use crate::kubernetes_version::{NODES, each};
use crate::member::socket_address;
use crate::version::Version;

/// The first Xebec version whose masters start although their flags name a former cluster CIDR or mask.
pub const RESIZING_SINCE: Version = Version::new(0, 6, 0);
const SERVICE_CIDRS: &str = "/registry/servicecidrs/";

/// The addresses and ranges that the cluster CIDR must not grow over, each after its owner.
pub(super) struct Occupied(Vec<(String, String)>);

impl Occupied {
    /// Reads the addresses of members, Nodes and ServiceCIDRs, unless `flags` leave the cluster CIDR of `settings` as it is.
    pub(super) async fn read(store: &Store, settings: &ClusterSettings, flags: &Values) -> Result<Self> {
        let mut all = Vec::new();
        let wanted = settings.with_flags(flags, &Values::new());
        if wanted.is_ok_and(|wanted| wanted.cluster_cidrs == settings.cluster_cidrs) {
            return Ok(Self(all));
        }
        for member in store.status().members {
            for address in member.peer_urls.iter().filter_map(|url| socket_address(url)) {
                all.push((format!("the member {}", member.name), address.ip().to_string()));
            }
        }
        each(store, NODES, |node| {
            for entry in node.list(&["status", "addresses"]) {
                all.push((format!("the node {}", node.name()), entry.text(&["address"]).to_owned()));
            }
        })
        .await?;
        each(store, SERVICE_CIDRS, |object| {
            for cidr in object.list(&["spec", "cidrs"]).iter().filter_map(Value::as_str) {
                all.push((format!("the ServiceCIDR {}", object.name()), cidr.to_owned()));
            }
        })
        .await?;
        Ok(Self(all))
    }

    /// Rejects a change of the pods' ranges that covers one of these addresses, or that would keep an older master from starting.
    pub(super) fn check(&self, before: &ClusterSettings, after: &ClusterSettings, versions: &Versions) -> Result<()> {
        if after.resizes_pod_ranges(before)
            && let Some(reason) = versions.require(&RESIZING_SINCE, "changes of the pods' ranges")
        {
            return Err(SettingsError::OlderMaster { flags: differing(before, after), reason });
        }
        for (owner, used) in &self.0 {
            after.check_growth(before, owner, used)?;
        }
        Ok(())
    }
}
