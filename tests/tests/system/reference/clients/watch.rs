//! A client that increments a counter in a ConfigMap and watches it. A watch that breaks is resumed, and must still show every acknowledged
//! write.

use std::collections::VecDeque;

use anyhow::{Context, Result, bail};
use futures::stream::{BoxStream, StreamExt};
use k8s_openapi::api::core::v1::ConfigMap;
use kube::api::{Api, Patch, PatchParams, WatchEvent, WatchParams};
use kube::config::{Config, Kubeconfig};
use serde_json::json;
use tests::Kubectl;

use super::{RESPONSE_TIMEOUT, Request, Response};

const NAME: &str = "counter";

type Events = BoxStream<'static, kube::Result<WatchEvent<ConfigMap>>>;

struct Watcher {
    kubeconfig: Kubeconfig,
    /// The open API client and watch. They are dropped after a failure, because the connection may lead to a master that has lost the
    /// virtual IP.
    open: Option<(Api<ConfigMap>, Events)>,
    resource_version: String,
    count: u64,
    /// The values that the client has successfully written to its counter in a ConfigMap, and that its watch has not delivered yet.
    expected: VecDeque<u64>,
}

pub fn watcher(kubectl: &Kubectl) -> Result<Request> {
    let _ = rustls::crypto::aws_lc_rs::default_provider().install_default();
    let create = format!("create configmap {NAME} -o jsonpath={{.metadata.resourceVersion}}");
    let mut watcher = Watcher {
        kubeconfig: Kubeconfig::read_from(kubectl.kubeconfig())?,
        open: None,
        resource_version: kubectl.run(&create)?,
        count: 0,
        expected: VecDeque::new(),
    };
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    let runtime = runtime.enable_all().build()?;
    Ok(Box::new(move || runtime.block_on(async { tokio::time::timeout(RESPONSE_TIMEOUT, watcher.count()).await? })))
}

impl Watcher {
    async fn connect(&self) -> Result<(Api<ConfigMap>, Events)> {
        let options = Default::default();
        let mut config = Config::from_custom_kubeconfig(self.kubeconfig.clone(), &options).await?;
        config.default_retry = false;
        let api = Api::namespaced(config.try_into()?, "default");
        let only = WatchParams::default().fields(&format!("metadata.name={NAME}"));
        let events = api.watch(&only, &self.resource_version).await?.boxed();
        Ok((api, events))
    }

    async fn count(&mut self) -> Result<Response> {
        let (api, mut events) = match self.open.take() {
            Some(open) => open,
            None => self.connect().await?,
        };
        self.count += 1;
        let patch = Patch::Merge(json!({"data": {"count": self.count.to_string()}}));
        api.patch(NAME, &PatchParams::default(), &patch).await?;
        self.expected.push_back(self.count);
        while !self.expected.is_empty() {
            let object = match events.next().await.transpose()? {
                Some(WatchEvent::Modified(object)) => object,
                Some(WatchEvent::Bookmark(_)) => continue,
                Some(other) => bail!("the watch has sent {other:?}"),
                // A master ends every watch after some minutes. The next request resumes it.
                None => return Ok(Response::Served),
            };
            self.resource_version = object.metadata.resource_version.context("no version")?;
            let count = object.data.and_then(|mut data| data.remove("count"));
            if let Some(missed) = see(&mut self.expected, count.context("no count")?.parse()?) {
                return Ok(Response::Lost(format!("the write {missed} had no event")));
            }
        }
        self.open = Some((api, events));
        Ok(Response::Served)
    }
}

/// Records that the watch has delivered the write with the sequence number `count`. `expected` holds the numbers of the acknowledged writes
/// that the watch has yet to deliver, and those up to `count` are removed from it. Returns the first number that the watch has skipped, if
/// any.
fn see(expected: &mut VecDeque<u64>, count: u64) -> Option<u64> {
    let missed = expected.front().copied().filter(|first| *first < count);
    expected.retain(|later| *later > count);
    missed
}

#[test]
fn watch_may_deliver_an_unacknowledged_write_but_must_not_skip_an_acknowledged_one() {
    let mut expected = VecDeque::from([2, 3, 4]);
    assert_eq!([1, 2, 4].map(|count| see(&mut expected, count)), [None, None, Some(3)]);
    assert!(expected.is_empty());
}
