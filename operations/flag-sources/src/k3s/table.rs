//! The meaning of each k3s setting in Xebec. The tables of docs/k3s.md are generated from it.

use Effect::{Address, Component, FeatureGates, Needless, Refused, Renamed, RuntimeConfig, Same, Sets, TokenFile};

#[derive(Clone, Copy)]
pub enum Effect {
    /// Xebec has a flag with the same name as the k3s flag.
    Same,
    /// The setting's value is passed to this Xebec flag.
    Renamed(&'static str),
    /// The k3s setting's value is passed to the Xebec flag that the first field names. If the value is an IP address without a port, the
    /// port in the second field is added.
    Address(&'static str, u16),
    /// The k3s setting is translated to the Xebec flag that this variant holds, written as `flag=value`.
    Sets(&'static str),
    /// The setting's value is itself a flag for a Kubernetes component. That flag is looked up in these rows or in [`ANY_COMPONENT`].
    Component(&'static [Row]),
    /// The setting names a file. The file's content is used as the value of the flag that has the same name without `-file`, as with
    /// `--token-file` and `--token`.
    TokenFile,
    /// The setting's value is a list of feature gates. Only the gates that Xebec can turn on or off take effect.
    FeatureGates,
    /// The setting's value is a list of API versions to enable or disable. Xebec accepts it only if it disables none.
    RuntimeConfig,
    /// The k3s setting is accepted, but has no effect in Xebec. The text says why.
    Needless(&'static str),
    /// The setting makes Xebec refuse to start, because ignoring it could be unsafe or lose data. The text says what to do instead.
    Refused(&'static str),
}

/// A row of a table: the patterns of k3s settings, and their effect. A pattern is `name`, `name=value`, `prefix*` or `*suffix`; `-x` and
/// `K3S_…` are aliases of the row's first pattern. The first matching row applies.
pub type Row = (&'static str, Effect);

const WHOLE_MASTER: &str =
    "every master runs the whole control plane; remove it, or use `xebec witness` for a machine that only votes";
const MASTERS_METRICS: &str = "the metrics are served at the API's --bind-address";
const LOGGING: &str = "logs go to standard error, as detailed as --log-level says";
const TUNING: &str = "Xebec does not need this tuning";
const OTHER_DATA: &str = "the cluster would start without that data; move it with `xebec import`";
const ONE_PROCESS: &str = "the components run in one process";
const EMBEDDED: &str = "the datastore is embedded";
const FIXED: &str = "Xebec has no setting for this";
const AUDIT_EVENTS: &str = "audit events are JSON of audit.k8s.io/v1, written in the background";
const ENCRYPTED: &str = "Secrets are always encrypted, with AES-GCM";

/// Flags of `k3s server` and `k3s agent`.
#[rustfmt::skip]
pub const FLAGS: &[Row] = &[
    ("config -c K3S_CONFIG_FILE", Same),
    ("data-dir -d", Same),
    ("token -t K3S_TOKEN K3S_CLUSTER_SECRET", Same),
    ("token-file K3S_TOKEN_FILE", TokenFile),
    ("server -s K3S_URL", Renamed("join")),
    ("write-kubeconfig -o K3S_KUBECONFIG_OUTPUT", Same),
    ("write-kubeconfig-mode K3S_KUBECONFIG_MODE", Same),
    ("write-kubeconfig-group K3S_KUBECONFIG_GROUP", Same),
    ("write-kubeconfig-name K3S_KUBECONFIG_NAME", Needless("`xebec kubeconfig` names a context")),
    ("cluster-init K3S_CLUSTER_INIT", Needless("more masters can join any first master")),
    ("K3S_DATA_DIR K3S_CLUSTER_RESET", Needless("only the flag counts, so that a leftover variable cannot move or reset a cluster")),
    ("agent-token K3S_AGENT_TOKEN", Same),
    ("agent-token-file K3S_AGENT_TOKEN_FILE", TokenFile),

    ("disable-agent disable-kube-proxy disable-network-policy", Same),
    ("disable=traefik", Needless("Traefik is installed only with --ingress-controller traefik")),
    ("disable=metrics-server", Needless("the metrics API is built in, and a metrics-server that you install replaces it")),
    ("disable=runtimes", Needless("only runtimes that a node has get a RuntimeClass, and yours are left alone")),
    ("disable", Same),
    ("no-deploy", Needless("k3s no longer has it either; use --disable")),
    ("disable-cloud-controller kube-cloud-controller-manager-arg kube-cloud-controller-arg", Needless("there is no built-in cloud controller; for an external one set --cloud-provider external")),
    ("disable-helm-controller", Same),
    ("helm-job-image helm-controller-arg", Needless("the leading master runs the program helm itself, without a Job")),
    ("disable-apiserver disable-controller-manager disable-scheduler disable-etcd", Refused(WHOLE_MASTER)),
    ("kube-apiserver-arg", Component(API_SERVER)),
    ("kube-controller-manager-arg kube-controller-arg", Component(CONTROLLER_MANAGER)),
    ("kube-scheduler-arg", Component(SCHEDULER)),
    ("kube-proxy-arg", Component(PROXY)),
    ("etcd-arg", Component(ETCD)),

    ("bind-address advertise-address tls-san cluster-cidr service-cidr service-node-port-range cluster-dns cluster-domain", Same),
    ("https-listen-port", Renamed("https-port")),
    ("advertise-port supervisor-port apiserver-port", Needless("the API has one listener; use --https-port")),
    ("apiserver-bind-address", Refused("the API has one listener; use --bind-address")),
    ("tls-san-security", Needless("the API's certificate never gets names from clients; add them with --tls-san")),
    ("flannel-backend=vxlan flannel-backend=none", Renamed("network-backend")),
    ("flannel-backend=host-gw", Sets("network-backend=routes")),
    ("flannel-backend=wireguard-native flannel-backend=wireguard", Sets("network-backend=wireguard")),
    ("flannel-cni-conf", Needless("Xebec writes the CNI configuration of its own pod network")),
    ("flannel-backend flannel-conf", Refused("use --network-backend with auto, routes, vxlan or wireguard, or with none and your own CNI provider")),
    ("flannel-iface", Renamed("network-interface")),
    ("flannel-ipv6-masq", Needless("IPv6 traffic that leaves the cluster is always masqueraded")),
    ("flannel-external-ip", Needless("nodes use each other's --node-external-ip where they need it, unless they have --network-interface")),
    ("egress-selector-mode", Needless("a master uses the nodes' tunnels where it has no route")),
    ("servicelb-namespace", Needless("LoadBalancer Services need no pods")),
    ("lb-server-port K3S_LB_SERVER_PORT", Same),
    ("disable-apiserver-lb", Needless("agents always fail over between masters; --lb-server-port 0 closes the port on loopback")),
    ("vpn-auth K3S_VPN_AUTH vpn-auth-file K3S_VPN_AUTH_FILE", Refused("start the VPN yourself and set --network-interface, or use --network-backend wireguard")),

    ("datastore-* K3S_DATASTORE_ENDPOINT kine-tls", Refused("the datastore is embedded; remove it, and move the data with `xebec import`")),
    ("cluster-reset-restore-path", Refused("run `xebec cluster restore FILE --replace`, or `xebec import FILE` for a snapshot of k3s")),
    ("etcd-s3-config-secret", Refused("give the Secret's values as --etcd-s3-… flags")),
    ("cluster-reset etcd-disable-snapshots etcd-snapshot-schedule-cron etcd-snapshot-retention etcd-snapshot-dir etcd-s3*", Same),
    ("etcd-snapshot-name etcd-snapshot-compress etcd-snapshot-reconcile-interval", Needless("snapshots have one format and fixed names; `xebec snapshot list` shows them")),
    ("etcd-snapshot-restrictions", Needless("no client can choose where a master writes")),
    ("etcd-expose-metrics", Same),
    ("supervisor-metrics", Needless("the API serves all metrics, the datastore's at /metrics?component=store")),
    ("secrets-encryption secrets-encryption-provider", Needless(ENCRYPTED)),

    ("node-name K3S_NODE_NAME", Same),
    ("node-ip -i", Same),
    ("resolv-conf K3S_RESOLV_CONF", Same),
    ("selinux K3S_SELINUX", Same),
    ("node-external-ip node-label node-taint kubelet-arg default-local-storage-path", Same),
    ("container-runtime-endpoint default-runtime snapshotter private-registry image-credential-provider-*", Same),
    ("with-node-id", Needless("the node has the host's name; if another has the same, give each a --node-name of its own")),
    ("node-internal-dns node-external-dns", Needless("nodes are reached by address; use --node-ip and --node-external-ip")),
    ("protect-kernel-defaults", Needless("the agent sets the sysctls to the values that the kubelet expects")),
    ("prefer-bundled-bin", Needless("only the node archive brings programs; `xebec check` names those that are missing")),
    ("pause-image", Needless("the pause image is built in; a drop-in file of containerd can name another")),
    ("system-default-registry K3S_SYSTEM_DEFAULT_REGISTRY airgap-extra-registry", Needless("only --ingress-controller pulls an image; name a mirror in --private-registry")),
    ("docker image-service-endpoint", Needless("pods run in containerd, which does not see Docker's images; for another runtime, name its CRI socket with --container-runtime-endpoint")),
    ("embedded-registry", Same),
    ("disable-default-registry-endpoint", Refused("the registry itself is always tried after its mirrors; remove it, and block the registry in the firewall")),
    ("nonroot-devices", Needless("set device_ownership_from_security_context in a drop-in file of containerd")),
    ("rootless", Refused("a node needs root; without root, run a master with --disable-agent")),

    ("debug K3S_DEBUG", Sets("log-level=debug")),
    ("v vmodule alsologtostderr", Needless(LOGGING)),
    ("log -l", Needless("logs go to standard error; redirect that, or read the service's journal")),
    ("enable-pprof", Needless("there is no Go profiler")),
];

// In the tables of components, the rows that only warn come last where the order allows it. docs/k3s.md does not list those.
#[rustfmt::skip]
const API_SERVER: &[Row] = &[
    ("service-account-lookup allow-privileged=true enable-bootstrap-token-auth=true enable-garbage-collector=true", Needless("this is always on")),
    ("allow-privileged", Refused("privileged pods would be admitted; use Pod Security admission")),
    ("enable-bootstrap-token-auth", Refused("join tokens would stay valid; remove it")),
    ("enable-garbage-collector", Refused("dependents would be deleted; use --controllers")),
    ("audit-log-mode=blocking-strict audit-webhook-mode=blocking-strict", Refused("requests could succeed without an audit event; remove it")),
    ("service-account-signing-endpoint", Refused("a key on the masters would sign tokens; remove it")),
    ("authorization-policy-file", Refused("its ABAC users would be locked out; use RBAC")),
    ("admission-control", Refused("its plugins would not run; use --enable-admission-plugins")),
    ("client-ca-file tls-cert-file tls-private-key-file tls-sni-cert-key", Refused("clients of another CA would be locked out; use the cluster's CA and --tls-san")),
    ("egress-selector-config-file", Refused("traffic would bypass the proxy; remove it")),
    ("etcd-prefix=/registry", Needless(EMBEDDED)),
    ("etcd-servers* etcd-prefix", Refused(OTHER_DATA)),
    ("encryption-provider-config*", Refused("its keys would protect nothing, as Secrets are encrypted with the cluster's own; remove it, and give the file to `xebec import`")),
    ("anonymous-auth oidc-* authentication-* token-auth-file authorization-* service-account-* api-audiences", Same),
    ("enable-admission-plugins disable-admission-plugins admission-control-config-file", Same),
    ("audit-policy-file audit-log-path audit-log-max* audit-log-compress audit-webhook-config-file", Same),
    ("audit-webhook-batch-max-* audit-webhook-batch-buffer-size audit-webhook-initial-backoff", Same),
    ("max-requests-inflight max-mutating-requests-inflight enable-priority-and-fairness request-timeout tls-min-version=VersionTLS13", Same),
    ("default-not-ready-toleration-seconds default-unreachable-toleration-seconds service-node-port-range advertise-address", Same),
    ("service-cluster-ip-range", Renamed("service-cidr")),
    ("runtime-config", RuntimeConfig),

    ("audit-log-format audit-log-mode audit-log-version audit-log-batch-* audit-log-truncate-*", Needless(AUDIT_EVENTS)),
    ("audit-webhook-mode audit-webhook-version audit-webhook-batch-* audit-webhook-truncate-*", Needless(AUDIT_EVENTS)),
    // On k3s these two only move the internal listener behind the supervisor's.
    ("bind-address secure-port kubernetes-service-node-port", Needless("the API has one listener; use --bind-address and --https-port")),
    ("external-hostname", Needless("use --tls-san and --service-account-jwks-uri")),
    ("kubelet-preferred-address-types kubelet-port kubelet-read-only-port", Needless("a node is reached at its InternalIP, or through its tunnel")),
    ("kubelet-certificate-authority kubelet-client-*", Needless("masters and nodes verify each other by the cluster's CA")),
    ("requestheader-* proxy-client-*", Needless("the front proxy has the cluster's own CA and the usual headers")),
    ("watch-cache* default-watch-cache-size", Needless("every kind is served from the watch cache")),
    ("event-ttl", Needless("Events are kept for an hour")),
    ("etcd-* storage-*", Needless(EMBEDDED)),
    ("min-request-timeout goaway-chance max-connection-bytes-per-sec delete-collection-workers shutdown-* livez-grace-period", Needless(TUNING)),
    ("kubelet-timeout lease-reuse-duration-seconds apiserver-count endpoint-reconciler-type coordinated-leadership-* peer-*", Needless(TUNING)),
    ("enable-aggregator-routing aggregator-reject-forwarding-redirect enable-logs-handler", Needless(FIXED)),
    ("cors-allowed-origins strict-transport-security-directives", Needless("a reverse proxy can add these headers")),
    ("tracing-config-file debug-socket-path", Needless("there are neither traces nor a Go profiler")),
    ("*emulation-forward-compatible", Needless("the default APIs of --kubernetes-version are served")),
    ("cloud-provider cloud-config", Needless("the API has no cloud provider")),
];

#[rustfmt::skip]
const CONTROLLER_MANAGER: &[Row] = &[
    ("allocate-node-cidrs controllers node-monitor-grace-period terminated-pod-gc-threshold horizontal-pod-autoscaler-* node-cidr-mask-size-*", Same),
    ("node-startup-grace-period node-eviction-rate secondary-node-eviction-rate unhealthy-zone-threshold large-cluster-size-threshold", Same),
    ("disable-force-detach-on-timeout cluster-cidr cluster-signing-duration tls-min-version=VersionTLS13", Same),
    ("service-cluster-ip-range", Renamed("service-cidr")),
    ("node-cidr-mask-size", Renamed("node-cidr-mask-size-ipv4")),
    ("secure-port", Renamed("controller-manager-port")),
    ("use-service-account-credentials enable-garbage-collector=true", Needless("this is always on")),
    ("enable-garbage-collector", Refused("dependents would be deleted; use --controllers")),
    ("cluster-signing-*", Refused("the cluster's own CA would sign instead; remove it")),
    ("pv-recycler-pod-template-*", Refused("the built-in recycler would delete the volumes' files; remove it")),

    ("bind-address", Needless(MASTERS_METRICS)),
    ("cloud-provider cloud-config external-cloud-volume-plugin cluster-name cidr-allocator-type", Needless("the controllers have no cloud provider of their own")),
    ("node-monitor-period concurrent-* *-sync-period *-resync-period *-batch-period", Needless("the controllers' periods and workers are fixed")),
    ("controller-start-interval controller-shutdown-timeout max-endpoints-per-slice mirroring-* disable-attach-detach-reconcile-sync", Needless(TUNING)),
    ("configure-cloud-routes route-reconciliation-period flex-volume-plugin-dir", Needless("there are neither cloud routes nor FlexVolume plugins")),
    ("pod-eviction-timeout", Needless("use --default-unreachable-toleration-seconds and --default-not-ready-toleration-seconds")),
    ("enable-dynamic-provisioning enable-hostpath-provisioner pv-recycler-*", Needless(FIXED)),
    ("legacy-service-account-token-clean-up-period", Needless("the period is fixed; --controllers can switch the cleaner off")),
    ("root-ca-file service-account-private-key-file", Needless("the controllers use the API's CA and signing key")),
    ("enable-leader-migration leader-migration-config", Needless("the controllers run on the datastore's leader")),
];

#[rustfmt::skip]
const SCHEDULER: &[Row] = &[
    ("config", Renamed("scheduler-config")),
    ("tls-min-version=VersionTLS13", Same),
    ("secure-port", Renamed("scheduler-port")),

    ("bind-address", Needless(MASTERS_METRICS)),
    ("pod-max-in-unschedulable-pods-duration", Needless(TUNING)),
];

#[rustfmt::skip]
const PROXY: &[Row] = &[
    ("proxy-mode=nftables proxy-mode=iptables nodeport-addresses", Same),
    ("metrics-bind-address", Address("proxy-metrics-address", 10249)),
    ("iptables-localhost-nodeports=true", Needless("NodePorts are open at 127.0.0.1 by default")),
    ("iptables-localhost-nodeports", Refused("NodePorts would be open at 127.0.0.1; use --nodeport-addresses")),
    ("config", Refused("restrictions in the file would not apply; give its settings as flags")),

    ("proxy-mode ipvs-*", Needless("there is no IPVS mode; the proxy uses nftables")),
    ("*-sync-period oom-score-adj", Needless(TUNING)),
    ("healthz-bind-address healthz-port", Needless("use --proxy-healthz-port")),
    ("metrics-port", Needless("use --proxy-metrics-address")),
    ("conntrack-*", Needless("set the sysctls net.netfilter.nf_conntrack_* on the host")),
    ("bind-address* hostname-override boot-id-file machine-id-file", Needless("the proxy has the node's name and address")),
    ("cluster-cidr detect-local-mode pod-bridge-interface pod-interface-name-prefix", Needless("the proxy gets the pods' addresses from the cluster")),
    ("masquerade-all iptables-masquerade-bit", Needless(FIXED)),
    ("cleanup init-only", Needless(ONE_PROCESS)),
];

#[rustfmt::skip]
const ETCD: &[Row] = &[
    ("quota-backend-bytes heartbeat-interval election-timeout", Same),
    ("data-dir", Refused(OTHER_DATA)),
    ("force-new-cluster=true", Refused("the former members would stay; run `xebec cluster reset`")),
    ("*-crl-file *-allowed-cn *-allowed-hostname tls-min-version=TLS1.3", Refused("the datastore would accept the clients that this excludes; remove it")),

    ("auto-compaction-* snapshot-count", Needless("the datastore compacts by itself")),
    ("listen-metrics-urls metrics", Needless("the API serves all metrics, the datastore's at /metrics?component=store")),
    ("experimental-initial-corrupt-check experimental-corrupt-check-time corrupt-check-time", Needless("masters compare their hashes at each start and every hour")),
    ("listen-* advertise-client-urls initial-advertise-peer-urls", Needless("the datastore listens with mutual TLS at --advertise-address on --store-peer-port and --store-client-port")),
    ("wal-dir", Needless("the log is stored in --data-dir")),
    // k3s writes these into etcd's configuration file, in which etcd skips unknown keys.
    ("*", Needless(EMBEDDED)),
];

/// The translations of the flags that any Kubernetes component may be given through k3s, as with `--kubelet-arg`. They are used for a flag
/// that is not in the component's own translation table.
#[rustfmt::skip]
pub const ANY_COMPONENT: &[Row] = &[
    ("feature-gates", FeatureGates),
    ("emulated-version", Renamed("kubernetes-version")),

    ("v vmodule logging-format log-flush-frequency log-json-* log-text-*", Needless(LOGGING)),
    ("profiling contention-profiling", Needless("there is no Go profiler")),
    ("leader-elect*", Needless("scheduler and controllers run on the datastore's leader")),
    ("kube-api-qps kube-api-burst", Needless("clients in the process have no rate limit of their own")),
    ("kubeconfig master kube-api-content-type write-config-to help version", Needless(ONE_PROCESS)),
    ("tls-cipher-suites tls-curve-preferences tls-min-version=VersionTLS12 tls-min-version=VersionTLS11 tls-min-version=VersionTLS10",
        Needless("only TLS 1.2 and 1.3 with ECDHE and AES-GCM or ChaCha20-Poly1305 are offered")),
    ("cert-dir tls-cert-file tls-private-key-file tls-sni-cert-key", Needless("a master's ports have the API's certificate")),
    ("authentication-* authorization-* client-ca-file requestheader-*", Needless("the API authenticates and authorizes requests for metrics")),
    ("allow-metric-labels* disabled-metrics show-hidden-metrics-for-version", Needless("all metrics are served")),
    ("http2-max-streams-per-connection disable-http2-serving permit-address-sharing permit-port-sharing min-compatibility-version", Needless(FIXED)),
    // The component has no such flag, so k3s does not start either.
    ("*", Refused(NO_SUCH_SETTING)),
];

pub const NO_SUCH_SETTING: &str = "Xebec has no such setting; remove it";

/// The k3s subcommands that Xebec does not have under the same name, each with the command to run instead.
pub const COMMANDS: [(&str, &str); 3] = [
    ("kubectl", "kubectl --kubeconfig /var/lib/xebec/server/admin.kubeconfig"),
    ("etcd-snapshot", "xebec snapshot"),
    ("check-config", "xebec check"),
];

/// Returns how the k3s flag `name` with this `value` is translated for Xebec, according to the first of `rows` that matches it. Returns
/// `None` if no row matches.
pub fn effect(rows: &[Row], name: &str, value: &str) -> Option<Effect> {
    let matches = |word: &str| match (word.split_once('='), word.strip_suffix('*')) {
        (Some(pair), _) => pair == (name, value),
        (_, Some(prefix)) => name.starts_with(prefix),
        _ => word.strip_prefix('*').map_or(word == name, |suffix| name.ends_with(suffix)),
    };
    rows.iter().find(|(words, _)| words.split(' ').any(matches)).map(|(_, effect)| *effect)
}

/// Returns the long name of the k3s setting that a short flag or an environment variable stands for.
pub fn long_name(alias: &str) -> Option<&'static str> {
    let (words, _) = FLAGS.iter().find(|(words, _)| words.split(' ').any(|word| word == alias))?;
    words.split(' ').next()
}
