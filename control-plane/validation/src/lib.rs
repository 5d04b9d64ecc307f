//! validation: defaulting and validation of the built-in kinds, and their REST strategies.
//!
//! The API server handles every kind alike. A kind that Kubernetes treats specially has a file here that implements [`RestStrategy`], and a
//! row in `TABLE`. The trait's default methods do what most kinds need. Differences that need no code are options in `strategy_options.rs`,
//! and `subresources.rs` lists the subresources that change a part of their object. This crate does no I/O and does not depend on the API
//! server. It reads the clock where upstream does: for the timestamps of device taints and of conditions, and for pod certificates.
//!
//! Upstream: `pkg/apis`, `pkg/registry`, `staging/src/k8s.io/apiserver/pkg/registry/rest`.

mod addresses;
mod admission_policy;
mod api_service;
mod autoscaling;
mod certificate_signing_request;
mod checks;
mod claim_checks;
mod cluster_trust_bundle;
mod conditions;
mod config_map;
mod controller_revision;
mod crd;
mod cron_job;
mod csi;
mod csi_driver;
mod csr_spec;
mod daemon_set;
mod declarative;
mod deployment;
mod devices;
mod endpoint_slice;
mod endpoints;
mod ephemeral_containers;
mod event;
mod expressions;
mod flow_control;
mod flow_schema;
mod group_annotations;
pub mod hpa_annotations;
mod http_protocol;
mod image_name;
mod immutable;
mod ingress;
mod ingress_class;
mod int_or_percent;
mod ip_address;
mod job;
mod key_pairs;
mod lease;
mod limit_range;
mod match_conditions;
mod names;
mod namespace;
mod network_policy;
mod node;
mod node_annotations;
mod node_selectors;
mod pem;
mod persistent_volume;
mod persistent_volume_claim;
mod pod;
mod pod_certificate_request;
mod pod_checks;
mod pod_defaults;
mod pod_disruption_budget;
mod pod_warnings;
mod priority_class;
mod priority_level;
mod replica_set;
mod resize;
mod resource_quota;
mod resources;
mod role;
mod role_binding;
mod runtime_class;
mod secret;
mod service;
mod service_account;
mod service_changes;
mod service_checks;
mod service_cidr;
mod service_defaults;
mod service_families;
mod service_warnings;
mod signers;
mod size_limits;
mod stateful_set;
mod static_manifests;
mod storage_class;
mod storage_version_migration;
mod strategy_options;
mod subresources;
mod taints;
mod template_metadata;
mod tolerations;
mod values;
mod volume_attachment;
mod volume_defaults;
mod volume_sources;
mod webhook_client;
mod webhook_rules;
mod webhooks;
mod workload_checks;

use std::sync::Arc;

use api_machinery::{FieldErrors, Form, ObjectExt, Schema, Timestamp, apply_defaults, decode};
use features::Features;
use serde_json::Value;

pub use addresses::canonical_ip_error;
pub use declarative::restate;
pub use expressions::{CompileError, CompiledExpression, ExpressionCompiler, ReturnType, UsedVariables};
pub use pod_defaults::default_pod_level_resources;
pub use size_limits::check_size_limits;
pub use static_manifests::{STATIC_SUFFIX, reserved_name_error, reserved_name_warning};
pub use strategy_options::{
    CUSTOM_RESOURCE_OPTIONS, GarbageCollectionPolicy, GenerationPolicy, NameFormat, StrategyOptions, metadata_checks,
    strategy_options_for,
};
pub use subresources::{SubresourceStrategy, SubresourceUpdate, copy_field, subresource_update_for, with_members};
pub use webhooks::is_review;

/// The defaulting and validation of one kind. Objects are in the storage version, defaulted by the schema, with well-formed metadata.
///
/// A strategy whose rules depend on the Kubernetes version or a feature gate holds the `Features` that [`strategy_for`] gives it.
pub trait RestStrategy: Send + Sync {
    /// Applies the defaults that the schema cannot express because they depend on other fields. It runs on every object decoded from a
    /// client, after the schema's own defaults.
    fn default(&self, _object: &mut Value) {}

    /// Adjusts a stored object that is about to be changed to the defaults of the cluster's current version and feature gates.
    fn default_stored(&self, _object: &mut Value) {}

    /// Gives a new object without labels those that it inherits, for field management and admission, and returns whether it did. The caller
    /// must remove them again, because [`RestStrategy::prepare_create`] treats an object with labels of its own differently.
    fn inherit_labels(&self, _object: &mut Value) -> bool {
        false
    }

    /// Sets and clears the server-owned fields of a new object. If `status` is a subresource, it has already been removed.
    fn prepare_create(&self, _object: &mut Value) {}

    /// Sets and clears the server-owned fields in an update. If `status` is a subresource, it has already been reset to the old value.
    fn prepare_update(&self, _object: &mut Value, _old: &Value) {}

    /// Prepares an update through `/status`. Everything except `status` and metadata has already been reset to the old value.
    fn prepare_status_update(&self, _object: &mut Value, _old: &Value, _now: Timestamp) {}

    /// Prepares an object for its deletion. Returns a copy of the object with the finalizers that the API server itself adds to clean up
    /// after it, or `None` if the kind needs no cleanup.
    fn prepare_delete(&self, _object: &Value, _now: Timestamp) -> Option<Value> {
        None
    }

    fn validate_create(&self, _object: &Value, _errors: &mut FieldErrors) {}

    /// Validates an update. It must also check the rules of [`RestStrategy::validate_create`] that an update could break.
    fn validate_update(&self, object: &Value, _old: &Value, errors: &mut FieldErrors) {
        self.validate_create(object, errors);
    }

    fn validate_status_update(&self, _object: &Value, _old: &Value, _errors: &mut FieldErrors) {}

    /// Like [`RestStrategy::validate_update`], but tolerates errors that the old object already had, so that other fields can still be
    /// changed. Returns warnings for the user.
    fn ratchet_update(&self, object: &Value, old: &Value, features: Features, errors: &mut FieldErrors) -> Vec<String> {
        only_new(self, Self::validate_update, object, old, features, errors);
        Vec::new()
    }

    /// Validates an update through `/status`, tolerating errors that the old object already had. Returns warnings for the user.
    fn ratchet_status_update(
        &self,
        object: &Value,
        old: &Value,
        features: Features,
        errors: &mut FieldErrors,
    ) -> Vec<String> {
        only_new(self, Self::validate_status_update, object, old, features, errors);
        Vec::new()
    }

    /// Returns the warnings for the client that must be computed before [`RestStrategy::prepare_create`] runs, because that method
    /// irreversibly changes the fields that they are about.
    fn prepare_warnings(&self, _object: &Value) -> Vec<String> {
        Vec::new()
    }

    /// Returns the warnings about a new or updated object, for the response's `Warning` headers.
    fn warnings(&self, _object: &Value, _old: Option<&Value>) -> Vec<String> {
        Vec::new()
    }

    /// Returns the messages for the user's `Warning` headers about an update through `/status`.
    fn status_warnings(&self, _object: &Value) -> Vec<String> {
        Vec::new()
    }

    /// Returns the warning that is sent to every client that uses this kind, if the kind is deprecated.
    fn deprecation(&self) -> Option<&str> {
        None
    }
}

/// Validates an update and adds only the errors that the stored object does not have as well.
fn only_new<R: RestStrategy + ?Sized>(
    strategy: &R,
    validate: impl Fn(&R, &Value, &Value, &mut FieldErrors),
    object: &Value,
    old: &Value,
    features: Features,
    errors: &mut FieldErrors,
) {
    let found = |object: &Value, old: &Value| {
        let mut errors = FieldErrors::new();
        validate(strategy, object, old, &mut errors);
        errors
    };
    if found(object, old).is_empty() {
        return;
    }
    // The stored object may be older than some defaults, and than what decoding adds.
    let mut old = decoded(old, features);
    strategy.default(&mut old);
    let known = found(&old, &old);
    let found = found(object, &old);
    errors.extend(found.iter().filter(|error| !known.contains(error)).cloned());
}

/// Decodes a stored object and applies the defaults as this version of Xebec does for a new object, so that equivalent objects compare
/// equal.
fn decoded(object: &Value, features: Features) -> Value {
    let schema = Schema::of(features.version());
    let version = object.api_version();
    let (group, version) = version.rsplit_once('/').unwrap_or(("", version));
    let id = schema.kind(group, version, object.kind());
    let mut object = object.clone();
    if let Some(id) = id
        && decode(schema, id, &mut object, Form::Complete).is_ok()
    {
        apply_defaults(schema, id, &mut object);
    }
    object
}

/// The strategy of kinds that have none of their own.
struct DefaultStrategy;

impl RestStrategy for DefaultStrategy {}

/// An entry in the table of strategies: group, kind and the constructor of the strategy.
type Row = (&'static str, &'static str, fn(Features) -> Arc<dyn RestStrategy>);

const CORE: &str = "";
const APPS: &str = "apps";
const ADMISSION: &str = "admissionregistration.k8s.io";
const CERTIFICATES: &str = "certificates.k8s.io";
const FLOWCONTROL: &str = "flowcontrol.apiserver.k8s.io";
const NETWORKING: &str = "networking.k8s.io";
const RBAC: &str = "rbac.authorization.k8s.io";
const RESOURCE: &str = "resource.k8s.io";
const STORAGE: &str = "storage.k8s.io";

/// The kinds that have their own validation strategy.
const TABLE: &[Row] = &[
    (CORE, "ConfigMap", |_| Arc::new(config_map::ConfigMap)),
    (CORE, "Endpoints", |_| Arc::new(endpoints::Endpoints)),
    (CORE, "Event", |_| Arc::new(event::Event)),
    ("events.k8s.io", "Event", |_| Arc::new(event::StrictEvent)),
    (CORE, "LimitRange", |_| Arc::new(limit_range::LimitRange)),
    (CORE, "Namespace", |_| Arc::new(namespace::Namespace)),
    (CORE, "Node", |features| Arc::new(node::Node { features })),
    (CORE, "PersistentVolume", |features| Arc::new(persistent_volume::PersistentVolume { features })),
    (CORE, "PersistentVolumeClaim", |_| Arc::new(persistent_volume_claim::PersistentVolumeClaim)),
    (CORE, "Pod", |features| Arc::new(pod::Pod { features })),
    (CORE, "PodTemplate", |features| Arc::new(pod::PodTemplate { features })),
    (CORE, "ReplicationController", |features| Arc::new(replica_set::ReplicationController { features })),
    (CORE, "ResourceQuota", |_| Arc::new(resource_quota::ResourceQuota)),
    (CORE, "Secret", |_| Arc::new(secret::Secret)),
    (CORE, "Service", |_| Arc::new(service::Service)),
    (CORE, "ServiceAccount", |_| Arc::new(service_account::ServiceAccount)),
    (APPS, "DaemonSet", |features| Arc::new(daemon_set::DaemonSet { features })),
    (APPS, "Deployment", |features| Arc::new(deployment::Deployment { features })),
    (APPS, "ControllerRevision", |_| Arc::new(controller_revision::ControllerRevision)),
    (APPS, "ReplicaSet", |features| Arc::new(replica_set::ReplicaSet { features })),
    (APPS, "StatefulSet", |features| Arc::new(stateful_set::StatefulSet { features })),
    ("autoscaling", "HorizontalPodAutoscaler", |features| Arc::new(autoscaling::HorizontalPodAutoscaler { features })),
    ("batch", "CronJob", |features| Arc::new(cron_job::CronJob { features })),
    ("batch", "Job", |features| Arc::new(job::Job { features })),
    (CERTIFICATES, "CertificateSigningRequest", |_| Arc::new(certificate_signing_request::CertificateSigningRequest)),
    (CERTIFICATES, "ClusterTrustBundle", |_| Arc::new(cluster_trust_bundle::ClusterTrustBundle)),
    (CERTIFICATES, "PodCertificateRequest", |_| Arc::new(pod_certificate_request::PodCertificateRequest)),
    ("storagemigration.k8s.io", "StorageVersionMigration", |_| {
        Arc::new(storage_version_migration::StorageVersionMigration)
    }),
    ("coordination.k8s.io", "Lease", |_| Arc::new(lease::Lease)),
    ("discovery.k8s.io", "EndpointSlice", |_| Arc::new(endpoint_slice::EndpointSlice)),
    (FLOWCONTROL, "FlowSchema", |_| Arc::new(flow_schema::FlowSchema)),
    (FLOWCONTROL, "PriorityLevelConfiguration", |_| Arc::new(priority_level::PriorityLevel)),
    (NETWORKING, "IPAddress", |_| Arc::new(ip_address::IpAddress)),
    (NETWORKING, "Ingress", |_| Arc::new(ingress::Ingress)),
    (NETWORKING, "IngressClass", |_| Arc::new(ingress_class::IngressClass)),
    (NETWORKING, "NetworkPolicy", |_| Arc::new(network_policy::NetworkPolicy)),
    (NETWORKING, "ServiceCIDR", |_| Arc::new(service_cidr::ServiceCidr)),
    ("node.k8s.io", "RuntimeClass", |_| Arc::new(runtime_class::RuntimeClass)),
    ("policy", "PodDisruptionBudget", |_| Arc::new(pod_disruption_budget::PodDisruptionBudget)),
    (RBAC, "ClusterRole", |_| Arc::new(role::Role { namespaced: false })),
    (RBAC, "ClusterRoleBinding", |_| Arc::new(role_binding::RoleBinding { namespaced: false })),
    (RBAC, "Role", |_| Arc::new(role::Role { namespaced: true })),
    (RBAC, "RoleBinding", |_| Arc::new(role_binding::RoleBinding { namespaced: true })),
    ("scheduling.k8s.io", "PriorityClass", |_| Arc::new(priority_class::PriorityClass)),
    (RESOURCE, "DeviceClass", |features| Arc::new(devices::DeviceClass { features })),
    (RESOURCE, "DeviceTaintRule", |features| Arc::new(devices::DeviceTaintRule { features })),
    (RESOURCE, "ResourceClaim", |features| Arc::new(devices::ResourceClaim { features })),
    (RESOURCE, "ResourceClaimTemplate", |features| Arc::new(devices::ResourceClaimTemplate { features })),
    (RESOURCE, "ResourceSlice", |features| Arc::new(devices::ResourceSlice { features })),
    (STORAGE, "CSIDriver", |features| Arc::new(csi_driver::CsiDriver { features })),
    (STORAGE, "CSINode", |_| Arc::new(csi::CsiNode)),
    (STORAGE, "CSIStorageCapacity", |_| Arc::new(csi::CsiStorageCapacity)),
    (STORAGE, "StorageClass", |_| Arc::new(storage_class::StorageClass)),
    (STORAGE, "VolumeAttachment", |features| Arc::new(volume_attachment::VolumeAttachment { features })),
    (STORAGE, "VolumeAttributesClass", |_| Arc::new(storage_class::VolumeAttributesClass)),
    (ADMISSION, "MutatingAdmissionPolicy", |features| Arc::new(admission_policy::Policy { mutating: true, features })),
    (ADMISSION, "MutatingAdmissionPolicyBinding", |_| Arc::new(admission_policy::PolicyBinding { mutating: true })),
    (ADMISSION, "MutatingWebhookConfiguration", |features| Arc::new(webhooks::Webhooks { mutating: true, features })),
    (ADMISSION, "ValidatingAdmissionPolicy", |features| {
        Arc::new(admission_policy::Policy { mutating: false, features })
    }),
    (ADMISSION, "ValidatingAdmissionPolicyBinding", |_| Arc::new(admission_policy::PolicyBinding { mutating: false })),
    (ADMISSION, "ValidatingWebhookConfiguration", |features| {
        Arc::new(webhooks::Webhooks { mutating: false, features })
    }),
    ("apiextensions.k8s.io", "CustomResourceDefinition", |features| {
        Arc::new(crd::CustomResourceDefinition { features })
    }),
    ("apiregistration.k8s.io", "APIService", |_| Arc::new(api_service::ApiService)),
];

/// Returns the REST strategy of a kind, or the default strategy if the kind has none of its own.
pub fn strategy_for(group: &str, kind: &str, features: Features) -> Arc<dyn RestStrategy> {
    match TABLE.iter().find(|(g, k, _)| *g == group && *k == kind) {
        Some((_, _, new)) => new(features),
        None => Arc::new(DefaultStrategy),
    }
}

#[cfg(test)]
mod check;
#[cfg(test)]
mod version_tests;

#[cfg(test)]
mod tests {
    use std::path::Path;

    use api_machinery::{KindTable, is_internal_type};
    use serde_json::json;

    use super::*;

    #[test]
    fn every_entry_of_the_validation_table_names_a_known_kind() {
        let kinds = KindTable::all();
        for (group, kind, _) in TABLE {
            assert!(kinds.kind(group, kind).is_some(), "{group} {kind}");
        }
    }

    /// Checks that an update does not treat a PersistentVolumeClaim that an older version stored as changed, although decoding adds a null
    /// field that the stored object lacks.
    #[test]
    fn fields_that_decoding_normalizes_in_a_stored_object_do_not_count_as_changed_by_an_update() {
        let source = json!({"kind": "PersistentVolumeClaim", "name": "a"});
        let old = json!({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": "b"}, "spec": {
            "accessModes": ["ReadWriteOnce"], "dataSource": source, "resources": {"requests": {"storage": "1Gi"}}}});
        let strategy = strategy_for(CORE, "PersistentVolumeClaim", Features::NEWEST);
        let mut new = decoded(&old, Features::NEWEST);
        assert_ne!(new["spec"]["dataSource"], source);
        strategy.default(&mut new);
        strategy.prepare_update(&mut new, &old);
        let mut errors = FieldErrors::new();
        strategy.ratchet_update(&new, &old, Features::NEWEST, &mut errors);
        assert!(errors.is_empty(), "{errors:?}");
    }

    /// Checks that every type name passed to `as_internal` or `internal_diff` is one of upstream's internal API types. With a misspelt
    /// name, an error message would silently show the value in its published form instead.
    #[test]
    fn every_go_type_name_in_the_validation_sources_exists_in_the_schema() {
        let mut open = vec![Path::new(env!("CARGO_MANIFEST_DIR")).join("src")];
        let mut found = 0;
        while let Some(path) = open.pop() {
            if let Ok(folder) = path.read_dir() {
                open.extend(folder.map(|file| file.expect("a file").path()));
                continue;
            }
            // This file names the functions without calling them.
            if path.ends_with("lib.rs") {
                continue;
            }
            let text = std::fs::read_to_string(&path).expect("source text");
            for function in ["as_internal(", "internal_diff(", ".show(", ".diff("] {
                for call in text.split(function).skip(1) {
                    let quoted = call.trim_start().strip_prefix('"');
                    let Some((name, _)) = quoted.and_then(|rest| rest.split_once('"')) else {
                        continue;
                    };
                    found += 1;
                    assert!(is_internal_type(name), "{name} in {}", path.display());
                }
            }
        }
        assert!(found > 0);
    }
}
