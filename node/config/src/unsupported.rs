//! The kubelet's fields and flags that Xebec does not support, each with the reason why it is not needed, or with what to do instead.
//!
//! k3s starts when they are set, and so does Xebec, with a warning. Only a setting that would be unsafe to ignore is rejected.

use super::{Effect, Otherwise, Row, Syntax};

const fn needless(field: &'static str, flag: &'static str, why: &'static str) -> Row {
    Row { field, flag, syntax: Syntax::Any, effect: Effect::Needless(why) }
}

const fn only(field: &'static str, flag: &'static str, accepted: &'static [&'static str], advice: &'static str) -> Row {
    Row { field, flag, syntax: Syntax::Any, effect: Effect::Only(accepted, advice, Otherwise::Warn) }
}

/// Creates the table row of a kubelet setting for which Xebec supports only the `accepted` values. Any other value makes the agent fail to
/// start, whereas with a row from [`only`] it causes a warning.
const fn strict(
    field: &'static str,
    flag: &'static str,
    accepted: &'static [&'static str],
    advice: &'static str,
) -> Row {
    Row { effect: Effect::Only(accepted, advice, Otherwise::Refuse), ..only(field, flag, accepted, advice) }
}

const TRUE: &[&str] = &["true"];
const FALSE: &[&str] = &["false"];
const NONE: &[&str] = &["none"];
const P256: &[&str] = &["ECDSA-P256"];

const EVENTS: &str = "the agent acts on changes as they happen";
const CERTIFICATES: &str = "the agent gets its certificates from the cluster's CA, and renews them";
const KEYS: &str = "the agent's keys are always of that kind; remove it";
const CREDENTIALS: &str = "the agent gets its credentials by joining with a token";
const CACHES: &str = "the agent caches reviews for the kubelet's default times";
const ACCESS: &str = "the agent's API always authenticates and authorizes; --read-only-port serves without that";
const RATE: &str = "the agent does not limit this rate";
const EVENT_RATE: &str = "the agent limits Events for each object";
const PROFILING: &str = "the agent has no profiling or debug flags endpoints";
const HEARTBEAT: &str = "the times of the node's Lease and status are fixed";
const CLUSTER: &str = "all nodes get it from the masters' flag of this name";
const FIREWALL: &str = "the agent manages its own firewall rules";
const OWN_CGROUP: &str = "the agent and the runtime stay in the cgroup of their service";
const RESERVED_CGROUP: &str = "reservations limit the pods, not the system";
const NUMA: &str = "there is no memory or topology manager; use a node with a kubelet";
const MEMORY_QOS: &str = "memory requests are not protected from reclaim; remove it";
const LOGGING: &str = "use --log-level and --log-format";
const CADVISOR: &str = "the agent reads cgroups itself, without cAdvisor";
const DEAD: &str = "one dead container is kept for each container, until its pod is deleted";
const LOCK: &str = "the agent locks its data directory";
const MANIFESTS: &str = "put the manifests into the directory of --pod-manifest-path";

#[rustfmt::skip]
pub(super) static ROWS: &[Row] = &[
    // The agent's API
    strict("enableServer", "enable-server", TRUE, "block the port with a firewall"),
    strict("address", "address", &["0.0.0.0", "::"], "the agent listens on all addresses; restrict the port with a firewall"),
    only("healthzBindAddress", "healthz-bind-address", &["127.0.0.1", "localhost"], "other machines get /healthz at the agent's TLS port"),
    only("authentication.anonymous.enabled", "anonymous-auth", FALSE, ACCESS),
    only("authentication.webhook.enabled", "authentication-token-webhook", TRUE, ACCESS),
    only("authorization.mode", "authorization-mode", &["Webhook"], ACCESS),
    strict("enableDebuggingHandlers", "enable-debugging-handlers", TRUE, "deny logs and exec with RBAC"),
    strict("tlsMinVersion", "tls-min-version", &["VersionTLS12", "VersionTLS11", "VersionTLS10"], "the agent serves TLS 1.2 and 1.3"),
    needless("tlsCipherSuites", "tls-cipher-suites", "the agent offers only ECDHE with AES-GCM or ChaCha20-Poly1305"),
    needless("tlsCurvePreferences", "", "the agent's key exchange groups are fixed"),
    needless("authentication.webhook.cacheTTL", "authentication-token-webhook-cache-ttl", CACHES),
    needless("authorization.webhook.cacheAuthorizedTTL", "authorization-webhook-cache-authorized-ttl", CACHES),
    needless("authorization.webhook.cacheUnauthorizedTTL", "authorization-webhook-cache-unauthorized-ttl", CACHES),
    needless("authentication.x509.clientCAFile", "client-ca-file", "the agent trusts the cluster's CA"),
    needless("tlsCertFile", "tls-cert-file", CERTIFICATES),
    needless("tlsPrivateKeyFile", "tls-private-key-file", CERTIFICATES),
    needless("rotateCertificates", "rotate-certificates", CERTIFICATES),
    needless("serverTLSBootstrap", "rotate-server-certificates", CERTIFICATES),
    only("clientCertificateKeyAlgorithm", "", P256, KEYS),
    only("serverCertificateKeyAlgorithm", "", P256, KEYS),
    needless("", "cert-dir", CERTIFICATES),
    needless("streamingConnectionIdleTimeout", "streaming-connection-idle-timeout", "the container runtime ends idle streams, as with a kubelet"),
    needless("enableContentionProfiling", "contention-profiling", PROFILING),
    needless("enableProfilingHandler", "", PROFILING),
    needless("enableDebugFlagsHandler", "", PROFILING),
    needless("showHiddenMetricsForVersion", "show-hidden-metrics-for-version", "no metric is hidden"),
    only("enableSystemLogQuery", "", FALSE, "/logs/ serves the files of /var/log; use journalctl on the machine"),
    only("tracing", "", &[], "the agent sends no traces; remove it"),

    // The node and its masters
    strict("registerNode", "register-node", TRUE, "the agent always registers, and adopts a Node that exists"),
    strict("", "hostname-override", &[], "use --node-name"),
    only("", "node-ip", &["0.0.0.0"], "use Xebec's --node-ip"),
    only("", "root-dir", &["/var/lib/kubelet"], "use --data-dir; /var/lib/kubelet leads there"),
    strict("runOnce", "runonce", FALSE, "remove it"),
    only("enableControllerAttachDetach", "enable-controller-attach-detach", TRUE, "the masters attach volumes; remove it"),
    needless("", "kubeconfig", CREDENTIALS),
    needless("", "bootstrap-kubeconfig", CREDENTIALS),
    needless("", "lock-file", LOCK),
    needless("", "exit-on-lock-contention", LOCK),
    needless("nodeStatusUpdateFrequency", "node-status-update-frequency", HEARTBEAT),
    needless("nodeStatusReportFrequency", "", HEARTBEAT),
    needless("nodeLeaseDurationSeconds", "", HEARTBEAT),
    needless("nodeStatusMaxImages", "node-status-max-images", "the Node lists the 50 largest images"),
    needless("contentType", "kube-api-content-type", "the agent speaks JSON"),
    needless("kubeAPIQPS", "kube-api-qps", RATE),
    needless("kubeAPIBurst", "kube-api-burst", RATE),
    needless("eventRecordQPS", "event-qps", EVENT_RATE),
    needless("eventBurst", "event-burst", EVENT_RATE),
    Row { field: "featureGates", flag: "feature-gates", syntax: Syntax::Pairs('='), effect: Effect::FeatureGates },
    needless("syncFrequency", "sync-frequency", EVENTS),
    needless("fileCheckFrequency", "file-check-frequency", EVENTS),
    needless("configMapAndSecretChangeDetectionStrategy", "", "the agent watches ConfigMaps and Secrets"),

    // The machine
    needless("failSwapOn", "fail-swap-on", "the agent starts with or without swap"),
    needless("failCgroupV1", "fail-cgroupv1", "the agent starts with either version of cgroups"),
    needless("protectKernelDefaults", "protect-kernel-defaults", "the agent sets the sysctls to the values that the kubelet expects"),
    needless("oomScoreAdj", "oom-score-adj", "set OOMScoreAdjust in the service's unit"),
    needless("maxOpenFiles", "max-open-files", "set LimitNOFILE in the service's unit"),
    needless("kubeletCgroups", "kubelet-cgroups", OWN_CGROUP),
    needless("", "runtime-cgroups", OWN_CGROUP),
    needless("systemCgroups", "system-cgroups", "the agent moves no other processes"),
    needless("systemReservedCgroup", "system-reserved-cgroup", RESERVED_CGROUP),
    needless("kubeReservedCgroup", "kube-reserved-cgroup", RESERVED_CGROUP),
    needless("kernelMemcgNotification", "kernel-memcg-notification", "the agent chooses how it watches memory"),
    needless("volumePluginDir", "volume-plugin-dir", "there are no FlexVolume plugins; use CSI drivers"),
    needless("volumeStatsAggPeriod", "volume-stats-agg-period", "the agent chooses when it measures volumes"),
    only("", "experimental-mounter-path", &[], "the agent mounts volumes itself; remove it"),

    // Resources of pods
    strict("cgroupRoot", "cgroup-root", &["/"], "pods' cgroups are below the root; remove it"),
    only("cgroupsPerQOS", "cgroups-per-qos", TRUE, "pods always get cgroups; remove it"),
    only("cpuCFSQuotaPeriod", "cpu-cfs-quota-period", &["100ms"], "the period is fixed; remove it"),
    only("memoryManagerPolicy", "memory-manager-policy", NONE, NUMA),
    only("reservedMemory", "reserved-memory", &[], NUMA),
    only("topologyManagerPolicy", "topology-manager-policy", NONE, NUMA),
    only("topologyManagerScope", "topology-manager-scope", &["container", "pod"], NUMA),
    only("topologyManagerPolicyOptions", "topology-manager-policy-options", &[], NUMA),
    only("memoryReservationPolicy", "", NONE, MEMORY_QOS),
    only("qosReserved", "qos-reserved", &[], "use --system-reserved and the pods' requests"),
    only("singleProcessOOMKill", "", FALSE, "the kernel and the runtime decide what an OOM kill ends; remove it"),
    only("podsPerCore", "pods-per-core", &["0"], "use --max-pods"),
    only("", "experimental-allocatable-ignore-eviction", FALSE, "lower --eviction-hard instead"),
    strict("userNamespaces.idsPerPod", "", &["65536"], "each pod gets 65536 ids; remove it"),

    // Pods and images
    only("staticPodURL", "manifest-url", &[], MANIFESTS),
    only("staticPodURLHeader", "manifest-url-header", &[], MANIFESTS),
    needless("httpCheckFrequency", "http-check-frequency", "static pods come only from files"),
    only("podLogsDir", "", &["/var/log/pods", "/var/log/pods/"], "mount a disk at /var/log/pods instead"),
    needless("containerLogMaxWorkers", "", "one task rotates all logs"),
    only("crashLoopBackOff.maxContainerRestartPeriod", "", &["5m0s", "5m", "300s"], "the longest back-off is fixed; remove it"),
    needless("", "minimum-container-ttl-duration", DEAD),
    needless("", "maximum-dead-containers", DEAD),
    needless("", "maximum-dead-containers-per-container", DEAD),
    needless("runtimeRequestTimeout", "runtime-request-timeout", "calls may take two minutes, and pulls any time"),
    needless("imageServiceEndpoint", "image-service-endpoint", "images are managed through the container runtime's endpoint"),
    strict("preloadedImagesVerificationAllowlist", "", &[], "all pods may use preloaded images; remove it"),

    // The network
    needless("clusterDNS", "cluster-dns", CLUSTER),
    needless("clusterDomain", "cluster-domain", CLUSTER),
    needless("podCIDR", "pod-cidr", "the masters assign it"),
    needless("hairpinMode", "hairpin-mode", "pods always reach themselves through their Services"),
    needless("makeIPTablesUtilChains", "make-iptables-util-chains", FIREWALL),
    needless("iptablesMasqueradeBit", "", FIREWALL),
    needless("iptablesDropBit", "", FIREWALL),

    // Logging
    needless("logging", "logging-format", LOGGING),
    needless("", "v", LOGGING),
    needless("", "vmodule", LOGGING),
    needless("", "log-flush-frequency", LOGGING),
    needless("", "log-text-split-stream", LOGGING),
    needless("", "log-text-info-buffer-size", LOGGING),
    needless("", "log-json-split-stream", LOGGING),
    needless("", "log-json-info-buffer-size", LOGGING),

    // cAdvisor
    needless("", "application-metrics-count-limit", CADVISOR),
    needless("", "boot-id-file", CADVISOR),
    needless("", "container-hints", CADVISOR),
    needless("", "containerd", CADVISOR),
    needless("", "containerd-namespace", CADVISOR),
    needless("", "enable-load-reader", CADVISOR),
    needless("", "event-storage-age-limit", CADVISOR),
    needless("", "event-storage-event-limit", CADVISOR),
    needless("", "global-housekeeping-interval", CADVISOR),
    needless("", "housekeeping-interval", CADVISOR),
    needless("", "max-housekeeping-interval", CADVISOR),
    needless("", "log-cadvisor-usage", CADVISOR),
    needless("", "machine-id-file", CADVISOR),
    needless("", "storage-driver-buffer-duration", CADVISOR),
    needless("", "storage-driver-db", CADVISOR),
    needless("", "storage-driver-host", CADVISOR),
    needless("", "storage-driver-password", CADVISOR),
    needless("", "storage-driver-secure", CADVISOR),
    needless("", "storage-driver-table", CADVISOR),
    needless("", "storage-driver-user", CADVISOR),

    // Of earlier kubelets, and still in people's files
    needless("", "pod-infra-container-image", "the pause image is built in; a drop-in file of containerd can name another"),
    only("", "container-runtime", &["remote"], "use --container-runtime-endpoint"),
];
