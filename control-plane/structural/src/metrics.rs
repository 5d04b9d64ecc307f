//! Metrics of the cost of the CEL rules of CRDs.
//!
//! Upstream: `staging/src/k8s.io/apiserver/pkg/cel/metrics`.

use component_metrics::Component::ApiServer;
use component_metrics::{DEFAULT_BUCKETS, HistogramVec};

pub(crate) static COMPILATION: HistogramVec<0> = ApiServer.histogram(
    "apiserver_cel_compilation_duration_seconds",
    "Time to compile a validation rule",
    [],
    &DEFAULT_BUCKETS,
);
pub(crate) static EVALUATION: HistogramVec<0> = ApiServer.histogram(
    "apiserver_cel_evaluation_duration_seconds",
    "Time to evaluate the validation rules of an object",
    [],
    &DEFAULT_BUCKETS,
);
