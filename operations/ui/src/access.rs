//! Access control for the web UI. It is needed because other users of the machine can reach loopback too, and so can every site in the same
//! browser.
//!
//! The link that opens the UI contains a token that works once. The page exchanges it for a session token, which it sends in a header. A
//! cookie is not used, because the browser would also send it to every other port on loopback.

use aws_lc_rs::constant_time::verify_slices_are_equal;
use http::HeaderMap;
use http::uri::Authority;
use parking_lot::Mutex;

pub struct Access {
    link: Mutex<String>,
    session: String,
}

fn new_token() -> String {
    hex::encode(rand::random::<[u8; 16]>())
}

fn header<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    Some(headers.get(name)?.to_str().unwrap_or_default())
}

fn bears(headers: &HeaderMap, token: &str) -> bool {
    let given = header(headers, "authorization").and_then(|value| value.strip_prefix("Bearer "));
    given.is_some_and(|given| verify_slices_are_equal(given.as_bytes(), token.as_bytes()).is_ok())
}

impl Access {
    pub fn new() -> Self {
        Self { link: Mutex::new(new_token()), session: new_token() }
    }

    pub fn link_token(&self) -> String {
        self.link.lock().clone()
    }

    /// Logs a browser in to the web UI. If `headers` contain the one-time token from the link that opens the UI, returns the session token
    /// and generates a new one-time token.
    pub fn redeem(&self, headers: &HeaderMap) -> Option<String> {
        let mut link = self.link.lock();
        bears(headers, &link).then(|| {
            *link = new_token();
            self.session.clone()
        })
    }

    pub fn has_session(&self, headers: &HeaderMap) -> bool {
        bears(headers, &self.session)
    }
}

/// Returns whether a request comes from the page's own origin. The host name must be a loopback name, which guards against DNS rebinding.
/// Any port is allowed, for `ssh -L`.
pub fn is_same_origin(headers: &HeaderMap) -> bool {
    let host = header(headers, "host").unwrap_or_default();
    let is_loopback =
        host.parse::<Authority>().is_ok_and(|host| ["127.0.0.1", "localhost", "[::1]"].contains(&host.host()));
    // A terminal in a browser may link to the page; a navigation carries no token.
    let is_navigation = header(headers, "sec-fetch-dest") == Some("document");
    is_loopback
        && header(headers, "origin").is_none_or(|origin| origin.strip_prefix("http://") == Some(host))
        && (is_navigation || matches!(header(headers, "sec-fetch-site"), None | Some("same-origin" | "none")))
}
