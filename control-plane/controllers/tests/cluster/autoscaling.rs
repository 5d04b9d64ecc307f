//! Tests horizontal pod autoscaling on metrics from a metrics adapter: what the autoscaler reports while no adapter is available, and how
//! it scales once one is.

use std::sync::Arc;
use std::time::Duration;

use api_client::{Backend, Call, Informers, WatchStream};
use api_machinery::Status;
use bytes::Bytes;
use controllers::{AutoscalingOptions, Options, run_all};
use dyn_async::dyn_async;
use k8s_openapi::api::apps::v1::{Deployment, StatefulSet};
use k8s_openapi::api::autoscaling::v2::{HorizontalPodAutoscaler, HorizontalPodAutoscalerCondition};
use k8s_openapi::api::core::v1::Event;
use serde_json::{Value, json};
use tokio_util::sync::CancellationToken;

use crate::fixture::Cluster;
use crate::{selector, template};

/// An API server backend that also serves the APIs of a metrics adapter.
struct WithMetrics(Arc<dyn Backend>);

#[dyn_async]
impl Backend for WithMetrics {
    async fn call(&self, call: Call) -> Result<Bytes, Status> {
        let value = |value: &str| json!({"timestamp": "2026-01-01T00:00:00Z", "value": value});
        let result = match call.path.as_str() {
            "/apis/custom.metrics.k8s.io" => json!({"versions": [{"version": "v1beta2"}]}),
            "/apis/external.metrics.k8s.io/v1beta1/namespaces/default/queue?labelSelector=a%3Db" => {
                json!({"items": [value("20"), value("9500m")]})
            }
            "/apis/custom.metrics.k8s.io/v1beta2/namespaces/default/deployments.apps/web/hits" => {
                json!({"items": [value("4")]})
            }
            _ => return self.0.call(call).await,
        };
        Ok(result.to_string().into())
    }

    fn watch(&self, group: &str, plural: &str) -> Result<WatchStream, Status> {
        self.0.watch(group, plural)
    }
}

fn often(options: &mut Options) {
    options.autoscaling =
        AutoscalingOptions { sync_period: Duration::from_millis(50), ..AutoscalingOptions::default() };
}

fn scaler(kind: &str, metric: Value) -> Value {
    json!({"metadata": {"name": "web"}, "spec": {"minReplicas": 2, "maxReplicas": 9, "metrics": [metric],
        "scaleTargetRef": {"apiVersion": "apps/v1", "kind": kind, "name": "web"}}})
}

fn queue() -> Value {
    let metric = json!({"name": "queue", "selector": {"matchLabels": {"a": "b"}}});
    json!({"type": "External", "external": {"metric": metric, "target": {"type": "AverageValue", "averageValue": "10"}}})
}

fn condition(scaler: &HorizontalPodAutoscaler, kind: &str) -> HorizontalPodAutoscalerCondition {
    let status = scaler.status.clone().unwrap_or_default();
    let mut conditions = status.conditions.unwrap_or_default().into_iter();
    conditions.find(|c| c.type_ == kind).unwrap_or_default()
}

async fn workload(cluster: &Cluster) {
    let web = json!({"metadata": {"name": "web"},
        "spec": {"replicas": 1, "selector": selector("web"), "template": template("web", "one")}});
    cluster.create_in::<Deployment>("default", web).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn autoscaler_status_reports_a_failure_if_no_metrics_adapter_serves_its_metric() {
    let cluster = Cluster::start_with(often).await;
    workload(&cluster).await;
    let hits = json!({"type": "Pods", "pods": {"metric": {"name": "hits"}, "target": {"type": "AverageValue", "averageValue": "10"}}});
    cluster.create_in::<HorizontalPodAutoscaler>("default", scaler("Deployment", hits)).await;
    // The bounds hold without any metric.
    let two = |d: &Deployment| d.spec.replicas == Some(2);
    cluster.eventually::<Deployment>("default", "web", two).await;
    let failed = |s: &HorizontalPodAutoscaler| condition(s, "ScalingActive").status == "False";
    let found = cluster.eventually("default", "web", failed).await;
    let active = condition(&found, "ScalingActive");
    assert_eq!(active.reason.as_deref(), Some("FailedGetPodsMetric"));
    assert_eq!(
        active.message.as_deref(),
        Some(
            "the HPA was unable to compute the replica count: unable to get metric hits: unable to fetch metrics from \
             custom metrics API: no custom metrics API (custom.metrics.k8s.io) registered"
        )
    );
    cluster
        .eventually_list::<Event>("default", |events| {
            ["SuccessfulRescale", "FailedGetPodsMetric", "FailedComputeMetricsReplicas"]
                .iter()
                .all(|reason| events.iter().any(|e| e.reason.as_deref() == Some(*reason)))
        })
        .await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_autoscaler_scales_on_metrics_from_an_adapter() {
    const NAME: &str = "horizontal-pod-autoscaler-controller";
    let without = |options: &mut Options| {
        options.controllers = format!("*,-{NAME}").parse().expect("a list");
    };
    let cluster = Cluster::start_with(without).await;
    workload(&cluster).await;
    let backend: Arc<dyn Backend> = Arc::new(WithMetrics(cluster.client.backend().clone()));
    let mut options = Options { controllers: NAME.parse().expect("a list"), ..Options::default() };
    often(&mut options);
    let stop = CancellationToken::new();
    let informers = Informers::new(backend.clone());
    let running = tokio::spawn(run_all(backend, informers, options, None, stop.clone()));
    cluster.create_in::<HorizontalPodAutoscaler>("default", scaler("Deployment", queue())).await;
    // 29.5 in the queue, 10 for each.
    let three = |d: &Deployment| d.status.as_ref().is_some_and(|s| s.ready_replicas == Some(3));
    cluster.eventually::<Deployment>("default", "web", three).await;
    let settled = |s: &HorizontalPodAutoscaler| {
        let status = s.status.clone().unwrap_or_default();
        let metrics = status.current_metrics.unwrap_or_default();
        let shown = metrics.first().and_then(|m| m.external.as_ref());
        let share = shown.and_then(|e| e.current.average_value.as_ref());
        status.current_replicas == Some(3) && share.is_some_and(|share| share.0 == "9834m")
    };
    let found: HorizontalPodAutoscaler = cluster.eventually("default", "web", settled).await;
    assert_eq!(condition(&found, "ScalingActive").status, "True");
    assert_eq!(condition(&found, "AbleToScale").status, "True");

    // An object's metric that is at its target changes nothing; a target that is not there is named.
    let described = json!({"apiVersion": "apps/v1", "kind": "Deployment", "name": "web"});
    let hits = json!([{"type": "Object", "object": {"describedObject": described, "metric": {"name": "hits"},
        "target": {"type": "Value", "value": "4"}}}]);
    let change = json!({"spec": {"metrics": hits}});
    cluster.merge::<HorizontalPodAutoscaler>("default", "web", change).await;
    let shown = |s: &HorizontalPodAutoscaler| {
        let message = condition(s, "ScalingActive").message.unwrap_or_default();
        message.ends_with("calculate a replica count from Deployment metric hits")
    };
    cluster.eventually::<HorizontalPodAutoscaler>("default", "web", shown).await;
    let change = json!({"spec": {"scaleTargetRef": {"kind": "StatefulSet"}}});
    cluster.merge::<HorizontalPodAutoscaler>("default", "web", change).await;
    let lost = |s: &HorizontalPodAutoscaler| condition(s, "AbleToScale").status == "False";
    let found = cluster.eventually("default", "web", lost).await;
    let message = condition(&found, "AbleToScale").message.unwrap_or_default();
    assert!(message.ends_with("statefulsets.apps \"web\" not found"), "{message}");
    assert!(cluster.list::<StatefulSet>("default").await.is_empty());
    stop.cancel();
    running.await.expect("the autoscaler stops");
    cluster.stop().await;
}
