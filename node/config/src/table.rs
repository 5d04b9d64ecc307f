//! The table of the kubelet settings that Xebec supports, grouped by the headings of `--help`. Their defaults are those of
//! [`Settings`](super::Settings).

use std::time::Duration;

use node_core::config::{CgroupDriver, CpuManagerPolicy};

use super::Syntax::{Labels, List, Number, Pairs, Path, Priorities, Switch, Taints, Text};
use super::values::{
    add_labels, add_taints, choice, choice_text, cpus, duration, duration_text, enforced, factor, grace_periods,
    interval, joined, limit, limit_text, number, optional, pairs_text, parsed, path, path_text, plain, policy_options,
    policy_options_text, priorities, readable_file, reserved, size, size_text, some_text, switch, sysctls,
};
use super::{Access, Effect, OwnFlag, Row, Syntax};

const TIME: Syntax = Syntax::Duration;
const DRIVERS: [(&str, Option<CgroupDriver>); 3] =
    [("cgroupfs", Some(CgroupDriver::Cgroupfs)), ("systemd", Some(CgroupDriver::Systemd)), ("", None)];
const POLICIES: [(&str, CpuManagerPolicy); 2] =
    [("none", CpuManagerPolicy::None), ("static", CpuManagerPolicy::Static)];
const SWAP: [(&str, bool); 3] = [("NoSwap", false), ("LimitedSwap", true), ("", false)];
const VERIFICATION: [(&str, bool); 2] = [("NeverVerifyPreloadedImages", true), ("NeverVerify", false)];
const PROVIDERS: [(&str, bool); 2] = [("external", true), ("", false)];

/// Builds the accessor for the setting at this field path of `Settings`, from the function that parses it and the function that prints it.
macro_rules! at {
    ($($place:ident).+, $parse:expr, $print:expr) => {
        Access {
            set: |settings, text, _| {
                let parse: fn(&str) -> anyhow::Result<_> = $parse;
                settings.$($place).+ = parse(text)?;
                Ok(())
            },
            get: |settings| print(&settings.$($place).+, $print),
        }
    };
}

/// Calls `print` on `value`. It exists so that the type of the closure's argument is inferred.
fn print<'a, T>(value: &'a T, print: impl Fn(&'a T) -> String) -> String {
    print(value)
}

/// Creates a row of the table of kubelet settings. `names` are the setting's KubeletConfiguration field, its kubelet flag and its Xebec
/// flag.
const fn row(
    names: [&'static str; 3],
    syntax: Syntax,
    value_name: &'static str,
    access: Access,
    help: &'static str,
) -> Row {
    let own = OwnFlag { name: names[2], value_name, help };
    Row { field: names[0], flag: names[1], syntax, effect: Effect::Sets(own, access) }
}

/// Returns a setting's three names: its KubeletConfiguration field, and its flag in the kubelet and in Xebec. It is for settings whose flag
/// has the same name in both, so `flag` appears twice.
const fn same(field: &'static str, flag: &'static str) -> [&'static str; 3] {
    [field, flag, flag]
}

pub(super) static SECTIONS: [(&str, &[Row]); 6] = [
    ("Node", NODE),
    ("Pods", PODS),
    ("Resources", RESOURCES),
    ("Eviction and garbage collection", EVICTION),
    ("Graceful shutdown", SHUTDOWN),
    ("Container runtime", RUNTIME),
];

#[rustfmt::skip]
const NODE: &[Row] = &[
    row(["", "node-labels", "node-label"], Labels, "KEY=VALUE",
        Access { set: |s, text, rules| add_labels(&mut s.config.node_labels, text, rules), get: |s| pairs_text(&s.config.node_labels) },
        "Label of the Node, set at every start. May be repeated"),
    row(["registerWithTaints", "register-with-taints", "node-taint"], Taints, "KEY[=VALUE]:EFFECT",
        Access { set: |s, text, rules| add_taints(&mut s.config.register_with_taints, text, rules), get: |s| joined(&s.config.register_with_taints) },
        "Taint that a new Node registers with; an existing Node is not changed. May be repeated"),
    row(same("providerID", "provider-id"), Text, "ID", at!(config.provider_id, some_text, optional),
        "The machine's name at its cloud provider, the Node's spec.providerID"),
    row(same("", "cloud-provider"), Text, "NAME", at!(config.external_cloud_provider, |t| choice(t, &PROVIDERS), |v| choice_text(v, &PROVIDERS)),
        "`external`: a new Node is tainted until a cloud controller manager has initialized it, and that sets its addresses"),
    row(["port", "port", "kubelet-port"], Number, "PORT", at!(port, |t| number(t, 0..=u16::MAX), plain),
        "TLS port of the agent's API (logs, exec)"),
    row(same("healthzPort", "healthz-port"), Number, "PORT", at!(healthz_port, |t| number(t, 0..=u16::MAX), plain),
        "Loopback port of the agent's health check; 0 disables it"),
    row(same("readOnlyPort", "read-only-port"), Number, "PORT", at!(read_only_port, |t| number(t, 0..=u16::MAX), plain),
        "Unauthenticated read-only HTTP port for pods, stats and metrics, like the kubelet's 10255; 0 disables it"),
    row(same("resolvConf", "resolv-conf"), Path, "FILE", at!(resolv_conf, readable_file, path_text),
        "File that names the resolvers for names outside the cluster [default: the host's]"),
    row(["", "", "default-local-storage-path"], Path, "DIR", at!(local_storage_path, path, path_text),
        "Directory of new local volumes; existing ones stay where they are [default: DATA_DIR/agent/storage]"),
    row(["enableSystemLogHandler", "", "enable-system-log-handler"], Switch, "BOOL", at!(config.enable_system_log_handler, switch, plain),
        "Serve the files of /var/log at the agent's /logs/ [default: true]"),
];

#[rustfmt::skip]
const PODS: &[Row] = &[
    row(same("maxPods", "max-pods"), Number, "NUMBER", at!(config.max_pods, |t| number(t, 0..=i32::MAX.unsigned_abs()), plain),
        "Maximum number of pods on this node. More than 253 need a larger pod CIDR (--node-cidr-mask-size-ipv4 on the masters)"),
    row(same("staticPodPath", "pod-manifest-path"), Path, "DIR", at!(config.static_pod_path, |t| Ok(Some(path(t)?.unwrap_or_default())), path_text),
        "Directory or file with the manifests of static pods; empty disables them [default: DATA_DIR/agent/pod-manifests]"),
    row(same("seccompDefault", "seccomp-default"), Switch, "BOOL", at!(config.seccomp_default, switch, plain),
        "Run containers that name no seccomp profile with RuntimeDefault instead of Unconfined"),
    row(same("allowedUnsafeSysctls", "allowed-unsafe-sysctls"), List, "NAMES", at!(allowed_unsafe_sysctls, |t| Ok((t.to_owned(), parsed(t)?)), |v| v.0.clone()),
        "Comma-separated unsafe sysctls that pods may set; a pattern such as `net.core.*` allows all with that prefix. Some affect \
         more than the pod that sets them: taint the node"),
    row(["defaultPodSysctls", "", "default-pod-sysctls"], Pairs('='), "SYSCTLS", at!(config.default_pod_sysctls, sysctls, |v| pairs_text(&v.0)),
        "Sysctls of new pods that do not set them, e.g. net.core.somaxconn=8192; needs the feature gate DefaultPodSysctls"),
    row(same("containerLogMaxSize", "container-log-max-size"), Text, "SIZE", at!(config.container_log_max_size, size, size_text),
        "Size at which a container's log is rotated"),
    row(same("containerLogMaxFiles", "container-log-max-files"), Number, "NUMBER", at!(config.container_log_max_files, |t| number(t, 2..=100_000), plain),
        "Log files that are kept of a container, the current one included"),
    row(["containerLogMonitorInterval", "", "container-log-monitor-interval"], TIME, "TIME", at!(config.container_log_monitor_interval, |t| interval(t, 3), duration_text),
        "How often the sizes of container logs are checked"),
];

#[rustfmt::skip]
const RESOURCES: &[Row] = &[
    row(same("systemReserved", "system-reserved"), Pairs('='), "RESOURCES", at!(config.system_reserved, reserved, |v| pairs_text(&v.0)),
        "Held back from pods for the system, e.g. cpu=200m,memory=256Mi,ephemeral-storage=1Gi,pid=1000,hugepages-2Mi=64Mi"),
    row(same("kubeReserved", "kube-reserved"), Pairs('='), "RESOURCES", at!(config.kube_reserved, reserved, |v| pairs_text(&v.0)),
        "Held back from pods for Xebec and the container runtime, in the same form"),
    row(same("enforceNodeAllocatable", "enforce-node-allocatable"), List, "WHAT", at!(config.enforce_node_allocatable, enforced, |v| if v.is_empty() { "none".into() } else { joined(v) }),
        "`pods` limits all pods together to what is not reserved; `none` leaves that to the scheduler"),
    row(same("podPidsLimit", "pod-max-pids"), Number, "NUMBER", at!(config.pod_pids_limit, |t| Ok(Some(number(t, -1..=i64::MAX)?)), optional),
        "Maximum number of processes and threads in a pod; -1 is no limit [default: half of what all pods may have]"),
    row(same("cgroupDriver", "cgroup-driver"), Text, "NAME", at!(config.cgroup_driver, |t| choice(t, &DRIVERS), |v| choice_text(v, &DRIVERS)),
        "`systemd` or `cgroupfs` [default: systemd where it runs, or what an existing container runtime uses]"),
    row(same("cpuManagerPolicy", "cpu-manager-policy"), Text, "NAME", at!(config.cpu_manager_policy, |t| choice(t, &POLICIES), |v| choice_text(v, &POLICIES)),
        "`static` gives exclusive CPUs to containers of Guaranteed pods that request whole ones"),
    row(same("cpuManagerPolicyOptions", "cpu-manager-policy-options"), Pairs('='), "OPTIONS", at!(config.cpu_manager_policy_options, policy_options, policy_options_text),
        "Options of the static policy: full-pcpus-only=true, strict-cpu-reservation=true"),
    row(same("cpuManagerReconcilePeriod", "cpu-manager-reconcile-period"), TIME, "TIME", at!(config.cpu_manager_reconcile_period, |t| interval(t, 1), duration_text),
        "How often the static policy checks the CPUs of running containers"),
    row(same("cpuCFSQuota", "cpu-cfs-quota"), Switch, "BOOL", at!(config.cpu_cfs_quota, switch, plain),
        "Enforce the CPU limits of containers [default: true]"),
    row(["memorySwap.swapBehavior", "", "swap-behavior"], Text, "BEHAVIOR", at!(config.limited_swap, |t| choice(t, &SWAP), |v| choice_text(v, &SWAP)),
        "`LimitedSwap` lets containers of Burstable pods use swap in proportion to their memory requests; needs cgroup v2"),
    row(["memoryThrottlingFactor", "", "memory-throttling-factor"], Number, "FACTOR", at!(config.memory_throttling_factor, factor, optional),
        "Where between its memory request and its limit the kernel begins to throttle a container, e.g. 0.9; needs cgroup v2 and \
         the feature gate MemoryQoS [default: no throttling]"),
    row(same("reservedSystemCPUs", "reserved-cpus"), Text, "CPUS", at!(config.reserved_system_cpus, cpus, joined),
        "CPUs for the system, e.g. 0-1; replaces the CPU of --system-reserved and --kube-reserved"),
];

#[rustfmt::skip]
const EVICTION: &[Row] = &[
    row(same("evictionHard", "eviction-hard"), Pairs('<'), "THRESHOLDS", at!(config.eviction_hard, parsed, plain),
        "Thresholds below which pods are evicted at once, as a comma-separated list of SIGNAL<QUANTITY or SIGNAL<PERCENT%. Signals: \
         memory.available, nodefs.available, nodefs.inodesFree, imagefs.available, imagefs.inodesFree, pid.available. Signals that are \
         not listed are not monitored"),
    row(["mergeDefaultEvictionSettings", "", "merge-default-eviction-settings"], Switch, "BOOL", at!(merge_default_eviction_settings, switch, plain),
        "Keep the default thresholds of the signals that --eviction-hard does not list"),
    row(same("evictionSoft", "eviction-soft"), Pairs('<'), "THRESHOLDS", at!(config.eviction_soft, parsed, plain),
        "Thresholds below which pods are evicted after --eviction-soft-grace-period"),
    row(same("evictionSoftGracePeriod", "eviction-soft-grace-period"), Pairs('='), "TIMES",
        at!(config.eviction_soft_grace_period, grace_periods, |v| pairs_text(v.iter().map(|(signal, time)| (signal, duration_text(time))))),
        "How long each soft threshold must be crossed, e.g. memory.available=1m30s"),
    row(same("evictionMaxPodGracePeriod", "eviction-max-pod-grace-period"), Number, "SECONDS",
        at!(config.eviction_max_pod_grace_period, |t| Ok(limit(t)?.map(Duration::from_secs)), |v| limit_text(v.map(|time| time.as_secs()))),
        "Longest grace period of a pod that a soft threshold evicts; negative: the pod's own"),
    row(same("evictionMinimumReclaim", "eviction-minimum-reclaim"), Pairs('='), "AMOUNTS", at!(config.eviction_minimum_reclaim, parsed, plain),
        "How much is reclaimed beyond a threshold, e.g. nodefs.available=1Gi"),
    row(same("evictionPressureTransitionPeriod", "eviction-pressure-transition-period"), TIME, "TIME", at!(config.eviction_pressure_transition_period, duration, duration_text),
        "How long a pressure condition stays after its cause has gone"),
    row(same("localStorageCapacityIsolation", "local-storage-capacity-isolation"), Switch, "BOOL", at!(config.local_storage_capacity_isolation, switch, plain),
        "Evict pods that exceed their limits of ephemeral storage or the size of an emptyDir [default: true]"),
    row(same("imageGCHighThresholdPercent", "image-gc-high-threshold"), Number, "PERCENT", at!(config.image_gc_high_threshold_percent, |t| number(t, 0..=100), plain),
        "Disk usage at which unused images are deleted; 100 disables this"),
    row(same("imageGCLowThresholdPercent", "image-gc-low-threshold"), Number, "PERCENT", at!(config.image_gc_low_threshold_percent, |t| number(t, 0..=100), plain),
        "Disk usage down to which they are deleted"),
    row(same("imageMinimumGCAge", "minimum-image-ttl-duration"), TIME, "TIME", at!(config.image_minimum_gc_age, duration, duration_text),
        "Age below which no image is deleted"),
    row(["imageMaximumGCAge", "", "image-maximum-gc-age"], TIME, "TIME", at!(config.image_maximum_gc_age, duration, duration_text),
        "Delete images that have been unused for this long, whatever the disk usage; 0 disables this"),
];

#[rustfmt::skip]
const SHUTDOWN: &[Row] = &[
    row(["shutdownGracePeriod", "", "shutdown-grace-period"], TIME, "TIME", at!(config.shutdown_grace_period, duration, duration_text),
        "How long a shutdown of the machine is delayed for its pods to end; 0 disables this"),
    row(["shutdownGracePeriodCriticalPods", "", "shutdown-grace-period-critical-pods"], TIME, "TIME", at!(config.shutdown_grace_period_critical_pods, duration, duration_text),
        "The last part of that time, which is for critical pods; by default a third of it"),
    row(["shutdownGracePeriodByPodPriority", "", "shutdown-grace-period-by-pod-priority"], Priorities, "PRIORITY=SECONDS,…",
        at!(config.shutdown_grace_period_by_pod_priority, priorities, |v| pairs_text(v.iter().map(|one| (one.priority, one.period.as_secs())))),
        "Instead of these two: the time for the pods from each priority up to the next"),
];

#[rustfmt::skip]
const RUNTIME: &[Row] = &[
    row(same("containerRuntimeEndpoint", "container-runtime-endpoint"), Text, "URL", at!(container_runtime_endpoint, some_text, optional),
        "CRI socket of an existing container runtime [default: a containerd managed by Xebec]"),
    row(["", "", "private-registry"], Path, "FILE", at!(runtime.private_registry, readable_file, path_text),
        "Mirrors, CAs and credentials of registries, in the format of k3s' registries.yaml [default: /etc/xebec/registries.yaml]"),
    row(["", "", "snapshotter"], Text, "NAME", at!(runtime.snapshotter, some_text, optional),
        "containerd's snapshotter, e.g. overlayfs or native [default: what suits the data directory's file system]"),
    row(["", "", "selinux"], Switch, "BOOL", at!(runtime.selinux, |t| Ok(Some(switch(t)?)), optional),
        "Label containers for SELinux [default: where the host has it]"),
    row(["", "", "default-runtime"], Text, "NAME", at!(runtime.default_runtime, some_text, optional),
        "Runtime of pods that name no RuntimeClass, e.g. crun or nvidia [default: runc]"),
    row(same("", "image-credential-provider-config"), Path, "FILE", at!(runtime.image_credential_provider_config, path, path_text),
        "CredentialProviderConfig: programs that give credentials for registries [default: /etc/xebec/credential-providers.yaml]"),
    row(same("", "image-credential-provider-bin-dir"), Path, "DIR", at!(runtime.image_credential_provider_bin_dir, path, path_text),
        "Directory of these programs [default: /etc/xebec/credential-providers]"),
    row(same("serializeImagePulls", "serialize-image-pulls"), Switch, "BOOL", at!(config.serialize_image_pulls, switch, plain),
        "Pull one image at a time"),
    row(["maxParallelImagePulls", "", "max-parallel-image-pulls"], Number, "NUMBER", at!(config.max_parallel_image_pulls, |t| number(t, 0..=u16::MAX), plain),
        "Maximum number of images that are pulled at once; 0 sets no limit"),
    row(same("registryPullQPS", "registry-qps"), Number, "NUMBER", at!(config.registry_pull_qps, |t| number(t, 0..=i32::MAX.unsigned_abs()), plain),
        "Maximum number of pulls that begin in a second; 0 sets no limit"),
    row(same("registryBurst", "registry-burst"), Number, "NUMBER", at!(config.registry_burst, |t| number(t, 0..=i32::MAX.unsigned_abs()), plain),
        "Number of pulls that may begin at once in spite of --registry-qps"),
    row(["imagePullCredentialsVerificationPolicy", "", "image-pull-credentials-verification-policy"], Text, "POLICY",
        at!(config.verify_image_pull_credentials, |t| choice(t, &VERIFICATION), |v| choice_text(v, &VERIFICATION)),
        "`NeverVerify` lets every pod use an image that another pod has pulled with credentials"),
];
