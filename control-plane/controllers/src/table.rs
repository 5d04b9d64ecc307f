//! The table of controllers: one row each. To add a controller, add its file and its row.
//!
//! Upstream: `cmd/kube-controller-manager/app/controllermanager.go`.

use std::sync::Arc;

use features::Gate;

use crate::context::{Context, Controller, Queue};

/// One controller's row in the table of controllers.
pub(crate) struct Row {
    /// The controller's name in Kubernetes, as in `--controllers`. Two rows have the same name if they are two parts of one controller.
    pub(crate) name: &'static str,
    /// The service account in `kube-system` as which the controller acts, or a user name if it contains a colon.
    pub(crate) identity: &'static str,
    /// The feature gate without which the controller does not start.
    pub(crate) gate: Option<Gate>,
    /// The number of keys that are reconciled concurrently.
    pub(crate) workers: usize,
    /// The function that registers the controller's event handlers and returns the controller.
    pub(crate) start: fn(&Context, &Queue) -> Arc<dyn Controller>,
}

impl Row {
    const fn behind(self, gate: Gate) -> Self {
        Self { gate: Some(gate), ..self }
    }

    /// Returns the source component of the controller's Events, which upstream does not always derive from its identity.
    pub(crate) fn event_source(&self) -> &'static str {
        match self.name {
            "daemonset-controller" | "taint-eviction-controller" => self.name,
            "disruption-controller" => "controllermanager",
            "endpointslice-controller" => "endpoint-slice-controller",
            "endpointslice-mirroring-controller" => "endpoint-slice-mirroring-controller",
            "ephemeral-volume-controller" => "ephemeral_volume",
            "garbage-collector-controller" | "service-cidr-controller" => self.name,
            "node-ipam-controller" => "cidrAllocator",
            "resourceclaim-controller" => "resource_claim",
            _ => self.identity,
        }
    }
}

const fn row(
    name: &'static str,
    identity: &'static str,
    workers: usize,
    start: fn(&Context, &Queue) -> Arc<dyn Controller>,
) -> Row {
    Row { name, identity, gate: None, workers, start }
}

pub(crate) const ROWS: &[Row] = &[
    row("serviceaccount-controller", "service-account-controller", 1, crate::service_account::start),
    row("root-ca-certificate-publisher-controller", "root-ca-cert-publisher", 1, crate::root_ca::start),
    row("replicaset-controller", "replicaset-controller", 5, crate::replicas::start_replica_set),
    row("replicationcontroller-controller", "replication-controller", 5, crate::replicas::start_replication_controller),
    row("deployment-controller", "deployment-controller", 5, crate::deployment::start),
    row("endpoints-controller", "endpoint-controller", 5, crate::services::start_endpoints),
    row("endpointslice-controller", "endpointslice-controller", 5, crate::services::start_slices),
    row("endpointslice-mirroring-controller", "endpointslicemirroring-controller", 2, crate::services::start_mirroring),
    row("node-ipam-controller", "node-controller", 1, crate::node_ipam::start),
    row("namespace-controller", "namespace-controller", 5, crate::namespace::start),
    row("garbage-collector-controller", "generic-garbage-collector", 20, crate::garbage_collector::start),
    row("daemonset-controller", "daemon-set-controller", 2, crate::daemon_set::start),
    row("statefulset-controller", "statefulset-controller", 5, crate::stateful_set::start),
    row("job-controller", "job-controller", 5, crate::job::start),
    row("cronjob-controller", "cronjob-controller", 5, crate::cron_job::start),
    row("ttl-after-finished-controller", "ttl-after-finished-controller", 5, crate::ttl_after_finished::start),
    row("node-lifecycle-controller", "node-controller", 4, crate::node_lifecycle::start),
    row("taint-eviction-controller", "node-controller", 4, crate::taint_eviction::start),
    row("pod-garbage-collector-controller", "pod-garbage-collector", 2, crate::pod_gc::start),
    row("persistentvolume-binder-controller", "persistent-volume-binder", 5, crate::volumes::binder::start),
    row("persistentvolume-expander-controller", "expand-controller", 2, crate::volumes::expander::start),
    row(
        "persistentvolumeclaim-protection-controller",
        "pvc-protection-controller",
        4,
        crate::volumes::protection::start_claims,
    ),
    row(
        "persistentvolume-protection-controller",
        "pv-protection-controller",
        1,
        crate::volumes::protection::start_volumes,
    ),
    row(
        "volumeattributesclass-protection-controller",
        "volumeattributesclass-protection-controller",
        1,
        crate::volumes::protection::start_attributes_classes,
    ),
    row("serviceaccount-token-controller", "system:kube-controller-manager", 5, crate::service_account::start_tokens),
    row(
        "legacy-serviceaccount-token-cleaner-controller",
        "legacy-service-account-token-cleaner",
        1,
        crate::service_account::start_unused_tokens,
    ),
    row("ephemeral-volume-controller", "ephemeral-volume-controller", 5, crate::volumes::ephemeral::start),
    row("resourceclaim-controller", "resource-claim-controller", 10, crate::devices::pod_claims::start),
    row("resourceclaim-controller", "resource-claim-controller", 10, crate::devices::release::start),
    row(
        "device-taint-eviction-controller",
        "device-taint-eviction-controller",
        4,
        crate::devices::taint_eviction::start,
    ),
    row("service-cidr-controller", "service-cidrs-controller", 1, crate::service_cidr::start),
    row("horizontal-pod-autoscaler-controller", "horizontal-pod-autoscaler", 5, crate::autoscaling::start),
    row("service-lb-controller", "service-controller", 1, crate::load_balancer::start),
    row("ttl-controller", "ttl-controller", 2, crate::ttl::start),
    row("runtimeclass-controller", "runtimeclass-controller", 1, crate::runtime_class::start),
    row("persistentvolume-attach-detach-controller", "attachdetach-controller", 10, crate::volumes::attach::start),
    row("disruption-controller", "disruption-controller", 2, crate::disruption::start),
    row("disruption-controller", "disruption-controller", 1, crate::disruption::start_stale),
    row(
        "certificatesigningrequest-approving-controller",
        "certificate-controller",
        2,
        crate::certificates::start_client_approval,
    ),
    row(
        "certificatesigningrequest-approving-controller",
        "kubelet-serving-approver",
        1,
        crate::certificates::start_serving_approval,
    ),
    row(
        "certificatesigningrequest-signing-controller",
        "certificate-controller",
        2,
        crate::certificates::start_signing,
    ),
    row(
        "certificatesigningrequest-cleaner-controller",
        "certificate-controller",
        1,
        crate::certificates::start_cleaning,
    ),
    row("bootstrap-signer-controller", "bootstrap-signer", 1, crate::bootstrap::start_signer),
    row("token-cleaner-controller", "token-cleaner", 1, crate::bootstrap::start_cleaner),
    row(
        "validatingadmissionpolicy-status-controller",
        "validatingadmissionpolicy-status-controller",
        1,
        crate::policy_types::start,
    ),
    row("persistentvolume-binder-controller", "local-volume-provisioner", 10, crate::volumes::local::start),
    row("persistentvolume-binder-controller", "local-volume-provisioner", 2, crate::volumes::local::start_capacity),
    row("persistentvolumeclaim-protection-controller", "pvc-protection-controller", 4, crate::volumes::unused::start),
    row(
        "kube-apiserver-serving-clustertrustbundle-publisher-controller",
        "kube-apiserver-serving-clustertrustbundle-publisher",
        1,
        crate::certificates::start_trust_bundle,
    )
    .behind(Gate::ClusterTrustBundle),
    row(
        "podcertificaterequest-cleaner-controller",
        "podcertificaterequestcleaner",
        1,
        crate::certificates::start_pod_request_cleaning,
    )
    .behind(Gate::PodCertificateRequest),
    row(
        "storage-version-migrator-controller",
        "storage-version-migrator-controller",
        5,
        crate::storage_migration::start,
    )
    .behind(Gate::StorageVersionMigrator),
];
