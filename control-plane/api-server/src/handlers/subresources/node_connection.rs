//! The API server's requests to a node's agent: logs, exec, attach and port-forward.

use std::net::IpAddr;
use std::sync::Arc;

use api_machinery::{ObjectExt, Reason, Status, query_bool};
use auth::{RequestInfo, query_pairs};
use bytes::Bytes;
use dialer::{AllowedAddress, Target};
use features::Gate;
use http::StatusCode;
use serde_json::Value;

use crate::endpoints::body::{RequestBody, ResponseBody};
use crate::endpoints::websocket::WebSocketClient;
use crate::endpoints::{Context, Response};
use crate::handlers::{Core, verbs};
use crate::proxy::{Destination, forward, page};
use crate::registry::Resource;

/// The port of an agent whose Node reports none.
const DEFAULT_PORT: u16 = 10250;
/// The types of node addresses, in the order in which they are tried.
const ADDRESS_TYPES: [&str; 3] = ["InternalIP", "ExternalIP", "Hostname"];
/// The boolean query parameters of `pods/log` that the node's agent understands.
const LOG_FLAGS: [&str; 3] = ["follow", "previous", "timestamps"];
const LOG_PARAMETERS: [&str; 5] = ["sinceSeconds", "sinceTime", "tailLines", "limitBytes", "stream"];
/// The query parameters of `exec` and `attach`. Each pair holds a parameter's name in the Kubernetes API, and its name in the node agent's
/// API.
const STREAM_PARAMETERS: [(&str, &str); 4] =
    [("stdin", "input"), ("stdout", "output"), ("stderr", "error"), ("tty", "tty")];

pub(super) async fn log(core: &Core, cx: &Context, resource: &Resource, body: RequestBody) -> Result<Response, Status> {
    let pod = verbs::latest(core, cx, resource).await?.parse();
    let container = container(&pod, parameter(cx, "container").as_deref())?;
    if pod.text(&["spec", "nodeName"]).is_empty() {
        return Ok(Response::text(StatusCode::OK, ""));
    }
    let pairs = log_parameters(&cx.raw_query);
    let path = path("containerLogs", &pod, Some(&container), &pairs);
    let client = WebSocketClient::of(cx).await?;
    let mut response = forward(&core.dialer, cx, to_agent(core, &pod, path)?, body, true).await?;
    if let (Some(client), ResponseBody::Stream(pieces)) = (client, &mut response.body) {
        let pieces = std::mem::replace(pieces, Box::pin(futures::stream::empty()));
        let messages = client.bytes();
        return Ok(client.response(pieces, messages));
    }
    response.headers.insert(http::header::CONTENT_TYPE, crate::endpoints::TEXT);
    Ok(response)
}

pub(super) async fn stream(
    core: &Core,
    cx: &Context,
    resource: &Resource,
    body: RequestBody,
) -> Result<Response, Status> {
    may_open(core, cx)?;
    let pod = verbs::latest(core, cx, resource).await?.parse();
    let verb = cx.info.subresource.as_str();
    let phase = pod.text(&["status", "phase"]);
    if component_helpers::is_pod_terminal(&pod) {
        return Err(Status::bad_request(format!(
            "cannot {verb} into a container in a completed pod; current phase is {phase}"
        )));
    }
    scheduled(&pod)?;
    let container = container(&pod, parameter(cx, "container").as_deref())?;
    let pairs = stream_parameters(&cx.raw_query);
    let path = path(verb, &pod, Some(&container), &pairs);
    forward(&core.dialer, cx, to_agent(core, &pod, path)?, body, false).await
}

pub(super) async fn port_forward(
    core: &Core,
    cx: &Context,
    resource: &Resource,
    body: RequestBody,
) -> Result<Response, Status> {
    may_open(core, cx)?;
    let pod = verbs::latest(core, cx, resource).await?.parse();
    scheduled(&pod)?;
    let pairs: Vec<(String, String)> = query_pairs(&cx.raw_query)
        .filter(|(key, _)| key == "ports")
        .map(|(_, value)| ("port".to_owned(), value.into_owned()))
        .collect();
    let path = path("portForward", &pod, None, &pairs);
    forward(&core.dialer, cx, to_agent(core, &pod, path)?, body, false).await
}

/// Authorizes the verb `create`, so that a stream opened by a GET (WebSocket) needs the same permission as one opened by a POST.
fn may_open(core: &Core, cx: &Context) -> Result<(), Status> {
    if !cx.features.enabled(Gate::AuthorizePodWebsocketUpgradeCreatePermission) {
        return Ok(());
    }
    let info = RequestInfo { verb: "create", ..cx.info.clone() };
    core.authorize(&cx.user, &info)
}

/// Returns whether a boolean query parameter is true. If it is repeated, the first value counts, as it does for admission.
fn is_set(query: &str, flag: &str) -> bool {
    query_pairs(query).find(|(key, _)| key == flag).is_some_and(|(_, value)| query_bool(&value))
}

fn named_pairs(query: &str, names: &[&str]) -> impl Iterator<Item = (String, String)> {
    query_pairs(query)
        .filter(|(key, _)| names.contains(&key.as_ref()))
        .map(|(key, value)| (key.into_owned(), value.into_owned()))
}

/// Returns the query parameters of a `pods/log` request that are passed on to the node's agent. Booleans are normalized to one spelling.
fn log_parameters(query: &str) -> Vec<(String, String)> {
    let flags = LOG_FLAGS.into_iter().filter(|flag| is_set(query, flag));
    let flags = flags.map(|flag| (flag.to_owned(), "true".to_owned()));
    flags.chain(named_pairs(query, &LOG_PARAMETERS)).collect()
}

fn stream_parameters(query: &str) -> Vec<(String, String)> {
    let flags = STREAM_PARAMETERS.into_iter().filter(|(api, _)| is_set(query, api));
    let flags = flags.map(|(_, agent)| (agent.to_owned(), "1".to_owned()));
    named_pairs(query, &["command"]).chain(flags).collect()
}

fn parameter(cx: &Context, key: &str) -> Option<String> {
    query_pairs(&cx.raw_query).find(|(k, _)| k == key).map(|(_, v)| v.into_owned()).filter(|v| !v.is_empty())
}

fn scheduled(pod: &Value) -> Result<(), Status> {
    match pod.text(&["spec", "nodeName"]) {
        "" => Err(Status::bad_request(format!("pod {} does not have a host assigned", pod.name()))),
        _ => Ok(()),
    }
}

/// Returns the container to use: the named one, or else the pod's only container.
fn container(pod: &Value, named: Option<&str>) -> Result<String, Status> {
    let names = |field: &str| -> Vec<String> {
        pod.list(&["spec", field]).iter().map(|c| c.text(&["name"]).to_owned()).collect()
    };
    let (main, init, ephemeral) = (names("containers"), names("initContainers"), names("ephemeralContainers"));
    if let Some(named) = named {
        if [&main, &init, &ephemeral].iter().any(|list| list.iter().any(|n| n == named)) {
            return Ok(named.to_owned());
        }
        return Err(Status::bad_request(format!("container {named} is not valid for pod {}", pod.name())));
    }
    if let [only] = main.as_slice() {
        return Ok(only.clone());
    }
    let mut message =
        format!("a container name must be specified for pod {}, choose one of: [{}]", pod.name(), main.join(" "));
    if !init.is_empty() {
        message.push_str(&format!(" or one of the init containers: [{}]", init.join(" ")));
    }
    Err(Status::bad_request(message))
}

fn path(verb: &str, pod: &Value, container: Option<&str>, pairs: &[(String, String)]) -> String {
    let mut path = format!("/{verb}/{}/{}", pod.namespace(), pod.name());
    if let Some(container) = container {
        path.push('/');
        path.push_str(container);
    }
    for (i, (key, value)) in pairs.iter().enumerate() {
        path.push(if i == 0 { '?' } else { '&' });
        path.push_str(key);
        path.push('=');
        encode_into(value, &mut path);
    }
    path
}

fn encode_into(text: &str, out: &mut String) {
    for byte in text.bytes() {
        match byte {
            b'A'..=b'Z' | b'a'..=b'z' | b'0'..=b'9' | b'-' | b'_' | b'.' | b'~' => out.push(byte as char),
            _ => out.push_str(&format!("%{byte:02X}")),
        }
    }
}

/// Fetches a path from a node's agent with this server's own credentials.
///
/// # Errors
///
/// Returns 404 if the node does not exist, 500 if its agent is unreachable, and the agent's error if it rejects the request.
pub(crate) async fn agent_page(core: &Core, node: &str, path: &str) -> Result<Bytes, Status> {
    page(&core.dialer, at_node(core, node, path.to_owned())?).await
}

/// Returns the destination for a request to the agent on the pod's node.
fn to_agent(core: &Core, pod: &Value, path: String) -> Result<Destination, Status> {
    at_node(core, pod.text(&["spec", "nodeName"]), path)
}

fn at_node(core: &Core, node: &str, path: String) -> Result<Destination, Status> {
    let (address, port) = agent(core, node)?;
    Ok(Destination {
        target: Target { node: node.to_owned(), host: AllowedAddress::for_agent(address)?, port },
        tls: Some(agent_tls(core)?),
        path,
        proxy_prefix: None,
    })
}

/// Returns the TLS configuration for connections to agents: the API server's client certificate, and the CAs that verify agents.
pub(super) fn agent_tls(core: &Core) -> Result<Arc<rustls::ClientConfig>, Status> {
    core.kubelet_tls
        .clone()
        .ok_or_else(|| Status::service_unavailable("this server has no certificate for connections to nodes"))
}

/// Returns the address and port of a node's agent, as its Node reports them.
pub(super) fn agent(core: &Core, name: &str) -> Result<(IpAddr, u16), Status> {
    let nodes = core.registry.preferred("", "nodes").ok_or_else(Status::no_such_path)?;
    let node = nodes.stored("get")?.get(name).ok_or_else(|| nodes.not_found(name))?.parse();
    let host = address(&node).ok_or_else(|| {
        let message = format!("no preferred addresses found; known addresses: [] of node {name}");
        Status::new(500, Reason::InternalError, message)
    })?;
    let port = node.number(&["status", "daemonEndpoints", "kubeletEndpoint", "Port"]);
    let port = port.and_then(|p| u16::try_from(p).ok()).filter(|p| *p != 0).unwrap_or(DEFAULT_PORT);
    Ok((host, port))
}

fn address(node: &Value) -> Option<IpAddr> {
    let addresses = node.list(&["status", "addresses"]);
    ADDRESS_TYPES.iter().find_map(|requested| {
        let of_type = addresses.iter().filter(|a| a.text(&["type"]) == *requested);
        of_type.filter_map(|a| a.text(&["address"]).parse().ok()).next()
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn exec_request_path_has_the_format_that_the_node_agent_expects() {
        let pod = json!({"metadata": {"namespace": "a", "name": "b"}});
        let pairs = [("command".to_owned(), "sh -c".to_owned()), ("tty".to_owned(), "1".to_owned())];
        assert_eq!(path("exec", &pod, Some("c"), &pairs), "/exec/a/b/c?command=sh%20-c&tty=1");
    }

    #[test]
    fn container_name_is_optional_for_a_pod_with_one_container() {
        let one = json!({"metadata": {"name": "p"}, "spec": {"containers": [{"name": "c"}]}});
        assert_eq!(container(&one, None).expect("container"), "c");
        assert_eq!(container(&one, Some("x")).expect_err("unknown").message, "container x is not valid for pod p");
        let two = json!({"metadata": {"name": "p"}, "spec": {"containers": [{"name": "c"}, {"name": "d"}]}});
        assert_eq!(
            container(&two, None).expect_err("two").message,
            "a container name must be specified for pod p, choose one of: [c d]"
        );
    }

    #[test]
    fn boolean_exec_and_log_parameters_are_normalized_for_the_node_agent() {
        let text =
            |pairs: Vec<(String, String)>| Vec::from_iter(pairs.iter().map(|(key, value)| format!("{key}={value}")));
        let exec = "command=ls&stdout=True&stderr&tty=False&stdin=0&stdin=1";
        assert_eq!(text(stream_parameters(exec)), ["command=ls", "output=1", "error=1"]);
        let log = "follow=False&timestamps=True&tailLines=1";
        assert_eq!(text(log_parameters(log)), ["timestamps=true", "tailLines=1"]);
    }
}
