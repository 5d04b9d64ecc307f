//! Builds the configuration with which a master's control plane is started. This module also has the task that notices when the control
//! plane's Kubernetes version or feature gates no longer match those of the cluster.

use anyhow::Result;
use control_plane::{ControlPlaneConfig, LivingMasters};
use features::Features;
use masters::kubernetes_version::Follower;
use masters::settings;

use super::{ResolvedConfig, address};
use crate::cli::security::Security;
use crate::cli::{Component, ServerArgs};

/// Logs the cluster's `features`, and returns the API server's security settings as these features read them.
pub(super) fn security_for(args: &ServerArgs, resolved: &ResolvedConfig, features: Features) -> Result<Security> {
    tracing::info!("the cluster has Kubernetes {features}");
    args.kubernetes.warn_about_gates(features.version());
    if features == Features::NEWEST {
        return Ok(resolved.security.clone());
    }
    Security::load(args, features)
}

/// Builds the task that restarts this master when the cluster's Kubernetes version or feature gates change.
pub(super) fn follower(
    store: &raft_store::Store,
    resolved: &ResolvedConfig,
    settings: &settings::Current,
    living: &LivingMasters,
    features: Features,
) -> Follower {
    let check = resolved.health.check("kubernetes-version", "");
    let admission = &resolved.security.options.admission;
    Follower {
        store: store.clone(),
        name: resolved.node_name.clone(),
        running: features,
        has_admission_manifests: admission.manifest_hashes().is_some(),
        current: settings.clone(),
        living: living.clone(),
        check,
    }
}

pub(super) fn control_plane_config(
    args: &ServerArgs,
    resolved: &ResolvedConfig,
    security: &Security,
    settings: &settings::Current,
    store_cluster_id: u64,
    features: Features,
) -> ControlPlaneConfig {
    ControlPlaneConfig {
        directory: args.data_dir.join("server"),
        listen: address::listen(args, resolved.own_address),
        test: None,
        // They are known once the store has a quorum.
        root_keys: None,
        component_ports: args.metrics.ports(),
        own_ports: vec![
            args.store_peer_port,
            args.store_client_port,
            args.metrics.etcd_port().unwrap_or(0),
            args.agent.proxy_healthz_port,
            args.agent.cadvisor_port,
            args.agent.kubelet.read_only_port,
        ],
        advertise_address: resolved.advertise_address,
        own_address: resolved.own_address,
        node_name: resolved.node_name.clone(),
        settings: settings.clone(),
        tls_sans: args.tls_san.clone(),
        audit: security.audit.clone(),
        security: security.options.clone(),
        write_kubeconfig: args.kubeconfig.file(),
        terminated_pod_gc_threshold: args.terminated_pod_gc_threshold,
        signing_duration: args.cluster_signing_duration,
        controllers: if args.allocate_node_cidrs {
            args.controllers.clone()
        } else {
            args.controllers.clone().without_node_ipam()
        },
        scheduler: args.scheduler_config.clone().unwrap_or_default(),
        local_storage: !args.disable.contains(&Component::LocalStorage),
        autoscaling: args.autoscaling.options(),
        inflight: args.inflight.limits(),
        request_timeout: args.serving.request_timeout,
        min_tls: args.serving.tls_min_version,
        node_lifecycle: args.node_loss.node_lifecycle(),
        default_tolerations: args.node_loss.default_tolerations(),
        features,
        store_cluster_id,
        isolation: masters::copy::isolation(args.data_dir.join("server")),
        health: resolved.health.clone(),
    }
}
