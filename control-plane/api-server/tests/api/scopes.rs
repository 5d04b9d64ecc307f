//! Tests with random writes, lists and watches against an API server that uses an in-memory store.

#[path = "model.rs"]
mod model;

use kube::{Client, Config};
use model::{Model, Step, Subject};
use proptest::prelude::*;
use serde_json::json;
use tokio::runtime::Runtime;

use crate::server::start;

fn check(subject: Subject, steps: &[Step]) {
    let runtime = Runtime::new().expect("a runtime");
    runtime.block_on(async {
        let _ = rustls::crypto::aws_lc_rs::default_provider().install_default();
        let server = start().await;
        let address = server.api.address().expect("listens");
        let url = format!("http://{address}").parse().expect("a URL");
        let client = Client::try_from(Config::new(url)).expect("a client");
        Model::new(client, subject).await.run(steps).await;
    });
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 12,
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    #[test]
    fn lists_and_watches_of_secrets_agree_with_a_reference_model_after_random_steps(steps in prop::collection::vec(any::<Step>(), 1..60)) {
        let subject = Subject {
            plural: "secrets",
            field: "type",
            values: ["example.com/a", "example.com/b"],
            object: |value| json!({"apiVersion": "v1", "kind": "Secret", "type": value}),
        };
        check(subject, &steps);
    }

    /// Runs the model test of lists and watches on pods. They need a test of their own, because their watches are indexed by node.
    #[test]
    fn lists_and_watches_of_pods_agree_with_a_reference_model_after_random_steps(steps in prop::collection::vec(any::<Step>(), 1..60)) {
        let subject = Subject {
            plural: "pods",
            field: "spec.nodeName",
            values: ["n1", "n2"],
            object: |value| json!({"apiVersion": "v1", "kind": "Pod",
                "spec": {"nodeName": value, "containers": [{"name": "c", "image": "i"}]}}),
        };
        check(subject, &steps);
    }
}
