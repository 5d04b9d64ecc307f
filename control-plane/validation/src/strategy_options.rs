//! The per-kind options of the write path, such as whether a PUT may create an object and whether a delete returns it.
//!
//! The options mirror upstream's behaviour, and are kept in one table. Behaviour that needs code is in a
//! [`RestStrategy`](crate::RestStrategy).
//!
//! Upstream: `staging/src/k8s.io/apiserver/pkg/registry/rest`.

use crate::subresources::METADATA;

/// The format that the names of a kind's objects must have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NameFormat {
    /// The object's name must be a DNS subdomain: at most 253 characters of `[a-z0-9.-]`.
    DnsSubdomain,
    /// The object's name must be a DNS subdomain, and errors use the wording of upstream's newer name validation. With this format,
    /// `generateName` is not validated.
    LongName,
    /// The object's name must be a DNS label: at most 63 characters of `[a-z0-9-]`.
    DnsLabel,
    /// Any name that is valid as a URL path segment: not `.` or `..`, and without `/` and `%`.
    PathSegment,
    /// An IP address in canonical form.
    IpAddress,
}

/// The default handling of an object's dependents, for a delete that sets no propagation policy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GarbageCollectionPolicy {
    Background,
    Orphan,
    /// Objects of this kind have no dependents, so the garbage collection finalizers are never set on them.
    Unsupported,
}

/// The changes that increment `metadata.generation`, for kinds that have it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GenerationPolicy {
    /// `metadata.generation` starts at 1 and is incremented by each change to the object's desired state.
    Desired,
    /// `metadata.generation` is incremented by each change to the object's desired state or labels.
    DesiredAndLabels,
    /// `metadata.generation` is never incremented, and stays 1.
    Nothing,
    /// `metadata.generation` is unset on a new object, and is incremented by each change to the desired state.
    FromFirstChange,
}

/// The options that control how the API server writes objects of one kind.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StrategyOptions {
    /// Whether a PUT creates the object if it does not exist.
    pub creates_on_update: bool,
    /// Whether a PUT without a resourceVersion replaces the stored object unconditionally.
    pub updates_unconditionally: bool,
    /// Whether a completed delete returns the deleted object instead of a `Status`.
    pub returns_deleted: bool,
    pub names: NameFormat,
    pub dependents: GarbageCollectionPolicy,
    /// The metadata fields that a write through `/status` cannot change.
    pub status_keeps: &'static [&'static str],
    /// Whether a create request may set the object's status.
    pub created_with_status: bool,
    pub generation: GenerationPolicy,
}

const PLAIN: StrategyOptions = StrategyOptions {
    creates_on_update: false,
    updates_unconditionally: true,
    returns_deleted: false,
    names: NameFormat::DnsSubdomain,
    dependents: GarbageCollectionPolicy::Background,
    status_keeps: &[],
    created_with_status: false,
    generation: GenerationPolicy::Desired,
};
/// The options of kinds whose `/status` subresource changes no metadata.
const STATUS_ONLY: StrategyOptions = StrategyOptions { status_keeps: METADATA, ..PLAIN };
const STATUS_ONLY_CONDITIONAL: StrategyOptions = StrategyOptions { status_keeps: METADATA, ..CONDITIONAL };
const CREATED_BY_PUT: StrategyOptions = StrategyOptions { creates_on_update: true, ..PLAIN };
const CONDITIONAL: StrategyOptions = StrategyOptions { updates_unconditionally: false, ..PLAIN };
const RETURNED: StrategyOptions = StrategyOptions { returns_deleted: true, ..PLAIN };
const RETURNED_CONDITIONAL: StrategyOptions = StrategyOptions { returns_deleted: true, ..CONDITIONAL };
const RBAC: StrategyOptions = StrategyOptions { names: NameFormat::PathSegment, ..CREATED_BY_PUT };
const ORPHANS: StrategyOptions = StrategyOptions { dependents: GarbageCollectionPolicy::Orphan, ..PLAIN };
const EVENT: StrategyOptions = StrategyOptions { dependents: GarbageCollectionPolicy::Unsupported, ..CREATED_BY_PUT };
const LABEL: StrategyOptions = StrategyOptions { names: NameFormat::DnsLabel, ..PLAIN };

/// The options of each kind, by group and plural name. Kinds that are not listed have the defaults.
const TABLE: &[(&str, &str, StrategyOptions)] = &[
    ("", "endpoints", CREATED_BY_PUT),
    ("", "events", StrategyOptions { names: NameFormat::PathSegment, ..EVENT }),
    ("", "limitranges", CREATED_BY_PUT),
    ("", "namespaces", StrategyOptions { returns_deleted: true, ..LABEL }),
    ("", "nodes", StrategyOptions { created_with_status: true, ..PLAIN }),
    ("", "persistentvolumeclaims", RETURNED),
    ("", "persistentvolumes", RETURNED),
    (
        "",
        "pods",
        StrategyOptions {
            status_keeps: &["ownerReferences"],
            // Only its class counts.
            created_with_status: true,
            ..RETURNED
        },
    ),
    ("", "podtemplates", RETURNED),
    ("", "replicationcontrollers", StrategyOptions { names: NameFormat::LongName, ..ORPHANS }),
    ("", "resourcequotas", RETURNED),
    ("", "serviceaccounts", RETURNED),
    ("", "services", StrategyOptions { creates_on_update: true, returns_deleted: true, ..LABEL }),
    ("admissionregistration.k8s.io", "mutatingadmissionpolicies", CONDITIONAL),
    ("admissionregistration.k8s.io", "mutatingadmissionpolicybindings", CONDITIONAL),
    ("admissionregistration.k8s.io", "mutatingwebhookconfigurations", CONDITIONAL),
    ("admissionregistration.k8s.io", "validatingadmissionpolicies", STATUS_ONLY_CONDITIONAL),
    ("admissionregistration.k8s.io", "validatingadmissionpolicybindings", CONDITIONAL),
    ("admissionregistration.k8s.io", "validatingwebhookconfigurations", CONDITIONAL),
    ("apiextensions.k8s.io", "customresourcedefinitions", CONDITIONAL),
    (
        "apiregistration.k8s.io",
        "apiservices",
        // That of the core group ends with a dot: `v1.`
        StrategyOptions { names: NameFormat::PathSegment, ..STATUS_ONLY_CONDITIONAL },
    ),
    ("apps", "deployments", StrategyOptions { status_keeps: &["labels"], ..PLAIN }),
    ("apps", "statefulsets", LABEL),
    ("batch", "jobs", ORPHANS),
    ("certificates.k8s.io", "certificatesigningrequests", StrategyOptions { names: NameFormat::PathSegment, ..PLAIN }),
    // The strategy checks the name, which depends on the signer.
    ("certificates.k8s.io", "clustertrustbundles", StrategyOptions { names: NameFormat::PathSegment, ..CONDITIONAL }),
    ("certificates.k8s.io", "podcertificaterequests", STATUS_ONLY_CONDITIONAL),
    ("coordination.k8s.io", "leases", StrategyOptions { updates_unconditionally: false, ..CREATED_BY_PUT }),
    ("discovery.k8s.io", "endpointslices", StrategyOptions { generation: GenerationPolicy::DesiredAndLabels, ..PLAIN }),
    ("events.k8s.io", "events", EVENT),
    ("flowcontrol.apiserver.k8s.io", "flowschemas", STATUS_ONLY),
    ("flowcontrol.apiserver.k8s.io", "prioritylevelconfigurations", STATUS_ONLY),
    ("networking.k8s.io", "ipaddresses", StrategyOptions { names: NameFormat::IpAddress, ..PLAIN }),
    ("networking.k8s.io", "servicecidrs", STATUS_ONLY),
    ("node.k8s.io", "runtimeclasses", StrategyOptions { updates_unconditionally: false, ..CREATED_BY_PUT }),
    ("policy", "poddisruptionbudgets", StrategyOptions { names: NameFormat::PathSegment, ..CONDITIONAL }),
    ("rbac.authorization.k8s.io", "clusterrolebindings", RBAC),
    ("rbac.authorization.k8s.io", "clusterroles", RBAC),
    ("rbac.authorization.k8s.io", "rolebindings", RBAC),
    ("rbac.authorization.k8s.io", "roles", RBAC),
    ("resource.k8s.io", "deviceclasses", StrategyOptions { names: NameFormat::LongName, ..RETURNED }),
    ("resource.k8s.io", "devicetaintrules", StrategyOptions { returns_deleted: true, ..STATUS_ONLY }),
    ("resource.k8s.io", "resourceclaims", StrategyOptions { returns_deleted: true, ..STATUS_ONLY }),
    ("resource.k8s.io", "resourceclaimtemplates", RETURNED),
    ("resource.k8s.io", "resourceslices", RETURNED),
    ("scheduling.k8s.io", "priorityclasses", StrategyOptions { generation: GenerationPolicy::Nothing, ..PLAIN }),
    (
        "storage.k8s.io",
        "csidrivers",
        StrategyOptions { generation: GenerationPolicy::FromFirstChange, ..RETURNED_CONDITIONAL },
    ),
    (
        "storage.k8s.io",
        "csinodes",
        StrategyOptions { created_with_status: true, returns_deleted: true, ..STATUS_ONLY_CONDITIONAL },
    ),
    ("storage.k8s.io", "csistoragecapacities", CONDITIONAL),
    ("storage.k8s.io", "storageclasses", RETURNED),
    ("storage.k8s.io", "volumeattachments", StrategyOptions { returns_deleted: true, ..STATUS_ONLY_CONDITIONAL }),
    ("storage.k8s.io", "volumeattributesclasses", RETURNED),
    ("storagemigration.k8s.io", "storageversionmigrations", STATUS_ONLY_CONDITIONAL),
];

/// The options that control how the API server writes custom resources, such as whether a PUT may create one.
pub static CUSTOM_RESOURCE_OPTIONS: StrategyOptions = STATUS_ONLY_CONDITIONAL;

/// Returns the strategy options of a kind.
pub fn strategy_options_for(group: &str, plural: &str) -> &'static StrategyOptions {
    TABLE.iter().find(|(g, p, _)| *g == group && *p == plural).map_or(&PLAIN, |(_, _, strategy)| strategy)
}

/// Returns how many times upstream validates the metadata of an object of this resource in an update. It does so twice for every kind, and
/// most kinds' strategies do so again. Each validation adds the same errors to the response.
pub fn metadata_checks(plural: &str) -> usize {
    const ONCE_MORE: [&str; 29] = [
        "cronjobs",
        "csidrivers",
        "csinodes",
        "customresourcedefinitions",
        "daemonsets",
        "deployments",
        "endpointslices",
        "events",
        "flowschemas",
        "horizontalpodautoscalers",
        "leases",
        "limitranges",
        "mutatingadmissionpolicies",
        "mutatingadmissionpolicybindings",
        "mutatingwebhookconfigurations",
        "networkpolicies",
        "podtemplates",
        "priorityclasses",
        "prioritylevelconfigurations",
        "replicasets",
        "replicationcontrollers",
        "resourcequotas",
        "resourceslices",
        "servicecidrs",
        "services",
        "statefulsets",
        "validatingadmissionpolicies",
        "validatingwebhookconfigurations",
        "volumeattachments",
    ];
    match plural {
        "poddisruptionbudgets" => 2,
        _ if ONCE_MORE.contains(&plural) => 3,
        _ => 4,
    }
}
