//! The kinds that configure the API server itself: `admissionregistration.k8s.io`, `apiextensions.k8s.io`, `apiregistration.k8s.io`,
//! `flowcontrol.apiserver.k8s.io` and `storagemigration.k8s.io`.

use features::{Features, Gate, KubernetesVersion};

use super::row::cluster;
use crate::kind::Kind;

const ADMISSION: &str = "admissionregistration.k8s.io";
const APIEXTENSIONS: &str = "apiextensions.k8s.io";
const APIREGISTRATION: &str = "apiregistration.k8s.io";
const FLOWCONTROL: &str = "flowcontrol.apiserver.k8s.io";
const CATEGORY: &str = "api-extensions";

pub(super) fn kinds(features: Features) -> Vec<Kind> {
    // Upstream stores a kind in its beta version during the first release in which it is stable, so that a rollback can read it.
    let is_first_release = features.version() == KubernetesVersion::V1_36;
    let mutating = |kind, plural| admission(kind, plural).when(is_first_release, |kind| kind.hashed_as("v1beta1"));
    vec![
        mutating("MutatingAdmissionPolicy", "mutatingadmissionpolicies"),
        mutating("MutatingAdmissionPolicyBinding", "mutatingadmissionpolicybindings"),
        admission("MutatingWebhookConfiguration", "mutatingwebhookconfigurations"),
        admission("ValidatingAdmissionPolicy", "validatingadmissionpolicies").status(),
        admission("ValidatingAdmissionPolicyBinding", "validatingadmissionpolicybindings"),
        admission("ValidatingWebhookConfiguration", "validatingwebhookconfigurations"),
        cluster(APIEXTENSIONS, "CustomResourceDefinition", "customresourcedefinitions")
            .short(&["crd", "crds"])
            .category(CATEGORY)
            .keeps_generation()
            .stored_at("apiextensions.k8s.io/customresourcedefinitions")
            .hashed_as("v1beta1")
            .status(),
        cluster(APIREGISTRATION, "APIService", "apiservices")
            .category(CATEGORY)
            .stored_at("apiregistration.k8s.io/apiservices")
            .status(),
        cluster(FLOWCONTROL, "FlowSchema", "flowschemas").keeps_generation().status(),
        cluster(FLOWCONTROL, "PriorityLevelConfiguration", "prioritylevelconfigurations").keeps_generation().status(),
        cluster("storagemigration.k8s.io", "StorageVersionMigration", "storageversionmigrations")
            .behind(Gate::StorageVersionMigrator)
            .hashed_as("v1beta1")
            .status(),
    ]
}

fn admission(kind: &'static str, plural: &'static str) -> Kind {
    cluster(ADMISSION, kind, plural).category(CATEGORY).keeps_generation()
}
