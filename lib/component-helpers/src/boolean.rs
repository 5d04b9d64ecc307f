//! The two ways in which Kubernetes reads a boolean from text.
//!
//! Upstream: `staging/src/k8s.io/apimachinery/pkg/runtime/conversion.go`.

/// Parses the boolean in a flag or an annotation, as Go's `strconv.ParseBool` does.
pub fn parse_bool(text: &str) -> Option<bool> {
    match text {
        "1" | "t" | "T" | "true" | "True" | "TRUE" => Some(true),
        "0" | "f" | "F" | "false" | "False" | "FALSE" => Some(false),
        _ => None,
    }
}

/// Parses the boolean in a query parameter. Every value is true, including the empty one, except `0` and `false` in any case.
pub fn query_bool(text: &str) -> bool {
    text != "0" && !text.eq_ignore_ascii_case("false")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn query_booleans_and_flag_booleans_each_follow_their_own_upstream_parsing_rules() {
        for (text, in_query, in_flag) in [
            ("True", true, Some(true)),
            ("", true, None),
            ("no", true, None),
            ("f", true, Some(false)),
            ("False", false, Some(false)),
            ("fALSE", false, None),
            ("0", false, Some(false)),
        ] {
            assert_eq!((query_bool(text), parse_bool(text)), (in_query, in_flag), "{text}");
        }
    }
}
