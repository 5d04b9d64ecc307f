//! Bearer tokens of browsers, which cannot set `Authorization` on a WebSocket and instead send the token as one of the offered protocols.
//!
//! Upstream: `staging/src/k8s.io/apiserver/pkg/authentication/request/websocket`.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use http::HeaderMap;
use http::header::{HeaderValue, SEC_WEBSOCKET_PROTOCOL, UPGRADE};

const TOKEN_PREFIX: &str = "base64url.bearer.authorization.k8s.io.";

fn protocols(value: &HeaderValue) -> impl Iterator<Item = &str> {
    let text = value.to_str().unwrap_or_default();
    text.split(',').map(str::trim)
}

/// Returns the bearer token among a WebSocket's offered protocols.
///
/// # Errors
///
/// Fails if there are several tokens, the token cannot be decoded, or no other protocol is offered for the server to choose.
pub(super) fn protocol_token(headers: &HeaderMap) -> Result<Option<String>, &'static str> {
    let upgrade = headers.get(UPGRADE).and_then(|v| v.to_str().ok());
    if !upgrade.is_some_and(|protocol| protocol.eq_ignore_ascii_case("websocket")) {
        return Ok(None);
    }
    let offered = headers.get_all(SEC_WEBSOCKET_PROTOCOL).iter();
    let (tokens, others): (Vec<&str>, Vec<&str>) =
        offered.flat_map(protocols).partition(|protocol| protocol.starts_with(TOKEN_PREFIX));
    let token = match tokens.as_slice() {
        [] => return Ok(None),
        [one] => &one[TOKEN_PREFIX.len()..],
        _ => return Err("multiple base64.bearer.authorization tokens specified"),
    };
    let token = URL_SAFE_NO_PAD.decode(token).map_err(|_| "invalid base64.bearer.authorization token encoding")?;
    let token = String::from_utf8(token).map_err(|_| "invalid base64.bearer.authorization token")?;
    if others.is_empty() && !token.is_empty() {
        Err("missing additional subprotocol")
    } else {
        Ok(Some(token).filter(|token| !token.is_empty()))
    }
}

/// Returns the offered WebSocket protocols without the bearer token, or `None` if the token was the only one.
pub fn without_token(value: &HeaderValue) -> Option<HeaderValue> {
    let Ok(text) = value.to_str() else {
        return None;
    };
    if !text.contains(TOKEN_PREFIX) {
        return Some(value.clone());
    }
    let others = protocols(value).filter(|protocol| !protocol.starts_with(TOKEN_PREFIX));
    let others = others.collect::<Vec<_>>().join(",");
    let kept = HeaderValue::from_str(&others).ok();
    kept.filter(|value| !value.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn headers(offered: &[&str]) -> HeaderMap {
        let mut headers = HeaderMap::new();
        headers.insert(UPGRADE, HeaderValue::from_static("WebSocket"));
        for value in offered {
            let value = HeaderValue::from_str(value).expect("value");
            headers.append(SEC_WEBSOCKET_PROTOCOL, value);
        }
        headers
    }

    #[test]
    fn a_bearer_token_is_read_from_the_websocket_protocols() {
        let token = "base64url.bearer.authorization.k8s.io.YWJj";
        let both = format!("v5.channel.k8s.io, {token}");
        let check = |offered: &[&str], expect: Result<Option<&str>, &str>| {
            let found = protocol_token(&headers(offered));
            assert_eq!(found, expect.map(|t| t.map(String::from)), "{offered:?}");
        };
        check(&[], Ok(None));
        check(&["v5.channel.k8s.io"], Ok(None));
        check(&[&both], Ok(Some("abc")));
        check(&["v5.channel.k8s.io", token], Ok(Some("abc")));
        check(&[token], Err("missing additional subprotocol"));
        check(&[&both, token], Err("multiple base64.bearer.authorization tokens specified"));
        let bad = format!("{token}=, x");
        check(&[&bad], Err("invalid base64.bearer.authorization token encoding"));
        let mut plain = headers(&[&both]);
        plain.remove(UPGRADE);
        assert_eq!(protocol_token(&plain), Ok(None));
    }

    #[test]
    fn the_token_is_stripped_from_the_websocket_protocols() {
        let token = "base64url.bearer.authorization.k8s.io.YWJj";
        for (offered, expect) in
            [("a, b".to_owned(), Some("a, b")), (format!("a, {token}, b"), Some("a,b")), (token.to_owned(), None)]
        {
            let value = HeaderValue::from_str(&offered).expect("value");
            let seen = without_token(&value);
            assert_eq!(seen.as_ref().and_then(|v| v.to_str().ok()), expect, "{offered}");
        }
    }
}
