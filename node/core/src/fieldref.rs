//! The downward API: formats the fields of a pod and the resources of its containers as text. It does no I/O.
//!
//! Upstream: `pkg/fieldpath`, `pkg/api/v1/resource`.

use std::sync::LazyLock;

use corev1_helpers::quantity::{milli, value};
use k8s_openapi::api::core::v1::{ObjectFieldSelector, Pod, ResourceFieldSelector, ResourceRequirements};
use regex::{Captures, Regex};

use crate::spec;

/// The values that the downward API gets from the node and not from the pod object.
#[derive(Debug, Clone, Default)]
pub struct NodeFields {
    pub host_ips: Vec<String>,
    /// The pod's addresses, known once its sandbox runs.
    pub pod_ips: Vec<String>,
    /// The node's allocatable CPU in millicores. The downward API reports it as the limit of a container that has no CPU limit.
    pub cpu_millis: i64,
    pub memory_bytes: i64,
    pub ephemeral_storage_bytes: i64,
}

/// Why a selector of the downward API has no value, in the kubelet's words.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum FieldRefError {
    #[error("unsupported fieldPath: {0}")]
    UnsupportedPath(String),
    #[error("container {0} not found")]
    ContainerNotFound(String),
    #[error("unsupported container resource : {0}")]
    UnsupportedResource(String),
}

/// Returns the value of the pod field that a downward API selector names, as text.
pub fn field(pod: &Pod, selector: &ObjectFieldSelector, node: &NodeFields) -> Result<String, FieldRefError> {
    let path = selector.field_path.as_str();
    let spec = pod.spec.as_ref();
    let metadata = &pod.metadata;
    if let Some((base, key)) = subscript(path) {
        let map = match base {
            "metadata.labels" => &metadata.labels,
            "metadata.annotations" => &metadata.annotations,
            _ => return Err(FieldRefError::UnsupportedPath(path.into())),
        };
        return Ok(map.as_ref().and_then(|m| m.get(key)).cloned().unwrap_or_default());
    }
    Ok(match path {
        "metadata.name" => spec::name(pod).into(),
        "metadata.namespace" => spec::namespace(pod).into(),
        "metadata.uid" => spec::uid(pod).into(),
        "metadata.labels" => format_map(metadata.labels.as_ref()),
        "metadata.annotations" => format_map(metadata.annotations.as_ref()),
        "spec.nodeName" => spec.and_then(|s| s.node_name.clone()).unwrap_or_default(),
        "spec.serviceAccountName" => spec.and_then(|s| s.service_account_name.clone()).unwrap_or_default(),
        "status.hostIP" => node.host_ips.first().cloned().unwrap_or_default(),
        "status.hostIPs" => node.host_ips.join(","),
        "status.podIP" => node.pod_ips.first().cloned().unwrap_or_default(),
        "status.podIPs" => node.pod_ips.join(","),
        _ => return Err(FieldRefError::UnsupportedPath(path.into())),
    })
}

fn subscript(path: &str) -> Option<(&str, &str)> {
    let (base, rest) = path.split_once("['")?;
    Some((base, rest.strip_suffix("']")?))
}

/// Formats a map as `key="value"` lines, sorted by key.
fn format_map(map: Option<&std::collections::BTreeMap<String, String>>) -> String {
    map.into_iter().flatten().map(|(k, v)| format!("{k}={}", quote(v))).collect::<Vec<_>>().join("\n")
}

/// Quotes text as Go's `%q` does, which is the format that applications parse. Letters of every script are left unescaped.
pub fn quote(text: &str) -> String {
    static ESCAPED: LazyLock<Regex> =
        LazyLock::new(|| Regex::new(r#"[^\pL\pM\pN\pP\pS ]|["\\]"#).expect("the pattern is valid"));
    let escape = |c: char| match u32::from(c) {
        0x22 | 0x5c => format!("\\{c}"),
        code @ 7..=13 => format!("\\{}", char::from(b"abtnvfr"[code as usize - 7])),
        code @ ..0x80 => format!("\\x{code:02x}"),
        code @ ..0x1_0000 => format!("\\u{code:04x}"),
        code => format!("\\U{code:08x}"),
    };
    let escaped = ESCAPED.replace_all(text, |found: &Captures<'_>| found[0].chars().map(escape).collect::<String>());
    format!("\"{escaped}\"")
}

/// Returns the container request or limit that a downward API selector names, as text in units of the selector's divisor.
pub fn resource(
    pod: &Pod,
    selector: &ResourceFieldSelector,
    own_name: &str,
    node: &NodeFields,
) -> Result<String, FieldRefError> {
    let name = selector.container_name.as_deref().filter(|n| !n.is_empty()).unwrap_or(own_name);
    let container = spec::any_container(pod, name).ok_or_else(|| FieldRefError::ContainerNotFound(name.into()))?;
    let unsupported = || FieldRefError::UnsupportedResource(selector.resource.clone());
    let (kind, resource) = selector.resource.split_once('.').ok_or_else(unsupported)?;
    let per = if resource == "cpu" { 1000 } else { 1 };
    let in_units = if resource == "cpu" { milli } else { value };
    let of_node = match resource {
        "cpu" => node.cpu_millis,
        "memory" => node.memory_bytes,
        "ephemeral-storage" => node.ephemeral_storage_bytes,
        _ => 0,
    };
    let of_container = container.resources.as_ref();
    let of_pod = pod.spec.as_ref().and_then(|spec| spec.resources.as_ref());
    let of_pod = of_pod.filter(|_| matches!(resource, "cpu" | "memory"));
    let limit = |of: Option<&ResourceRequirements>| {
        Some(in_units(of?.limits.as_ref()?.get(resource)?)).filter(|limit| *limit > 0)
    };
    let request = || Some(in_units(of_container?.requests.as_ref()?.get(resource)?));
    let found = match kind {
        "limits" => limit(of_container).or(limit(of_pod)).unwrap_or(of_node),
        "requests" => request().or(limit(of_container)).unwrap_or(0),
        _ => return Err(unsupported()),
    };
    let divisor = selector.divisor.as_ref().map_or(0, in_units);
    let divisor = if divisor == 0 { per } else { divisor };
    Ok((found / divisor + i64::from(found % divisor > 0)).to_string())
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn downward_api_resolves_pod_fields_and_container_resources() {
        let pod: Pod = serde_json::from_value(json!({"metadata": {"name": "p", "labels": {"b": "x\"y", "a": "1"}},
            "spec": {"containers": [{"name": "c", "resources": {"limits": {"cpu": "1500m"}, "requests": {"memory": "64Mi"}}}]}}))
        .expect("a pod");
        let node = NodeFields { memory_bytes: 1 << 30, ..Default::default() };
        let of =
            |path: &str| field(&pod, &ObjectFieldSelector { field_path: path.into(), ..Default::default() }, &node);
        assert_eq!(of("metadata.labels"), Ok("a=\"1\"\nb=\"x\\\"y\"".into()));
        assert_eq!(of("metadata.labels['a']"), Ok("1".into()));
        assert!(of("spec.nonsense").is_err());
        let amount = |name: &str, divisor: &str| {
            let divisor = Some(k8s_openapi::apimachinery::pkg::api::resource::Quantity(divisor.into()));
            resource(&pod, &ResourceFieldSelector { resource: name.into(), divisor, ..Default::default() }, "c", &node)
        };
        assert_eq!(amount("limits.cpu", "1"), Ok("2".into()));
        assert_eq!(amount("limits.cpu", "1m"), Ok("1500".into()));
        assert_eq!(amount("requests.memory", "1Mi"), Ok("64".into()));
        assert_eq!(amount("limits.memory", "0"), Ok((1u64 << 30).to_string()));
    }

    #[test]
    fn text_is_quoted_like_strconv_quote_in_the_go_language() {
        for (text, quoted) in [
            ("สวัสดี नमस्ते ❤️ it's", r#""สวัสดี नमस्ते ❤️ it's""#),
            ("a\"b\\c", r#""a\"b\\c""#),
            ("\u{7}\u{8}\t\n\u{b}\u{c}\r", r#""\a\b\t\n\v\f\r""#),
            ("\0\u{1b}\u{7f}", r#""\x00\x1b\x7f""#),
            ("\u{a0}\u{200d}\u{e0001}", r#""\u00a0\u200d\U000e0001""#),
        ] {
            assert_eq!(quote(text), quoted);
        }
    }

    #[test]
    fn downward_api_uses_the_pod_level_limit_and_not_node_allocatable_for_an_unlimited_container() {
        let limits = |memory| json!({"limits": {"memory": memory}});
        let containers = json!([{"name": "a"}, {"name": "b", "resources": limits("32")}]);
        let pod = json!({"spec": {"resources": limits("64"), "containers": containers}});
        let pod: Pod = serde_json::from_value(pod).expect("a pod");
        let selector = ResourceFieldSelector { resource: "limits.memory".into(), ..Default::default() };
        let of = |name| resource(&pod, &selector, name, &NodeFields::default());
        assert_eq!([of("a"), of("b")], [Ok("64".into()), Ok("32".into())]);
    }
}
