//! Executes one probe of a container: a command in the container, an HTTP GET, a TCP connection or a gRPC health call.
//!
//! Upstream: `pkg/probe`.

use std::time::Duration;

use features::{Features, Gate};
use k8s_openapi::api::core::v1::{Container, Probe};
use node_core::fieldref::quote;
use tonic::Code;

use crate::interfaces::Runtime;
use crate::kuberuntime::expand::expand_static;
use crate::planted::Fault;
use crate::probes::http_get::{Response, Target};
use crate::probes::{grpc_health, http_get};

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
    /// The probe could not be executed or got only half a response, so it has neither succeeded nor failed.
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
        let h2c = action.protocol.as_deref() == Some("HTTP2") && features.enabled(Gate::H2CContainerProbe);
        return match Target::new(container, action, pod_ip) {
            Some(target) => http(&target.with_h2c(h2c), limit, features).await,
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
        let tls = action.mode.as_deref() == Some("TLS") && features.enabled(Gate::GRPCContainerProbeTLS);
        let service = action.service.clone().unwrap_or_default();
        return grpc(grpc_health::Target { host: pod_ip, port, service, tls }, limit, features).await;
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
        // The kubelet discards such a result, whatever its status.
        Ok(Response { body: Err(error), .. }) => Outcome::Unknown(error.to_string()),
        Ok(Response { status: 200..300, .. }) => Outcome::Success,
        Ok(Response { status: 300..400, body: Ok(body) }) => {
            Outcome::Warning(format!("Probe terminated redirects, Response body: {body}"))
        }
        Ok(Response { status, .. }) => Outcome::Failure(format!("HTTP probe failed with statuscode: {status}")),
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

async fn grpc(target: grpc_health::Target<'_>, limit: Duration, features: Features) -> Outcome {
    match tokio::time::timeout(limit, target.check(features)).await {
        Ok(Ok("SERVING")) => Outcome::Success,
        Ok(Ok(status)) => Outcome::Failure(format!("service unhealthy (responded with {status:?})")),
        Ok(Err(error)) => Outcome::Failure(error.to_string()),
        Err(_) => Outcome::Failure(format!("timeout: health rpc did not complete within {limit:?}")),
    }
}

#[cfg(test)]
mod http2_tests;

#[cfg(test)]
mod tests {
    use features::KubernetesVersion;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    /// Probes a server that sends `response`, and then closes the connection or `hangs`.
    async fn probe(response: String, hangs: bool) -> Outcome {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let action = serde_json::json!({"port": listener.local_addr().expect("an address").port()});
        let action = serde_json::from_value(action).expect("an action");
        let target = Target::new(&Container::default(), &action, "127.0.0.1").expect("a target");
        let serve = async {
            let (mut stream, _) = listener.accept().await.expect("a connection");
            assert!(stream.read(&mut [0; 1024]).await.expect("a request") > 0);
            stream.write_all(response.as_bytes()).await.expect("a response");
            hangs.then_some(stream)
        };
        let limit = Duration::from_secs(if hangs { 2 } else { 60 });
        tokio::join!(http(&target, limit, Features::of(KubernetesVersion::NEWEST)), serve).0
    }

    #[tokio::test]
    async fn half_a_response_gives_a_probe_no_result() {
        let (cut, long) = (Outcome::Unknown("unexpected EOF".into()), "x".repeat(OUTPUT_LIMIT));
        let stalled = Outcome::Unknown(http_get::BodyError::Timeout.to_string());
        for (head, body, hangs, expected) in [
            ("200 OK\r\nContent-Length: 100", "half", false, &cut),
            ("500 No\r\nContent-Length: 100", "half", false, &cut),
            ("200 OK\r\nTransfer-Encoding: chunked", "4\r\nhalf\r\n", false, &cut),
            ("200 OK\r\nContent-Length: 100", "half", true, &stalled),
            ("200 OK\r\nContent-Length: 4", "full", false, &Outcome::Success),
            ("200 OK\r\nConnection: close", "full", false, &Outcome::Success),
            ("200 OK\r\nContent-Length: 100000", &long, false, &Outcome::Success),
        ] {
            assert_eq!(&probe(format!("HTTP/1.1 {head}\r\n\r\n{body}"), hangs).await, expected, "{head}");
        }
    }
}
