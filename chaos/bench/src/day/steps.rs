//! The steps of the `day` benchmark. Requests have the headers of client-go: gzip always, and protobuf for built-in kinds.

use std::time::Duration;

use anyhow::{Context, Result, bail};
use futures::{StreamExt, TryStreamExt, stream};
use hyper::Method;
use serde_json::{Value, json};
use tokio::task::JoinSet;
use tokio::time::{interval, sleep};

use super::objects::{self, Manifest, NAMESPACE};
use super::report::Step;
use crate::connection::PROTOBUF;
use crate::measure::timed;
use crate::{Connection, Kubeconfig, cpu};

const CLIENTS: usize = 4;
const DEPLOYMENTS: usize = 300;
/// The time that controllers get to react to a step.
const SETTLE: Duration = Duration::from_secs(5);

struct Day<'a> {
    /// The client connections, spread over the masters.
    connections: Vec<Connection>,
    pids: &'a [u32],
}

pub async fn run(
    crds: &[Manifest],
    secrets: usize,
    masters: &[Kubeconfig],
    pids: &[u32],
) -> Result<Vec<Step>> {
    let mut connections = Vec::new();
    for master in masters.iter().cycle().take(CLIENTS.max(masters.len())) {
        connections.push(Connection::open(master).await?);
    }
    let namespace = json!({"metadata": {"name": NAMESPACE}}).to_string();
    connections[0]
        .post("/api/v1/namespaces", namespace.into())
        .await?;
    let day = Day { connections, pids };

    let apply_crds = || day.each(crds.len(), async |to, n| apply(&to, crds[n].clone()).await);
    let deploy = |times: usize| {
        day.each(times * DEPLOYMENTS, async |to, n| {
            apply(
                &to.accepting(PROTOBUF),
                objects::deployment(n % DEPLOYMENTS),
            )
            .await
        })
    };
    let openapi = day.each(1, async |to, _| to.length("/openapi/v2").await.map(drop));
    let mut watches = JoinSet::new();
    let steps = vec![
        day.step("CRDs", settled(apply_crds())).await?,
        day.step("OpenAPI v2", openapi).await?,
        day.step("CRDs again, unchanged", apply_crds()).await?,
        day.step("Secrets of 200 KB", day.each(secrets, create_release))
            .await?,
        day.step("5 lists of them", day.each(5, list_releases))
            .await?,
        day.step("300 Deployments", settled(deploy(1))).await?,
        day.step("10 times again, unchanged", deploy(10)).await?,
        day.step("2,000 custom resources", day.each(2000, issue_certificate))
            .await?,
        day.step(
            "a watch of every kind",
            settled(day.watch_all(&mut watches)),
        )
        .await?,
        day.step("a minute of 20 Leases", day.renew_leases())
            .await?,
    ];
    if let Some(ended) = watches.try_join_next() {
        bail!("the watch {} ended early", ended??);
    }
    Ok(steps)
}

impl Day<'_> {
    async fn step(
        &self,
        name: &'static str,
        work: impl Future<Output = Result<()>>,
    ) -> Result<Step> {
        let ((), elapsed, used) = timed(self.pids, work).await.context(name)?;
        println!("  {name}: {elapsed:.1?}");
        Ok(Step {
            name,
            cpu_seconds: used.unwrap_or_default().cpu.as_secs_f64(),
            written_mb: used.unwrap_or_default().written as f64 / 1e6,
            anonymous_mb: cpu::anonymous(self.pids)? as f64 / 1e6,
        })
    }

    fn connection(&self, number: usize) -> Connection {
        self.connections[number % self.connections.len()].accepting_gzip()
    }

    async fn each(
        &self,
        count: usize,
        work: impl AsyncFn(Connection, usize) -> Result<()>,
    ) -> Result<()> {
        let all = stream::iter(0..count).map(|number| work(self.connection(number), number));
        all.buffer_unordered(CLIENTS).try_collect().await
    }

    /// Watches every resource, as the cluster cache of a GitOps controller does. Each watch task returns its path when it ends.
    async fn watch_all(&self, watches: &mut JoinSet<Result<String>>) -> Result<()> {
        for (number, path) in watchable(&self.connections[0])
            .await?
            .into_iter()
            .enumerate()
        {
            let connection = self.connection(number);
            // Without a version, upstream times out where its etcd cannot report progress.
            let path = format!("{path}?watch=1&resourceVersion=0&allowWatchBookmarks=true");
            watches.spawn(async move { connection.length(&path).await.map(|_| path) });
        }
        Ok(())
    }

    async fn renew_leases(&self) -> Result<()> {
        let mut ticks = interval(Duration::from_millis(100));
        for number in 0..600 {
            ticks.tick().await;
            apply(
                &self.connection(number).accepting(PROTOBUF),
                objects::lease(number % 20),
            )
            .await?;
        }
        Ok(())
    }
}

async fn settled(work: impl Future<Output = Result<()>>) -> Result<()> {
    work.await?;
    sleep(SETTLE).await;
    Ok(())
}

async fn apply(to: &Connection, manifest: Manifest) -> Result<()> {
    let path = format!("{}?fieldManager=gitops&force=true", manifest.path);
    let media_type = "application/apply-patch+yaml";
    to.call(Method::PATCH, &path, media_type, manifest.body)
        .await
        .map(drop)
}

async fn create_release(to: Connection, number: usize) -> Result<()> {
    let path = format!("/api/v1/namespaces/{NAMESPACE}/secrets");
    to.accepting(PROTOBUF)
        .post(&path, objects::release(number))
        .await
        .map(drop)
}

async fn list_releases(from: Connection, _: usize) -> Result<()> {
    let path = "/api/v1/secrets?labelSelector=owner%3Dhelm";
    from.accepting(PROTOBUF).length(path).await.map(drop)
}

async fn issue_certificate(to: Connection, number: usize) -> Result<()> {
    let certificate = objects::certificate(number);
    let path = format!("{}/status", certificate.path);
    apply(&to, certificate).await?;
    let ready = r#"{"status":{"conditions":[{"type":"Ready","status":"True"}]}}"#;
    let media_type = "application/merge-patch+json";
    to.call(Method::PATCH, &path, media_type, ready.into())
        .await
        .map(drop)
}

/// The path of every resource that can be watched, in its preferred version.
async fn watchable(connection: &Connection) -> Result<Vec<String>> {
    let list = async |path: &str, field: &str| {
        let mut document: Value = serde_json::from_slice(&connection.get(path).await?)?;
        anyhow::Ok(serde_json::from_value::<Vec<Value>>(
            document[field].take(),
        )?)
    };
    let mut roots = vec!["/api/v1".to_owned()];
    for group in list("/apis", "groups").await? {
        let version = group["preferredVersion"]["groupVersion"].as_str();
        roots.push(format!(
            "/apis/{}",
            version.context("a group has no version")?
        ));
    }
    let mut paths = Vec::new();
    for root in roots {
        for resource in list(&root, "resources").await? {
            let mut verbs = resource["verbs"].as_array().into_iter().flatten();
            if let Some(name) = resource["name"].as_str()
                && verbs.any(|verb| verb == "watch")
            {
                paths.push(format!("{root}/{name}"));
            }
        }
    }
    Ok(paths)
}
