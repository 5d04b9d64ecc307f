//! A table of the source files that write status conditions, with the condition types that each one writes and when it updates them.

/// Each source file that writes status conditions, with the condition types that it writes and a description of when they are updated.
pub const CONDITIONS: &[(&str, &[&str], &str)] = &[
    ("control-plane/history/src/undo/kinds.rs", &[], "restores a status, which its controller then keeps"),
    (
        "control-plane/api-server/src/aggregator/availability.rs",
        &["Available"],
        "asked again every 30 s, and whenever the Service changes",
    ),
    ("control-plane/api-server/src/registry/conditions.rs", &[], "sets what its callers name"),
    ("control-plane/api-server/src/registry/conversion/autoscaling.rs", &[], "translates between two versions"),
    (
        "control-plane/api-server/src/controllers/crd/finalizer.rs",
        &["Terminating"],
        "the clean-up, until the definition goes",
    ),
    (
        "control-plane/validation/src/api_service.rs",
        &["Available"],
        "local groups are always available; others are asked",
    ),
    ("control-plane/validation/src/conditions.rs", &[], "checks what others write"),
    ("control-plane/validation/src/pod/create.rs", &["PodScheduled"], "the scheduler, once no gate is left"),
    (
        "control-plane/validation/src/certificate_signing_request.rs",
        &[],
        "keeps the times of what approvers and signers write",
    ),
    ("control-plane/api-server/src/handlers/subresources/binding.rs", &["PodScheduled"], "a bound pod stays bound"),
    (
        "control-plane/api-server/src/controllers/priority_and_fairness.rs",
        &["Dangling"],
        "every API server, at each change of a schema or level",
    ),
    ("control-plane/api-server/src/handlers/subresources/eviction.rs", &["DisruptionTarget"], "the pod goes"),
    ("control-plane/cel/src/admission.rs", &[], "names the fields that expressions may read"),
    ("control-plane/client/src/read.rs", &[], "reads what others write"),
    (
        "control-plane/controllers/src/load_balancer/status.rs",
        &[],
        "xebec.io/LoadBalancer: with every change of Services and nodes; removed when the Service is not ours",
    ),
    (
        "control-plane/controllers/src/autoscaling/status.rs",
        &["AbleToScale", "ScalingActive", "ScalingLimited"],
        "the autoscaler, with every look",
    ),
    ("control-plane/controllers/src/certificates/approval.rs", &["Approved", "Denied"], "a decision, for good"),
    ("control-plane/controllers/src/certificates/signing.rs", &["Failed"], "a decision, for good"),
    (
        "control-plane/controllers/src/deployment/status.rs",
        &["Available", "Progressing", "ReplicaFailure"],
        "rewritten with every status",
    ),
    ("control-plane/controllers/src/disruption/budget.rs", &["DisruptionAllowed"], "rewritten with every status"),
    (
        "control-plane/controllers/src/disruption/stale.rs",
        &["DisruptionTarget"],
        "takes the condition back where a pod stayed",
    ),
    (
        "control-plane/controllers/src/job/decision.rs",
        &["Complete", "Failed", "Suspended"],
        "a Job ends once; Suspended follows the spec",
    ),
    (
        "control-plane/controllers/src/namespace/conditions.rs",
        &["NamespaceContentRemaining"],
        "rewritten with every attempt to empty it",
    ),
    ("control-plane/controllers/src/node_lifecycle/health.rs", &["Ready"], "the node's agent, when it is back"),
    ("control-plane/controllers/src/replicas/kinds.rs", &[], "translates between two kinds"),
    ("control-plane/controllers/src/replicas/plan.rs", &["ReplicaFailure"], "taken off when pods can be made again"),
    ("control-plane/controllers/src/service_cidr.rs", &["Ready"], "rewritten when the range is deleted"),
    ("control-plane/controllers/src/taint_eviction.rs", &["DisruptionTarget"], "the pod goes"),
    ("control-plane/scheduler/src/preemption/eviction.rs", &["DisruptionTarget"], "the pod goes"),
    (
        "control-plane/controllers/src/volumes/expansion.rs",
        &["ControllerResizeError", "FileSystemResizePending"],
        "each stage replaces the one before; the last one leaves none",
    ),
    (
        "control-plane/controllers/src/volumes/unused.rs",
        &["Unused"],
        "the controller, when the first pod uses a claim and when the last one ends",
    ),
    ("control-plane/controllers/src/support/conditions.rs", &[], "sets what its callers name"),
    (
        "control-plane/controllers/src/storage_migration/status.rs",
        &["Failed", "Running", "Succeeded"],
        "a migration ends once, and Running then becomes false",
    ),
    (
        "control-plane/controllers/src/devices/taint_eviction/rules.rs",
        &["EvictionInProgress"],
        "the controller, when the rule or the number of its pods changes",
    ),
    (
        "control-plane/structural/src/status.rs",
        &["Established", "KubernetesAPIApprovalPolicyConformant", "NamesAccepted", "NonStructuralSchema"],
        "once set, recomputed with every change of the definition or of another one",
    ),
    ("control-plane/scheduler/src/failure.rs", &["PodScheduled"], "binding makes it true"),
    ("control-plane/src/api_services.rs", &["Available"], "local groups are always available"),
    ("node/network/src/routes/publish.rs", &["PodNetworkDegraded"], "the agent, when the other nodes answer again"),
    (
        "node/src/node/status/conditions.rs",
        &["DiskPressure", "MemoryPressure", "PIDPressure", "Ready"],
        "the agent, with every heartbeat; it removes HealthChecksFailing when all checks pass",
    ),
    ("node/pods/src/pod/conditions.rs", &["ContainersReady", "Initialized", "Ready"], "the agent, with every status"),
    ("node/pods/src/pod/resize.rs", &["PodResizeInProgress", "PodResizePending"], "the agent, with every status"),
    (
        "node/volumes/src/claims/expansion.rs",
        &["FileSystemResizePending", "NodeResizeError", "Resizing"],
        "the agent, when the file system has grown",
    ),
    (
        "operations/test-cluster/src/simulation.rs",
        &[],
        "sets what its callers name, at each change of a simulated Node or pod",
    ),
];
