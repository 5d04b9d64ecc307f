//! The annotations and values on claims, volumes and classes that binders and provisioners use. All are upstream's.

/// The annotation that marks a claim whose binding to a volume has completed. If the annotation is removed, the claim must be bound again.
pub const BIND_COMPLETED: &str = "pv.kubernetes.io/bind-completed";
/// The annotation on a claim or volume whose reference to its counterpart was written by Kubernetes, not by a user.
pub const BOUND_BY_CONTROLLER: &str = "pv.kubernetes.io/bound-by-controller";
/// The annotation on a claim that names the node that the scheduler has chosen for the claim's pod. Once it is set, provisioning may begin.
pub const SELECTED_NODE: &str = "volume.kubernetes.io/selected-node";
/// The annotation on a volume that names the provisioner that created it, and that must delete it.
pub const PROVISIONED_BY: &str = "pv.kubernetes.io/provisioned-by";
/// The annotation on a claim or volume whose type was migrated to a CSI driver. It names that driver.
pub const MIGRATED_TO: &str = "pv.kubernetes.io/migrated-to";
/// The annotation on a claim that names the provisioner that must create its volume.
pub const STORAGE_PROVISIONER: &str = "volume.kubernetes.io/storage-provisioner";
/// The older name of [`STORAGE_PROVISIONER`]; both are written.
pub const BETA_STORAGE_PROVISIONER: &str = "volume.beta.kubernetes.io/storage-provisioner";
/// The legacy annotation on a claim or volume that names its StorageClass. It takes precedence over the field.
pub const BETA_STORAGE_CLASS: &str = "volume.beta.kubernetes.io/storage-class";
/// The annotation on an expanded PersistentVolume that holds its capacity from before the expansion, which is the size that its file system
/// still has.
pub const FORMER_CAPACITY: &str = "volume.alpha.kubernetes.io/pre-resize-capacity";
/// The annotation that marks a StorageClass as the default for claims that name no class.
pub const IS_DEFAULT_CLASS: &str = api_machinery::DEFAULT_STORAGE_CLASS_MARKS[0];
/// The provisioner of classes whose volumes are made by hand.
pub const NO_PROVISIONER: &str = "kubernetes.io/no-provisioner";
/// The binding mode of classes whose claims wait for a pod.
pub const WAIT_FOR_FIRST_CONSUMER: &str = "WaitForFirstConsumer";
