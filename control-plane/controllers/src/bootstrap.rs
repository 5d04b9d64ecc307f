//! The controllers of bootstrap tokens, with which new nodes join. `signer` lets the holder of a token trust `cluster-info`, and `cleaner`
//! deletes expired tokens. This module reads a token's Secret for both.
//!
//! Upstream: `pkg/controller/bootstrap`.

mod cleaner;
mod signer;

use api_machinery::parse_time;
use k8s_openapi::api::core::v1::Secret;
use k8s_openapi::jiff::Timestamp;

pub(crate) use cleaner::start as start_cleaner;
pub(crate) use signer::start as start_signer;

use crate::support::Meta;

const TOKEN_NAMESPACE: &str = "kube-system";
const TOKEN_TYPE: &str = "bootstrap.kubernetes.io/token";

fn is_token(secret: &Secret) -> bool {
    secret.namespace() == TOKEN_NAMESPACE && secret.type_.as_deref() == Some(TOKEN_TYPE)
}

/// Returns the value of `key` in the Secret's data as text, or an empty string if it is missing or not UTF-8.
fn data<'a>(secret: &'a Secret, key: &str) -> &'a str {
    let value = secret.data.as_ref().and_then(|data| data.get(key));
    value.and_then(|value| std::str::from_utf8(&value.0).ok()).unwrap_or_default()
}

/// The expiration of a bootstrap token.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Expiry {
    Never,
    At(Timestamp),
    /// The bootstrap token's `expiration` is not a valid time. As in upstream, such a token counts as expired.
    Unreadable,
}

fn expiry(secret: &Secret) -> Expiry {
    let value = secret.data.as_ref().and_then(|data| data.get("expiration"));
    match value.filter(|value| !value.0.is_empty()) {
        None => Expiry::Never,
        Some(value) => parse_time(&String::from_utf8_lossy(&value.0)).map_or(Expiry::Unreadable, Expiry::At),
    }
}

fn has_expired(secret: &Secret, now: Timestamp) -> bool {
    match expiry(secret) {
        Expiry::Never => false,
        Expiry::At(end) => end <= now,
        Expiry::Unreadable => true,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use k8s_openapi::ByteString;

    #[test]
    fn a_bootstrap_token_with_an_unparsable_expiration_counts_as_expired() {
        let now = Timestamp::from_second(1000).expect("a time");
        let check = |text: &str, expect| {
            let mut secret = Secret::default();
            let value = ByteString(text.as_bytes().to_vec());
            secret.data.get_or_insert_default().insert("expiration".into(), value);
            assert_eq!(has_expired(&secret, now), expect, "{text}");
        };
        check("", false);
        check("1970-01-01T00:16:41Z", false);
        check("1970-01-01T00:16:40Z", true);
        check("1970-01-01T01:16:41+01:00", false);
        check("1970-01-01T00:16:40.5Z", false);
        check("tomorrow", true);
        check("2030-01-01 00:00:00Z", true);
        check("2030-01-01T00:00Z", true);
        let binary = [("expiration".to_owned(), ByteString(vec![0xff]))];
        let secret = Secret { data: Some(binary.into()), ..Secret::default() };
        assert!(has_expired(&secret, now));
    }
}
