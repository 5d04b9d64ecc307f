//! Resolves the `Location` of a redirect against the URL that was requested. It does no I/O.

use url::{Position, Url};

use super::{RequestError, Target};

impl Target {
    /// Returns the target of the request that follows a redirect to `location`.
    pub(super) fn redirected(&self, location: &str) -> Result<Target, RequestError> {
        let invalid = |source| RequestError::Location { location: location.into(), source };
        let base = Url::parse(&self.url()).map_err(invalid)?;
        let url = base.join(location).map_err(invalid)?;
        let (https, default_port) = match url.scheme() {
            "http" => (false, 80),
            "https" => (true, 443),
            other => return Err(RequestError::Scheme(other.into())),
        };
        // `Url` normalizes hosts, and the caller compares this one with the host of the probe.
        let host = match url.host_str().filter(|_| url.host() != base.host()) {
            Some(other) => other.trim_matches(['[', ']']).to_string(),
            None => self.host.clone(),
        };
        let mut headers = self.headers.clone();
        // As in Go's client, a custom Host header survives only a relative redirect.
        if Url::parse(location).is_ok() {
            headers.retain(|(name, _)| !name.eq_ignore_ascii_case("host"));
        }
        Ok(Target {
            https,
            h2c: self.h2c,
            host,
            port: url.port().unwrap_or(default_port),
            path: url[Position::BeforePath..Position::AfterQuery].to_string(),
            headers,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn redirect_locations_are_resolved_against_the_request_url() {
        let from = Target {
            https: false,
            h2c: false,
            host: "10.0.0.1".into(),
            port: 8080,
            path: "/a/b?x=1".into(),
            headers: vec![("Host".into(), "shop".into()), ("A".into(), "b".into())],
        };
        let check = |location: &str, expect: &str, headers: usize| {
            let next = from.redirected(location).expect("an address");
            assert_eq!((next.url().as_str(), next.headers.len()), (expect, headers), "{location}");
        };
        check("/broken/", "http://10.0.0.1:8080/broken/", 2);
        check("c?y=2#part", "http://10.0.0.1:8080/a/c?y=2", 2);
        check("../c", "http://10.0.0.1:8080/c", 2);
        check("/x/./y/..", "http://10.0.0.1:8080/x/", 2);
        check("?y=2", "http://10.0.0.1:8080/a/b?y=2", 2);
        check("https://10.0.0.1/login", "https://10.0.0.1:443/login", 1);
        check("/a b", "http://10.0.0.1:8080/a%20b", 2);
        check("//other:81", "http://other:81/", 2);
        check("http://[::1]:82?q", "http://[::1]:82/?q", 1);
        assert!(from.redirected("ftp://10.0.0.1/").is_err());
        assert!(from.redirected("http://10.0.0.1:x/").is_err());
    }
}
