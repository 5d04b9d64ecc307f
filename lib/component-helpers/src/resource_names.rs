//! Classifies resource names as native to Kubernetes or as extended resources, such as those of device plugins.
//!
//! Upstream: `pkg/apis/core/v1/helper`.

const REQUESTS_PREFIX: &str = "requests.";
const MAX_DOMAIN_BYTES: usize = 253;
const MAX_NAME_BYTES: usize = 63;

/// Returns whether `name` is an extended resource name. It must have a domain outside `kubernetes.io`, and must still be a valid qualified
/// name when a ResourceQuota prefixes it with `requests.`.
pub fn is_extended_resource_name(name: &str) -> bool {
    let Some((domain, last)) = name.split_once('/') else {
        return false;
    };
    let is_label = |label: &str| is_word(label, b"-") && label == label.to_ascii_lowercase();
    !name.contains("kubernetes.io/")
        && !name.starts_with(REQUESTS_PREFIX)
        && REQUESTS_PREFIX.len() + domain.len() <= MAX_DOMAIN_BYTES
        && domain.split('.').all(is_label)
        && last.len() <= MAX_NAME_BYTES
        && is_word(last, b"-_.")
}

/// Returns whether the text begins and ends with a letter or digit, and has only letters, digits and the bytes of `inner` in between.
fn is_word(text: &str, inner: &[u8]) -> bool {
    let bytes = text.as_bytes();
    let is_allowed = |byte: &u8| byte.is_ascii_alphanumeric() || inner.contains(byte);
    bytes.first().is_some_and(u8::is_ascii_alphanumeric)
        && bytes.last().is_some_and(u8::is_ascii_alphanumeric)
        && bytes.iter().all(is_allowed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn extended_resources_have_a_qualified_name_outside_kubernetes_io() {
        let sized = |domain, last| format!("{}/{}", "a".repeat(domain), "b".repeat(last));
        for name in ["nvidia.com/gpu", "a/B_1.x-y", &sized(244, 63)] {
            assert!(is_extended_resource_name(name), "{name}");
        }
        for name in [
            "cpu",
            "kubernetes.io/gpu",
            "deviceclass.resource.kubernetes.io/a",
            "requests.example.com/gpu",
            "Example.com/gpu",
            "example..com/gpu",
            "example.com/",
            "example.com/a/b",
            "example.com/gpu-",
            &sized(245, 1),
            &sized(1, 64),
        ] {
            assert!(!is_extended_resource_name(name), "{name}");
        }
    }
}
