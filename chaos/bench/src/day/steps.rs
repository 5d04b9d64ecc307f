//! The steps of the `day` benchmark. Requests have the headers of client-go: gzip always, and protobuf for built-in kinds.

use std::time::Duration;

use anyhow::{Result, bail};
use futures::{StreamExt, TryStreamExt, stream};
use hyper::Method;
use serde_json::json;
use tokio::task::JoinSet;
use tokio::time::{interval, sleep};

use super::objects::{self, Manifest, NAMESPACE};
use crate::Connection;
use crate::connection::PROTOBUF;
use crate::discovery::watchable;
use crate::load::Session;

const CLIENTS: usize = 4;
const DEPLOYMENTS: usize = 300;
/// The time that controllers get to react to a step.
const SETTLE: Duration = Duration::from_secs(5);

struct Day<'a> {
    session: &'a Session,
}

pub async fn run(session: &Session, crds: &[Manifest], secrets: usize) -> Result<()> {
    let namespace = json!({"metadata": {"name": NAMESPACE}}).to_string();
    session.connection(0).post("/api/v1/namespaces", namespace.into()).await?;
    let day = Day { session };

    let apply_crds = || day.each(crds.len(), async |to, n| apply(&to, crds[n].clone()).await);
    let deploy = |times: usize| {
        day.each(times * DEPLOYMENTS, async |to, n| {
            apply(&to.accepting(PROTOBUF), objects::deployment(n % DEPLOYMENTS)).await
        })
    };
    let openapi = day.each(1, async |to, _| to.length("/openapi/v2").await.map(drop));
    let mut watches = JoinSet::new();
    session.step("CRDs", settled(apply_crds())).await?;
    session.step("OpenAPI v2", openapi).await?;
    session.step("CRDs again, unchanged", apply_crds()).await?;
    session.step("Secrets of 200 KB", day.each(secrets, create_release)).await?;
    session.step("5 lists of them", day.each(5, list_releases)).await?;
    session.step("300 Deployments", settled(deploy(1))).await?;
    session.step("10 times again, unchanged", deploy(10)).await?;
    session.step("2,000 custom resources", day.each(2000, issue_certificate)).await?;
    session.step("a watch of every kind", settled(day.watch_all(&mut watches))).await?;
    session.step("a minute of 20 Leases", day.renew_leases()).await?;
    if let Some(ended) = watches.try_join_next() {
        bail!("the watch {} ended early", ended??);
    }
    Ok(())
}

impl Day<'_> {
    fn connection(&self, number: usize) -> Connection {
        self.session.connection(number).accepting_gzip()
    }

    async fn each(&self, count: usize, work: impl AsyncFn(Connection, usize) -> Result<()>) -> Result<()> {
        let all = stream::iter(0..count).map(|number| work(self.connection(number), number));
        all.buffer_unordered(CLIENTS).try_collect().await
    }

    /// Watches every resource, as the cluster cache of a GitOps controller does. Each watch task returns its path when it ends.
    async fn watch_all(&self, watches: &mut JoinSet<Result<String>>) -> Result<()> {
        for (number, path) in watchable(self.session.connection(0)).await?.into_iter().enumerate() {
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
            apply(&self.connection(number).accepting(PROTOBUF), objects::lease(number % 20)).await?;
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
    to.call(Method::PATCH, &path, media_type, manifest.body).await.map(drop)
}

async fn create_release(to: Connection, number: usize) -> Result<()> {
    let path = format!("/api/v1/namespaces/{NAMESPACE}/secrets");
    to.accepting(PROTOBUF).post(&path, objects::release(number)).await.map(drop)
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
    to.call(Method::PATCH, &path, media_type, ready.into()).await.map(drop)
}
