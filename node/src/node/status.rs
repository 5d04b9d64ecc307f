//! Computes the node's status from the machine, the container runtime and the configuration. It does no I/O, and takes the current time as
//! an argument.
//!
//! Upstream: `pkg/kubelet/nodestatus`.

mod conditions;
mod declared_features;
pub(super) mod events;

use std::collections::{BTreeMap, BTreeSet};

use corev1_helpers::quantity::value;
use features::{Features, Gate, KubernetesVersion};
use health::{NODE_CONDITION, Problem};
use jiff::Timestamp;
use k8s_cri::v1 as cri;
use k8s_openapi::api::core::v1::{
    ContainerImage, DaemonEndpoint, NodeAddress, NodeCondition, NodeDaemonEndpoints, NodeFeatures, NodeRuntimeHandler,
    NodeRuntimeHandlerFeatures, NodeStatus, NodeSwapStatus, NodeSystemInfo,
};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use k8s_openapi::jiff;
use node_core::config::AgentConfig;
use node_resources::cgroups::reserved::{allocatable, allocatable_huge_pages};
use node_resources::devices::Capacities;
use node_resources::eviction::Pressure;
use node_resources::machine::Machine;
use node_runtime::containerd::{PROVIDER_BIN_DIR, PROVIDER_CONF_DIR};
use node_runtime::cri::runtime_features::{HandlerFeatures, RuntimeFeatures};

pub use declared_features::declared_features;

/// The maximum number of images in the node's status, as in the kubelet.
const MAX_IMAGES: usize = 50;
/// The maximum number of names per image in the node's status.
const MAX_NAMES_PER_IMAGE: usize = 5;

/// The state that the agent's other parts contribute to the node's status.
#[derive(Debug, Clone, Default)]
pub(super) struct LocalState {
    pub(super) pressures: BTreeSet<Pressure>,
    /// A description of what the data directory's filesystem is currently short of, if anything.
    pub(super) disk_shortage: Option<String>,
    pub(super) devices: Capacities,
    /// The bytes that local volumes have reserved on the data directory's filesystem.
    pub(super) volume_bytes: u64,
    pub(super) is_shutting_down: bool,
    /// The problems to publish, whether or not they affect readiness.
    pub(super) problems: Vec<Problem>,
}

/// The container runtime's state as it reports it.
#[derive(Debug, Clone, Default)]
pub(super) struct RuntimeView {
    pub(super) version: cri::VersionResponse,
    pub(super) conditions: Vec<cri::RuntimeCondition>,
    pub(super) images: Vec<cri::Image>,
    pub(super) runtime_features: RuntimeFeatures,
    /// The error from querying the container runtime, or `None` if it responds.
    pub(super) error: Option<String>,
    /// A message for each failing health check of the agent that keeps the node from being Ready. It includes advice on how to fix the
    /// problem.
    pub(super) failed_checks: Vec<String>,
}

impl RuntimeView {
    /// Returns the reasons why the node is not ready. The list is empty if the node is ready.
    fn problems(&self) -> Vec<String> {
        [self.runtime_problems(), self.failed_checks.clone()].concat()
    }

    fn runtime_problems(&self) -> Vec<String> {
        if let Some(error) = &self.error {
            return vec![format!("container runtime is down: {error}")];
        }
        let problem = |kind: &str, what: &str| match self.conditions.iter().find(|c| c.r#type == kind) {
            None => Some(format!("{what} status check may not have completed yet")),
            Some(c) if !c.status => {
                Some(format!("{what} not ready: {kind}=false reason:{} message:{}", c.reason, c.message))
            }
            Some(_) => None,
        };
        [problem("RuntimeReady", "container runtime"), problem("NetworkReady", "container runtime network")]
            .into_iter()
            .flatten()
            .collect()
    }
}

type Quantities = BTreeMap<String, Quantity>;

fn quantities(
    huge_pages: &BTreeMap<String, u64>,
    pods: u32,
    millis: u64,
    memory: u64,
    disk: u64,
    features: Features,
) -> Quantities {
    let cpu = if millis.is_multiple_of(1000) { (millis / 1000).to_string() } else { format!("{millis}m") };
    let disk = if features.since(KubernetesVersion::V1_37) { disk.to_string() } else { format!("{}Ki", disk / 1024) };
    let mut map = BTreeMap::from([
        ("cpu".to_string(), Quantity(cpu)),
        ("memory".to_string(), Quantity(format!("{}Ki", memory / 1024))),
        ("ephemeral-storage".to_string(), Quantity(disk)),
        ("pods".to_string(), Quantity(pods.to_string())),
    ]);
    for (size, bytes) in huge_pages {
        let amount = if *bytes == 0 { "0".to_string() } else { format!("{}Ki", bytes / 1024) };
        map.insert(format!("hugepages-{size}"), Quantity(amount));
    }
    map
}

/// Builds the node's whole status. Conditions that are unchanged from `previous` keep their times.
pub(super) fn status(
    config: &AgentConfig,
    machine: &Machine,
    local: &LocalState,
    runtime: &RuntimeView,
    previous: &NodeStatus,
    now: Timestamp,
) -> NodeStatus {
    let (pods, (millis, memory, disk)) = (config.kubelet.max_pods, allocatable(machine, config));
    let disk = disk.saturating_sub(local.volume_bytes);
    let huge_pages = allocatable_huge_pages(machine, &config.kubelet);
    let mut allocatable = quantities(&huge_pages, pods, millis, memory, disk, config.features);
    let (millis, memory, disk) = (machine.cpus * 1000, machine.memory_bytes, machine.disk_bytes);
    let mut capacity = quantities(&machine.huge_pages, pods, millis, memory, disk, config.features);
    for (name, devices) in &local.devices {
        capacity.insert(name.clone(), Quantity(devices.total.to_string()));
        allocatable.insert(name.clone(), Quantity(devices.healthy.to_string()));
    }
    // The cloud controller manager's replace those that the node starts with.
    let has_addresses = previous.addresses.iter().flatten().next().is_some();
    let are_the_clouds = config.kubelet.external_cloud_provider && has_addresses;
    let problems = with_cni_hint(config, runtime).problems();
    NodeStatus {
        capacity: Some(capacity),
        allocatable: Some(allocatable),
        addresses: (!are_the_clouds).then(|| addresses(config)),
        conditions: Some(conditions::conditions(local, problems, previous, now)),
        daemon_endpoints: Some(NodeDaemonEndpoints {
            kubelet_endpoint: Some(DaemonEndpoint { port: config.kubelet_port.into() }),
        }),
        images: Some(images(&runtime.images)),
        node_info: Some(info(machine, runtime, config.features)),
        features: runtime
            .runtime_features
            .supplemental_groups_policy
            .map(|features| NodeFeatures { supplemental_groups_policy: Some(features) }),
        runtime_handlers: handlers(&runtime.runtime_features),
        declared_features: Some(declared_features(config.features).into_iter().map(String::from).collect()),
        ..Default::default()
    }
}

fn addresses(config: &AgentConfig) -> Vec<NodeAddress> {
    let internal = config.node_ips.iter().map(|ip| ("InternalIP", ip.to_string()));
    let external = config.node_external_ips.iter().map(|ip| ("ExternalIP", ip.to_string()));
    let all = internal.chain(external).chain([("Hostname", config.node_name.clone())]);
    let address = |(kind, address): (&str, String)| NodeAddress { type_: kind.into(), address };
    all.map(address).collect()
}

/// Adds a hint to the runtime's `NetworkReady` condition if another provider sets up the pod network, since the runtime's own message does
/// not say what is missing.
fn with_cni_hint(config: &AgentConfig, runtime: &RuntimeView) -> RuntimeView {
    let mut runtime = runtime.clone();
    let is_network = |c: &&mut cri::RuntimeCondition| c.r#type == "NetworkReady" && !c.status;
    if config.backend == node_network::Backend::None
        && let Some(condition) = runtime.conditions.iter_mut().find(is_network)
    {
        condition.message += &format!(
            " (--network-backend is none: install a CNI provider, with its configuration in {PROVIDER_CONF_DIR} and its plugins in {PROVIDER_BIN_DIR})"
        );
    }
    runtime
}

/// Returns the runtime handlers that RuntimeClasses can name on this node, or `None` if the runtime does not report them.
fn handlers(runtime_features: &RuntimeFeatures) -> Option<Vec<NodeRuntimeHandler>> {
    let one = |(name, features): (&String, &HandlerFeatures)| NodeRuntimeHandler {
        name: Some(name.clone()),
        features: Some(NodeRuntimeHandlerFeatures {
            recursive_read_only_mounts: Some(features.recursive_read_only),
            user_namespaces: Some(features.user_namespaces),
        }),
    };
    let all: Vec<_> = runtime_features.handlers.iter().map(one).collect();
    (!all.is_empty()).then_some(all)
}

fn info(machine: &Machine, runtime: &RuntimeView, features: Features) -> NodeSystemInfo {
    NodeSystemInfo {
        architecture: machine.architecture.into(),
        boot_id: machine.boot_id.clone(),
        container_runtime_version: format!(
            "{}://{}",
            runtime.version.runtime_name,
            runtime.version.runtime_version.trim_start_matches('v')
        ),
        kernel_version: machine.kernel.clone(),
        kube_proxy_version: String::new(),
        kubelet_version: features.version().git_version(),
        machine_id: machine.machine_id.clone(),
        operating_system: "linux".into(),
        os_image: machine.os_image.clone(),
        running_in_user_namespace: features.enabled(Gate::KubeletInUserNamespace).then_some(machine.in_user_namespace),
        system_uuid: machine.system_uuid.clone(),
        swap: (machine.swap_bytes > 0).then(|| NodeSwapStatus { capacity: i64::try_from(machine.swap_bytes).ok() }),
    }
}

fn images(images: &[cri::Image]) -> Vec<ContainerImage> {
    let mut sorted: Vec<&cri::Image> = images.iter().collect();
    sorted.sort_by(|a, b| b.size.cmp(&a.size).then_with(|| a.id.cmp(&b.id)));
    let one = |image: &cri::Image| {
        let names = image.repo_digests.iter().chain(&image.repo_tags).take(MAX_NAMES_PER_IMAGE).cloned().collect();
        ContainerImage { names: Some(names), size_bytes: i64::try_from(image.size).ok() }
    };
    sorted.into_iter().take(MAX_IMAGES).map(one).collect()
}

/// Returns whether two statuses are equal, ignoring their timestamps.
pub(super) fn same(a: &NodeStatus, b: &NodeStatus) -> bool {
    let quiet = |status: &NodeStatus| {
        let mut status = status.clone();
        for condition in status.conditions.iter_mut().flatten() {
            condition.last_heartbeat_time = None;
            condition.last_transition_time = None;
        }
        status
    };
    quiet(a) == quiet(b)
}

/// Returns whether the API still has the status that the agent wrote. It may not, since others mark an unresponsive node Unknown, and a
/// restore brings back an old status.
pub(super) fn is_stored(own: &NodeStatus, stored: &NodeStatus) -> bool {
    let has_condition = |own: &NodeCondition| {
        let mut all = stored.conditions.iter().flatten();
        all.any(|c| (&c.type_, &c.status, &c.message) == (&own.type_, &own.status, &own.message))
    };
    let has_address = |own: &NodeAddress| stored.addresses.iter().flatten().any(|a| a == own);
    let identity = |status: &NodeStatus| {
        let info = status.node_info.as_ref()?;
        Some((info.boot_id.clone(), info.kubelet_version.clone()))
    };
    let has_devices = |own: &Option<Quantities>, stored: &Option<Quantities>| {
        // A webhook may scale CPU and memory on purpose, so those are only written again with the periodic report.
        let mut devices = own.iter().flatten().filter(|(name, _)| name.contains('/'));
        // The API writes 1000 as 1k.
        devices.all(|(name, count)| stored.as_ref().and_then(|all| all.get(name)).map(value) == Some(value(count)))
    };
    own.conditions.iter().flatten().all(has_condition)
        && lists_problems(own) == lists_problems(stored)
        && own.addresses.iter().flatten().all(has_address)
        && identity(own) == identity(stored)
        && extended_changes(own, stored).is_empty()
        && has_devices(&own.capacity, &stored.capacity)
        && has_devices(&own.allocatable, &stored.allocatable)
}

pub(super) fn lists_problems(status: &NodeStatus) -> bool {
    status.conditions.iter().flatten().any(|condition| condition.type_ == NODE_CONDITION)
}

/// Returns the changes that make the extended resources in the Node's `allocatable` equal to those that other components have put into its
/// `capacity`. A value of `None` removes the resource.
pub(super) fn extended_changes<'a>(
    own: &NodeStatus,
    stored: &'a NodeStatus,
) -> BTreeMap<&'a str, Option<&'a Quantity>> {
    let (capacity, allocatable) = (stored.capacity.as_ref(), stored.allocatable.as_ref());
    let names = capacity.into_iter().chain(allocatable).flat_map(BTreeMap::keys);
    let is_own = |name: &String| own.capacity.as_ref().is_some_and(|all| all.contains_key(name));
    let names = names.filter(|name| name.contains('/') && !is_own(name));
    let changes = names.filter_map(|name| {
        let [desired, shown] = [capacity, allocatable].map(|all| all?.get(name));
        (desired != shown).then_some((name.as_str(), desired))
    });
    changes.collect()
}

#[cfg(test)]
mod tests {
    use node_core::config::{Identity, Pem};

    use super::*;

    fn runtime(network: bool) -> RuntimeView {
        let condition = |kind: &str, status: bool| cri::RuntimeCondition {
            r#type: kind.into(),
            status,
            reason: "NetworkPluginNotReady".into(),
            message: "cni plugin not initialized".into(),
        };
        RuntimeView {
            conditions: vec![condition("RuntimeReady", true), condition("NetworkReady", network)],
            ..Default::default()
        }
    }

    fn build(runtime: &RuntimeView, previous: &NodeStatus, second: i64) -> NodeStatus {
        build_with(Features::NEWEST, runtime, previous, second)
    }

    fn build_with(features: Features, runtime: &RuntimeView, previous: &NodeStatus, second: i64) -> NodeStatus {
        let pem = Pem::Inline(String::new());
        let identity = Identity { cert: pem.clone(), key: pem.clone() };
        let ip = std::net::IpAddr::from([1, 2, 3, 4]);
        let mut config = AgentConfig::new("https://a:1", pem, identity.clone(), identity, "n", ip, "/d");
        config.features = features;
        let machine = Machine { cpus: 2, memory_bytes: 1 << 30, disk_bytes: 1 << 40, ..Default::default() };
        status(
            &config,
            &machine,
            &LocalState::default(),
            runtime,
            previous,
            Timestamp::from_second(second).expect("in range"),
        )
    }

    #[test]
    fn storage_capacity_unit_and_user_namespace_field_depend_on_the_kubernetes_version() {
        for (version, storage, in_user_namespace) in
            [(KubernetesVersion::V1_37, "1099511627776", Some(false)), (KubernetesVersion::V1_36, "1073741824Ki", None)]
        {
            let status = build_with(Features::of(version), &runtime(true), &NodeStatus::default(), 1);
            let capacity = status.capacity.expect("a capacity");
            assert_eq!(capacity["ephemeral-storage"].0, storage);
            let info = status.node_info.expect("the node's info");
            assert_eq!(info.running_in_user_namespace, in_user_namespace);
        }
    }

    #[test]
    fn node_is_ready_only_when_the_runtime_network_is_ready() {
        let ready = |s: &NodeStatus| {
            let c = s.conditions.iter().flatten().find(|c| c.type_ == "Ready").cloned().expect("a condition");
            (c.status, c.message.unwrap_or_default(), c.last_transition_time.expect("a time").0.as_second())
        };
        let first = build(&runtime(false), &NodeStatus::default(), 1);
        assert_eq!(
            ready(&first),
            (
                "False".into(),
                "container runtime network not ready: NetworkReady=false reason:NetworkPluginNotReady \
              message:cni plugin not initialized"
                    .into(),
                1
            )
        );
        let second = build(&runtime(true), &first, 2);
        assert_eq!(ready(&second), ("True".into(), "kubelet is posting ready status".into(), 2));
        let third = build(&runtime(true), &second, 3);
        assert!(same(&second, &third) && !same(&first, &second));
        assert_eq!(ready(&third).2, 2);
    }

    #[test]
    fn agent_detects_that_another_writer_has_overwritten_its_node_status() {
        let own = build(&runtime(true), &NodeStatus::default(), 1);
        let shown_after = |change: fn(&mut NodeStatus)| {
            let mut stored = own.clone();
            change(&mut stored);
            is_stored(&own, &stored)
        };
        assert!(shown_after(|s| s.conditions.as_mut().unwrap().push(NodeCondition::default())));
        assert!(!shown_after(|s| s.conditions.as_mut().unwrap()[3].status = "Unknown".into()));
        assert!(!shown_after(|s| s.addresses.as_mut().unwrap()[0].address = "1.1.1.1".into()));
        assert!(!shown_after(|s| s.node_info = None));
    }

    #[test]
    fn extended_resources_in_allocatable_are_updated_to_match_those_in_capacity() {
        let stored = serde_json::json!({
            "capacity": {"cpu": "2", "a.io/new": "4", "a.io/same": "1", "a.io/more": "3", "a.io/device": "2"},
            "allocatable": {"cpu": "1", "a.io/gone": "1", "a.io/same": "1", "a.io/more": "2"},
        });
        let stored: NodeStatus = serde_json::from_value(stored).unwrap();
        let own = serde_json::json!({"capacity": {"a.io/device": "2"}});
        let own: NodeStatus = serde_json::from_value(own).unwrap();
        let expected = serde_json::json!({"a.io/gone": null, "a.io/more": "3", "a.io/new": "4"});
        assert_eq!(serde_json::json!(extended_changes(&own, &stored)), expected);
    }

    #[test]
    fn failed_health_check_becomes_the_message_of_the_nodes_ready_condition() {
        let mut view = runtime(true);
        view.failed_checks = vec!["dns: down. Fix: repair it".into()];
        let status = build(&view, &NodeStatus::default(), 1);
        let ready = &status.conditions.unwrap()[3];
        assert_eq!(ready.status, "False");
        assert_eq!(ready.message.as_deref(), Some("dns: down. Fix: repair it"));
    }
}
