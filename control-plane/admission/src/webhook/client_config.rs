//! Parses a webhook's `clientConfig`, which gives its address as a URL, or as a Service with port and path.

use api_machinery::ObjectExt;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use dialer::Location;
use serde_json::Value;

const DEFAULT_PORT: u16 = 443;

/// A parsed `clientConfig`.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct ClientConfig {
    /// The webhook's address, or `None` if neither a URL nor a Service is given.
    pub location: Option<Location>,
    pub path: String,
    /// The trusted CA certificates in PEM. If it is empty, the system's CAs are used.
    pub ca_bundle: Vec<u8>,
}

impl ClientConfig {
    pub fn new(client_config: &Value) -> Self {
        let bundle = client_config.text(&["caBundle"]);
        let (location, path) = match client_config.field(&["service"]) {
            Some(service) => {
                let port = service.number(&["port"]);
                let location = Location::Service {
                    namespace: service.text(&["namespace"]).to_owned(),
                    name: service.text(&["name"]).to_owned(),
                    port: port.and_then(|p| p.try_into().ok()).unwrap_or(DEFAULT_PORT),
                };
                (Some(location), service.text(&["path"]))
            }
            None => of_url(client_config.text(&["url"])),
        };
        Self {
            location,
            path: format!("/{}", path.trim_matches('/')),
            ca_bundle: STANDARD.decode(bundle).unwrap_or_default(),
        }
    }

    /// Returns the webhook's URL, as it is requested and as error messages show it.
    pub fn url(&self) -> String {
        let authority = self.location.as_ref().map(Location::authority);
        authority.map_or_else(String::new, |host| format!("https://{host}{}", self.path))
    }
}

/// Splits a URL into its host and port, and its path without the leading slash.
pub(super) fn of_url(url: &str) -> (Option<Location>, &str) {
    let Some(rest) = url.strip_prefix("https://") else {
        return (None, "");
    };
    let (authority, path) = rest.split_once('/').unwrap_or((rest, ""));
    // The colons within brackets are those of an address.
    let (host, port) = match authority.rsplit_once(':') {
        Some((host, port)) if !port.ends_with(']') => (host, port.parse().ok()),
        _ => (authority, Some(DEFAULT_PORT)),
    };
    match port {
        Some(port) if !host.is_empty() => (Some(Location::Host(host.to_owned(), port)), path),
        _ => (None, ""),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn webhook_client_config_determines_the_url_and_the_tls_server_name() {
        for (config, url, name) in [
            (json!({"url": "https://a.example/x/"}), "https://a.example:443/x", "a.example"),
            (json!({"url": "https://[::1]:8443"}), "https://[::1]:8443/", "::1"),
            (json!({"url": "https://[::1]"}), "https://[::1]:443/", "::1"),
            (
                json!({"service": {"namespace": "n", "name": "s", "port": 8443, "path": "/v"}}),
                "https://s.n.svc:8443/v",
                "s.n.svc",
            ),
            (json!({"service": {"namespace": "n", "name": "s"}}), "https://s.n.svc:443/", "s.n.svc"),
            (json!({"url": "http://a.example"}), "", ""),
            (json!({}), "", ""),
        ] {
            let parsed = ClientConfig::new(&config);
            let server_name = parsed.location.as_ref().map(Location::server_name);
            assert_eq!((parsed.url(), server_name.unwrap_or_default()), (url.into(), name.into()));
        }
    }
}
