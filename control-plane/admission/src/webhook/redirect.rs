//! Resolves a webhook's HTTP redirects. Frameworks such as Flask send one for a route that ends in a slash. This module does no I/O.
//!
//! Redirects are followed as Go's HTTP client follows them, with two restrictions. An AdmissionReview is never sent over plain HTTP,
//! because it may contain Secrets. A webhook behind a Service cannot redirect to another host, so that its pod cannot choose which hosts a
//! master calls.

use dialer::Location;
use http::StatusCode;

use super::client_config::of_url;

/// The maximum number of requests for one webhook call, including redirects. It is the same as in Go's HTTP client.
pub(super) const REQUESTS_LIMIT: usize = 10;

/// Why a redirect is not followed.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum RedirectError {
    #[error("redirect to {0:?} is not followed: it is not an https URL")]
    NotHttps(String),
    #[error("redirect to {0:?} is not followed: it leaves the Service; give the webhook a url instead")]
    LeavesService(String),
    #[error("stopped after {REQUESTS_LIMIT} redirects")]
    TooMany,
}

/// One HTTP request in the redirect chain of a webhook call.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Hop {
    pub location: Location,
    /// The request's path, including the query.
    pub path: String,
    /// Whether the request to the webhook is a POST that carries the review. Otherwise a redirect has turned it into a GET without a body.
    pub is_post: bool,
}

impl Hop {
    pub fn url(&self) -> String {
        format!("https://{}{}", self.location.authority(), self.path)
    }

    /// Returns the request to send after a response with this `status` and the `Location` header `target`, or `None` if the response is not
    /// a redirect.
    pub fn next(&self, status: StatusCode, target: &str) -> Result<Option<Self>, RedirectError> {
        let is_post = match status.as_u16() {
            301..=303 => false,
            307 | 308 => self.is_post,
            _ => return Ok(None),
        };
        let target = target.split('#').next().unwrap_or_default();
        let (reference, query) = target.split_at(target.find('?').unwrap_or(target.len()));
        let own = self.path.split('?').next().unwrap_or_default();
        let has_scheme = reference.split('/').next().is_some_and(|first| first.contains(':'));
        let (location, path) = match reference {
            "" => (self.location.clone(), own.to_owned()),
            _ if has_scheme => self.absolute(reference)?,
            _ if reference.starts_with("//") => self.absolute(&format!("https:{reference}"))?,
            _ if reference.starts_with('/') => (self.location.clone(), reference.to_owned()),
            _ => {
                let folder = own.rsplit_once('/').map_or("", |(folder, _)| folder);
                (self.location.clone(), format!("{folder}/{reference}"))
            }
        };
        let path = without_dots(&path) + query;
        Ok(Some(Self { location, path, is_post }))
    }

    fn absolute(&self, url: &str) -> Result<(Location, String), RedirectError> {
        let (Some(named), path) = of_url(url) else {
            return Err(RedirectError::NotHttps(url.into()));
        };
        let location = match &self.location {
            own if own.authority() == named.authority() => own.clone(),
            Location::Host(..) => named,
            Location::Service { .. } => return Err(RedirectError::LeavesService(url.into())),
        };
        Ok((location, format!("/{path}")))
    }
}

/// Resolves `.` and `..` in a path that begins with a slash.
fn without_dots(path: &str) -> String {
    let mut kept = Vec::new();
    for segment in path.split('/').skip(1) {
        match segment {
            "." => {}
            ".." => drop(kept.pop()),
            segment => kept.push(segment),
        }
    }
    format!("/{}", kept.join("/"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(location: &Location, status: u16, target: &str, expect: &str) {
        let hop = Hop { location: location.clone(), path: "/a/b?timeout=1s".into(), is_post: true };
        let next = match hop.next(StatusCode::from_u16(status).expect("a status"), target) {
            Ok(Some(next)) => format!("{} {}", if next.is_post { "POST" } else { "GET" }, next.url()),
            Ok(None) => "none".into(),
            Err(error) => error.to_string(),
        };
        assert!(next.ends_with(expect), "{target}: {next}");
    }

    #[test]
    fn webhook_redirect_locations_are_resolved_as_in_the_go_http_client() {
        let host = &Location::Host("h".into(), 443);
        check(host, 308, "/a/b/?timeout=1s", "POST https://h:443/a/b/?timeout=1s");
        check(host, 307, "../c#d", "POST https://h:443/c");
        check(host, 307, "?x=https://y", "POST https://h:443/a/b?x=https://y");
        check(host, 307, "//other:8443?x", "POST https://other:8443/?x");
        check(host, 302, "https://h/c/", "GET https://h:443/c/");
        check(host, 304, "/c", "none");
        check(host, 307, "http://h/c", "it is not an https URL");
        let service = &Location::Service { namespace: "n".into(), name: "s".into(), port: 443 };
        check(service, 308, "https://s.n.svc/c/", "POST https://s.n.svc:443/c/");
        check(service, 308, "https://other/", "give the webhook a url instead");
    }
}
