//! Creates a pod's sandbox, with its isolation: the handler of its RuntimeClass and its user namespace.
//!
//! Upstream: `pkg/kubelet/kuberuntime/kuberuntime_sandbox.go`, `pkg/kubelet/runtimeclass`.

use k8s_cri::v1 as cri;
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::api::node::v1::RuntimeClass;
use kube::Api;

use super::spec;
use super::worker::Worker;
use crate::api;
use crate::cri::describe;
use crate::cri::runtime_features::HandlerFeatures;
use crate::kuberuntime::resolv::ClusterDns;
use crate::kuberuntime::sandbox_config::{self, SandboxInputs};
use crate::kuberuntime::user_ids;

/// The same for a pod's sandbox and all its containers.
#[derive(Debug, Clone)]
pub(super) struct Isolation {
    /// Of the pod's RuntimeClass; empty for the runtime's own choice.
    handler: String,
    pub(super) users: cri::UserNamespace,
    /// What the handler can do.
    pub(super) features: HandlerFeatures,
}

/// Why a pod's RuntimeClass or user namespace cannot be applied, in the kubelet's words.
#[derive(Debug, thiserror::Error)]
pub(super) enum IsolationError {
    #[error("runtimeclass.node.k8s.io \"{0}\" not found")]
    RuntimeClassNotFound(String),
    #[error("failed to lookup RuntimeClass {name}: {}", api::message(source))]
    RuntimeClassLookup {
        name: String,
        source: Box<kube::Error>,
    },
    #[error("{}", no_user_namespaces(.0))]
    NoUserNamespaces(String),
    #[error(
        "{}: the handler \"{handler}\" is not known",
        no_user_namespaces(handler)
    )]
    UnknownHandler { handler: String },
    #[error(transparent)]
    UserIds(#[from] user_ids::AllocateError),
}

fn no_user_namespaces(handler: &str) -> String {
    let who = match handler {
        "" => "runtime".to_string(),
        _ => format!("RuntimeClass handler \"{handler}\""),
    };
    format!("can't set `spec.hostUsers: false`, {who} does not support user namespaces")
}

impl Worker {
    /// How the pod is kept apart, or why that cannot be: then nothing of it may start.
    pub(super) async fn isolate(&mut self, pod: &Pod) -> Result<Isolation, IsolationError> {
        if let Some(known) = &self.isolation {
            return Ok(known.clone());
        }
        let handler = self.runtime_handler(pod).await?;
        let found = self
            .shared
            .runtime_features
            .read()
            .handlers
            .get(&handler)
            .copied();
        let users = if spec::uses_user_namespace(pod) {
            check_user_namespaces(&handler, found)?;
            self.shared.user_ids.allocate(spec::uid(pod))?
        } else {
            user_ids::of_node()
        };
        let features = found.unwrap_or_default();
        self.observed.recursive_read_only = features.recursive_read_only;
        let isolation = Isolation {
            handler,
            users,
            features,
        };
        self.isolation = Some(isolation.clone());
        Ok(isolation)
    }

    async fn runtime_handler(&self, pod: &Pod) -> Result<String, IsolationError> {
        let name = pod.spec.as_ref().and_then(|s| s.runtime_class_name.clone());
        let Some(name) = name.filter(|n| !n.is_empty()) else {
            return Ok(String::new());
        };
        let classes: Api<RuntimeClass> = Api::all(self.shared.client.clone());
        let found = classes.get(&name).await;
        found.map(|class| class.handler).map_err(|error| {
            if api::is_not_found(&error) {
                IsolationError::RuntimeClassNotFound(name)
            } else {
                IsolationError::RuntimeClassLookup {
                    name,
                    source: Box::new(error),
                }
            }
        })
    }

    pub(super) async fn create_sandbox(&mut self, pod: &Pod, attempt: u32) -> bool {
        if attempt > 0 {
            let message = "Pod sandbox changed, it will be killed and re-created.";
            self.shared
                .recorder
                .normal(pod, None, "SandboxChanged", message);
        }
        let isolation = match self.isolate(pod).await {
            Ok(isolation) => isolation,
            Err(error) => return self.no_sandbox(pod, &error.to_string()),
        };
        self.shared.cgroups.create_pod(pod).await;
        self.shared.update_qos_cgroups();
        let config = self.sandbox_config(pod, attempt, &isolation);
        if let Err(error) = std::fs::create_dir_all(&config.log_directory) {
            tracing::warn!(%error, path = config.log_directory, "failed to create the log directory");
        }
        let created = self.shared.cri.run_sandbox(config, isolation.handler);
        match created.await {
            Ok(_) => {
                self.retry = None;
                true
            }
            Err(status) => self.no_sandbox(pod, &describe(&status)),
        }
    }

    fn no_sandbox(&mut self, pod: &Pod, why: &str) -> bool {
        let message = format!("Failed to create pod sandbox: {why}");
        let recorder = &self.shared.recorder;
        recorder.warning(pod, None, "FailedCreatePodSandBox", message);
        self.failed();
        false
    }

    pub(super) fn sandbox_config(
        &self,
        pod: &Pod,
        attempt: u32,
        isolation: &Isolation,
    ) -> cri::PodSandboxConfig {
        // The host may have moved to another network since the last pod.
        let file = self.shared.config.resolv_conf.clone();
        let host = std::fs::read_to_string(file.unwrap_or_else(node_network::host_resolv_conf))
            .unwrap_or_default();
        let inputs = SandboxInputs {
            dns: &ClusterDns {
                host,
                ..self.shared.dns.clone()
            },
            cgroup_parent: &self.shared.cgroups.pod_parent(pod),
            users: &isolation.users,
        };
        sandbox_config::sandbox_config(pod, attempt, &inputs)
    }
}

/// Without ids of its own the pod would run as the node's root.
fn check_user_namespaces(
    handler: &str,
    features: Option<HandlerFeatures>,
) -> Result<(), IsolationError> {
    match features {
        Some(features) if features.user_namespaces => Ok(()),
        Some(_) => Err(IsolationError::NoUserNamespaces(handler.into())),
        None => Err(IsolationError::UnknownHandler {
            handler: handler.into(),
        }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn who_cannot_map_ids_says_so() {
        let check = |handler, features: Option<bool>, expect: Result<(), &str>| {
            let features = features.map(|user_namespaces| HandlerFeatures {
                user_namespaces,
                ..Default::default()
            });
            let found = check_user_namespaces(handler, features).map_err(|e| e.to_string());
            assert_eq!(found, expect.map_err(str::to_string));
        };
        check("", Some(true), Ok(()));
        check("x", Some(true), Ok(()));
        check(
            "",
            Some(false),
            Err("can't set `spec.hostUsers: false`, runtime does not support user namespaces"),
        );
        check(
            "x",
            None,
            Err(
                "can't set `spec.hostUsers: false`, RuntimeClass handler \"x\" does not support user namespaces: \
                 the handler \"x\" is not known",
            ),
        );
    }
}
