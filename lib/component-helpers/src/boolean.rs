//! The two ways in which Kubernetes reads a boolean from text.
//!
//! Upstream: `staging/src/k8s.io/apimachinery/pkg/runtime/conversion.go`.

/// A flag or an annotation, as Go's `strconv.ParseBool` reads it.
pub fn parse_bool(text: &str) -> Option<bool> {
    match text {
        "1" | "t" | "T" | "true" | "True" | "TRUE" => Some(true),
        "0" | "f" | "F" | "false" | "False" | "FALSE" => Some(false),
        _ => None,
    }
}

/// The value of a query parameter. Everything is true, also the empty text, except `0` and `false` in any case.
pub fn query_bool(text: &str) -> bool {
    text != "0" && !text.eq_ignore_ascii_case("false")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn queries_and_flags_differ_as_upstream() {
        for (text, in_query, in_flag) in [
            ("True", true, Some(true)),
            ("", true, None),
            ("no", true, None),
            ("f", true, Some(false)),
            ("False", false, Some(false)),
            ("fALSE", false, None),
            ("0", false, Some(false)),
        ] {
            assert_eq!(
                (query_bool(text), parse_bool(text)),
                (in_query, in_flag),
                "{text}"
            );
        }
    }
}
