//! How kinds differ in the mechanics of writing: which may be created by a PUT, which respond to a delete with the object...
//!
//! Facts of Kubernetes as rows of one table; what needs code is a [`RestStrategy`](crate::RestStrategy).
//!
//! Upstream: `staging/src/k8s.io/apiserver/pkg/registry/rest`.

use crate::subresources::METADATA;

/// What a name may look like.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NameFormat {
    /// At most 253 characters of `[a-z0-9.-]`.
    DnsSubdomain,
    /// The same, in the words of upstream's newer checks; what a name is made from is not checked then.
    LongName,
    /// At most 63 characters of `[a-z0-9-]`.
    DnsLabel,
    /// Anything that can stand in a path: not `.`, `..`, and without `/` and `%`.
    PathSegment,
    /// An IP address as it is printed.
    IpAddress,
}

/// What becomes of dependents when a delete does not say.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GarbageCollectionPolicy {
    Background,
    Orphan,
    /// The kind has no dependents: finalizers for them are never set.
    Unsupported,
}

/// What `metadata.generation` counts, of kinds that have it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GenerationPolicy {
    /// Changes of what is desired, from 1 on.
    Desired,
    /// Those, and changes of labels.
    DesiredAndLabels,
    /// Nothing: it stays 1.
    Nothing,
    /// Changes of what is desired; a new object has none.
    FromFirstChange,
}

/// The mechanics of one kind's writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StrategyOptions {
    /// A PUT to a name that does not exist creates it.
    pub creates_on_update: bool,
    /// A PUT without resourceVersion replaces whatever is there.
    pub updates_unconditionally: bool,
    /// A finished delete returns the object and not a `Status`.
    pub returns_deleted: bool,
    pub names: NameFormat,
    pub dependents: GarbageCollectionPolicy,
    /// Metadata that a write through `/status` leaves as it was.
    pub status_keeps: &'static [&'static str],
    /// Who creates it may say its status at once.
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
/// `/status` changes no metadata.
const STATUS_ONLY: StrategyOptions = StrategyOptions {
    status_keeps: METADATA,
    ..PLAIN
};
const STATUS_ONLY_CONDITIONAL: StrategyOptions = StrategyOptions {
    status_keeps: METADATA,
    ..CONDITIONAL
};
const CREATED_BY_PUT: StrategyOptions = StrategyOptions {
    creates_on_update: true,
    ..PLAIN
};
const CONDITIONAL: StrategyOptions = StrategyOptions {
    updates_unconditionally: false,
    ..PLAIN
};
const RETURNED: StrategyOptions = StrategyOptions {
    returns_deleted: true,
    ..PLAIN
};
const RETURNED_CONDITIONAL: StrategyOptions = StrategyOptions {
    returns_deleted: true,
    ..CONDITIONAL
};
const RBAC: StrategyOptions = StrategyOptions {
    names: NameFormat::PathSegment,
    ..CREATED_BY_PUT
};
const ORPHANS: StrategyOptions = StrategyOptions {
    dependents: GarbageCollectionPolicy::Orphan,
    ..PLAIN
};
const EVENT: StrategyOptions = StrategyOptions {
    dependents: GarbageCollectionPolicy::Unsupported,
    ..CREATED_BY_PUT
};
const LABEL: StrategyOptions = StrategyOptions {
    names: NameFormat::DnsLabel,
    ..PLAIN
};

/// Group, plural, strategy; kinds that are not here are plain.
const TABLE: &[(&str, &str, StrategyOptions)] = &[
    ("", "endpoints", CREATED_BY_PUT),
    (
        "",
        "events",
        StrategyOptions {
            names: NameFormat::PathSegment,
            ..EVENT
        },
    ),
    ("", "limitranges", CREATED_BY_PUT),
    (
        "",
        "namespaces",
        StrategyOptions {
            returns_deleted: true,
            ..LABEL
        },
    ),
    (
        "",
        "nodes",
        StrategyOptions {
            created_with_status: true,
            ..PLAIN
        },
    ),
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
    (
        "",
        "replicationcontrollers",
        StrategyOptions {
            names: NameFormat::LongName,
            ..ORPHANS
        },
    ),
    ("", "resourcequotas", RETURNED),
    ("", "serviceaccounts", RETURNED),
    (
        "",
        "services",
        StrategyOptions {
            creates_on_update: true,
            returns_deleted: true,
            ..LABEL
        },
    ),
    (
        "admissionregistration.k8s.io",
        "mutatingadmissionpolicies",
        CONDITIONAL,
    ),
    (
        "admissionregistration.k8s.io",
        "mutatingadmissionpolicybindings",
        CONDITIONAL,
    ),
    (
        "admissionregistration.k8s.io",
        "mutatingwebhookconfigurations",
        CONDITIONAL,
    ),
    (
        "admissionregistration.k8s.io",
        "validatingadmissionpolicies",
        STATUS_ONLY_CONDITIONAL,
    ),
    (
        "admissionregistration.k8s.io",
        "validatingadmissionpolicybindings",
        CONDITIONAL,
    ),
    (
        "admissionregistration.k8s.io",
        "validatingwebhookconfigurations",
        CONDITIONAL,
    ),
    (
        "apiextensions.k8s.io",
        "customresourcedefinitions",
        CONDITIONAL,
    ),
    (
        "apiregistration.k8s.io",
        "apiservices",
        // That of the core group ends with a dot: `v1.`
        StrategyOptions {
            names: NameFormat::PathSegment,
            ..STATUS_ONLY_CONDITIONAL
        },
    ),
    (
        "apps",
        "deployments",
        StrategyOptions {
            status_keeps: &["labels"],
            ..PLAIN
        },
    ),
    ("apps", "statefulsets", LABEL),
    ("batch", "jobs", ORPHANS),
    (
        "certificates.k8s.io",
        "certificatesigningrequests",
        StrategyOptions {
            names: NameFormat::PathSegment,
            ..PLAIN
        },
    ),
    (
        "coordination.k8s.io",
        "leases",
        StrategyOptions {
            updates_unconditionally: false,
            ..CREATED_BY_PUT
        },
    ),
    (
        "discovery.k8s.io",
        "endpointslices",
        StrategyOptions {
            generation: GenerationPolicy::DesiredAndLabels,
            ..PLAIN
        },
    ),
    ("events.k8s.io", "events", EVENT),
    ("flowcontrol.apiserver.k8s.io", "flowschemas", STATUS_ONLY),
    (
        "flowcontrol.apiserver.k8s.io",
        "prioritylevelconfigurations",
        STATUS_ONLY,
    ),
    (
        "networking.k8s.io",
        "ipaddresses",
        StrategyOptions {
            names: NameFormat::IpAddress,
            ..PLAIN
        },
    ),
    ("networking.k8s.io", "servicecidrs", STATUS_ONLY),
    (
        "node.k8s.io",
        "runtimeclasses",
        StrategyOptions {
            updates_unconditionally: false,
            ..CREATED_BY_PUT
        },
    ),
    (
        "policy",
        "poddisruptionbudgets",
        StrategyOptions {
            names: NameFormat::PathSegment,
            ..CONDITIONAL
        },
    ),
    ("rbac.authorization.k8s.io", "clusterrolebindings", RBAC),
    ("rbac.authorization.k8s.io", "clusterroles", RBAC),
    ("rbac.authorization.k8s.io", "rolebindings", RBAC),
    ("rbac.authorization.k8s.io", "roles", RBAC),
    (
        "resource.k8s.io",
        "deviceclasses",
        StrategyOptions {
            names: NameFormat::LongName,
            ..RETURNED
        },
    ),
    (
        "resource.k8s.io",
        "resourceclaims",
        StrategyOptions {
            returns_deleted: true,
            ..STATUS_ONLY
        },
    ),
    ("resource.k8s.io", "resourceclaimtemplates", RETURNED),
    ("resource.k8s.io", "resourceslices", RETURNED),
    (
        "scheduling.k8s.io",
        "priorityclasses",
        StrategyOptions {
            generation: GenerationPolicy::Nothing,
            ..PLAIN
        },
    ),
    (
        "storage.k8s.io",
        "csidrivers",
        StrategyOptions {
            generation: GenerationPolicy::FromFirstChange,
            ..RETURNED_CONDITIONAL
        },
    ),
    ("storage.k8s.io", "csinodes", RETURNED_CONDITIONAL),
    ("storage.k8s.io", "csistoragecapacities", CONDITIONAL),
    ("storage.k8s.io", "storageclasses", RETURNED),
    (
        "storage.k8s.io",
        "volumeattachments",
        StrategyOptions {
            returns_deleted: true,
            ..STATUS_ONLY_CONDITIONAL
        },
    ),
    ("storage.k8s.io", "volumeattributesclasses", RETURNED),
];

/// The mechanics of custom resources.
pub static CUSTOM_RESOURCE_OPTIONS: StrategyOptions = STATUS_ONLY_CONDITIONAL;

/// The mechanics of a kind.
pub fn strategy_options_for(group: &str, plural: &str) -> &'static StrategyOptions {
    TABLE
        .iter()
        .find(|(g, p, _)| *g == group && *p == plural)
        .map_or(&PLAIN, |(_, _, strategy)| strategy)
}

/// How often upstream looks at an object's metadata on an update: twice for every kind, and again in the rules of most. Each
/// time adds the same causes to the response.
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
