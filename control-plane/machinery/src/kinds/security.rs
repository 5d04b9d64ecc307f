//! The kinds of `rbac.authorization.k8s.io` and `certificates.k8s.io`.

use features::{Features, Gate, KubernetesVersion};

use super::row::{cluster, namespaced};
use crate::kind::{Kind, Verbs};

const RBAC: &str = "rbac.authorization.k8s.io";
const CERTIFICATES: &str = "certificates.k8s.io";

pub(super) fn kinds(features: Features) -> Vec<Kind> {
    let keeps_generation = features.since(KubernetesVersion::V1_38);
    vec![
        cluster(RBAC, "ClusterRoleBinding", "clusterrolebindings"),
        cluster(RBAC, "ClusterRole", "clusterroles"),
        namespaced(RBAC, "RoleBinding", "rolebindings"),
        namespaced(RBAC, "Role", "roles"),
        cluster(CERTIFICATES, "CertificateSigningRequest", "certificatesigningrequests")
            .short(&["csr"])
            .own_sub("approval", Verbs::GET_PATCH_UPDATE)
            .status()
            .field("spec.signerName"),
        cluster(CERTIFICATES, "ClusterTrustBundle", "clustertrustbundles")
            .behind(Gate::ClusterTrustBundle)
            .when(keeps_generation, Kind::keeps_generation)
            .hashed_as("v1beta1")
            .field("spec.signerName"),
        namespaced(CERTIFICATES, "PodCertificateRequest", "podcertificaterequests")
            .behind(Gate::PodCertificateRequest)
            .when(keeps_generation, Kind::keeps_generation)
            .hashed_as("v1beta1")
            .status()
            .field("spec.nodeName")
            .field("spec.podName")
            .field("spec.signerName"),
    ]
}
