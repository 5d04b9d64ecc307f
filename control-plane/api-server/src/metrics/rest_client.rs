//! Counts the requests of the scheduler, the controllers and the API server itself, as client-go would on each component's metrics page.

use std::time::Duration;

use component_metrics::{Component, CounterVec, HistogramVec};
use http::StatusCode;

const HOST: &str = "loopback";
const SECONDS: [f64; 12] = [0.005, 0.025, 0.1, 0.25, 0.5, 1.0, 2.0, 4.0, 8.0, 15.0, 30.0, 60.0];

static API_SERVER: RestClient = RestClient::new(Component::ApiServer);
static SCHEDULER: RestClient = RestClient::new(Component::Scheduler);
static CONTROLLERS: RestClient = RestClient::new(Component::ControllerManager);

pub(super) struct RestClient {
    requests: CounterVec<3>,
    durations: HistogramVec<2>,
}

impl RestClient {
    const fn new(on: Component) -> Self {
        Self {
            requests: on.counter(
                "rest_client_requests_total",
                "Requests to the API server",
                ["code", "host", "method"],
            ),
            durations: on.histogram(
                "rest_client_request_duration_seconds",
                "Time of requests to the API server",
                ["host", "verb"],
                &SECONDS,
            ),
        }
    }

    pub fn of(user: &str) -> &'static Self {
        match user {
            "system:apiserver" => &API_SERVER,
            "system:kube-scheduler" => &SCHEDULER,
            _ => &CONTROLLERS,
        }
    }

    pub fn record(&'static self, verb: &str, status: StatusCode, took: Duration) {
        let method = match verb {
            "LIST" | "WATCH" => "GET",
            "APPLY" => "PATCH",
            other => other,
        };
        self.requests.with([status.as_str(), HOST, method]).inc();
        self.durations.with([HOST, method]).observe(took.as_secs_f64());
    }
}
