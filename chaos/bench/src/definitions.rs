//! Benchmarks many CRDs as large as those that operators install: how soon each one is served, and what they all cost the server.

pub mod folder;
pub mod made;

use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use bytes::Bytes;
use hdrhistogram::Histogram;
use http_body_util::BodyExt;
use hyper::{Method, StatusCode};
use parking_lot::Mutex;
use serde_json::Value;

use super::api::Setting;
use super::connection::Connection;
use super::cpu::{at_rest, resident};
use super::measure::{Row, print, run_all, timed};

const PATH: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
/// The timeout for a CRD to be served or removed.
const LIMIT: Duration = Duration::from_secs(60);
/// The interval between two polls of whether a CRD is served or removed.
const PAUSE: Duration = Duration::from_millis(1);

/// A CRD, ready to be sent.
pub struct Crd {
    path: String,
    /// The URL path of the CRD's custom resources.
    resources: String,
    body: Bytes,
}

pub async fn run(setting: &Setting) -> Result<()> {
    let args = &setting.args;
    let definitions = match &args.definitions_from {
        Some(folder) => folder::read(folder, args.definitions)?,
        None => (0..args.definitions).map(made::crd).collect(),
    };
    let definitions: Result<Arc<[Crd]>> = definitions.iter().map(Crd::new).collect();
    let definitions = definitions?;
    remove(setting, &definitions).await?;
    at_rest(&args.pid).await?;
    let idle = resident(&args.pid)?;
    let after_response = Arc::new(Mutex::new(Histogram::<u64>::new(3)?));
    let create = {
        let (definitions, after_response) = (definitions.clone(), after_response.clone());
        move |c: Connection, n: usize| {
            let (definitions, after_response) = (definitions.clone(), after_response.clone());
            async move {
                definitions[n].create(&c).await?;
                let answered = Instant::now();
                definitions[n].served(&c).await?;
                let waited = answered.elapsed().as_micros() as u64;
                after_response.lock().record(waited)?;
                anyhow::Ok(())
            }
        }
    };
    let work = async {
        let start = Instant::now();
        let latency = run_all(&setting.connections[..1], 1, definitions.len(), create).await?;
        let elapsed = start.elapsed();
        // What the server does about them later is their cost, too.
        at_rest(&args.pid).await?;
        Ok((latency, elapsed))
    };
    let ((latency, elapsed), _, used) = timed(&args.pid, work).await?;
    let added = resident(&args.pid)?.saturating_sub(idle);
    if !args.keep_definitions {
        remove(setting, &definitions).await?;
    }
    let bytes: usize = definitions.iter().map(|d| d.body.len()).sum();
    let after_response = after_response.lock();
    let percentile = |q: f64| after_response.value_at_quantile(q) as f64 / 1000.0;
    let row = Row {
        name: "create until served",
        operations: definitions.len(),
        elapsed,
        used,
        latency: Some(latency),
        reference: (0.0, 0.0),
    };
    let setting = format!(
        "{} CRDs of {} KB by one client; served {:.2} ms after the response (median), {:.2} ms (p99); {} MB added, {:.2} s of CPU",
        definitions.len(),
        bytes / definitions.len().max(1) / 1000,
        percentile(0.5),
        percentile(0.99),
        added / 1_000_000,
        used.unwrap_or_default().cpu.as_secs_f64(),
    );
    print(&setting, "upstream", &[row]);
    Ok(())
}

async fn remove(setting: &Setting, definitions: &Arc<[Crd]>) -> Result<()> {
    let all = definitions.clone();
    let remove = move |c: Connection, n: usize| {
        let all = all.clone();
        async move { all[n].remove(&c).await }
    };
    run_all(&setting.connections, 10, definitions.len(), remove).await.map(drop)
}

impl Crd {
    pub fn new(crd: &Value) -> Result<Self> {
        let versions = crd["spec"]["versions"].as_array();
        let version = versions
            .into_iter()
            .flatten()
            .find(|version| version["served"] == true)
            .and_then(|version| version["name"].as_str())
            .context("a definition serves no version")?;
        let group = text(crd, "/spec/group")?;
        let plural = text(crd, "/spec/names/plural")?;
        Ok(Self {
            path: format!("{PATH}/{}", text(crd, "/metadata/name")?),
            resources: format!("/apis/{group}/{version}/{plural}?limit=1"),
            body: crd.to_string().into(),
        })
    }

    pub async fn create(&self, connection: &Connection) -> Result<()> {
        connection.post(PATH, self.body.clone()).await.map(drop)
    }

    /// Waits until the CRD's custom resources can be listed.
    pub async fn served(&self, connection: &Connection) -> Result<()> {
        replies(connection, &self.resources, StatusCode::OK).await
    }

    /// Deletes the CRD and waits until it is gone.
    pub async fn remove(&self, connection: &Connection) -> Result<()> {
        // It may not be there.
        let _ = connection.call(Method::DELETE, &self.path, "", Bytes::new()).await;
        replies(connection, &self.path, StatusCode::NOT_FOUND).await
    }
}

fn text<'a>(crd: &'a Value, field: &str) -> Result<&'a str> {
    let value = crd.pointer(field).and_then(Value::as_str);
    value.with_context(|| format!("a definition has no {field}"))
}

/// Polls `path` until a GET returns the status `wanted`.
async fn replies(connection: &Connection, path: &str, wanted: StatusCode) -> Result<()> {
    let ask = async {
        loop {
            let response = connection.send(Method::GET, path, "", Bytes::new()).await?;
            let status = response.status();
            response.into_body().collect().await?;
            if status == wanted {
                return Ok(());
            }
            tokio::time::sleep(PAUSE).await;
        }
    };
    tokio::time::timeout(LIMIT, ask).await.with_context(|| format!("{path} was not answered with {wanted} in time"))?
}
