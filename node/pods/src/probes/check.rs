//! Executes one probe of a container: a command in the container, an HTTP GET, a TCP connection or a gRPC health call.
//!
//! Upstream: `pkg/probe`.

use std::time::Duration;

use features::Features;
use k8s_openapi::api::core::v1::{Container, Probe};
use node_core::fieldref::quote;
use tonic::Code;

use crate::interfaces::Runtime;
use crate::kuberuntime::expand::expand_static;
use crate::planted::Fault;
use crate::probes::http_get;
use crate::probes::http_get::Target;

/// The `User-Agent` of the requests of probes.
pub(super) fn user_agent(features: Features) -> String {
    format!("kube-probe/{}", features.version())
}

/// The longest output that an event shows, in bytes.
const OUTPUT_LIMIT: usize = 10 * 1024;

/// The result of one probe.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Outcome {
    Success,
    /// The probe succeeded, with a warning for the container's owner.
    Warning(String),
    Failure(String),
    /// The probe could not be executed, so it has neither succeeded nor failed.
    Unknown(String),
}

/// Executes a probe once against a container.
pub(super) async fn check(
    runtime: &dyn Runtime,
    probe: &Probe,
    container: &Container,
    id: &str,
    pod_ip: &str,
    limit: Duration,
    features: Features,
) -> Outcome {
    if let Some(action) = &probe.exec {
        let words = action.command.iter().flatten();
        let command = if Fault::UnexpandedProbe.is_planted() {
            words.cloned().collect()
        } else {
            words.map(|word| expand_static(word, container)).collect()
        };
        return exec(runtime, id, command, limit).await;
    }
    if let Some(action) = &probe.http_get {
        return match Target::new(container, action, pod_ip) {
            Some(target) => http(&target, limit, features).await,
            None => Outcome::Unknown("invalid port".into()),
        };
    }
    if let Some(action) = &probe.tcp_socket {
        let Some(port) = http_get::port(container, &action.port) else {
            return Outcome::Unknown("invalid port".into());
        };
        let host = action.host.as_deref().filter(|h| !h.is_empty()).unwrap_or(pod_ip);
        return tcp(host, port, limit).await;
    }
    if let Some(action) = &probe.grpc {
        let Ok(port) = u16::try_from(action.port) else {
            return Outcome::Unknown("invalid port".into());
        };
        return grpc(pod_ip, port, action.service.clone().unwrap_or_default(), limit, features).await;
    }
    Outcome::Unknown(format!("missing probe handler for container {}", container.name))
}

async fn exec(runtime: &dyn Runtime, id: &str, command: Vec<String>, limit: Duration) -> Outcome {
    let line = quote(&command.join(" "));
    match runtime.exec_sync(id, command, limit).await {
        Ok(response) if response.exit_code == 0 => Outcome::Success,
        Ok(response) => {
            let mut output = String::from_utf8_lossy(&response.stdout).into_owned();
            output.push_str(&String::from_utf8_lossy(&response.stderr));
            let end = (0..=OUTPUT_LIMIT.min(output.len())).rev().find(|i| output.is_char_boundary(*i));
            output.truncate(end.unwrap_or(0));
            Outcome::Failure(output)
        }
        Err(status) if status.code() == Code::DeadlineExceeded => {
            Outcome::Failure(format!("command timed out: {line} timed out after {limit:?}"))
        }
        Err(status) => Outcome::Unknown(node_runtime::cri::describe(&status)),
    }
}

async fn http(target: &Target, limit: Duration, features: Features) -> Outcome {
    match target.get(&user_agent(features), limit).await {
        Ok(response) if (200..300).contains(&response.status) => Outcome::Success,
        Ok(response) if (300..400).contains(&response.status) => {
            Outcome::Warning(format!("Probe terminated redirects, Response body: {}", response.body))
        }
        Ok(response) => Outcome::Failure(format!("HTTP probe failed with statuscode: {}", response.status)),
        Err(error) => Outcome::Failure(error.to_string()),
    }
}

async fn tcp(host: &str, port: u16, limit: Duration) -> Outcome {
    match tokio::time::timeout(limit, net_util::connect::tcp(host, port)).await {
        Ok(Ok(_)) => Outcome::Success,
        Ok(Err(error)) => Outcome::Failure(http_get::dial_error(&format!("{host}:{port}"), &error)),
        Err(_) => Outcome::Failure(format!("dial tcp {host}:{port}: i/o timeout")),
    }
}

async fn grpc(host: &str, port: u16, service: String, limit: Duration, features: Features) -> Outcome {
    match tokio::time::timeout(limit, crate::probes::grpc_health::check(host, port, service, features)).await {
        Ok(Ok("SERVING")) => Outcome::Success,
        Ok(Ok(status)) => Outcome::Failure(format!("service unhealthy (responded with {status:?})")),
        Ok(Err(error)) => Outcome::Failure(error.to_string()),
        Err(_) => Outcome::Failure(format!("timeout: failed to connect service \"{host}:{port}\" within {limit:?}")),
    }
}
