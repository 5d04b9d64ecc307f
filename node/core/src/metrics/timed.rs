//! A wrapper around an HTTP client that records the duration and result of each call.

use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use futures::future::BoxFuture;
use http::{HeaderMap, Method, Request, Response, StatusCode, Uri};
use tower::Service;

/// A callback that runs after each HTTP request. It receives the request's method and URI, the response's status and headers if there was a
/// response, and the request's duration.
type OnResponse = fn(&Method, &Uri, Option<(StatusCode, &HeaderMap)>, Duration);

/// A wrapper around a client that records the duration and result of each call.
#[derive(Debug, Clone)]
pub struct Timed<S> {
    client: S,
    on_response: OnResponse,
}

impl<S> Timed<S> {
    /// Wraps a client of the container runtime so that its calls are recorded in the metrics.
    pub fn runtime(client: S) -> Timed<S> {
        Timed { client, on_response: runtime }
    }

    /// Wraps a client of the API server so that its calls are recorded in the metrics.
    pub fn api(client: S) -> Timed<S> {
        Timed { client, on_response: api }
    }
}

fn api(method: &Method, uri: &Uri, head: Option<(StatusCode, &HeaderMap)>, took: Duration) {
    let host = uri.authority().map_or("", |authority| authority.as_str());
    super::api_called(method, host, head.map(|(code, _)| code), took);
}

fn runtime(_: &Method, uri: &Uri, head: Option<(StatusCode, &HeaderMap)>, took: Duration) {
    let call = uri.path().rsplit('/').next().unwrap_or_default();
    let Some((_, operation)) = OPERATIONS.iter().find(|(name, _)| *name == call) else {
        return;
    };
    // gRPC puts the status in the headers when a call has no response body.
    let failed = match head {
        Some((_, headers)) => headers.get("grpc-status").is_some_and(|code| code != "0"),
        None => true,
    };
    super::runtime_called(operation, failed, took);
}

/// The CRI calls, each with the operation name under which the kubelet counts it. Streams are not counted as calls.
const OPERATIONS: [(&str, &str); 25] = [
    ("Version", "version"),
    ("Status", "status"),
    ("RunPodSandbox", "run_podsandbox"),
    ("StopPodSandbox", "stop_podsandbox"),
    ("RemovePodSandbox", "remove_podsandbox"),
    ("PodSandboxStatus", "podsandbox_status"),
    ("ListPodSandbox", "list_podsandbox"),
    ("PortForward", "port_forward"),
    ("CreateContainer", "create_container"),
    ("StartContainer", "start_container"),
    ("StopContainer", "stop_container"),
    ("RemoveContainer", "remove_container"),
    ("ListContainers", "list_containers"),
    ("ContainerStatus", "container_status"),
    ("UpdateContainerResources", "update_container"),
    ("ReopenContainerLog", "reopen_container_log"),
    ("ExecSync", "exec_sync"),
    ("Exec", "exec"),
    ("Attach", "attach"),
    ("ListContainerStats", "list_container_stats"),
    ("UpdateRuntimeConfig", "update_runtime_config"),
    ("ImageStatus", "image_status"),
    ("ListImages", "list_images"),
    ("PullImage", "pull_image"),
    ("ImageFsInfo", "image_fs_info"),
];

impl<S, B, R> Service<Request<B>> for Timed<S>
where
    S: Service<Request<B>, Response = Response<R>>,
    S::Future: Send + 'static,
{
    type Response = Response<R>;
    type Error = S::Error;
    type Future = BoxFuture<'static, Result<Response<R>, S::Error>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.client.poll_ready(context)
    }

    fn call(&mut self, request: Request<B>) -> Self::Future {
        let (method, uri) = (request.method().clone(), request.uri().clone());
        let (begun, on_response) = (Instant::now(), self.on_response);
        let response = self.client.call(request);
        Box::pin(async move {
            let response = response.await;
            let head = response.as_ref().ok().map(|a| (a.status(), a.headers()));
            on_response(&method, &uri, head, begun.elapsed());
            response
        })
    }
}
