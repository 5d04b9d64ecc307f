//! Plans the migration of a machine that kubeadm set up, from the kubelet's settings and the flags in the static pods of the control plane.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use api_machinery::ObjectExt;
use flag_sources::k3s::Role;
use kubelet_config::yaml::scalars_as_text;
use machine::service::Service;
use serde_json::Value;

use super::plan::{Part, Plan, read};
use super::unit::{Unit, flags};
use super::{OwnFlags, containerd};
use crate::KUBEADM_PKI;

/// The directory into which the operator moves the manifests of kubeadm's control plane in order to stop it, as Xebec's manual instructs.
const STOPPED: &str = "/etc/kubernetes";
const MANIFESTS: [&str; 4] =
    ["kube-apiserver.yaml", "kube-controller-manager.yaml", "kube-scheduler.yaml", "etcd.yaml"];

/// The flags that need no translation, because they connect kubeadm's components with each other or concern data that `xebec import` has
/// moved. Each pattern is `name`, `name=value` or `prefix*`.
const NOT_NEEDED: &str = "\
    kubeconfig authentication-kubeconfig authorization-kubeconfig client-ca-file root-ca-file requestheader-* proxy-client-* \
    kubelet-client-* kubelet-certificate-authority kubelet-preferred-address-types etcd-* encryption-provider-config* \
    tls-cert-file=/etc/kubernetes/pki/apiserver.crt tls-private-key-file=/etc/kubernetes/pki/apiserver.key \
    service-account-key-file=/etc/kubernetes/pki/sa.pub service-account-signing-key-file=/etc/kubernetes/pki/sa.key \
    service-account-private-key-file cluster-signing-cert-file cluster-signing-key-file cluster-name cluster-cidr \
    service-cluster-ip-range allocate-node-cidrs=true allow-privileged=true enable-bootstrap-token-auth=true leader-elect* \
    use-service-account-credentials=true controllers=*,bootstrapsigner,tokencleaner enable-admission-plugins=NodeRestriction \
    authorization-mode=Node,RBAC flex-volume-plugin-dir";
/// The flags of kubeadm's etcd that are migrated to Xebec. etcd's other flags describe the old etcd members, and are not migrated.
const OF_ETCD: &str = "quota-backend-bytes heartbeat-interval election-timeout";

pub fn plan(unit: &Unit, part: Part, own: OwnFlags) -> Result<Plan> {
    let arguments = flags(&unit.command);
    let mut plan = Plan::new(part, unit, false, own);
    plan.add_kubelet(&arguments, Vec::new())?;
    let static_pods = PathBuf::from(plan.take("pod-manifest-path").unwrap_or_default());
    let find = |name: &str| {
        [static_pods.join(name), Path::new(STOPPED).join(name)]
            .into_iter()
            .find(|file| file.is_absolute() && file.exists())
    };
    if find(MANIFESTS[0]).is_some() || Service::SERVER.config_file().exists() {
        plan.service = Service::SERVER;
    } else {
        ensure!(
            !Path::new(KUBEADM_PKI).join("apiserver.crt").exists(),
            "this machine was a master: put its {} into {STOPPED}, where their flags are read",
            MANIFESTS.join(", ")
        );
        let (_, kubeconfig) =
            arguments.iter().rfind(|(name, _)| name == "kubeconfig").context("the kubelet has no --kubeconfig")?;
        plan.set("server", yaml(Path::new(kubeconfig))?["clusters"][0].text(&["cluster", "server"]));
    }
    containerd::add(&mut plan)?;
    if part == Part::Node {
        plan.add_static_pods(&static_pods, &MANIFESTS)?;
        return Ok(plan);
    }
    plan.add_tls_sans(Path::new(KUBEADM_PKI));
    let server = (own.role)("server");
    for file in MANIFESTS.into_iter().filter_map(find) {
        add_component(&mut plan, &file, &server)?;
        if file.parent() == Some(&static_pods) {
            plan.preconditions
                .push(format!("move {} to {STOPPED}, in the order that the manual gives", file.display()));
        }
    }
    Ok(plan)
}

fn yaml(file: &Path) -> Result<Value> {
    scalars_as_text(&read(file)?).with_context(|| format!("in {}", file.display()))
}

fn is_among(words: &str, name: &str, value: &str) -> bool {
    words.split(' ').any(|word| match (word.split_once('='), word.strip_suffix('*')) {
        (Some(pair), _) => pair == (name, value),
        (_, Some(prefix)) => name.starts_with(prefix),
        _ => word == name,
    })
}

/// Adds the flags of a control plane component to the migration plan. `file` is the component's static pod manifest. Each flag is treated
/// as if it had been passed to k3s as the value of `--COMPONENT-arg`.
fn add_component(plan: &mut Plan, file: &Path, server: &Role) -> Result<()> {
    let pod = yaml(file)?;
    let component = file.file_stem().unwrap_or_default().to_string_lossy();
    let words = ["command", "args"].into_iter().flat_map(|field| pod["spec"]["containers"][0].list(&[field]));
    for (name, value) in flags(&Vec::from_iter(words.filter_map(Value::as_str).map(str::to_owned))) {
        match (&*component, name.as_str()) {
            ("kube-apiserver", "secure-port") => plan.set("https-port", &value),
            ("kube-apiserver", "bind-address") => plan.set(&name, &value),
            ("etcd", _) if !is_among(OF_ETCD, &name, &value) => {}
            _ if is_among(NOT_NEEDED, &name, &value) => {}
            _ => {
                let argument = format!("{name}={}", on_the_host(&pod, &value));
                plan.settings.add_k3s(server, &file.to_string_lossy(), &format!("{component}-arg"), &argument);
            }
        }
    }
    Ok(())
}

/// Translates a path in the pod's container to the path on the host. Any other value is returned unchanged.
fn on_the_host(pod: &Value, value: &str) -> String {
    let mounts = pod["spec"]["containers"][0].list(&["volumeMounts"]).iter();
    let paths = mounts.filter_map(|mount| {
        let rest = Path::new(value).strip_prefix(mount["mountPath"].as_str()?).ok()?;
        let volume = pod.list(&["spec", "volumes"]).iter().find(|volume| volume["name"] == mount["name"])?;
        let path = Path::new(volume["hostPath"]["path"].as_str()?).join(mount.text(&["subPath"])).join(rest);
        Some((rest.as_os_str().len(), PathBuf::from_iter(path.components())))
    });
    paths.min().map_or(value.to_owned(), |(_, path)| path.display().to_string())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn migration_omits_only_flags_whose_names_and_values_kubeadm_sets_by_itself() {
        for (name, value, is_left_out) in [
            ("kubeconfig", "/etc/kubernetes/scheduler.conf", true),
            ("etcd-servers", "https://127.0.0.1:2379", true),
            ("authorization-mode", "Node,RBAC", true),
            ("authorization-mode", "Node,RBAC,Webhook", false),
            ("tls-cert-file", "/etc/own/api.crt", false),
            ("oidc-client-id", "a", false),
        ] {
            assert_eq!(is_among(NOT_NEEDED, name, value), is_left_out, "{name}={value}");
        }
    }

    #[test]
    fn container_path_is_translated_to_a_host_path_through_its_innermost_volume_mount() {
        let pod = json!({"spec": {
            "containers": [{"volumeMounts": [
                {"name": "all", "mountPath": "/etc/audit"},
                {"name": "one", "mountPath": "/etc/audit/policy.yaml", "subPath": "strict.yaml"},
            ]}],
            "volumes": [{"name": "all", "hostPath": {"path": "/srv/audit"}}, {"name": "one", "hostPath": {"path": "/srv/policies"}}],
        }});
        for (value, expected) in [
            ("/etc/audit/webhook.yaml", "/srv/audit/webhook.yaml"),
            ("/etc/audit/policy.yaml", "/srv/policies/strict.yaml"),
            ("/etc/auditor", "/etc/auditor"),
            ("30s", "30s"),
        ] {
            assert_eq!(on_the_host(&pod, value), expected);
        }
    }
}
