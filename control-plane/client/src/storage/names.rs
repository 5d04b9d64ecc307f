//! The annotations and values on claims, volumes and classes that binders and provisioners use. All are upstream's.

/// On a claim: binding has finished once. Its absence later means that somebody wants it to be bound again.
pub const BIND_COMPLETED: &str = "pv.kubernetes.io/bind-completed";
/// On a claim or volume: the reference to the other one was written by Kubernetes, not by a user.
pub const BOUND_BY_CONTROLLER: &str = "pv.kubernetes.io/bound-by-controller";
/// On a claim: the node that the scheduler has chosen for its pod. Provisioning may begin.
pub const SELECTED_NODE: &str = "volume.kubernetes.io/selected-node";
/// The annotation on a volume that names the provisioner that created it, and that must delete it.
pub const PROVISIONED_BY: &str = "pv.kubernetes.io/provisioned-by";
/// On a claim or volume of a type that a CSI driver has taken over: that driver.
pub const MIGRATED_TO: &str = "pv.kubernetes.io/migrated-to";
/// The annotation on a claim that names the provisioner that must create its volume.
pub const STORAGE_PROVISIONER: &str = "volume.kubernetes.io/storage-provisioner";
/// The older name of [`STORAGE_PROVISIONER`]; both are written.
pub const BETA_STORAGE_PROVISIONER: &str = "volume.beta.kubernetes.io/storage-provisioner";
/// The legacy annotation on a claim or volume that names its StorageClass. It takes precedence over the field.
pub const BETA_STORAGE_CLASS: &str = "volume.beta.kubernetes.io/storage-class";
/// On a volume: the size that its file system still has, while the volume itself has grown.
pub const FORMER_CAPACITY: &str = "volume.alpha.kubernetes.io/pre-resize-capacity";
/// On a StorageClass: claims that name no class get this one.
pub const IS_DEFAULT_CLASS: &str = "storageclass.kubernetes.io/is-default-class";
/// The older name of [`IS_DEFAULT_CLASS`].
pub const BETA_IS_DEFAULT_CLASS: &str = "storageclass.beta.kubernetes.io/is-default-class";
/// The provisioner of classes whose volumes are made by hand.
pub const NO_PROVISIONER: &str = "kubernetes.io/no-provisioner";
/// The binding mode of classes whose claims wait for a pod.
pub const WAIT_FOR_FIRST_CONSUMER: &str = "WaitForFirstConsumer";
