//! Why the cluster's settings cannot be read or changed.

use std::net::IpAddr;
use std::path::PathBuf;

use file_util::atomic_file;

use super::record::ChangeError;
use crate::json_key::KeyError;

pub(super) type Result<T, E = SettingsError> = std::result::Result<T, E>;

#[derive(Debug, thiserror::Error)]
pub enum SettingsError {
    #[error(transparent)]
    Invalid(#[from] cluster_settings::Invalid),
    #[error(transparent)]
    Change(#[from] ChangeError),
    #[error(transparent)]
    MalformedRequest(serde_json::Error),
    #[error("--advertise-address: {own} is not of the primary family of --service-cidr {range}: give an IPv6 address")]
    OtherFamily { own: IpAddr, range: String },
    #[error(
        "--cluster-cidr, --service-cidr: a joining master cannot add an address family; add it on a running master first"
    )]
    FamilyAtJoin,
    #[error("--cluster-cidr: a joining master cannot widen the range; widen it with `xebec cluster settings` first")]
    WiderAtJoin,
    #[error("feature-gates: {0}")]
    GateInUse(String),
    #[error(
        "network-backend: WireGuard needs UDP port {port} of the nodes, which the Service {0} has: give it another port first",
        port = cluster_settings::ports::WIREGUARD
    )]
    WireGuardPortInUse(String),
    #[error("vxlan-filter: nothing was changed, because it could cut off nodes:\n  {}", .0.join("\n  "))]
    FilterCutsOff(Vec<String>),
    #[error("api-vip: this master could not hold it: {0}")]
    UnusableVip(Box<dyn std::error::Error + Send + Sync>),
    #[error("api-vip: {0} is the address of a master: choose an unused address of its subnet")]
    VipOfMaster(IpAddr),
    #[error("load-balancer-pool: it contains {0}, the address of a master: choose unused addresses")]
    MasterInPool(IpAddr),
    #[error("a member of the original cluster still responds at {url}: stop it first")]
    OriginalResponds { url: String },
    #[error(transparent)]
    Store(#[from] raft_store::Error),
    #[error("the watch ended")]
    WatchEnded,
    #[error(transparent)]
    DamagedKey(KeyError),
    #[error("{path} is damaged; delete it, and the master takes the settings from its datastore")]
    DamagedFile { path: PathBuf, source: serde_json::Error },
    #[error("cannot read {path}")]
    Read { path: PathBuf, source: std::io::Error },
    #[error(transparent)]
    Write(#[from] atomic_file::Error),
}

impl From<KeyError> for SettingsError {
    fn from(error: KeyError) -> Self {
        match error {
            KeyError::Store(error) => Self::Store(error),
            KeyError::Damaged { .. } => Self::DamagedKey(error),
        }
    }
}
