//! Lifecycle hooks: `postStart` and `preStop`.
//!
//! Upstream: `pkg/kubelet/lifecycle/handlers.go`.

use std::time::Duration;

use k8s_openapi::api::core::v1::{Container, LifecycleHandler, Pod};

use crate::interfaces::Dependencies;
use crate::probes::http_get::{GetError, Target};

/// The timeout of a lifecycle hook that no other deadline limits.
const TIMEOUT: Duration = Duration::from_secs(24 * 3600);

/// Why a hook failed.
#[derive(Debug, thiserror::Error)]
pub enum HookError {
    /// The hook's command exited with this code. The command and its output are left out, since they may contain passwords.
    #[error("the command exited with {0}")]
    Exited(i32),
    #[error("{}", node_runtime::cri::describe(.0))]
    Runtime(tonic::Status),
    #[error("invalid port")]
    InvalidPort,
    #[error(transparent)]
    Http(#[from] GetError),
    #[error("invalid handler: no action")]
    NoAction,
}

/// The container that a hook is run for.
pub(super) struct Hook<'a> {
    pub deps: &'a Dependencies,
    pub pod: &'a Pod,
    pub container: &'a Container,
    pub id: &'a str,
    pub pod_ip: &'a str,
}

impl Hook<'_> {
    /// Runs a hook to completion.
    pub(super) async fn run(&self, handler: &LifecycleHandler) -> Result<(), HookError> {
        if let Some(exec) = &handler.exec {
            let command = exec.command.clone().unwrap_or_default();
            let response = self.deps.runtime.exec_sync(self.id, command, TIMEOUT).await;
            return match response.map_err(HookError::Runtime)?.exit_code {
                0 => Ok(()),
                code => Err(HookError::Exited(code)),
            };
        }
        if let Some(action) = &handler.http_get {
            let target = Target::new(self.container, action, self.pod_ip);
            return Ok(self.get(target.ok_or(HookError::InvalidPort)?).await?);
        }
        let seconds = handler.sleep.as_ref().ok_or(HookError::NoAction)?.seconds;
        tokio::time::sleep(Duration::from_secs(seconds.try_into().unwrap_or(0))).await;
        Ok(())
    }

    /// Sends the hook's HTTP GET; any response is a success. If the server does not speak HTTPS, the request is retried over HTTP.
    async fn get(&self, target: Target) -> Result<(), GetError> {
        let agent = format!("kube-lifecycle/{}", self.deps.facts.features.version());
        let Err(error) = target.get(&agent, TIMEOUT).await else {
            return Ok(());
        };
        if !error.is_plain_http() || target.without_tls().get(&agent, TIMEOUT).await.is_err() {
            return Err(error);
        }
        let host = target.authority();
        let message = format!("request to HTTPS lifecycle hook {host} got HTTP response, retry with HTTP succeeded");
        self.deps.recorder.warning(self.pod, None, "LifecycleHTTPFallback", message);
        Ok(())
    }
}
