//! Filters the headers of proxied requests and responses.
//!
//! A server that is reached through the API server must never see the caller's credentials.

use auth::without_token;
use http::HeaderMap;
use http::header::{
    ACCEPT, ACCEPT_ENCODING, ACCESS_CONTROL_ALLOW_CREDENTIALS, ACCESS_CONTROL_ALLOW_HEADERS,
    ACCESS_CONTROL_ALLOW_METHODS, ACCESS_CONTROL_ALLOW_ORIGIN, CONNECTION, CONTENT_LENGTH, HOST, HeaderName,
    HeaderValue, LOCATION, PROXY_AUTHENTICATE, PROXY_AUTHORIZATION, SEC_WEBSOCKET_PROTOCOL, TE, TRAILER,
    TRANSFER_ENCODING, UPGRADE,
};

/// The hop-by-hop headers, which apply to one connection only.
const OF_CONNECTION: [HeaderName; 10] = [
    HOST,
    CONNECTION,
    CONTENT_LENGTH,
    TRANSFER_ENCODING,
    TE,
    TRAILER,
    PROXY_AUTHENTICATE,
    PROXY_AUTHORIZATION,
    HeaderName::from_static("keep-alive"),
    HeaderName::from_static("proxy-connection"),
];
/// The headers that carry the caller's identity or credentials, which the API server has already verified.
const OF_CALLER: [&str; 4] = ["authorization", "x-remote-user", "x-remote-uid", "x-remote-group"];
const OF_CALLER_PREFIXES: [&str; 2] = ["impersonate-", "x-remote-extra-"];
/// The CORS response headers. A proxied server must not decide which origins may read the API server's responses.
const CROSS_ORIGIN: [HeaderName; 4] = [
    ACCESS_CONTROL_ALLOW_CREDENTIALS,
    ACCESS_CONTROL_ALLOW_HEADERS,
    ACCESS_CONTROL_ALLOW_METHODS,
    ACCESS_CONTROL_ALLOW_ORIGIN,
];
const FORWARDED_URI: HeaderName = HeaderName::from_static("x-forwarded-uri");

/// Returns the client's request headers, filtered for forwarding.
pub(crate) fn outgoing(client: &HeaderMap, upgrades: bool) -> HeaderMap {
    let listed = client.get_all(CONNECTION).iter();
    let listed: Vec<String> = listed
        .filter_map(|value| value.to_str().ok())
        .flat_map(|value| value.split(','))
        .map(|name| name.trim().to_ascii_lowercase())
        .collect();
    let mut headers = HeaderMap::with_capacity(client.len());
    for (name, value) in client {
        let text = name.as_str();
        let is_private = OF_CALLER.contains(&text) || OF_CALLER_PREFIXES.iter().any(|prefix| text.starts_with(prefix));
        let stays = match *name {
            UPGRADE => upgrades,
            _ => !OF_CONNECTION.contains(name) && !listed.iter().any(|n| n == text),
        };
        if is_private || !stays {
            continue;
        }
        if name != SEC_WEBSOCKET_PROTOCOL {
            headers.append(name.clone(), value.clone());
        } else if let Some(value) = without_token(value) {
            headers.append(name.clone(), value);
        }
    }
    if upgrades {
        headers.insert(CONNECTION, HeaderValue::from_static("Upgrade"));
    }
    headers
}

/// The API path below which a proxied server's own paths appear.
#[derive(Clone, Debug)]
pub(crate) struct ProxyPrefix {
    /// The API path under which the proxied server appears, such as `/api/v1/namespaces/NAMESPACE/pods/NAME/proxy`.
    pub prefix: String,
    /// The request path exactly as the client sent it.
    pub path: String,
}

impl ProxyPrefix {
    /// Sets `X-Forwarded-Uri`, so that the proxied server knows its external path. Also removes `Accept-Encoding` from requests for HTML,
    /// so that the links in the page can be rewritten.
    pub(super) fn set_forwarded_uri(&self, headers: &mut HeaderMap) {
        let accepts = headers.get_all(ACCEPT).iter();
        let mut accepts = accepts.filter_map(|value| value.to_str().ok());
        if accepts.any(|value| value.contains("text/html")) {
            headers.remove(ACCEPT_ENCODING);
        }
        if let Ok(path) = HeaderValue::from_str(&self.path) {
            headers.insert(FORWARDED_URI, path);
        }
    }

    /// Rewrites a response's headers for the client, so that redirects to the proxied server go through the API again. `server` is that
    /// server's `HOST:PORT`, and `asked` is the address at which the client reached the API.
    pub(super) fn adapt(&self, headers: &mut HeaderMap, server: &str, asked: &str) {
        for name in CROSS_ORIGIN {
            headers.remove(name);
        }
        let location = headers.get(LOCATION).and_then(|v| v.to_str().ok());
        let location = location.and_then(|text| self.location(text, server, asked));
        if let Some(location) = location.and_then(|text| HeaderValue::from_str(&text).ok()) {
            headers.insert(LOCATION, location);
        }
    }

    /// Rewrites `text`, a redirect location or link from the proxied server, so that it leads through the proxy's path prefix. `server` is
    /// the proxied server's host, and `asked` is the host that the client used. Returns `None` if the URL needs no change.
    pub(super) fn location(&self, text: &str, server: &str, asked: &str) -> Option<String> {
        let rest = text.split_once("://").map_or(text, |(_, rest)| rest);
        let has_host = rest.len() != text.len() || text.starts_with("//");
        let (host, path) = if has_host {
            let rest = rest.trim_start_matches('/');
            rest.split_at(rest.find('/').unwrap_or(rest.len()))
        } else {
            ("", text)
        };
        let is_own = host.is_empty() || host == server || host == asked;
        if !is_own || !path.starts_with('/') {
            return None;
        }
        let origin = if has_host && host == asked { &text[..text.len() - path.len()] } else { "" };
        let prefix = if path.starts_with(&self.prefix) { "" } else { &self.prefix };
        Some(format!("{origin}{prefix}{path}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn headers(list: &[(&str, &str)]) -> HeaderMap {
        let pair = |(name, value): &(&str, &str)| {
            let name = HeaderName::try_from(*name).expect("name");
            (name, HeaderValue::from_str(value).expect("value"))
        };
        list.iter().map(pair).collect()
    }

    #[test]
    fn proxy_does_not_forward_the_credentials_of_the_caller() {
        let token = "base64url.bearer.authorization.k8s.io.YWJj";
        let offered = format!("v4.channel.k8s.io, {token}");
        let client = headers(&[
            ("host", "api"),
            ("authorization", "Bearer abc"),
            ("sec-websocket-protocol", &offered),
            ("sec-websocket-protocol", token),
            ("impersonate-user", "jane"),
            ("impersonate-extra-scopes", "all"),
            ("x-remote-user", "jane"),
            ("x-remote-uid", "7"),
            ("x-remote-group", "g"),
            ("x-remote-extra-scopes", "all"),
            ("proxy-authorization", "Basic abc"),
            ("connection", "keep-alive, x-hop"),
            ("x-hop", "1"),
            ("te", "trailers"),
            ("upgrade", "websocket"),
            ("cookie", "a=b"),
            ("accept", "*/*"),
        ]);
        let seen = |upgrades| {
            let sent = outgoing(&client, upgrades);
            let mut sent: Vec<String> =
                sent.iter().map(|(name, value)| format!("{name}: {}", value.to_str().expect("text"))).collect();
            sent.sort();
            sent
        };
        let always = ["accept: */*", "cookie: a=b"];
        let protocol = "sec-websocket-protocol: v4.channel.k8s.io";
        assert_eq!(seen(false), [always[0], always[1], protocol]);
        let upgrade = ["connection: Upgrade", "upgrade: websocket"];
        assert_eq!(seen(true), [always[0], upgrade[0], always[1], protocol, upgrade[1]]);
    }

    #[test]
    fn redirects_from_a_proxied_server_get_the_path_prefix_of_the_proxy_subresource() {
        let proxy_prefix = ProxyPrefix {
            prefix: "/api/v1/namespaces/a/pods/p/proxy".into(),
            path: "/api/v1/namespaces/a/pods/p/proxy/".into(),
        };
        let check = |location: &str, expect: &str| {
            let mut response = headers(&[("location", location), ("access-control-allow-origin", "*")]);
            proxy_prefix.adapt(&mut response, "10.42.0.7:8080", "localhost:8001");
            assert_eq!(response.len(), 1);
            assert_eq!(response["location"], expect);
        };
        let inside = "/api/v1/namespaces/a/pods/p/proxy/login?next=/";
        check("/login?next=/", inside);
        check("http://10.42.0.7:8080/login?next=/", inside);
        check("//10.42.0.7:8080/login?next=/", inside);
        check(inside, inside);
        check("http://localhost:8001/login?next=/", &format!("http://localhost:8001{inside}"));
        check("login", "login");
        check("https://example.org/login", "https://example.org/login");
    }
}
