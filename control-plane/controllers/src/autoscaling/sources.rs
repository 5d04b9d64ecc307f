//! Fetches metrics from three APIs. `metrics.k8s.io` is always available, and the custom and external metrics APIs need an installed
//! adapter. Errors have the same messages as in Kubernetes' clients.

use std::collections::BTreeMap;

use api_client::{Client, Verb};
use api_machinery::{LabelSelector, ListResponse, Quantity, Status, decode_response, parse_time};
use bytes::Bytes;
use k8s_openapi::api::autoscaling::v2::CrossVersionObjectReference;
use k8s_openapi::jiff::SignedDuration;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::calculate::{PodMetric, PodMetricsInfo};
use super::target::Kinds;

const RESOURCES: &str = "/apis/metrics.k8s.io/v1beta1";
const CUSTOM: &str = "custom.metrics.k8s.io";
const EXTERNAL: &str = "/apis/external.metrics.k8s.io/v1beta1";
/// Versions of the custom metrics API that are understood.
const CUSTOM_VERSIONS: [&str; 2] = ["v1beta2", "v1beta1"];
/// The measurement window assumed for a custom metric that does not state one.
const DEFAULT_WINDOW: SignedDuration = SignedDuration::from_secs(60);

#[derive(Deserialize, Default)]
#[serde(default)]
struct PodMetrics {
    metadata: NameOnly,
    timestamp: String,
    window: String,
    containers: Vec<Container>,
}

#[derive(Deserialize, Default)]
#[serde(default)]
struct NameOnly {
    name: String,
}

#[derive(Deserialize, Default)]
#[serde(default)]
struct Container {
    name: String,
    usage: BTreeMap<String, Value>,
}

/// One value from the custom or the external metrics API, in any of their versions.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct MetricValue {
    #[serde(default)]
    described_object: NameOnly,
    #[serde(default)]
    timestamp: String,
    #[serde(default, alias = "window")]
    window_seconds: Option<i64>,
    #[serde(default)]
    value: Value,
}

/// The autoscaler's client for the resource, custom and external metrics APIs.
pub(super) struct Sources<'a> {
    pub(super) client: &'a Client,
    pub(super) namespace: &'a str,
}

impl Sources<'_> {
    /// Fetches the usage of a resource by pods, or by one container in each pod.
    pub(super) async fn resource(
        &self,
        resource: &str,
        selector: &str,
        container: &str,
    ) -> Result<PodMetricsInfo, String> {
        let namespace = self.namespace;
        let query = query(&[("labelSelector", selector)]);
        let path = format!("{RESOURCES}/namespaces/{namespace}/pods{query}");
        let found = list::<PodMetrics>(self.client, path).await;
        let error = |why| format!("unable to fetch metrics from resource metrics API: {why}");
        let items = found.map_err(error)?;
        if items.is_empty() {
            return Err("no metrics returned from resource metrics API".into());
        }
        let samples = items.into_iter().filter_map(|pod| {
            let value = used(&pod.containers, resource, container)?;
            let sample = PodMetric {
                value,
                at: parse_time(&pod.timestamp).unwrap_or_default(),
                window: pod.window.parse().unwrap_or_default(),
            };
            Some((pod.metadata.name, sample))
        });
        Ok(samples.collect())
    }

    /// Fetches a custom metric for each pod.
    pub(super) async fn pods(
        &self,
        metric: &str,
        selector: &str,
        metric_selector: &LabelSelector,
    ) -> Result<PodMetricsInfo, String> {
        let items = self.custom("pods/*", metric, selector, metric_selector).await?;
        if items.is_empty() {
            return Err("no metrics returned from custom metrics API".into());
        }
        let samples = items.into_iter().map(|item| {
            let window = item.window_seconds.map(SignedDuration::from_secs);
            let sample = PodMetric {
                value: milli(&item.value),
                at: parse_time(&item.timestamp).unwrap_or_default(),
                window: window.unwrap_or(DEFAULT_WINDOW),
            };
            (item.described_object.name, sample)
        });
        Ok(samples.collect())
    }

    /// Fetches the custom metric `metric` of one object, and returns its value in thousandths.
    pub(super) async fn object(
        &self,
        kinds: &Kinds,
        object: &CrossVersionObjectReference,
        metric: &str,
        metric_selector: &LabelSelector,
    ) -> Result<i64, String> {
        let version = object.api_version.as_deref().unwrap_or_default();
        let group = version.split_once('/').map_or("", |(group, _)| group);
        // A namespace is its own place; another's name is not looked at.
        let object_path = match (group, object.kind.as_str()) {
            ("", "Namespace") => "metrics".to_owned(),
            (group, kind) => {
                let found = kinds.find(self.client, group, kind).await;
                let unknown = |why| {
                    format!(
                        "unable to fetch metrics from custom metrics API: unable to map kind {kind} to resource: {why}"
                    )
                };
                format!("{}/{}", found.map_err(unknown)?.name(), object.name)
            }
        };
        let items = self.custom(&object_path, metric, "", metric_selector).await?;
        match &items[..] {
            [item] => Ok(milli(&item.value)),
            items => Err(format!(
                "unable to fetch metrics from custom metrics API: the custom metrics API server returned {} results when we asked for exactly one",
                items.len()
            )),
        }
    }

    /// Fetches the values of an external metric, which belongs to no object, in thousandths.
    pub(super) async fn external(&self, metric: &str, selector: &LabelSelector) -> Result<Vec<i64>, String> {
        let query = query(&[("labelSelector", &selector.to_string())]);
        let path = format!("{EXTERNAL}/namespaces/{}/{metric}{query}", self.namespace);
        let found = list::<MetricValue>(self.client, path).await;
        let error = |why| format!("unable to fetch metrics from external metrics API: {why}");
        let items = found.map_err(error)?;
        if items.is_empty() {
            return Err("no metrics returned from external metrics API".into());
        }
        Ok(items.iter().map(|item| milli(&item.value)).collect())
    }

    async fn custom(
        &self,
        object_path: &str,
        metric: &str,
        selector: &str,
        metric_selector: &LabelSelector,
    ) -> Result<Vec<MetricValue>, String> {
        let error = |why| format!("unable to fetch metrics from custom metrics API: {why}");
        let version = self.custom_version().await.map_err(error)?;
        let query = query(&[("labelSelector", selector), ("metricLabelSelector", &metric_selector.to_string())]);
        let namespace = self.namespace;
        let path = format!("/apis/{CUSTOM}/{version}/namespaces/{namespace}/{object_path}/{metric}{query}");
        let found = list::<MetricValue>(self.client, path).await;
        found.map_err(error)
    }

    /// Returns the version of the custom metrics API to use.
    async fn custom_version(&self) -> Result<&'static str, String> {
        #[derive(Deserialize)]
        struct Group {
            versions: Vec<Version>,
        }
        #[derive(Deserialize)]
        struct Version {
            version: String,
        }
        let body = ask(self.client, format!("/apis/{CUSTOM}")).await;
        let group: Group = match body {
            Err(status) if status.is_not_found() => {
                return Err(format!("no custom metrics API ({CUSTOM}) registered"));
            }
            body => decode(&body.map_err(|status| status.message)?)?,
        };
        // The first is the preferred one.
        let mut versions = group.versions.iter();
        let known = versions.find_map(|v| CUSTOM_VERSIONS.iter().find(|known| **known == v.version));
        let none = || "no known available metric versions found".to_owned();
        known.copied().ok_or_else(none)
    }
}

/// Returns the total usage of `resource` in thousandths of its unit, for the container named `container`, or for all containers if that
/// name is empty. Returns `None` if no container matches, or if one of them was not measured.
fn used(containers: &[Container], resource: &str, container: &str) -> Option<i64> {
    let mut meant = containers.iter().filter(|c| container.is_empty() || c.name == container);
    let first = meant.next()?;
    let value = |c: &Container| c.usage.get(resource).map(milli);
    meant.try_fold(value(first)?, |sum, c| Some(sum.saturating_add(value(c)?)))
}

/// Parses a quantity into thousandths. Like Go, it also accepts a JSON number.
fn milli(quantity: &Value) -> i64 {
    let parsed = match quantity {
        Value::String(text) => Quantity::parse(text),
        number => Quantity::parse(&number.to_string()),
    };
    parsed.map_or(0, Quantity::milli_value)
}

async fn ask(client: &Client, path: String) -> Result<Bytes, Status> {
    client.raw(Verb::Get, path, "application/json", Bytes::new()).await
}

async fn list<T: DeserializeOwned>(client: &Client, path: String) -> Result<Vec<T>, String> {
    items(&ask(client, path).await.map_err(|status| status.message)?)
}

fn items<T: DeserializeOwned>(body: &[u8]) -> Result<Vec<T>, String> {
    let list = ListResponse::parse(body).map_err(|error| error.to_string())?;
    list.items.into_iter().map(decode).collect()
}

fn decode<T: DeserializeOwned>(body: &[u8]) -> Result<T, String> {
    decode_response(body).map_err(|error| error.to_string())
}

/// Builds a URL query string from the parameters that are not empty.
fn query(parameters: &[(&str, &str)]) -> String {
    let mut out = String::new();
    for (key, value) in parameters.iter().filter(|(_, value)| !value.is_empty()) {
        out.push(if out.is_empty() { '?' } else { '&' });
        out.push_str(key);
        out.push('=');
        for byte in value.bytes() {
            match byte {
                b'A'..=b'Z' | b'a'..=b'z' | b'0'..=b'9' | b'-' | b'_' | b'.' | b'~' => {
                    out.push(char::from(byte));
                }
                _ => out.push_str(&format!("%{byte:02X}")),
            }
        }
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn null_for_unset_fields_is_accepted_in_metrics_api_responses() {
        let pods = br#"{"items": [{"metadata": {"name": "p"}, "timestamp": null, "containers": null}]}"#;
        assert!(items::<PodMetrics>(pods).expect("a list")[0].containers.is_empty());
        assert!(items::<PodMetrics>(br#"{"items": null}"#).expect("a list").is_empty());
        let values = br#"{"items": [{"timestamp": null, "value": "1500m"}, {"window": null, "value": 2.5}]}"#;
        let values = items::<MetricValue>(values).expect("a list");
        assert_eq!([0, 1].map(|i| milli(&values[i].value)), [1500, 2500]);
    }

    #[test]
    fn durations_in_the_syntax_of_the_go_language_are_parsed() {
        for (text, expect) in [
            ("15s", Some(15_000)),
            ("1m15.5s", Some(75_500)),
            ("250ms", Some(250)),
            ("1h0m0s", Some(3_600_000)),
            ("15", None),
            ("x", None),
        ] {
            let found = text.parse::<SignedDuration>().ok().map(|d| d.as_millis());
            assert_eq!(found, expect, "{text}");
        }
    }

    #[test]
    fn hpa_uses_a_pods_resource_usage_only_if_all_its_containers_were_measured() {
        let container = |name: &str, cpu: Option<&str>| Container {
            name: name.into(),
            usage: cpu.map(|cpu| ("cpu".to_owned(), cpu.into())).into_iter().collect(),
        };
        let whole = [container("a", Some("1500u")), container("b", Some("1"))];
        assert_eq!(used(&whole, "cpu", ""), Some(1002));
        assert_eq!(used(&whole, "cpu", "b"), Some(1000));
        assert_eq!(used(&whole, "cpu", "c"), None);
        assert_eq!(used(&[container("a", Some("1")), container("b", None)], "cpu", ""), None);
        assert_eq!(used(&[], "cpu", ""), None);
    }

    #[test]
    fn selectors_are_percent_encoded_in_query_strings() {
        let found = query(&[("labelSelector", "a in (b,c)"), ("metricLabelSelector", "")]);
        assert_eq!(found, "?labelSelector=a%20in%20%28b%2Cc%29");
    }
}
