//! control-plane: combines the API server, the scheduler and the controllers. This crate reaches the datastore only through the trait
//! `api_server::Store`.
//!
//! Upstream: `pkg/controlplane`.

mod api_services;
mod bootstrap_objects;
mod cluster_dns;
mod component_leases;
mod config;
mod control_plane;
mod endpoints;
mod kubeadm;
mod leader;
mod leader_threads;
mod local_storage;
mod master_names;
mod network_policies;
mod own_node;
mod published_settings;
mod rotation;
mod scrape_targets;

pub use api_machinery::Schedule;
pub use config::{ControlPlaneConfig, TestConfig};
pub use control_plane::{ControlPlane, ControlPlaneError, certificates, local_address};
pub use controllers::{AutoscalingOptions, ControllerList, DEFAULT_SIGNING_DURATION, NodeLifecycleOptions};
pub use dialer::Isolation;
pub use endpoints::LivingMasters;
pub use leader::Leadership;
pub use scheduler::Configuration as SchedulerConfiguration;
pub use scrape_targets::ScrapeTargets;
