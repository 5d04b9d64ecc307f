//! The kinds of which only administrators, and the programs that they install, create objects.

/// A kind that tenants cannot fill with objects. Only such kinds may be parsed as a whole by [`ObjectReader::list`](crate::ObjectReader::list),
/// because a parsed object takes ten or more times the memory of its JSON.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AdminKind {
    group: &'static str,
    plural: &'static str,
}

const ADMISSION: &str = "admissionregistration.k8s.io";
const FLOW_CONTROL: &str = "flowcontrol.apiserver.k8s.io";

impl AdminKind {
    pub const API_SERVICES: Self = Self::new("apiregistration.k8s.io", "apiservices");
    pub const CLUSTER_ROLES: Self = Self::new("rbac.authorization.k8s.io", "clusterroles");
    pub const FLOW_SCHEMAS: Self = Self::new(FLOW_CONTROL, "flowschemas");
    pub const INGRESS_CLASSES: Self = Self::new("networking.k8s.io", "ingressclasses");
    pub const LIMIT_RANGES: Self = Self::new("", "limitranges");
    pub const MUTATING_POLICIES: Self = Self::new(ADMISSION, "mutatingadmissionpolicies");
    pub const MUTATING_POLICY_BINDINGS: Self = Self::new(ADMISSION, "mutatingadmissionpolicybindings");
    pub const MUTATING_WEBHOOKS: Self = Self::new(ADMISSION, "mutatingwebhookconfigurations");
    pub const PERSISTENT_VOLUMES: Self = Self::new("", "persistentvolumes");
    pub const PRIORITY_CLASSES: Self = Self::new("scheduling.k8s.io", "priorityclasses");
    pub const PRIORITY_LEVELS: Self = Self::new(FLOW_CONTROL, "prioritylevelconfigurations");
    pub const RESOURCE_QUOTAS: Self = Self::new("", "resourcequotas");
    pub const STORAGE_CLASSES: Self = Self::new("storage.k8s.io", "storageclasses");
    pub const VALIDATING_POLICIES: Self = Self::new(ADMISSION, "validatingadmissionpolicies");
    pub const VALIDATING_POLICY_BINDINGS: Self = Self::new(ADMISSION, "validatingadmissionpolicybindings");
    pub const VALIDATING_WEBHOOKS: Self = Self::new(ADMISSION, "validatingwebhookconfigurations");

    const fn new(group: &'static str, plural: &'static str) -> Self {
        Self { group, plural }
    }

    pub const fn group(self) -> &'static str {
        self.group
    }

    pub const fn plural(self) -> &'static str {
        self.plural
    }
}
