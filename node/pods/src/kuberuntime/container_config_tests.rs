//! Tests of how a pod's spec is translated into the runtime's container configuration.

use super::*;
use serde_json::{Value, json};

fn build(container: Value, inputs: Inputs) -> Result<cri::ContainerConfig, NonRootError> {
    let pod: Pod = serde_json::from_value(json!({"metadata": {"name": "p", "namespace": "n", "uid": "u"},
        "spec": {"securityContext": {"fsGroup": 7, "runAsUser": 5}, "containers": [container]}}))
    .expect("a pod");
    container_config(&pod, &spec::containers(&pod)[0], inputs)
}

#[test]
fn a_containers_command_and_security_context_and_resources_are_passed_to_the_runtime() {
    let inputs = Inputs {
        environment: vec![("A".into(), "1".into())],
        kernel: Kernel { may_lower_oom_score: true, ..Default::default() },
        ..Default::default()
    };
    let container = json!({"name": "c", "command": ["x", "$(A)"], "securityContext": {"allowPrivilegeEscalation": false},
        "resources": {"limits": {"cpu": "500m", "memory": "64Mi"}}});
    let config = build(container, inputs).expect("a config");
    assert_eq!(config.command, ["x", "1"]);
    assert_eq!(config.log_path, "c/0.log");
    let linux = config.linux.expect("linux");
    let resources = linux.resources.expect("resources");
    assert_eq!((resources.cpu_quota, resources.cpu_shares), (50_000, 512));
    assert_eq!((resources.memory_limit_in_bytes, resources.oom_score_adj), (64 << 20, -997));
    let context = linux.security_context.expect("context");
    assert!(context.no_new_privs);
    assert_eq!(context.supplemental_groups, [7]);
    assert_eq!(context.run_as_user.map(|u| u.value), Some(5));
}

#[test]
fn run_as_non_root_rejects_a_container_that_may_run_as_root() {
    let container = |user: i64| json!({"name": "c", "securityContext": {"runAsNonRoot": true, "runAsUser": user}});
    assert!(build(container(3), Inputs::default()).is_ok());
    assert_eq!(
        build(container(0), Inputs::default()).expect_err("root").to_string(),
        "container's runAsUser breaks non-root policy (pod: \"p_n(u)\", container: c)"
    );
}

#[test]
fn run_as_group_is_always_passed_together_with_a_user() {
    let identity = |uid: Option<i64>, name: &str| {
        let inputs = Inputs { image_uid: uid, image_username: name.into(), ..Default::default() };
        let container = json!({"name": "c", "securityContext": {"runAsGroup": 3000}});
        let pod: Pod = serde_json::from_value(json!({"spec": {"containers": [container]}})).expect("a pod");
        let context = security_context(&pod, &spec::containers(&pod)[0], &inputs);
        assert_eq!(context.run_as_group.map(|g| g.value), Some(3000));
        (context.run_as_user.map(|u| u.value), context.run_as_username)
    };
    assert_eq!(identity(Some(7), ""), (Some(7), String::new()));
    assert_eq!(identity(None, "web"), (None, "web".into()));
    assert_eq!(identity(None, ""), (Some(0), String::new()));
}

/// Checks that the pod's and the containers' security settings reach the runtime, and that a container's settings take precedence over the
/// pod's.
#[test]
fn security_settings_are_passed_to_the_runtime() {
    let inputs = Inputs {
        users: cri::UserNamespace { uids: vec![cri::IdMapping::default()], ..Default::default() },
        ..Default::default()
    };
    let pod: Pod = serde_json::from_value(json!({
        "metadata": {"annotations": {"container.apparmor.security.beta.kubernetes.io/c": "localhost/old"}},
        "spec": {"securityContext": {"supplementalGroupsPolicy": "Strict", "seLinuxOptions": {"type": "t", "level": "s0"},
            "appArmorProfile": {"type": "Unconfined"}}, "containers": [{"name": "a"},
            {"name": "b", "securityContext": {"seLinuxOptions": {"type": "u"}, "appArmorProfile": {"type": "Localhost", "localhostProfile": "x"}}},
            {"name": "c"}]}}))
    .expect("a pod");
    let contexts = spec::containers(&pod).iter().map(|c| {
        let context = security_context(&pod, c, &inputs);
        let options = context.namespace_options.expect("namespaces");
        assert_eq!(options.userns_options.expect("users"), inputs.users);
        assert_eq!(context.supplemental_groups_policy, 1);
        let (se, app) = (context.selinux_options, context.apparmor);
        let (se, app) = (se.expect("SELinux"), app.expect("AppArmor"));
        format!("{}:{} {} {}", se.r#type, se.level, app.profile_type, app.localhost_ref)
    });
    assert_eq!(contexts.collect::<Vec<_>>(), ["t:s0 1 ", "u: 2 x", "t:s0 2 old"]);
}

#[test]
fn ephemeral_container_shares_the_pid_namespace_of_its_target() {
    let pid = |pod: Value| {
        let pod: Pod = serde_json::from_value(json!({ "spec": pod })).expect("a pod");
        let options = namespaces(&pod, &cri::UserNamespace::default(), Some("id"));
        (options.pid(), options.target_id)
    };
    let target = (cri::NamespaceMode::Target, "id".to_string());
    assert_eq!(pid(json!({"containers": []})), target);
    let all = json!({"containers": [], "shareProcessNamespace": true});
    assert_eq!(pid(all), (cri::NamespaceMode::Pod, String::new()));
    let host = json!({"containers": [], "hostPID": true});
    assert_eq!(pid(host), (cri::NamespaceMode::Node, String::new()));
}
