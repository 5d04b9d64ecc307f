//! Passes the user's identity to an aggregated server in request headers, which that server trusts because of this server's client
//! certificate.

use auth::UserInfo;
use http::HeaderMap;
use http::header::{HeaderName, HeaderValue};

const USER: HeaderName = HeaderName::from_static("x-remote-user");
const UID: HeaderName = HeaderName::from_static("x-remote-uid");
const GROUP: HeaderName = HeaderName::from_static("x-remote-group");
const EXTRA_PREFIX: &str = "x-remote-extra-";

/// Sets the headers that identify the user. The client's own headers of these names have already been removed.
pub(super) fn set_headers(headers: &mut HeaderMap, user: &UserInfo) {
    let mut add = |name: HeaderName, value: &str| {
        if let Ok(value) = HeaderValue::from_bytes(value.as_bytes()) {
            headers.append(name, value);
        }
    };
    add(USER, &user.name);
    if !user.uid.is_empty() {
        add(UID, &user.uid);
    }
    for group in &user.groups {
        add(GROUP, group);
    }
    for (key, values) in &user.extra {
        let name = format!("{EXTRA_PREFIX}{}", escaped(key));
        if let Ok(name) = HeaderName::from_bytes(name.as_bytes()) {
            values.iter().for_each(|value| add(name.clone(), value));
        }
    }
}

/// Percent-encodes the characters that are not allowed in a header name, and the percent sign itself.
fn escaped(key: &str) -> String {
    let mut out = String::with_capacity(key.len());
    for byte in key.bytes() {
        match byte {
            b'0'..=b'9' | b'a'..=b'z' | b'A'..=b'Z' => out.push(byte.into()),
            _ if b"!#$&'*+-.^_`|~".contains(&byte) => out.push(byte.into()),
            _ => out.push_str(&format!("%{byte:02X}")),
        }
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn user_name_uid_groups_and_extras_are_all_sent_in_x_remote_headers() {
        let user = UserInfo {
            name: "jané".into(),
            uid: "7".into(),
            groups: vec!["a".into(), "b".into()],
            extra: [("example.com/scopes%".to_owned(), vec!["x".to_owned(), "y".to_owned()])].into(),
            warning: None,
        };
        let mut headers = HeaderMap::new();
        set_headers(&mut headers, &user);
        let all: Vec<String> = headers
            .iter()
            .map(|(name, value)| format!("{name}: {}", String::from_utf8_lossy(value.as_bytes())))
            .collect();
        let expect = [
            "x-remote-user: jané",
            "x-remote-uid: 7",
            "x-remote-group: a",
            "x-remote-group: b",
            "x-remote-extra-example.com%2fscopes%25: x",
            "x-remote-extra-example.com%2fscopes%25: y",
        ];
        assert_eq!(all, expect);
    }
}
