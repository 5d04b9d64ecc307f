//! Sends warnings to the user as `Warning` headers, limited so that clients accept the size of the response's headers.
//!
//! Upstream: `staging/src/k8s.io/apiserver/pkg/endpoints/filters/warning.go`.

use http::header::{HeaderValue, WARNING};

use crate::endpoints::Response;

/// The limit on the total number of characters in a response's warnings. If it is exceeded, every warning is truncated, as in Kubernetes.
const CHARACTERS_LIMIT: usize = 4096;
/// The length to which each warning is truncated when their total exceeds the limit.
const SHORT_CHARACTERS: usize = 256;

/// Adds the `sentences` to the response as `Warning` headers, which kubectl prints to the user.
pub(crate) fn add_warnings(response: &mut Response, sentences: &[String]) {
    for sentence in shown(sentences) {
        let quoted = sentence.replace('\\', "\\\\").replace('"', "\\\"").replace(['\r', '\n'], " ");
        if let Ok(value) = HeaderValue::from_str(&format!("299 - \"{quoted}\"")) {
            response.headers.append(WARNING, value);
        }
    }
}

/// Returns the warnings to send in a response. If all of them together fit the limit on characters, they are returned unchanged. Otherwise
/// each is truncated, and those beyond the limit are dropped.
fn shown(sentences: &[String]) -> impl Iterator<Item = &str> {
    let mut characters = 0;
    let fitting = sentences.iter().take_while(|sentence| {
        characters += sentence.chars().count();
        characters <= CHARACTERS_LIMIT
    });
    let fitting = fitting.count();
    let is_short = fitting < sentences.len();
    let mut written = 0;
    sentences.iter().enumerate().map_while(move |(at, sentence)| {
        if !is_short {
            return Some(sentence.as_str());
        }
        // Those that came before the first that did not fit are there in any case.
        if at > fitting && written >= CHARACTERS_LIMIT {
            return None;
        }
        let end = sentence.char_indices().nth(SHORT_CHARACTERS);
        let short = end.map_or(sentence.as_str(), |(end, _)| &sentence[..end]);
        written += short.chars().count();
        Some(short)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(lengths: &[usize], expect: &[usize]) {
        let sentences: Vec<String> = lengths.iter().map(|n| "é".repeat(*n)).collect();
        let shown: Vec<usize> = shown(&sentences).map(|s| s.chars().count()).collect();
        assert_eq!(shown, expect, "{lengths:?}");
    }

    #[test]
    fn warning_headers_are_truncated_when_their_total_length_exceeds_the_limit() {
        check(&[], &[]);
        check(&[3000, 1096], &[3000, 1096]);
        check(&[3000, 1097], &[256, 256]);
        check(&[600_000], &[256]);
        check(&[300; 100], &[256; 16]);
        check(&[10; 1000], &[10; 410]);
    }
}
