//! `pods/proxy`, `services/proxy` and `nodes/proxy`: HTTP to a pod, to an endpoint of a service, or to a node, through the
//! API server.

use std::borrow::Cow;

use api_machinery::{ObjectExt, Status, go_quote};
use auth::decode;
use dialer::{AllowedAddress, Target, is_address_of, skip_verify_config};
use features::KubernetesVersion;
use http::header::LOCATION;
use http::{HeaderValue, Method, StatusCode};
use serde_json::{Value, json};

use super::node_connection;
use crate::endpoints::body::RequestBody;
use crate::endpoints::{Context, Response};
use crate::handlers::Core;
use crate::proxy::{Destination, ProxyPrefix, forward};
use crate::registry::Resource;

/// A proxy target as it is written in the URL: `NAME`, `NAME:PORT` or `SCHEME:NAME:PORT`.
#[derive(Debug, PartialEq, Eq)]
struct SchemeNamePort<'a> {
    is_https: bool,
    name: &'a str,
    /// The port that the URL of a proxy request names, or empty if it names none.
    port: &'a str,
}

impl<'a> SchemeNamePort<'a> {
    fn parse(text: &'a str, what: &str) -> Result<Self, Status> {
        let fields: Vec<&str> = text.split(':').collect();
        let (scheme, name, port) = match fields.as_slice() {
            [name] => ("", *name, ""),
            [name, port] => ("", *name, *port),
            [scheme, name, port] => (*scheme, *name, *port),
            _ => ("", "", ""),
        };
        if name.is_empty() || !matches!(scheme, "" | "http" | "https") {
            let text = go_quote(text);
            return Err(Status::bad_request(format!("invalid {what} request {text}")));
        }
        Ok(Self { is_https: scheme == "https", name, port })
    }

    fn default_port(&self) -> u16 {
        if self.is_https { 443 } else { 80 }
    }
}

pub(super) async fn pod(core: &Core, cx: &Context, resource: &Resource, body: RequestBody) -> Result<Response, Status> {
    let requested = SchemeNamePort::parse(&cx.info.name, "pod")?;
    let pod = object(core, cx, resource, requested.name).await?;
    let ports = || pod.list(&["spec", "containers"]).iter().flat_map(|c| c.list(&["ports"]));
    let port = match requested.port.parse::<u16>() {
        Ok(port) => port,
        Err(_) if requested.port.is_empty() => {
            ports().next().and_then(|p| number(p, "containerPort")).unwrap_or(requested.default_port())
        }
        Err(_) => ports()
            .find(|p| p.text(&["name"]) == requested.port)
            .and_then(|p| number(p, "containerPort"))
            .ok_or_else(|| Status::service_unavailable(format!("no such port {}", go_quote(requested.port))))?,
    };
    let target = Target {
        node: pod.text(&["spec", "nodeName"]).to_owned(),
        host: AllowedAddress::for_proxy(pod.text(&["status", "podIP"]))?,
        port,
    };
    send(core, cx, &requested, target, body).await
}

pub(super) async fn service(
    core: &Core,
    cx: &Context,
    resource: &Resource,
    body: RequestBody,
) -> Result<Response, Status> {
    let requested = SchemeNamePort::parse(&cx.info.name, "service")?;
    let (name, port) = (requested.name, requested.port);
    let service = object(core, cx, resource, name).await?;
    let ports = service.list(&["spec", "ports"]);
    let chosen = ports.iter().find(|p| {
        port.is_empty() && ports.len() == 1
            || p.text(&["name"]) == port
            || port.parse() == Ok(p["port"].as_u64().unwrap_or(0))
    });
    let chosen = chosen
        .ok_or_else(|| Status::service_unavailable(format!("no service port {port:?} found for service {name:?}")))?;
    let none = || Status::service_unavailable(format!("no endpoints available for service {name:?}"));
    let slices = core.dialer.slices(&cx.info.namespace, name);
    // Endpoints that a user wrote have no slices until they are mirrored.
    let endpoints = if cx.features.since(KubernetesVersion::V1_37) && !slices.is_empty() {
        json!({"subsets": slices.iter().map(|slice| subset_of(slice)).collect::<Value>()})
    } else {
        stored(core, cx, "endpoints", name)?.ok_or_else(none)?
    };
    let target = endpoint(core, cx, &endpoints, chosen.text(&["name"]))?.ok_or_else(none)?;
    send(core, cx, &requested, target, body).await
}

/// Converts an EndpointSlice to an entry for the `subsets` of an Endpoints object, with the slice's ports and ready addresses.
fn subset_of(slice: &Value) -> Value {
    let endpoints = slice.list(&["endpoints"]).iter();
    let ready = endpoints.filter(|endpoint| endpoint["conditions"]["ready"] != false);
    let address = |endpoint: &Value| json!({"ip": endpoint["addresses"][0], "targetRef": endpoint["targetRef"]});
    json!({"ports": slice["ports"], "addresses": ready.map(address).collect::<Value>()})
}

/// Picks a random endpoint of a Service's port. Only pods are eligible, because a user who may write endpoints could otherwise make the API
/// server connect to any address.
fn endpoint(core: &Core, cx: &Context, endpoints: &Value, port: &str) -> Result<Option<Target>, Status> {
    for subset in endpoints.list(&["subsets"]) {
        let mut ports = subset.list(&["ports"]).iter();
        let port = ports.find(|p| p.text(&["name"]) == port);
        let Some(port) = port.and_then(|port| number(port, "port")) else {
            continue;
        };
        let addresses = subset.list(&["addresses"]);
        let first = rand::random_range(0..addresses.len().max(1));
        for address in addresses[first..].iter().chain(&addresses[..first]) {
            if let Some(node) = node_of_pod(core, cx, address)?
                && let Ok(host) = AllowedAddress::for_proxy(address.text(&["ip"]))
            {
                return Ok(Some(Target { node, host, port }));
            }
        }
    }
    Ok(None)
}

/// Returns the name of the node that runs the pod behind an endpoint address, or `None` if the address does not belong to a pod.
fn node_of_pod(core: &Core, cx: &Context, address: &Value) -> Result<Option<String>, Status> {
    let target = &address["targetRef"];
    if target.text(&["namespace"]) != cx.info.namespace {
        return Ok(None);
    }
    let pod = stored(core, cx, "pods", target.text(&["name"]))?;
    let pod = pod.filter(|pod| is_address_of(pod, address.text(&["ip"])));
    Ok(pod.map(|pod| pod.text(&["spec", "nodeName"]).to_owned()))
}

pub(super) async fn node(core: &Core, cx: &Context, _: &Resource, body: RequestBody) -> Result<Response, Status> {
    let requested = SchemeNamePort::parse(&cx.info.name, "node")?;
    let (address, agent_port) = node_connection::agent(core, requested.name)?;
    let host = AllowedAddress::for_proxy(&address.to_string())?;
    let port = match requested.port {
        "" => agent_port,
        port => port.parse().map_err(|_| Status::bad_request(format!("invalid port {}", go_quote(port))))?,
    };
    let target = Target { node: requested.name.to_owned(), host, port };
    if port != agent_port {
        return send(core, cx, &requested, target, body).await;
    }
    // The agent knows the API server by its certificate, and no other port is shown that.
    let tls = Some(node_connection::agent_tls(core)?);
    forward_proxied(core, cx, target, tls, body).await
}

async fn send(
    core: &Core,
    cx: &Context,
    requested: &SchemeNamePort<'_>,
    target: Target,
    body: RequestBody,
) -> Result<Response, Status> {
    let tls = requested.is_https.then(skip_verify_config);
    forward_proxied(core, cx, target, tls, body).await
}

async fn forward_proxied(
    core: &Core,
    cx: &Context,
    target: Target,
    tls: Option<std::sync::Arc<rustls::ClientConfig>>,
    body: RequestBody,
) -> Result<Response, Status> {
    let (prefix, rest) = split_path(&cx.info.path, !cx.info.namespace.is_empty());
    let query = match cx.raw_query.as_str() {
        "" => String::new(),
        query => format!("?{query}"),
    };
    let upgrades = cx.upgrade.lock().is_some();
    if rest.is_empty() && !upgrades && matches!(cx.method, Method::GET | Method::HEAD) {
        // Relative links of the page are right only below a slash.
        return moved(&format!("{prefix}/{query}"));
    }
    let rest = if rest.is_empty() { "/".into() } else { resolved(rest) };
    let proxy_prefix = ProxyPrefix { prefix: prefix.to_owned(), path: cx.info.path.clone() };
    let to = Destination { target, tls, path: format!("{rest}{query}"), proxy_prefix: Some(proxy_prefix) };
    forward(&core.dialer, cx, to, body, false).await
}

fn moved(location: &str) -> Result<Response, Status> {
    let mut response = Response::text(StatusCode::MOVED_PERMANENTLY, "");
    let location = HeaderValue::from_str(location).map_err(Status::internal_error)?;
    response.headers.insert(LOCATION, location);
    Ok(response)
}

/// Splits the path of a proxy request after its `proxy` segment. The second part, which is the path to forward, stays exactly as the client
/// wrote it.
fn split_path(path: &str, is_namespaced: bool) -> (&str, &str) {
    // `/api/v1/nodes/NAME/proxy`, `/api/v1/namespaces/NAMESPACE/pods/NAME/proxy`; slashes may be doubled.
    let parts = if is_namespaced { 7 } else { 5 };
    let mut end = 0;
    for _ in 0..parts {
        let rest = &path[end..];
        let start = rest.len() - rest.trim_start_matches('/').len();
        let part = rest[start..].find('/');
        end = part.map_or(path.len(), |length| end + start + length);
    }
    path.split_at(end)
}

/// Resolves `.` and `..` segments in the path, because not every server would interpret them alike.
fn resolved(path: &str) -> Cow<'_, str> {
    let leads_back = |part: &str| matches!(part, "." | "..");
    if !decode(path).split('/').any(leads_back) {
        return path.into();
    }
    let path = path.replace("%2F", "/").replace("%2f", "/");
    let mut parts = Vec::new();
    for part in path.split('/') {
        match &*decode(part) {
            "" | "." => {}
            ".." => {
                parts.pop();
            }
            _ => parts.push(part),
        }
    }
    let end = if path.ends_with('/') && !parts.is_empty() { "/" } else { "" };
    format!("/{}{end}", parts.join("/")).into()
}

/// Reads the current state of the object that the request names.
async fn object(core: &Core, cx: &Context, resource: &Resource, name: &str) -> Result<Value, Status> {
    core.caches.catch_up().await.map_err(crate::storage::errors::from_feed)?;
    let key = resource.key(&cx.info.namespace, name);
    Ok(resource.stored("get")?.get(&key).ok_or_else(|| resource.not_found(name))?.parse())
}

/// Returns the object `name` of the core resource `plural` in the request's namespace, or `None` if it does not exist.
fn stored(core: &Core, cx: &Context, plural: &str, name: &str) -> Result<Option<Value>, Status> {
    let resource = core.registry.preferred("", plural);
    let resource = resource.ok_or_else(Status::no_such_path)?;
    let key = resource.key(&cx.info.namespace, name);
    Ok(resource.stored("get")?.get(&key).map(|found| found.parse()))
}

fn number(value: &Value, field: &str) -> Option<u16> {
    value.number(&[field]).and_then(|n| u16::try_from(n).ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn proxy_target_name_may_have_a_scheme_and_a_port() {
        let check = |text: &str, expect: Option<(bool, &str, &str)>| {
            let found = SchemeNamePort::parse(text, "pod").ok();
            let found = found.map(|w| (w.is_https, w.name, w.port));
            assert_eq!(found, expect, "{text}");
        };
        check("web", Some((false, "web", "")));
        check("web:8080", Some((false, "web", "8080")));
        check("http:web:", Some((false, "web", "")));
        check("https:web:443", Some((true, "web", "443")));
        check("ftp:web:21", None);
        check("https::443", None);
        check("https:web:443:1", None);
    }

    #[test]
    fn proxy_path_cannot_escape_with_dot_segments() {
        for (path, expect) in [
            ("//b%2Fc/..d/", "//b%2Fc/..d/"),
            ("/a/./b%20c/../d/", "/a/d/"),
            ("/../%2e%2E/a", "/a"),
            ("/a%2F..%2f..%2Fb", "/b"),
            ("/a/../", "/"),
        ] {
            assert_eq!(resolved(path), expect, "{path}");
        }
    }

    #[test]
    fn url_path_after_the_proxy_subresource_is_forwarded_unchanged() {
        for (path, is_namespaced, expect) in [
            ("/api/v1/namespaces/a/pods/p/proxy", true, ("proxy", "")),
            ("/api/v1/namespaces/a/pods/proxy/proxy/", true, ("proxy", "/")),
            ("/api/v1/namespaces/a/services/https:s:/proxy/b%2Fc/", true, ("proxy", "/b%2Fc/")),
            ("/api/v1/nodes/n/proxy/logs/x", false, ("proxy", "/logs/x")),
            ("//api/v1/nodes//n/proxy//x", false, ("proxy", "//x")),
        ] {
            let (prefix, rest) = split_path(path, is_namespaced);
            let last = prefix.rsplit('/').next().unwrap_or_default();
            assert_eq!((last, rest), expect, "{path}");
        }
    }

    #[test]
    fn service_proxy_uses_only_the_ready_endpoints_of_an_endpoint_slice() {
        let endpoint = |ip: &str, ready: Value| json!({"addresses": [ip], "conditions": {"ready": ready}, "targetRef": {"name": ip}});
        let slice = json!({"ports": [{"name": "a", "port": 80}],
            "endpoints": [endpoint("1", json!(false)), endpoint("2", json!(null))]});
        let expected = json!({"ports": slice["ports"], "addresses": [{"ip": "2", "targetRef": {"name": "2"}}]});
        assert_eq!(subset_of(&slice), expected);
    }
}
