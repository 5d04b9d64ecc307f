//! Lifecycle hooks: `postStart` and `preStop`.
//!
//! Upstream: `pkg/kubelet/lifecycle/handlers.go`.

use std::time::Duration;

use k8s_openapi::api::core::v1::{Container, LifecycleHandler};

use crate::cri::Cri;
use crate::probes::http_get::{GetError, Target};

/// How hooks name themselves to the container.
const USER_AGENT: &str = "kube-lifecycle/1.36";
/// How long an HTTP hook may take; its caller's grace period limits it further.
const HTTP_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a command may take where nothing else limits it.
const EXEC_TIMEOUT: Duration = Duration::from_secs(24 * 3600);

/// Why a hook failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum HookError {
    #[error("command '{command}' exited with {code}: {stderr}")]
    Exited {
        command: String,
        code: i32,
        stderr: String,
    },
    #[error("{}", crate::cri::describe(.0))]
    Runtime(tonic::Status),
    #[error("invalid port")]
    InvalidPort,
    #[error(transparent)]
    Http(#[from] GetError),
    #[error("invalid handler: no action")]
    NoAction,
}

/// Runs a hook to completion.
pub(crate) async fn run(
    cri: &Cri,
    hook: &LifecycleHandler,
    container: Option<&Container>,
    id: &str,
    pod_ip: &str,
) -> Result<(), HookError> {
    if let Some(exec) = &hook.exec {
        let command = exec.command.clone().unwrap_or_default();
        let command_line = command.join(" ");
        return match cri.exec_sync(id, command, EXEC_TIMEOUT).await {
            Ok(response) if response.exit_code == 0 => Ok(()),
            Ok(response) => Err(HookError::Exited {
                command: command_line,
                code: response.exit_code,
                stderr: String::from_utf8_lossy(&response.stderr).into_owned(),
            }),
            Err(status) => Err(HookError::Runtime(status)),
        };
    }
    if let Some(action) = &hook.http_get {
        let unnamed = Container::default();
        let target = Target::new(container.unwrap_or(&unnamed), action, pod_ip)
            .ok_or(HookError::InvalidPort)?;
        target.get(USER_AGENT, HTTP_TIMEOUT).await?;
        return Ok(());
    }
    if let Some(sleep) = &hook.sleep {
        let seconds = u64::try_from(sleep.seconds).unwrap_or(0);
        tokio::time::sleep(Duration::from_secs(seconds)).await;
        return Ok(());
    }
    Err(HookError::NoAction)
}
