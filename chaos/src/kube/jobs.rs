//! Creates Jobs continuously, and checks that each Job runs its pods to completion and no more pods than requested.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use hyper::Method;
use serde_json::{Value as Json, json};

use super::masters::Masters;
use super::pods::PODS;
use super::{CALL_LIMIT, Kube};
use crate::failover::node;
use crate::load::pause;

const JOBS: &str = "/apis/batch/v1/namespaces/default/jobs";
const MAKE_EVERY: Duration = Duration::from_secs(5);
/// The maximum number of Jobs, so that a long run does not fill the cluster with them.
const MAX_JOBS: u64 = 60;
const MAX_COMPLETIONS: u64 = 4;
/// The pod label that holds the name of the pod's Job.
pub const LABEL: &str = "batch.kubernetes.io/job-name";

/// Creates a Job from time to time, and retries each request until the Job is known to exist.
pub async fn make(mut masters: Masters) {
    for number in 0..MAX_JOBS {
        pause(&mut masters.random, MAKE_EVERY).await;
        let completions = masters.random.between(1, MAX_COMPLETIONS);
        let mut spec = node::pod("", &json!({}))["spec"].take();
        spec["restartPolicy"] = "Never".into();
        let job = json!({
            "apiVersion": "batch/v1", "kind": "Job",
            "metadata": {"name": format!("job-{number}")},
            "spec": {
                "completions": completions, "parallelism": 2,
                "template": {"spec": spec},
            },
        });
        let body = job.to_string();
        loop {
            if masters.stopping() {
                return;
            }
            match masters.call(Method::POST, JOBS, &body).await {
                // It was made by an attempt that got no response.
                Ok((201 | 409, _)) => break,
                _ => masters.leave().await,
            }
        }
    }
}

/// Checks that all Jobs are complete, each with the requested number of pods.
pub async fn are_complete(kube: &Kube) -> Result<()> {
    let mut api = kube.api(0);
    let jobs: Json = serde_json::from_slice(&api.get(JOBS, CALL_LIMIT).await?)?;
    let pods: Json = serde_json::from_slice(&api.get(PODS, CALL_LIMIT).await?)?;
    let pods = pods["items"].as_array().context("items")?;
    for job in jobs["items"].as_array().context("items")? {
        let (name, wanted) = (&job["metadata"]["name"], &job["spec"]["completions"]);
        let status = &job["status"];
        let conditions = status["conditions"].as_array();
        let complete = conditions.is_some_and(|conditions| {
            let mut conditions = conditions.iter();
            conditions.any(|condition| condition["type"] == "Complete" && condition["status"] == "True")
        });
        ensure!(complete && status["succeeded"] == *wanted, "{name}: {wanted} are wanted: {status}");
        let ran = pods.iter().filter(|pod| pod["metadata"]["labels"][LABEL] == *name).count();
        ensure!(Some(ran as u64) == wanted.as_u64(), "{name}: {ran} pods ran, {wanted} were wanted");
    }
    Ok(())
}
