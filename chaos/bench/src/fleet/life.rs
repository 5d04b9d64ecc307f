//! The steps of the fleet benchmark, and what is measured in each step.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use hdrhistogram::Histogram;
use http_body_util::BodyExt;
use hyper::{Method, StatusCode};
use parking_lot::Mutex;
use tokio::time::{sleep, timeout};

use super::client::{Client, Verb};
use super::kubelet::Kubelets;
use super::objects::{self, DEPLOYMENTS, NAMESPACE};
use super::report::Step;
use super::{FleetArgs, REPLICAS, Size, verify};
use crate::measure::timed;
use crate::{Kubeconfig, cpu};

const WORKERS: usize = 50;
const POLL_INTERVAL: Duration = Duration::from_millis(250);
const PROBE_INTERVAL: Duration = Duration::from_millis(100);

struct Life<'a> {
    args: &'a FleetArgs,
    size: Size,
    pids: &'a [u32],
    kubelets: Arc<Kubelets>,
    /// The latency of the probe client's writes in the current step, in microseconds.
    latency: Arc<Mutex<Histogram<u64>>>,
}

pub async fn run(args: &FleetArgs, size: Size, masters: &[Kubeconfig], pids: &[u32]) -> Result<Vec<Step>> {
    let kubelets = Kubelets::new(Client::connect(masters, size.nodes).await?);
    let _stop = kubelets.stop.clone().drop_guard();
    let latency = Arc::new(Mutex::new(Histogram::new(3)?));
    kubelets.spawn(probe(Client::connect(masters, 1).await?, latency.clone()));
    let life = Life { args, size, pids, kubelets, latency };
    let client = &life.kubelets.client;
    let rest = async || {
        sleep(Duration::from_secs(args.rest_seconds)).await;
        Ok(())
    };
    let mut steps = vec![
        life.step("join", for_each(size.nodes, async |number| life.kubelets.join(number).await)).await?,
        life.step("create", life.create()).await?,
        life.step("settle", rest()).await?,
        life.step("rest", rest()).await?,
    ];
    verify::events(client, masters.len(), size.pods).await?;
    steps.push(life.step("roll", life.roll()).await?);
    steps.push(life.step("remove", life.remove()).await?);
    steps.push(life.step("afterwards", rest()).await?);
    verify::nodes(client.connection(0), size.nodes).await?;
    Ok(steps)
}

async fn for_each(count: usize, work: impl AsyncFn(usize) -> Result<()>) -> Result<()> {
    let all = stream::iter(0..count).map(|number| work(number));
    all.buffer_unordered(WORKERS).try_collect().await
}

/// Measures write latency as a separate client that keeps updating a ConfigMap over its own connection.
async fn probe(client: Client, latency: Arc<Mutex<Histogram<u64>>>) -> Result<()> {
    let maps = "/api/v1/namespaces/default/configmaps";
    client.write(0, Verb::Create, maps, objects::named("probe")).await?;
    for number in 0u64.. {
        let (start, patch) = (Instant::now(), format!(r#"{{"data":{{"a":"{number}"}}}}"#));
        client.write(0, Verb::MergePatch, &format!("{maps}/probe"), patch).await?;
        latency.lock().record(start.elapsed().as_micros() as u64)?;
        sleep(PROBE_INTERVAL).await;
    }
    Ok(())
}

impl Life<'_> {
    async fn step(&self, name: &str, work: impl Future<Output = Result<()>>) -> Result<Step> {
        self.latency.lock().reset();
        let work = timeout(Duration::from_secs(self.args.timeout_seconds), timed(self.pids, work)).await;
        let running = self.kubelets.running.load(Ordering::Relaxed);
        let ((), elapsed, used) =
            work.with_context(|| format!("the step {name} did not end; {running} pods run"))??;
        self.kubelets.check()?;
        let latency = self.latency.lock();
        let step = Step {
            name: name.into(),
            seconds: elapsed.as_secs_f64(),
            cpu_seconds: used.unwrap_or_default().cpu.as_secs_f64(),
            resident_mb: cpu::resident(self.pids)? as f64 / 1e6,
            written_mb: used.unwrap_or_default().written as f64 / 1e6,
            p50_ms: latency.value_at_quantile(0.5) as f64 / 1e3,
            p99_ms: latency.value_at_quantile(0.99) as f64 / 1e3,
            retries: self.kubelets.client.retries.swap(0, Ordering::Relaxed),
        };
        println!("  {step}");
        Ok(step)
    }

    /// Polls until `done` returns true. The slower a poll is, the longer the pause after it, so that the polls take little of the server's
    /// time away from the benchmark's load.
    async fn wait(&self, done: impl AsyncFn() -> Result<bool>) -> Result<()> {
        loop {
            self.kubelets.check()?;
            let start = Instant::now();
            if done().await? {
                return Ok(());
            }
            sleep(POLL_INTERVAL.max(start.elapsed() * 3)).await;
        }
    }

    async fn rolled_out(&self, generation: usize) -> Result<()> {
        let (kubelets, pods) = (&self.kubelets, self.size.pods);
        self.wait(async || {
            Ok(kubelets.running.load(Ordering::Relaxed) == pods
                && kubelets.started.load(Ordering::Relaxed) as usize >= pods * generation
                && verify::complete_deployments(kubelets.client.connection(0), generation).await? == pods / REPLICAS)
        })
        .await
    }

    async fn create(&self) -> Result<()> {
        let client = &self.kubelets.client;
        client.write(0, Verb::Create, "/api/v1/namespaces", objects::named("fleet")).await?;
        if self.args.strict {
            let quotas = format!("{NAMESPACE}/resourcequotas");
            client.write(0, Verb::Create, &quotas, objects::quota()).await?;
        }
        let services = format!("{NAMESPACE}/services");
        for_each(self.size.pods / REPLICAS, async |number| {
            let name = format!("a{number}");
            if self.args.strict {
                for (path, object) in objects::guards(&name) {
                    client.write(number, Verb::Create, path, object).await?;
                }
            }
            client.write(number, Verb::Create, &services, objects::service(&name)).await?;
            client.write(number, Verb::Create, DEPLOYMENTS, objects::deployment(&name, self.args.strict)).await
        })
        .await?;
        self.rolled_out(1).await
    }

    async fn roll(&self) -> Result<()> {
        let client = &self.kubelets.client;
        for_each(self.size.pods / REPLICAS, async |number| {
            let path = format!("{DEPLOYMENTS}/a{number}");
            client.write(number, Verb::JsonPatch, &path, objects::NEW_IMAGE.into()).await
        })
        .await?;
        self.rolled_out(2).await
    }

    async fn remove(&self) -> Result<()> {
        let client = &self.kubelets.client;
        client.write(0, Verb::Delete, NAMESPACE, String::new()).await?;
        self.wait(async || {
            let response = client.connection(0).send(Method::GET, NAMESPACE, "", Bytes::new()).await?;
            let status = response.status();
            // An unread body would reset its stream.
            response.into_body().collect().await?;
            Ok(status == StatusCode::NOT_FOUND)
        })
        .await
    }
}
