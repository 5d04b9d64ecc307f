//! Evaluates one metric of an autoscaler: fetches it, compares it with its target, and builds its status.

use api_machinery::{LabelSelector as Selector, Quantity, QuantityFormat};
use k8s_openapi::api::autoscaling::v2::{
    ContainerResourceMetricStatus, ExternalMetricSource, ExternalMetricStatus, MetricIdentifier, MetricSpec,
    MetricStatus, MetricTarget, MetricValueStatus, ObjectMetricSource, ObjectMetricStatus, PodsMetricSource,
    PodsMetricStatus, ResourceMetricStatus,
};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity as Amount;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;

use super::calculate::{ReplicaCalculator, by_average, by_share, by_utilization, by_value};
use super::sources::Sources;
use super::target::Kinds;

/// The number of replicas that one metric proposes.
#[derive(Debug)]
pub(super) struct Proposal {
    pub(super) replicas: i32,
    /// The name under which the metric appears in the autoscaler's conditions and Events.
    pub(super) metric: String,
    pub(super) status: MetricStatus,
}

/// The reason why a metric could not be evaluated.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Failure {
    /// The reason that is reported in the autoscaler's `ScalingActive` condition and in the Event, such as `InvalidMetricSourceType`.
    pub(super) reason: &'static str,
    pub(super) why: String,
    /// The message that the autoscaler's reconciliation reports when this metric cannot be evaluated.
    pub(super) summary: String,
}

/// The context in which an autoscaler's metrics are evaluated.
pub(super) struct Evaluation<'a> {
    pub(super) sources: Sources<'a>,
    pub(super) kinds: &'a Kinds,
    pub(super) calculator: ReplicaCalculator<'a>,
    /// The selector of the target's pods.
    pub(super) selector: &'a str,
    /// The number of replicas that the autoscaler's target currently has.
    pub(super) running: i32,
}

type Evaluated = Result<Proposal, String>;

impl Evaluation<'_> {
    pub(super) async fn of(&self, spec: &MetricSpec) -> Result<Proposal, Failure> {
        let (evaluated, reason, metric) = match spec.type_.as_str() {
            "Object" => {
                let evaluated = match &spec.object {
                    Some(source) => self.object(source).await,
                    None => Err(missing("object")),
                };
                (evaluated, "FailedGetObjectMetric", "object metric".to_owned())
            }
            "Pods" => {
                let evaluated = match &spec.pods {
                    Some(source) => self.pods(source).await,
                    None => Err(missing("pods")),
                };
                (evaluated, "FailedGetPodsMetric", "pods metric".to_owned())
            }
            "Resource" => {
                let source = spec.resource.clone().unwrap_or_default();
                let evaluated = self.resource(&source.name, None, &source.target).await;
                let metric = format!("{} resource metric", source.name);
                (evaluated, "FailedGetResourceMetric", metric)
            }
            "ContainerResource" => {
                let source = spec.container_resource.clone().unwrap_or_default();
                let container = Some(source.container.as_str());
                let evaluated = self.resource(&source.name, container, &source.target).await;
                let metric = format!("{} container metric", source.container);
                (evaluated, "FailedGetContainerResourceMetric", metric)
            }
            "External" => {
                let source = spec.external.clone().unwrap_or_default();
                let evaluated = self.external(&source).await;
                let metric = format!("{} external metric", source.metric.name);
                (evaluated, "FailedGetExternalMetric", metric)
            }
            other => {
                let why = format!("unknown metric source type {}", api_machinery::go_quote(other));
                return Err(Failure { reason: "InvalidMetricSourceType", summary: why.clone(), why });
            }
        };
        evaluated.map_err(|why| Failure { reason, summary: format!("failed to get {metric} value: {why}"), why })
    }

    /// Evaluates a resource metric for whole pods, or for one container in each pod.
    async fn resource(&self, resource: &str, container: Option<&str>, target: &MetricTarget) -> Evaluated {
        let name = container.unwrap_or_default();
        let samples = self.sources.resource(resource, self.selector, name).await;
        let samples = samples.map_err(|why| format!("unable to get metrics for resource {resource}: {why}"));
        let (replicas, current, metric) = if let Some(wanted) = &target.average_value {
            let context = |why| format!("failed to get {resource} usage: {why}");
            let wanted = milli(wanted);
            let is_cpu = resource == "cpu";
            let found = samples.and_then(|f| by_average(&self.calculator, f, is_cpu, wanted));
            let (replicas, average) = found.map_err(context)?;
            let current = MetricValueStatus {
                average_value: Some(amount(resource, average.value)),
                ..MetricValueStatus::default()
            };
            (replicas, current, format!("{resource} resource"))
        } else if let Some(wanted) = target.average_utilization {
            let context = |why| format!("failed to get {resource} utilization: {why}");
            let found = samples.and_then(|f| by_utilization(&self.calculator, f, resource, name, wanted));
            let (replicas, average) = found.map_err(context)?;
            let current = MetricValueStatus {
                average_utilization: Some(average.utilization),
                average_value: Some(amount(resource, average.value)),
                ..MetricValueStatus::default()
            };
            let of = if container.is_some() { "container " } else { "" };
            let metric = format!("{resource} {of}resource utilization (percentage of request)");
            (replicas, current, metric)
        } else {
            return Err("invalid resource metric source: neither an average utilization target nor an average value (usage) target was set".into());
        };
        let mut status = MetricStatus::default();
        match container {
            None => {
                status.type_ = "Resource".into();
                status.resource = Some(ResourceMetricStatus { current, name: resource.into() });
            }
            Some(container) => {
                status.type_ = "ContainerResource".into();
                status.container_resource =
                    Some(ContainerResourceMetricStatus { container: container.into(), current, name: resource.into() });
            }
        }
        Ok(Proposal { replicas, metric, status })
    }

    async fn pods(&self, source: &PodsMetricSource) -> Evaluated {
        let name = &source.metric.name;
        let selector = selector(source.metric.selector.as_ref())?;
        let samples = self.sources.pods(name, self.selector, &selector).await;
        let samples = samples.map_err(|why| format!("unable to get metric {name}: {why}"))?;
        let target = source.target.average_value.as_ref().map_or(0, milli);
        let (replicas, average) = by_average(&self.calculator, samples, false, target)?;
        let status = PodsMetricStatus { current: average_value(average.value), metric: source.metric.clone() };
        Ok(Proposal {
            replicas,
            metric: format!("pods metric {name}"),
            status: MetricStatus { type_: "Pods".into(), pods: Some(status), ..MetricStatus::default() },
        })
    }

    async fn object(&self, source: &ObjectMetricSource) -> Evaluated {
        let (name, object) = (&source.metric.name, &source.described_object);
        let selector = selector(source.metric.selector.as_ref())?;
        let found = self.sources.object(self.kinds, object, name, &selector).await;
        let namespace = self.sources.namespace;
        let context = |why| {
            let (kind, object) = (&object.kind, &object.name);
            format!("unable to get metric {name}: {kind} on {namespace} {object}/{why}")
        };
        let target = &source.target;
        let (replicas, current, metric) = match (target.type_.as_str(), &target.value, &target.average_value) {
            ("Value", Some(wanted), _) => {
                let found = found.map_err(context)?;
                let replicas = by_value(&self.calculator, found, milli(wanted))?;
                (replicas, value(found), format!("{} metric {name}", object.kind))
            }
            ("AverageValue", _, Some(wanted)) => {
                let context = |why| format!("failed to get {name} object metric: {}", context(why));
                let found = found.map_err(context)?;
                let (replicas, share) = by_share(&self.calculator, self.running, found, milli(wanted));
                (replicas, average_value(share), external_name(&source.metric))
            }
            _ => {
                return Err(
                    "invalid object metric source: neither a value target nor an average value target was set".into()
                );
            }
        };
        let status = ObjectMetricStatus { current, described_object: object.clone(), metric: source.metric.clone() };
        Ok(Proposal {
            replicas,
            metric,
            status: MetricStatus { type_: "Object".into(), object: Some(status), ..MetricStatus::default() },
        })
    }

    async fn external(&self, source: &ExternalMetricSource) -> Evaluated {
        let name = &source.metric.name;
        let selector = selector(source.metric.selector.as_ref())?;
        let found = self.sources.external(name, &selector).await;
        let namespace = self.sources.namespace;
        let shown = go_selector(source.metric.selector.as_ref());
        let context = |why| format!("unable to get external metric {namespace}/{name}/{shown}: {why}");
        let sum = |values: Vec<i64>| values.into_iter().fold(0i64, i64::saturating_add);
        let found = found.map(sum).map_err(context);
        let target = &source.target;
        let (replicas, current) = if let Some(wanted) = &target.average_value {
            let found = found.map_err(|why| format!("failed to get {name} external metric: {why}"))?;
            let (replicas, share) = by_share(&self.calculator, self.running, found, milli(wanted));
            (replicas, average_value(share))
        } else if let Some(wanted) = &target.value {
            let context = |why| format!("failed to get external metric {name}: {why}");
            let found = found.map_err(context)?;
            let replicas = by_value(&self.calculator, found, milli(wanted)).map_err(context)?;
            (replicas, value(found))
        } else {
            return Err(
                "invalid external metric source: neither a value target nor an average value target was set".into()
            );
        };
        let status = ExternalMetricStatus { current, metric: source.metric.clone() };
        Ok(Proposal {
            replicas,
            metric: external_name(&source.metric),
            status: MetricStatus { type_: "External".into(), external: Some(status), ..MetricStatus::default() },
        })
    }
}

fn missing(field: &str) -> String {
    format!("invalid metric source: {field} is not set")
}

fn milli(amount: &Amount) -> i64 {
    Quantity::parse(&amount.0).map_or(0, Quantity::milli_value)
}

/// Formats thousandths of a resource as a quantity in that resource's usual format.
fn amount(resource: &str, milli: i64) -> Amount {
    let format = match resource {
        "memory" => QuantityFormat::BinarySi,
        _ => QuantityFormat::DecimalSi,
    };
    Amount(Quantity::from_milli(milli, format).to_string())
}

fn value(milli: i64) -> MetricValueStatus {
    MetricValueStatus { value: Some(amount("", milli)), ..MetricValueStatus::default() }
}

fn average_value(milli: i64) -> MetricValueStatus {
    MetricValueStatus { average_value: Some(amount("", milli)), ..MetricValueStatus::default() }
}

fn selector(selector: Option<&LabelSelector>) -> Result<Selector, String> {
    let object = selector.and_then(|selector| serde_json::to_value(selector).ok());
    Selector::from_object(object.as_ref()).map_err(|error| error.0)
}

fn external_name(metric: &MetricIdentifier) -> String {
    let selector = go_selector(metric.selector.as_ref());
    format!("external metric {}({selector})", metric.name)
}

/// Formats a label selector as upstream's Go code prints it, which is the form that an autoscaler's conditions and Events show.
fn go_selector(selector: Option<&LabelSelector>) -> String {
    let Some(selector) = selector else {
        return "nil".into();
    };
    let labels = selector.match_labels.iter().flatten();
    let labels: String = labels.map(|(key, value)| format!("{key}: {value},")).collect();
    let expressions = selector.match_expressions.iter().flatten();
    let expressions: String = expressions
        .map(|e| {
            let values = e.values.as_deref().unwrap_or_default().join(" ");
            let (key, operator) = (&e.key, &e.operator);
            format!("LabelSelectorRequirement{{Key:{key},Operator:{operator},Values:[{values}],}},")
        })
        .collect();
    format!(
        "&LabelSelector{{MatchLabels:map[string]string{{{labels}}},MatchExpressions:[]LabelSelectorRequirement{{{expressions}}},}}"
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn label_selectors_in_messages_are_formatted_like_upstreams_go_struct() {
        let selector: LabelSelector = serde_json::from_value(json!({
            "matchLabels": {"a": "b"}, "matchExpressions": [{"key": "c", "operator": "In", "values": ["d", "e"]}],
        }))
        .expect("a selector");
        assert_eq!(
            go_selector(Some(&selector)),
            "&LabelSelector{MatchLabels:map[string]string{a: b,},MatchExpressions:[]LabelSelectorRequirement{LabelSelectorRequirement{Key:c,Operator:In,Values:[d e],},},}"
        );
        assert_eq!(go_selector(None), "nil");
    }

    #[test]
    fn memory_amounts_are_formatted_with_binary_suffixes_and_cpu_amounts_with_decimal_ones() {
        assert_eq!(amount("memory", 524_288_000_000).0, "500Mi");
        assert_eq!(amount("cpu", 250).0, "250m");
    }
}
