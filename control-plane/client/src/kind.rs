//! The built-in kinds that clients in the process read as typed structs.
//!
//! Each kind's reader is compiled once, here, and for speed. A generic one would be compiled again in each crate that calls it, with that
//! crate's settings.

use k8s_openapi::api::{
    admissionregistration, apps, authorization, autoscaling, batch, certificates, coordination, core, discovery,
    networking, node, policy, rbac, resource, storage, storagemigration,
};
use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use k8s_openapi::kube_aggregator::pkg::apis::apiregistration;
use k8s_openapi::{Metadata, Resource};
use serde::Serialize;

use crate::read::read;

/// A built-in kind with ordinary metadata. To add one, name it in the table of this trait's module.
pub trait Kind: Resource + Metadata<Ty = ObjectMeta> + Serialize + Clone + Send + Sync + 'static {
    /// Deserializes an object without its `managedFields`.
    ///
    /// # Errors
    ///
    /// Returns an error if the JSON is no object of this kind.
    fn from_json(json: &[u8]) -> serde_json::Result<Self>;
}

macro_rules! kinds {
    ($($group:ident::$version:ident { $($kind:ident),+ })+) => {$($(
        impl Kind for $group::$version::$kind {
            fn from_json(json: &[u8]) -> serde_json::Result<Self> {
                read(json)
            }
        }
    )+)+};
}

kinds! {
    admissionregistration::v1 { ValidatingAdmissionPolicy }
    apiextensions::v1 { CustomResourceDefinition }
    apiregistration::v1 { APIService }
    apps::v1 { ControllerRevision, DaemonSet, Deployment, ReplicaSet, StatefulSet }
    authorization::v1 { SubjectAccessReview }
    autoscaling::v2 { HorizontalPodAutoscaler }
    batch::v1 { CronJob, Job }
    certificates::v1 { CertificateSigningRequest, ClusterTrustBundle, PodCertificateRequest }
    coordination::v1 { Lease }
    core::v1 { ConfigMap, Endpoints, Event, LimitRange, Namespace, Node, PersistentVolume, PersistentVolumeClaim }
    core::v1 { Pod, PodTemplate, ReplicationController, ResourceQuota, Secret, Service, ServiceAccount }
    discovery::v1 { EndpointSlice }
    networking::v1 { IPAddress, NetworkPolicy, ServiceCIDR }
    node::v1 { RuntimeClass }
    policy::v1 { PodDisruptionBudget }
    rbac::v1 { ClusterRole, ClusterRoleBinding }
    resource::v1 { DeviceClass, DeviceTaintRule, ResourceClaim, ResourceClaimTemplate, ResourceSlice }
    storage::v1 { CSIDriver, CSINode, CSIStorageCapacity, StorageClass, VolumeAttachment, VolumeAttributesClass }
    storagemigration::v1 { StorageVersionMigration }
}
