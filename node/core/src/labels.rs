//! The kubelet's own labels and annotations on sandboxes and containers. They hold all state that must outlive a restart of the agent, so
//! that a kubelet can take over this agent's containers, and the agent those of a kubelet.

/// Label: the pod's name.
pub const POD_NAME: &str = "io.kubernetes.pod.name";
/// Label: the pod's namespace.
pub const POD_NAMESPACE: &str = "io.kubernetes.pod.namespace";
/// Label: the pod's uid.
pub const POD_UID: &str = "io.kubernetes.pod.uid";
/// Label: the container's name in the pod.
pub const CONTAINER_NAME: &str = "io.kubernetes.container.name";
/// The container annotation with a hash of the container's spec, which is used to detect that the spec has changed.
pub const CONTAINER_HASH: &str = "io.kubernetes.container.hash";
/// Annotation: how often this container was started before.
pub const RESTART_COUNT: &str = "io.kubernetes.container.restartCount";
/// The container annotation that holds the path at which the container may write its termination message.
pub const TERMINATION_MESSAGE_PATH: &str = "io.kubernetes.container.terminationMessagePath";
/// The annotation that holds the container's termination message policy: `File` or `FallbackToLogsOnError`.
pub const TERMINATION_MESSAGE_POLICY: &str = "io.kubernetes.container.terminationMessagePolicy";
/// The CRI annotation that records the pod's termination grace period, in seconds. It is used to stop a pod whose API object is gone.
pub const POD_TERMINATION_GRACE: &str = "io.kubernetes.pod.terminationGracePeriod";
/// The annotation that holds the pod's deletion grace period, in seconds.
pub const POD_DELETION_GRACE: &str = "io.kubernetes.pod.deletionGracePeriod";
/// The annotation that holds a container's preStop hook as JSON, so that the hook can still run when the pod's API object is gone.
pub const PRE_STOP: &str = "io.kubernetes.container.preStopHandler";
/// Annotation: the container's ports, as JSON.
pub const PORTS: &str = "io.kubernetes.container.ports";
