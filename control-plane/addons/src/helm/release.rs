//! A Helm release as Helm stores it: one Secret or ConfigMap for each revision. Each holds the revision as JSON that is compressed with
//! gzip and then encoded in base64.

use std::io::Read;
use std::time::Duration;

use api_client::{Client, Verb, escape};
use api_machinery::{ObjectExt, ObjectMutExt, Timestamp};
use base64::prelude::{BASE64_STANDARD, Engine};
use flate2::Compression;
use flate2::read::{GzDecoder, GzEncoder};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use super::error::ChartError;
use super::program::Helm;
use super::rendered::{self, Objects};
use super::write;
use crate::manifest::MAX_BYTES;
use crate::objects::{Api, ObjectId};

/// The maximum number of revisions that are read for one release. Helm keeps ten by default, and any number on request.
const MAX_REVISIONS: usize = 1000;
const PAGE: usize = 10;
const POLL_PERIOD: Duration = Duration::from_secs(1);
/// How often all revisions are read to see whether Helm makes progress.
const PROGRESS_PERIOD: Duration = Duration::from_secs(10);

/// The identity of a HelmChart's release: its name, its namespace and Helm's storage driver.
pub struct Release {
    pub name: String,
    pub namespace: String,
    pub driver: &'static str,
}

/// The Secret or ConfigMap that stores one revision of a Helm release.
pub struct Revision {
    path: String,
    is_secret: bool,
    object: Value,
}

impl Release {
    pub fn of(chart: &Value) -> Self {
        let target = Some(chart.text(&["spec", "targetNamespace"])).filter(|name| !name.is_empty());
        Self {
            name: chart.name().to_owned(),
            namespace: target.unwrap_or(chart.namespace()).to_owned(),
            driver: if chart["spec"]["driver"] == "configmap" { "configmap" } else { "secret" },
        }
    }

    pub fn collection(&self) -> String {
        format!("/api/v1/namespaces/{}/{}s", escape(&self.namespace), self.driver)
    }

    /// Returns the command with which the owner applies one of Helm's verbs to the release.
    pub fn command(&self, verb: &str) -> String {
        let driver = if self.driver == "secret" { "" } else { "HELM_DRIVER=configmap " };
        format!("{driver}helm {verb} -n {} {}", self.namespace, self.name)
    }

    /// Returns the release's newest revision that is not superseded, unless that one is uninstalled.
    pub async fn current(&self, api: &Api) -> Result<Option<Revision>, ChartError> {
        Ok(self.newest(api, "status!=superseded").await?.filter(|newest| newest.status() != "uninstalled"))
    }

    /// Returns the revision whose objects an upgrade may delete: the deployed one, or else the newest.
    pub async fn base(&self, api: &Api) -> Result<Option<Revision>, ChartError> {
        match self.newest(api, "status=deployed").await? {
            Some(deployed) => Ok(Some(deployed)),
            None => self.newest(api, "").await,
        }
    }

    /// Returns the revision with this number, unless it has succeeded.
    pub async fn unfinished(&self, api: &Api, number: u64) -> Result<Option<Revision>, ChartError> {
        self.newest(api, &format!("version={number},status in (failed,pending-install,pending-upgrade)")).await
    }

    /// Returns once the release has a revision with this number.
    pub async fn reaches(&self, api: &Api, number: u64) {
        while !matches!(self.newest(api, &format!("version={number}")).await, Ok(Some(_))) {
            sleep(POLL_PERIOD).await;
        }
    }

    /// Returns once the newest revision has not been written for `limit`. Helm writes it before each hook.
    pub async fn stalls(&self, api: &Api, limit: Duration) {
        let (mut version, mut since) = (None, Instant::now());
        while since.elapsed() < limit {
            sleep(PROGRESS_PERIOD).await;
            if let Ok(Some(newest)) = self.newest(api, "").await
                && version.as_deref() != Some(newest.object.resource_version())
            {
                (version, since) = (Some(newest.object.resource_version().to_owned()), Instant::now());
            }
        }
    }

    /// Returns the highest number of a revision, or 0.
    pub async fn last_number(&self, api: &Api) -> Result<u64, ChartError> {
        Ok(self.newest(api, "").await?.and_then(|revision| revision.number()).unwrap_or_default())
    }

    async fn newest(&self, api: &Api, selector: &str) -> Result<Option<Revision>, ChartError> {
        let mut newest: Option<Revision> = None;
        self.visit(api, selector, |revision| {
            if newest.as_ref().is_none_or(|known| known.number() < revision.number()) {
                newest = Some(revision);
            }
        })
        .await?;
        Ok(newest)
    }

    /// Calls `visit` for each revision of the Helm release whose labels match the selector, in no particular order.
    pub async fn visit(&self, api: &Api, selector: &str, mut visit: impl FnMut(Revision)) -> Result<(), ChartError> {
        let selector = format!("owner=helm,name={},{selector}", self.name);
        let (selector, mut token) = (escape(selector.trim_end_matches(',')), String::new());
        for _ in 0..MAX_REVISIONS / PAGE {
            let path = format!("{}?labelSelector={selector}&limit={PAGE}&continue={token}", self.collection());
            let page = api.get_json(&path).await?;
            for object in page.list(&["items"]) {
                visit(Revision {
                    path: format!("{}/{}", self.collection(), object.name()),
                    is_secret: self.driver == "secret",
                    object: object.clone(),
                });
            }
            token = escape(page.text(&["metadata", "continue"])).into_owned();
            if token.is_empty() {
                return Ok(());
            }
        }
        Err(ChartError::TooManyRevisions(MAX_REVISIONS))
    }

    /// Returns whether a revision of the Helm release has been deployed since the release was last uninstalled. If so, the chart's install
    /// hooks have already run.
    pub async fn was_deployed(&self, api: &Api) -> Result<bool, ChartError> {
        let succeeded = self.newest(api, "status in (deployed,superseded)").await?;
        let uninstalled = self.newest(api, "status=uninstalled").await?;
        Ok(succeeded.and_then(|one| one.number()) > uninstalled.and_then(|one| one.number()))
    }

    /// Deletes the Helm release's failed revisions other than `current`. They would pile up, because `helm install`, unlike `helm upgrade`,
    /// does not limit their number.
    pub async fn prune_failed(&self, api: &Api, current: &Revision) -> Result<(), ChartError> {
        let mut older = Vec::new();
        self.visit(api, "status=failed", |revision| {
            if revision.path != current.path {
                older.push((revision.path, revision.object.uid().to_owned()));
            }
        })
        .await?;
        for (path, uid) in older {
            api.delete(path, &uid).await?;
        }
        Ok(())
    }
}

/// Returns every value that Go's JSON decoder, which ignores the case of keys, could read as the field `name`.
fn fields<'a>(content: &'a Value, name: &'a str) -> impl Iterator<Item = &'a Value> {
    let all = content.as_object().into_iter().flatten();
    all.filter(move |(key, _)| key.to_uppercase() == name.to_uppercase()).map(|(_, value)| value)
}

impl Revision {
    pub fn status(&self) -> &str {
        self.object.label("status").unwrap_or_default()
    }

    pub fn name(&self) -> &str {
        self.object.name()
    }

    pub fn number(&self) -> Option<u64> {
        self.object.label("version")?.parse().ok()
    }

    /// How long ago Helm gave the revision its status.
    pub fn age(&self, now: Timestamp) -> Duration {
        let created = self.object.text(&["metadata", "creationTimestamp"]).parse().ok();
        let modified = self.object.label("modifiedAt");
        let modified = modified.and_then(|seconds| Timestamp::from_second(seconds.parse().ok()?).ok());
        let age = now.duration_since(created.max(modified).unwrap_or(now));
        age.try_into().unwrap_or_default()
    }

    fn damaged(&self) -> ChartError {
        ChartError::Damaged(self.object.name().to_owned())
    }

    pub fn content(&self) -> Result<Value, ChartError> {
        let decode = || {
            let mut bytes = BASE64_STANDARD.decode(self.object.text(&["data", "release"])).ok()?;
            if self.is_secret {
                bytes = BASE64_STANDARD.decode(bytes).ok()?;
            }
            let mut json = Vec::new();
            GzDecoder::new(&*bytes).take(MAX_BYTES).read_to_end(&mut json).ok()?;
            serde_json::from_slice(&json).ok().filter(|content: &Value| content["info"].is_object())
        };
        decode().ok_or_else(|| self.damaged())
    }

    /// Marks an interrupted revision as failed. Helm refuses to upgrade a release whose last operation never ended, and has no command that
    /// ends it.
    pub async fn mark_failed(&self, client: &Client) -> Result<(), ChartError> {
        let (mut content, mut compressed) = (self.content()?, Vec::new());
        content.set(&["info", "status"], "failed");
        content.set(&["info", "description"], "helm was interrupted");
        GzEncoder::new(content.to_string().as_bytes(), Compression::default()).read_to_end(&mut compressed)?;
        let mut text = BASE64_STANDARD.encode(compressed);
        if self.is_secret {
            text = BASE64_STANDARD.encode(text);
        }
        let metadata = json!({"resourceVersion": self.object.resource_version(), "labels": {"status": "failed"}});
        write(client, Verb::Patch, self.path.clone(), json!({"metadata": metadata, "data": {"release": text}})).await?;
        Ok(())
    }

    pub async fn delete(&self, api: &Api) -> Result<(), ChartError> {
        Ok(api.delete(self.path.clone(), self.object.uid()).await?)
    }

    /// Returns the objects in the manifest of this revision.
    pub async fn objects(&self, helm: &Helm<'_>) -> Result<Objects, ChartError> {
        let (content, mut objects) = (self.content()?, Vec::new());
        for manifest in Vec::from_iter(fields(&content, "manifest").filter_map(Value::as_str)) {
            objects.extend(rendered::objects(helm, manifest).await?.ok_or_else(|| self.damaged())?);
        }
        Ok(objects)
    }

    /// Returns the ids of the revision's hooks in its own namespace. Nobody has checked that a record names only its own hooks. Those that
    /// cannot be parsed, as for lack of a name, are left out.
    pub async fn hooks(&self, helm: &Helm<'_>) -> Result<Vec<ObjectId>, ChartError> {
        let (content, mut hooks) = (self.content()?, Vec::new());
        for hook in content.list(&["hooks"]) {
            hooks.extend(rendered::objects(helm, hook.text(&["manifest"])).await?.unwrap_or_default());
        }
        Ok(hooks.into_iter().map(|(id, _)| id).filter(|id| id.namespace == self.object.namespace()).collect())
    }

    /// Returns the revision number inside the release data that Helm has stored for this revision. Helm orders revisions by this number,
    /// and ignores the `version` label of the object that holds the data.
    pub fn stored_number(&self) -> Result<Option<i64>, ChartError> {
        Ok(fields(&self.content()?, "version").filter_map(Value::as_i64).max())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model_test::cluster::Cluster;

    #[tokio::test(start_paused = true)]
    async fn time_limit_of_helm_starts_again_with_each_write_of_the_revision() {
        const LIMIT: Duration = Duration::from_secs(300);
        let directory = tempfile::tempdir().unwrap();
        let cluster = Cluster::restore(directory.path(), api_server::Txn::default()).await;
        let (api, start) = (Api::new(cluster.client()), Instant::now());
        let release = Release { name: "shop".into(), namespace: "default".into(), driver: "configmap" };
        let record = |hook: &str| json!({"metadata": {"name": "v1", "labels": {"owner": "helm", "name": "shop", "version": "1"}}, "data": {"hook": hook}});
        let hooks = async {
            cluster.call(Verb::Post, "default/configmaps", record("first")).await;
            for hook in ["second", "third"] {
                sleep(LIMIT * 9 / 10).await;
                cluster.call(Verb::Put, "default/configmaps/v1", record(hook)).await;
            }
        };
        let stall = async {
            release.stalls(&api, LIMIT).await;
            start.elapsed()
        };
        let ((), elapsed) = tokio::join!(hooks, stall);
        assert!((LIMIT * 28 / 10..LIMIT * 3).contains(&elapsed), "{elapsed:?}");
        cluster.stop().await;
    }
}
