//! Which headers of a request another server sees, and which of its response the client sees.
//!
//! Whoever is reached through the API server must not learn by what the caller showed itself to it.

use auth::without_token;
use http::HeaderMap;
use http::header::{
    ACCEPT, ACCEPT_ENCODING, ACCESS_CONTROL_ALLOW_CREDENTIALS, ACCESS_CONTROL_ALLOW_HEADERS,
    ACCESS_CONTROL_ALLOW_METHODS, ACCESS_CONTROL_ALLOW_ORIGIN, CONNECTION, CONTENT_LENGTH, HOST,
    HeaderName, HeaderValue, LOCATION, PROXY_AUTHENTICATE, PROXY_AUTHORIZATION,
    SEC_WEBSOCKET_PROTOCOL, TE, TRAILER, TRANSFER_ENCODING, UPGRADE,
};

/// What concerns one connection only.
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
/// Who the caller is, or wants to be: the API server has verified that.
const OF_CALLER: [&str; 4] = [
    "authorization",
    "x-remote-user",
    "x-remote-uid",
    "x-remote-group",
];
const OF_CALLER_PREFIXES: [&str; 2] = ["impersonate-", "x-remote-extra-"];
/// Whom the API server's own responses may be shown to is not for others to say.
const CROSS_ORIGIN: [HeaderName; 4] = [
    ACCESS_CONTROL_ALLOW_CREDENTIALS,
    ACCESS_CONTROL_ALLOW_HEADERS,
    ACCESS_CONTROL_ALLOW_METHODS,
    ACCESS_CONTROL_ALLOW_ORIGIN,
];
const FORWARDED_URI: HeaderName = HeaderName::from_static("x-forwarded-uri");

/// The headers of a request as they are sent on.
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
        let is_private = OF_CALLER.contains(&text)
            || OF_CALLER_PREFIXES
                .iter()
                .any(|prefix| text.starts_with(prefix));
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

/// Where a proxy shows another server: the path of the API below which its own paths appear.
#[derive(Clone, Debug)]
pub(crate) struct ProxyPrefix {
    /// `/api/v1/namespaces/NAMESPACE/pods/NAME/proxy`.
    pub prefix: String,
    /// The path as the client asked for it.
    pub path: String,
}

impl ProxyPrefix {
    /// Makes a request's headers fit for the server: it learns where it is shown, and sends pages in a form in which their
    /// links can be changed.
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

    /// Makes a response's headers fit for the client: redirects to the server itself lead through the API again. `server`
    /// is the server's `HOST:PORT`, `asked` that by which the client reached the API.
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

    /// A redirect or link as the client must see it; none if it may stay.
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
        let origin = if has_host && host == asked {
            &text[..text.len() - path.len()]
        } else {
            ""
        };
        let prefix = if path.starts_with(&self.prefix) {
            ""
        } else {
            &self.prefix
        };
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
    fn nobody_learns_by_what_the_caller_showed_itself() {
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
            let mut sent: Vec<String> = sent
                .iter()
                .map(|(name, value)| format!("{name}: {}", value.to_str().expect("text")))
                .collect();
            sent.sort();
            sent
        };
        let always = ["accept: */*", "cookie: a=b"];
        let protocol = "sec-websocket-protocol: v4.channel.k8s.io";
        assert_eq!(seen(false), [always[0], always[1], protocol]);
        let upgrade = ["connection: Upgrade", "upgrade: websocket"];
        assert_eq!(
            seen(true),
            [always[0], upgrade[0], always[1], protocol, upgrade[1]]
        );
    }

    #[test]
    fn redirects_lead_through_the_api_again() {
        let proxy_prefix = ProxyPrefix {
            prefix: "/api/v1/namespaces/a/pods/p/proxy".into(),
            path: "/api/v1/namespaces/a/pods/p/proxy/".into(),
        };
        let check = |location: &str, expect: &str| {
            let mut response =
                headers(&[("location", location), ("access-control-allow-origin", "*")]);
            proxy_prefix.adapt(&mut response, "10.42.0.7:8080", "localhost:8001");
            assert_eq!(response.len(), 1);
            assert_eq!(response["location"], expect);
        };
        let inside = "/api/v1/namespaces/a/pods/p/proxy/login?next=/";
        check("/login?next=/", inside);
        check("http://10.42.0.7:8080/login?next=/", inside);
        check("//10.42.0.7:8080/login?next=/", inside);
        check(inside, inside);
        check(
            "http://localhost:8001/login?next=/",
            &format!("http://localhost:8001{inside}"),
        );
        check("login", "login");
        check("https://example.org/login", "https://example.org/login");
    }
}
