//! Support for k3s' `HelmChart` and `HelmChartConfig` objects: the leader installs their Helm releases by running the program `helm`
//! (docs/adr/0117).
//!
//! The module `inputs` builds Helm's arguments and files from the objects, and `program` runs Helm. `release` reads the release records
//! that Helm has stored, and `guard` protects those records from edits by users. `chart` decides what must be done for one HelmChart.

mod chart;
mod crds;
mod data;
mod error;
mod guard;
mod hooks;
mod inputs;
mod k3s;
mod program;
mod record;
mod release;
mod rendered;

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use api_client::{Client, RawEvent, Verb, WorkQueue};
use api_machinery::{PartialObject, Status};
use futures::StreamExt;
use health::Check;
use serde_json::Value;
use tokio::time::timeout;

use crate::Config;
use chart::Charts;
pub use record::RECORD;

pub const GROUP: &str = "helm.cattle.io";
/// The number of HelmCharts that are synced concurrently, which bounds the Helm processes. Most of them only wait for a hook.
const WORKERS: usize = 8;
/// The number of those that may not have written their revision yet. Downloading and rendering a chart take most of Helm's memory.
const STARTING: usize = 2;
/// How often each HelmChart is reconciled again, to detect changes in the Secrets that it refers to and in its Helm release.
const RESYNC: Duration = Duration::from_secs(30);
/// How often a master checks whether the `helm` program has been installed, as long as the HelmChart CRDs do not exist.
const SEARCH_PERIOD: Duration = Duration::from_secs(5);
/// The delay before a changed object is synced, because a HelmChartConfig is often applied just after its HelmChart.
const DEBOUNCE: Duration = Duration::from_secs(1);
const FIX: &str = "`kubectl describe helmcharts -A` shows each error";

/// The settings with which a master runs Helm.
pub struct HelmConfig {
    pub find_program: fn(&str) -> Option<PathBuf>,
    /// The absolute path of the master's folder `DATA_DIR/server`.
    pub directory: PathBuf,
    /// The admin kubeconfig, as an absolute path.
    pub kubeconfig: PathBuf,
    /// Where this machine reaches its own API server.
    pub api: SocketAddr,
}

/// The namespace and the name of a HelmChart.
type Key = (String, String);

/// Runs the HelmChart controller whenever this master leads. The end of a leadership term kills the Helm processes of that term.
pub async fn run(config: &Config, client: &Client) {
    let Some(helm) = &config.helm else {
        return std::future::pending().await;
    };
    let check = config.health.check("helm-charts", FIX);
    let mut leadership = config.leadership.clone();
    program::remove_leftovers(helm);
    loop {
        check.pass();
        let fence = leadership.borrow_and_update().clone();
        let leads = fence.is_some();
        tokio::select! {
            () = lead(helm, client.fenced(fence), &check), if leads => {}
            changed = leadership.changed() => if changed.is_err() {
                return;
            },
        }
    }
}

async fn lead(helm: &HelmConfig, client: Client, check: &Check) {
    let (queue, charts) = (WorkQueue::new(), Charts::new(helm, client.clone(), check));
    let workers = [(); WORKERS].map(|()| work(&queue, &charts));
    tokio::join!(futures::future::join_all(workers), feed(helm, &client, &queue, &charts));
}

async fn work(queue: &WorkQueue<Key>, charts: &Charts<'_>) {
    while let Some(key) = queue.next().await {
        if let Some(delay) = charts.sync(&key).await {
            queue.add_after(key.clone(), delay);
        }
        queue.done(&key);
    }
}

/// Watches HelmCharts and HelmChartConfigs, and queues their keys. The watches restart periodically and begin with all objects, which
/// serves as the resync.
async fn feed(helm: &HelmConfig, client: &Client, queue: &WorkQueue<Key>, charts: &Charts<'_>) {
    loop {
        if (helm.find_program)(program::NAME).is_some() {
            charts.report_crds(crds::ensure(client).await);
        }
        let watches = crds::PLURALS.map(|plural| client.backend().watch(GROUP, plural));
        let follow = async {
            if let [Ok(charts), Ok(configs)] = watches {
                let mut events = futures::stream::select(charts, configs);
                while let Some(event) = events.next().await {
                    if let Some(key) = key_of(&event) {
                        queue.add_after(key, DEBOUNCE);
                    }
                }
            }
            health::tick(SEARCH_PERIOD).await;
        };
        let _ = timeout(RESYNC, follow).await;
    }
}

fn key_of(event: &RawEvent) -> Option<Key> {
    let (RawEvent::Applied { json } | RawEvent::Deleted { json }) = event else {
        return None;
    };
    let meta = PartialObject::from_json(json).ok()?.metadata;
    Some((String::from(&*meta.namespace), String::from(&*meta.name)))
}

/// Creates an object, or changes one by a merge patch.
async fn write(client: &Client, verb: Verb, path: String, body: Value) -> Result<Value, Status> {
    let content_type = match verb {
        Verb::Patch => "application/merge-patch+json",
        _ => "application/json",
    };
    let response = client.raw(verb, path, content_type, body.to_string().into()).await?;
    serde_json::from_slice(&response).map_err(Status::internal_error)
}
