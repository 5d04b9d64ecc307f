//! The `continue` token of a paginated list. It holds the revision at which all pages are read, and the key at which the next page begins.
//!
//! The format is the same as in Kubernetes (base64 of a small JSON object), so that a token stays valid after the server that issued it has
//! stopped.

use api_machinery::Status;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde::{Deserialize, Serialize};

const VERSION: &str = "meta.k8s.io/v1";

#[derive(Serialize, Deserialize)]
struct Wire {
    v: String,
    #[serde(default)]
    rv: i64,
    #[serde(default)]
    start: String,
}

/// The position at which a paginated list continues.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct ContinueToken {
    /// The revision of the list, or `None` if that revision has expired and the list continues with the latest state.
    pub revision: Option<u64>,
    /// The key at which the next page of the list starts, relative to the list's scope.
    pub start: String,
}

impl ContinueToken {
    /// Returns the token that continues after `last`, a key relative to the list's scope.
    pub fn after(revision: u64, last: &str) -> Self {
        Self { revision: Some(revision), start: format!("{last}\0") }
    }

    /// Returns a continue token that resumes the list at the same key, but reads at the newest revision instead of the revision of the
    /// first page.
    pub fn without_revision(self) -> Self {
        Self { revision: None, ..self }
    }

    pub fn encode(&self) -> String {
        let rv = self.revision.map_or(-1, |r| i64::try_from(r).unwrap_or(i64::MAX));
        let wire = Wire { v: VERSION.into(), rv, start: self.start.clone() };
        URL_SAFE_NO_PAD.encode(serde_json::to_vec(&wire).expect("plain fields"))
    }

    /// Decodes a `continue` token.
    ///
    /// # Errors
    ///
    /// Returns 400 for a token that no server can have issued.
    pub fn decode(text: &str) -> Result<Self, Status> {
        let invalid =
            |why: &str| Status::bad_request(format!("invalid continue token: continue key is not valid{why}"));
        let bytes =
            URL_SAFE_NO_PAD.decode(text.trim_end_matches('=')).map_err(|error| invalid(&format!(": {error}")))?;
        let wire: Wire = serde_json::from_slice(&bytes).map_err(|error| invalid(&format!(": {error}")))?;
        if wire.v != VERSION {
            let why = format!(": server does not recognize this encoded version {}", wire.v);
            return Err(invalid(&why));
        }
        if wire.rv == 0 {
            return Err(invalid(": incorrect encoded start resourceVersion (version meta.k8s.io/v1)"));
        }
        if wire.start.is_empty() {
            return Err(invalid(": encoded start key empty (version meta.k8s.io/v1)"));
        }
        let mut steps = wire.start.split('/');
        if steps.any(|step| matches!(step, "" | "." | "..")) {
            return Err(invalid(&format!(": {}", wire.start)));
        }
        Ok(Self { revision: u64::try_from(wire.rv).ok(), start: wire.start })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn continue_tokens_round_trip_and_invalid_ones_are_rejected() {
        let token = ContinueToken::after(7, "default/a..b");
        for token in [token.clone(), token.without_revision()] {
            assert_eq!(ContinueToken::decode(&token.encode()).expect("own token"), token);
        }
        let above = ContinueToken::after(7, "default/../kube-system/a").encode();
        for text in ["", "x", "e30", "%", &above] {
            assert_eq!(ContinueToken::decode(text).expect_err("bad").code, 400, "{text}");
        }
    }
}
