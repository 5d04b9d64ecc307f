//! Reads the proxy environment variables as Go's `http.ProxyFromEnvironment` does. The same rules apply to webhooks, OIDC issuers and
//! object storage. Services are never reached through a proxy.

use std::net::IpAddr;

use bytes::Bytes;
use http::header::{HOST, PROXY_AUTHORIZATION};
use http::{Request, StatusCode, Uri};
use http_body_util::Empty;
use hyper_util::client::proxy::matcher::{Intercept, Matcher};
use hyper_util::rt::TokioIo;

use super::{Location, Stream};

/// The proxy settings from the variables `HTTP_PROXY`, `HTTPS_PROXY` and `NO_PROXY`.
#[derive(Clone, Debug, Default)]
pub struct ProxySettings {
    pub http_proxy: String,
    pub https_proxy: String,
    pub no_proxy: String,
}

impl ProxySettings {
    pub fn from_environment() -> Self {
        Self {
            http_proxy: first(["HTTP_PROXY", "http_proxy"]),
            https_proxy: first(["HTTPS_PROXY", "https_proxy"]),
            no_proxy: first(["NO_PROXY", "no_proxy"]),
        }
    }

    /// Uses `ALL_PROXY` in place of `HTTP_PROXY` or `HTTPS_PROXY` if that variable is not set. Go's HTTP client ignores `ALL_PROXY`, but
    /// Xebec's requests for logins and to S3 have honored it since version 0.3.
    pub fn or_all_proxy(mut self) -> Self {
        for proxy in [&mut self.http_proxy, &mut self.https_proxy] {
            if proxy.is_empty() {
                *proxy = first(["ALL_PROXY", "all_proxy"]);
            }
        }
        self
    }

    /// Returns the HTTP proxy through which the server at `location` is reached, or `None` if no proxy is used for it.
    pub fn proxy_for(&self, location: &Location) -> Option<Intercept> {
        let Location::Host(..) = location else {
            return None;
        };
        let url = format!("https://{}", location.authority());
        let matcher = Matcher::builder().all(self.proxy_url(&url)?).build();
        matcher.intercept(&url.parse().ok()?)
    }

    /// Returns the proxy through which `url` is reached: the value of `HTTPS_PROXY` or of `HTTP_PROXY`, depending on the URL's scheme.
    /// Returns `None` if the connection is to be made directly.
    pub fn proxy_url(&self, url: &str) -> Option<&str> {
        let url: Uri = url.to_ascii_lowercase().parse().ok()?;
        let (proxy, port) = match url.scheme_str()? {
            "https" => (&self.https_proxy, 443),
            _ => (&self.http_proxy, 80),
        };
        let port = url.port_u16().unwrap_or(port);
        let host = url.host()?.trim_matches(['[', ']']);
        if host == "localhost" || host.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback()) {
            return None;
        }
        let entries = self.no_proxy.split(',').filter_map(|entry| for_port(entry.trim(), port));
        // A leading dot means subdomains only.
        let entries =
            entries.filter(|entry| entry.strip_prefix('.').is_none_or(|domain| !domain.eq_ignore_ascii_case(host)));
        let no_proxy = entries.collect::<Vec<_>>().join(",").to_ascii_lowercase();
        if no_proxy.split(',').any(|entry| entry == "*") {
            return None;
        }
        let matcher = Matcher::builder().all(proxy).no(no_proxy).build();
        matcher.intercept(&url).map(|_| proxy.as_str())
    }
}

/// Returns the value of the first of these environment variables that is not empty.
fn first(names: [&str; 2]) -> String {
    let mut values = names.into_iter().filter_map(|name| std::env::var(name).ok());
    values.find(|value| !value.is_empty()).unwrap_or_default()
}

/// Returns the host of a `NO_PROXY` entry, with any port and any leading `*` of `*.DOMAIN` removed. Only Go programs understand entries
/// with a port or such a `*`. Returns `None` if the entry names a port other than `port`.
fn for_port(entry: &str, port: u16) -> Option<&str> {
    let host = match entry.rsplit_once(':') {
        Some((host, only)) if !host.contains(':') || host.ends_with(']') => {
            (only.parse() == Ok(port)).then_some(host.trim_matches(['[', ']']))?
        }
        _ => entry,
    };
    let domain = host.strip_prefix('*').filter(|rest| rest.starts_with('.'));
    Some(domain.unwrap_or(host)).filter(|host| !host.is_empty())
}

/// The reason why a connection through a proxy failed.
#[derive(Debug, thiserror::Error)]
pub(super) enum ProxyError {
    #[error("proxyconnect tcp: {0}")]
    Unreachable(String),
    #[error("proxyconnect tcp: the scheme {0} of HTTPS_PROXY is not supported: use http or https")]
    Scheme(String),
    #[error("the proxy responded to CONNECT with {0}: allow the webhook there, or add its host to NO_PROXY")]
    Refused(StatusCode),
}

impl ProxyError {
    pub(super) fn unreachable(error: impl std::fmt::Display) -> Self {
        Self::Unreachable(error.to_string())
    }
}

/// Asks the proxy at the other end of `stream` for a connection to `authority`.
pub(super) async fn connect(stream: Stream, proxy: &Intercept, authority: &str) -> Result<Stream, ProxyError> {
    let mut request = Request::connect(authority).header(HOST, authority);
    if let Some(credentials) = proxy.basic_auth() {
        request = request.header(PROXY_AUTHORIZATION, credentials);
    }
    let request = request.body(Empty::<Bytes>::new()).map_err(ProxyError::unreachable)?;
    let handshake = hyper::client::conn::http1::handshake(TokioIo::new(stream)).await;
    let (mut sender, connection) = handshake.map_err(ProxyError::unreachable)?;
    tokio::spawn(connection.with_upgrades());
    let response = sender.send_request(request).await.map_err(ProxyError::unreachable)?;
    if !response.status().is_success() {
        return Err(ProxyError::Refused(response.status()));
    }
    let upgraded = hyper::upgrade::on(response).await.map_err(ProxyError::unreachable)?;
    Ok(Box::new(TokioIo::new(upgraded)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_proxy_exempts_the_same_hosts_as_in_the_go_http_client() {
        for (no_proxy, host, is_proxied) in [
            ("", "hook.example", true),
            ("", "localhost", false),
            ("", "127.0.0.2", false),
            ("", "[::1]", false),
            ("*", "192.0.2.7", false),
            ("other.example, Example", "hook.example", false),
            ("*.example", "hook.example", false),
            ("*.hook.example", "hook.example", true),
            ("ook.example", "hook.example", true),
            ("hook.example:443", "hook.example", false),
            ("hook.example:8443", "hook.example", true),
            ("192.0.2.0/24", "192.0.2.7", false),
            ("2001:db8::/32", "[2001:db8::1]", false),
            ("[2001:db8::1]:443", "[2001:db8::1]", false),
        ] {
            let settings = ProxySettings {
                https_proxy: "proxy.example:3128".into(),
                no_proxy: no_proxy.into(),
                ..ProxySettings::default()
            };
            let proxy = settings.proxy_for(&Location::Host(host.into(), 443));
            assert_eq!(proxy.is_some(), is_proxied, "{host} with {no_proxy}");
            assert_eq!(settings.proxy_url(&format!("https://{host}/a")).is_some(), is_proxied);
            assert_eq!(settings.proxy_url(&format!("http://{host}/a")), None);
        }
    }
}
