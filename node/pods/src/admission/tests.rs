//! Table-driven tests of pod admission: each case gives a pod and the node's state, and expects a reason and a message.

use features::Features;
use node_core::sysctls::UnsafeSysctls;
use serde_json::{Value, json};

use super::*;

fn pod(spec: Value) -> Pod {
    let mut spec = spec;
    if spec["containers"].is_null() {
        spec["containers"] = json!([{"name": "c"}]);
    }
    serde_json::from_value(json!({"metadata": {"name": "p"}, "spec": spec})).expect("a pod")
}

/// Checks that admitting `pod` gives the result `expect` on a node with two processors, 1000 bytes of memory and one other pod. `node`
/// holds additional fields of the Node. `features` says whether the node supports AppArmor and `supplementalGroupsPolicy`.
#[track_caller]
fn check_on(node: Value, pod: &Pod, features: bool, expect: &str) {
    let mut all = json!({"metadata": {"name": "n", "labels": {"disk": "ssd"}}});
    all.as_object_mut().expect("an object").extend(node.as_object().expect("an object").clone());
    let other = json!([{"name": "o", "resources": {"requests": {"cpu": "500m", "example.com/gpu": "1"}},
        "ports": [{"containerPort": 80, "hostPort": 81}, {"containerPort": 80, "hostPort": 82, "hostIP": "10.0.0.1"}]}]);
    let amounts = [("cpu", 2000), ("memory", 1000), ("ephemeral-storage", 10), ("pods", 2)];
    let attributes = AdmitAttributes {
        node: &serde_json::from_value(all).expect("a node"),
        allocatable: &amounts.map(|(name, amount)| (name.to_string(), amount)).into(),
        devices: &Capacities::new(),
        others: &[Arc::new(self::pod(json!({ "containers": other })))],
        runtime_features: &RuntimeFeatures {
            supplemental_groups_policy: features.then_some(true),
            ..Default::default()
        },
        app_armor: features,
        sysctls: &Allowlist::new("6.1.0-18", &"net.core.*,kernel.msgmax".parse().expect("names"), Features::NEWEST),
    };
    let found = match admit(pod, &attributes) {
        Ok(()) => "taken".to_string(),
        Err(rejection) => format!("{}: {}", rejection.reason, rejection.message),
    };
    assert_eq!(found, expect, "{:?}", pod.spec);
}

#[track_caller]
fn check(spec: Value, expect: &str) {
    check_on(json!({}), &pod(spec), true, expect);
}

#[test]
fn pod_is_rejected_if_its_requests_exceed_the_free_resources_of_the_node() {
    let asks =
        |name: &str, amount: &str| json!({"containers": [{"name": "c", "resources": {"requests": {name: amount}}}]});
    let short = |name: &str, requested, used, capacity| {
        format!(
            "OutOf{name}: Node didn't have enough resource: {name}, requested: {requested}, used: {used}, capacity: {capacity}"
        )
    };
    check(json!({}), "taken");
    check(asks("cpu", "1500m"), "taken");
    check(asks("cpu", "1501m"), &short("cpu", 1501, 500, 2000));
    check(asks("memory", "1Ki"), &short("memory", 1024, 0, 1000));
    check(asks("ephemeral-storage", "11"), &short("ephemeral-storage", 11, 0, 10));
    check(asks("hugepages-2Mi", "2Mi"), &short("hugepages-2Mi", 2 << 20, 0, 0));
    check(json!({"resources": {"requests": {"cpu": "3"}}}), &short("cpu", 3000, 500, 2000));
    check(json!({"overhead": {"memory": "2k"}}), &short("memory", 2000, 0, 1000));
    // Known to the node, or to the cluster alone.
    let gpu = pod(asks("example.com/gpu", "2"));
    check_on(json!({}), &gpu, true, "taken");
    let node = json!({"status": {"allocatable": {"example.com/gpu": "2"}}});
    check_on(node, &gpu, true, &short("example.com/gpu", 2, 1, 2));
}

#[test]
fn admission_checks_node_affinity_host_ports_and_taints() {
    let affinity = "NodeAffinity: Predicate NodeAffinity failed: node(s) didn't match Pod's node affinity/selector";
    let required = |terms: Value| json!({"affinity": {"nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms": terms}}}});
    check(json!({"nodeSelector": {"disk": "ssd"}}), "taken");
    check(json!({"nodeSelector": {"disk": "none"}}), affinity);
    check(required(json!([{}])), affinity);
    let name = json!({"matchFields": [{"key": "metadata.name", "operator": "In", "values": ["n"]}]});
    check(required(json!([{}, name])), "taken");
    let disk = |operator: &str| json!({"matchExpressions": [{"key": "disk", "operator": operator, "values": ["ssd"]}]});
    check(required(json!([disk("In")])), "taken");
    check(required(json!([disk("NotIn")])), affinity);

    let ports = "NodePorts: Predicate NodePorts failed: node(s) didn't have free ports for the requested pod ports";
    let port = |more: Value| json!({"containers": [{"name": "c", "ports": [more]}]});
    check(port(json!({"containerPort": 81})), "taken");
    check(port(json!({"containerPort": 1, "hostPort": 81})), ports);
    check(port(json!({"containerPort": 1, "hostPort": 81, "protocol": "UDP"})), "taken");
    check(port(json!({"containerPort": 1, "hostPort": 81, "hostIP": "10.0.0.2"})), ports);
    check(port(json!({"containerPort": 1, "hostPort": 82, "hostIP": "10.0.0.2"})), "taken");
    check(port(json!({"containerPort": 1, "hostPort": 82})), ports);
}

#[test]
fn admission_rejects_pods_for_untolerated_no_execute_taints_and_for_node_pressure() {
    let taints = "TaintToleration: Predicate TaintToleration failed: node(s) had taints that the pod didn't tolerate";
    let tainted = |effect: &str| json!({"spec": {"taints": [{"key": "k", "value": "v", "effect": effect}]}});
    let plain = pod(json!({}));
    check_on(tainted("NoSchedule"), &plain, true, "taken");
    check_on(tainted("NoExecute"), &plain, true, taints);
    let tolerant = pod(json!({"tolerations": [{"key": "k", "value": "v"}]}));
    check_on(tainted("NoExecute"), &tolerant, true, "taken");

    let short = |of: &[&str]| {
        let all = of.iter().map(|kind| json!({"type": kind, "status": "True"}));
        json!({"status": {"conditions": all.collect::<Vec<_>>()}})
    };
    let burstable = pod(json!({"resources": {"requests": {"memory": "1"}}}));
    let critical = pod(json!({"priority": 2_000_000_000}));
    let memory = "Evicted: The node had condition: [MemoryPressure]. ";
    let both = "Evicted: The node had condition: [MemoryPressure DiskPressure]. ";
    check_on(short(&["Ready"]), &plain, true, "taken");
    check_on(short(&["MemoryPressure"]), &plain, true, memory);
    check_on(short(&["MemoryPressure"]), &burstable, true, "taken");
    check_on(short(&["MemoryPressure", "DiskPressure"]), &burstable, true, both);
    check_on(short(&["MemoryPressure", "DiskPressure"]), &critical, true, "taken");
}

#[test]
fn pod_with_security_settings_that_the_node_cannot_enforce_is_rejected() {
    let check = |spec: Value, without: &str| {
        check_on(json!({}), &pod(spec.clone()), true, "taken");
        check_on(json!({}), &pod(spec), false, without);
    };
    check(
        json!({"securityContext": {"supplementalGroupsPolicy": "Strict"}}),
        "SupplementalGroupsPolicyNotSupported: SupplementalGroupsPolicy=Strict is not supported in this node",
    );
    check(json!({"securityContext": {"supplementalGroupsPolicy": "Merge"}}), "taken");
    let profile = |kind: &str| json!({"appArmorProfile": {"type": kind}});
    let none = "AppArmor: Cannot enforce AppArmor: AppArmor is not enabled on the host";
    check(json!({"securityContext": profile("RuntimeDefault")}), none);
    check(json!({"securityContext": profile("Unconfined")}), "taken");
    let own = json!([{"name": "c", "securityContext": profile("RuntimeDefault")}]);
    check(json!({ "containers": own }), none);
    self::check(
        json!({"securityContext": profile("Localhost")}),
        "AppArmor: Cannot enforce AppArmor: invalid empty AppArmor profile name",
    );
    self::check(
        json!({"os": {"name": "windows"}}),
        "PodOSNotSupported: Failed to admit pod as the OS field doesn't match node OS",
    );
}

#[test]
fn only_safe_and_allowlisted_sysctls_are_admitted() {
    let asks = |name: &str| json!({"securityContext": {"sysctls": [{"name": name, "value": "1"}]}});
    let refused = |why: &str| format!("SysctlForbidden: forbidden sysctl: {why}");
    check(asks("net.ipv4.ip_unprivileged_port_start"), "taken");
    check(asks("net/ipv4/tcp_syncookies"), "taken");
    check(asks("net.core.somaxconn"), "taken");
    check(asks("kernel.msgmax"), "taken");
    check(asks("kernel.msgmnb"), &refused("\"kernel.msgmnb\" not allowlisted"));
    check(asks("net.ipv4.ip_forward"), &refused("\"net.ipv4.ip_forward\" not allowlisted"));
    let on_host = |name: &str, more: &str| {
        let mut spec = asks(name);
        spec[more] = true.into();
        spec
    };
    check(on_host("net.core.somaxconn", "hostIPC"), "taken");
    check(
        on_host("net.core.somaxconn", "hostNetwork"),
        &refused("\"net.core.somaxconn\" not allowed with host Net enabled"),
    );
    check(on_host("kernel.msgmax", "hostIPC"), &refused("\"kernel.msgmax\" not allowed with host IPC enabled"));
    let old = Allowlist::new("4.4.0", &UnsafeSysctls::default(), Features::NEWEST);
    let text = format!("{old:?}");
    assert!(text.contains("ip_local_reserved_ports") && !text.contains("tcp_keepalive_time"));
}

#[test]
fn invalid_entries_of_allowed_unsafe_sysctls_are_rejected() {
    let check = |text: &str, expect: &str| {
        let found = text.parse::<UnsafeSysctls>().map(|_| "good".to_string());
        assert_eq!(found.unwrap_or_else(|e| e.to_string()), expect, "{text}");
    };
    check("", "good");
    check("kernel.shm*,net.core.somaxconn,net/ipv4/*,fs.mqueue.msg_max", "good");
    check("vm.swappiness", "the sysctls \"vm.swappiness\" are not known to be namespaced");
    check("kernel.*", "the sysctls \"kernel.\" are not known to be namespaced");
    let form = r"must have at most 253 characters and match regex ([a-z0-9]([-_a-z0-9]*[a-z0-9])?[\./])*([a-z0-9][-_a-z0-9]*)?[a-z0-9*]";
    for bad in ["net.*.x", "Net.core", "net..core", "net.core.", "*.*"] {
        check(bad, &format!("sysctl \"{bad}\" {form}"));
    }
}

/// Returns the pods that a pod with this priority and a request of `bytes` preempts on a node with 1000 bytes of memory.
fn preempted(priority: i32, bytes: u64) -> String {
    let with = |name: &str, priority: i32, resources: Value| {
        let containers = json!([{"name": "c", "resources": resources}]);
        let mut pod = pod(json!({"priority": priority, "containers": containers}));
        pod.metadata.name = Some(name.into());
        Arc::new(pod)
    };
    let asks = |bytes: u64| json!({"requests": {"memory": bytes.to_string()}});
    let guaranteed = json!({"limits": {"memory": "300", "cpu": "1"}});
    let attributes = AdmitAttributes {
        node: &Node::default(),
        allocatable: &[("memory".into(), 1000), ("pods".into(), 6)].into(),
        devices: &Capacities::new(),
        others: &[
            with("best-effort", 0, json!({})),
            with("large", 0, asks(200)),
            with("small", 100, asks(100)),
            with("guaranteed", 0, guaranteed),
            with("critical", 2_000_000_000, asks(300)),
        ],
        runtime_features: &RuntimeFeatures::default(),
        app_armor: false,
        sysctls: &Allowlist::new("6.1.0", &UnsafeSysctls::default(), Features::NEWEST),
    };
    let pod = with("new", priority, asks(bytes));
    match admit(&pod, &attributes).and_then(|()| preemption::victims(&pod, &attributes)) {
        Ok(victims) => {
            let names = victims.iter().map(|(pod, _)| node_core::spec::name(pod));
            names.collect::<Vec<_>>().join(" ")
        }
        Err(rejection) => rejection.reason,
    }
}

#[test]
fn critical_pod_preempts_as_few_pods_as_possible() {
    let (cluster_critical, node_critical) = (2_000_000_000, 2_000_001_000);
    for (priority, bytes, expected) in [
        (1000, 200, "OutOfmemory"),
        (cluster_critical, 100, ""),
        (cluster_critical, 200, "small"),
        (cluster_critical, 300, "large"),
        (cluster_critical, 400, "small large"),
        (cluster_critical, 401, "small guaranteed"),
        (cluster_critical, 701, "UnexpectedAdmissionError"),
        (node_critical, 500, "small critical"),
    ] {
        assert_eq!(preempted(priority, bytes), expected, "{priority} {bytes}");
    }
}
