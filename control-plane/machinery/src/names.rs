//! Validates names, labels and keys, with the same error messages as upstream.
//!
//! Each check returns a list of messages, which is empty for a valid value. The caller adds the field's path. The checks read bytes and use
//! no regular expressions, because every write passes through them. Regular expressions appear only in the text of the messages.
//!
//! Upstream: `staging/src/k8s.io/apimachinery/pkg/util/validation`.

mod generate;
mod keys;

pub use generate::{GENERATED_SUFFIX_LENGTH, MAX_GENERATED_BASE_LENGTH, generate_name};
pub use keys::{
    config_map_key_errors, env_var_name_errors, http_header_name_errors, port_name_errors, port_number_errors,
};

/// The maximum length of a DNS label, of a qualified name without its prefix, and of a label value.
pub const MAX_LABEL_LENGTH: usize = 63;
/// Longest DNS subdomain.
pub const MAX_SUBDOMAIN_LENGTH: usize = 253;

const LABEL: &str = "[a-z0-9]([-a-z0-9]*[a-z0-9])?";
const SUBDOMAIN: &str = r"[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*";
const QUALIFIED: &str = "([A-Za-z0-9][-A-Za-z0-9_.]*)?[A-Za-z0-9]";

pub(crate) fn regex_error(message: &str, pattern: &str, examples: &[&str]) -> String {
    let examples: Vec<String> = examples.iter().map(|example| format!("'{example}', ")).collect();
    if examples.is_empty() {
        return format!("{message} (regex used for validation is '{pattern}')");
    }
    format!("{message} (e.g. {}regex used for validation is '{pattern}')", examples.join(" or "))
}

pub(crate) fn too_many_characters(max: usize) -> String {
    format!("must be no more than {max} characters")
}

fn too_many_bytes(max: usize) -> String {
    format!("must be no more than {max} bytes")
}

fn is_lower_alphanumeric(byte: u8) -> bool {
    byte.is_ascii_lowercase() || byte.is_ascii_digit()
}

/// Returns whether `value` is not empty, `ends` accepts its first and last bytes, and every other byte is accepted by `ends` or is in
/// `inner`. As a pattern, this is `[ends]([ends or inner]*[ends])?`.
fn matches(value: &str, ends: impl Fn(u8) -> bool, inner: &[u8]) -> bool {
    let bytes = value.as_bytes();
    let (Some(first), Some(last)) = (bytes.first(), bytes.last()) else {
        return false;
    };
    ends(*first) && ends(*last) && bytes.iter().all(|b| ends(*b) || inner.contains(b))
}

fn is_label(value: &str) -> bool {
    matches(value, is_lower_alphanumeric, b"-")
}

fn is_subdomain(value: &str) -> bool {
    value.split('.').all(is_label)
}

/// Validates an RFC 1123 DNS label, as used for namespaces, container names and the ports of Services.
pub fn dns_label_errors(value: &str) -> Vec<String> {
    let mut errors = Vec::new();
    if value.len() > MAX_LABEL_LENGTH {
        errors.push(too_many_characters(MAX_LABEL_LENGTH));
    }
    if !is_label(value) {
        errors.push(if is_subdomain(value) {
            "must not contain dots".to_owned()
        } else {
            regex_error(
                "a lowercase RFC 1123 label must consist of lower case alphanumeric characters or '-', and must \
                 start and end with an alphanumeric character",
                LABEL,
                &["my-name", "123-abc"],
            )
        });
    }
    errors
}

fn subdomain_errors(value: &str, too_long: fn(usize) -> String) -> Vec<String> {
    let mut errors = Vec::new();
    if value.len() > MAX_SUBDOMAIN_LENGTH {
        errors.push(too_long(MAX_SUBDOMAIN_LENGTH));
    }
    if !is_subdomain(value) {
        errors.push(regex_error(
            "a lowercase RFC 1123 subdomain must consist of lower case alphanumeric characters, '-' or '.', and must \
             start and end with an alphanumeric character",
            SUBDOMAIN,
            &["example.com"],
        ));
    }
    errors
}

/// Validates an RFC 1123 DNS subdomain, as used for the names of most objects.
pub fn dns_subdomain_errors(value: &str) -> Vec<String> {
    subdomain_errors(value, too_many_characters)
}

/// Validates a DNS subdomain whose labels may also contain `_`, as those of service records do (`_http._tcp.example.com`).
pub fn underscored_subdomain_errors(value: &str) -> Vec<String> {
    const LABEL: &str = "_?[a-z0-9]([-_a-z0-9]*[a-z0-9])?";
    let mut errors = Vec::new();
    if value.len() > MAX_SUBDOMAIN_LENGTH {
        errors.push(too_many_characters(MAX_SUBDOMAIN_LENGTH));
    }
    let is_label = |label: &str| {
        let label = label.strip_prefix('_').unwrap_or(label);
        matches(label, is_lower_alphanumeric, b"-_")
    };
    if !value.split('.').all(is_label) {
        errors.push(regex_error(
            "a lowercase RFC 1123 subdomain must consist of lower case alphanumeric characters, '_', '-' or '.', and \
             must start and end with an alphanumeric character",
            &format!(r"{LABEL}(\.{LABEL})*"),
            &["example.com"],
        ));
    }
    errors
}

/// Validates an RFC 1035 DNS label, which must begin with a letter.
pub fn dns_1035_label_errors(value: &str) -> Vec<String> {
    let mut errors = Vec::new();
    if value.len() > MAX_LABEL_LENGTH {
        errors.push(too_many_characters(MAX_LABEL_LENGTH));
    }
    if !is_label(value) || !value.as_bytes()[0].is_ascii_lowercase() {
        errors.push(regex_error(
            "a DNS-1035 label must consist of lower case alphanumeric characters or '-', start with an alphabetic \
             character, and end with an alphanumeric character",
            "[a-z]([-a-z0-9]*[a-z0-9])?",
            &["my-name", "abc-123"],
        ));
    }
    errors
}

/// Validates a DNS subdomain whose first label is `*`.
pub fn wildcard_subdomain_errors(value: &str) -> Vec<String> {
    let mut errors = Vec::new();
    if value.len() > MAX_SUBDOMAIN_LENGTH {
        errors.push(too_many_characters(MAX_SUBDOMAIN_LENGTH));
    }
    if !value.strip_prefix("*.").is_some_and(is_subdomain) {
        errors.push(regex_error(
            "a wildcard DNS-1123 subdomain must start with '*.', followed by a valid DNS subdomain, which must \
             consist of lower case alphanumeric characters, '-' or '.' and end with an alphanumeric character",
            &format!(r"\*\.{SUBDOMAIN}"),
            &["*.example.com"],
        ));
    }
    errors
}

/// Validates a name with an optional prefix of a DNS subdomain and a slash, as used for label and annotation keys, finalizers and
/// resources.
pub fn qualified_name_errors(value: &str) -> Vec<String> {
    const MESSAGE: &str = "must consist of alphanumeric characters, '-', '_' or '.', and must start and end with an \
                         alphanumeric character";
    const EXAMPLES: [&str; 3] = ["MyName", "my.name", "123-abc"];
    let mut errors = Vec::new();
    let name = match value.split_once('/') {
        None => value,
        Some((_, rest)) if rest.contains('/') => {
            return vec![format!(
                "a valid label key {} with an optional DNS subdomain prefix and '/' (e.g. 'example.com/MyName')",
                regex_error(MESSAGE, QUALIFIED, &EXAMPLES)
            )];
        }
        Some((prefix, name)) => {
            if prefix.is_empty() {
                errors.push("prefix part must be non-empty".to_owned());
            } else {
                let wrong = subdomain_errors(prefix, too_many_bytes);
                errors.extend(wrong.into_iter().map(|e| format!("prefix part {e}")));
            }
            name
        }
    };
    if name.is_empty() {
        errors.push("name part must be non-empty".to_owned());
    } else if name.len() > MAX_LABEL_LENGTH {
        errors.push(format!("name part {}", too_many_bytes(MAX_LABEL_LENGTH)));
    }
    if !matches(name, |b| b.is_ascii_alphanumeric(), b"-_.") {
        errors.push(format!("name part {}", regex_error(MESSAGE, QUALIFIED, &EXAMPLES)));
    }
    errors
}

/// Validates a label value, which may be empty.
pub fn label_value_errors(value: &str) -> Vec<String> {
    let mut errors = Vec::new();
    if value.len() > MAX_LABEL_LENGTH {
        errors.push(too_many_bytes(MAX_LABEL_LENGTH));
    }
    if !value.is_empty() && !matches(value, |b| b.is_ascii_alphanumeric(), b"-_.") {
        errors.push(regex_error(
            "a valid label must be an empty string or consist of alphanumeric characters, '-', '_' or '.', and must \
             start and end with an alphanumeric character",
            &format!("({QUALIFIED})?"),
            &["MyValue", "my_value", "12345"],
        ));
    }
    errors
}

/// Validates a name that must be usable as a URL path segment, as RBAC kinds require.
pub fn path_segment_errors(value: &str) -> Vec<String> {
    if value == "." || value == ".." {
        return vec![format!("may not be '{value}'")];
    }
    ["/", "%"].into_iter().filter(|part| value.contains(part)).map(|part| format!("may not contain '{part}'")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(errors: Vec<String>, expected: &[&str]) {
        assert_eq!(errors, expected);
    }

    #[test]
    fn well_formed_dns_names_label_keys_and_label_values_pass_validation() {
        check(dns_label_errors("my-name"), &[]);
        check(dns_subdomain_errors("a.b-c.9"), &[]);
        check(dns_1035_label_errors("abc-1"), &[]);
        check(qualified_name_errors("example.com/My_Name.1"), &[]);
        check(label_value_errors(""), &[]);
        check(path_segment_errors("system:node"), &[]);
        check(wildcard_subdomain_errors("*.example.com"), &[]);
    }

    #[test]
    fn invalid_names_get_the_same_error_messages_as_upstream() {
        check(dns_label_errors("a.b"), &["must not contain dots"]);
        check(underscored_subdomain_errors("_http._tcp.a_b"), &[]);
        for wrong in ["a_", "__a", "a..b", "A", ""] {
            assert_eq!(underscored_subdomain_errors(wrong).len(), 1, "{wrong}");
        }
        check(
            dns_label_errors("A"),
            &["a lowercase RFC 1123 label must consist of lower case alphanumeric characters or '-', and must start \
               and end with an alphanumeric character (e.g. 'my-name',  or '123-abc', regex used for validation is \
               '[a-z0-9]([-a-z0-9]*[a-z0-9])?')"],
        );
        check(
            dns_subdomain_errors("a..b"),
            &["a lowercase RFC 1123 subdomain must consist of lower case alphanumeric characters, '-' or '.', and \
               must start and end with an alphanumeric character (e.g. 'example.com', regex used for validation is \
               '[a-z0-9]([-a-z0-9]*[a-z0-9])?(\\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*')"],
        );
        assert_eq!(dns_1035_label_errors("1a").len(), 1);
        assert_eq!(qualified_name_errors("a/b/c").len(), 1);
        assert_eq!(qualified_name_errors("/b"), ["prefix part must be non-empty"]);
        assert_eq!(label_value_errors(&"x".repeat(64)), ["must be no more than 63 bytes"]);
        check(path_segment_errors("a/b"), &["may not contain '/'"]);
        check(path_segment_errors(".."), &["may not be '..'"]);
    }
}
