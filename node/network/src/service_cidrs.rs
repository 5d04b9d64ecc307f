//! Tracks the address ranges of Services: those of `--service-cidr`, and those of the cluster's additional ServiceCIDR objects (KEP-1880).
//!
//! The additional ranges are saved on disk. A node that is not permitted to list them keeps using the ranges that it knows.
//!
//! Upstream: `ServiceCIDRConfig` in `pkg/proxy/config/config.go`.

use std::collections::{BTreeMap, BTreeSet};

use futures::StreamExt;
use ipnet::IpNet;
use k8s_openapi::api::networking::v1::ServiceCIDR;
use kube::ResourceExt;
use kube::runtime::watcher::{self, Event};
use node_io::{is_complete, retrying_watch};
use tokio::sync::watch;

use crate::checkpoint::Checkpoint;
use crate::config::Config;
use crate::watch_failures::warn_once;

pub(crate) struct ServiceCidrs {
    config: Config,
    checkpoint: Checkpoint,
    ranges: watch::Sender<Vec<IpNet>>,
}

impl ServiceCidrs {
    pub(crate) fn load(config: &Config) -> ServiceCidrs {
        let checkpoint = Checkpoint::new(&config.agent_dir, "service-cidrs.json");
        let saved: Vec<String> = checkpoint.load().unwrap_or_default();
        ServiceCidrs { ranges: watch::Sender::new(served(config, &saved)), config: config.clone(), checkpoint }
    }

    /// Runs `work` with a network configuration that includes all current Service CIDRs. Whenever those ranges change, it drops the running
    /// future and calls `work` again.
    pub(crate) async fn follow<F: Future>(&self, work: impl Fn(Config) -> F) -> F::Output {
        let mut ranges = self.ranges.subscribe();
        loop {
            let config = Config { service_cidrs: ranges.borrow_and_update().clone(), ..self.config.clone() };
            tokio::select! {
                output = work(config) => return output,
                Ok(()) = ranges.changed() => {}
            }
        }
    }

    /// Lists and watches the ServiceCIDR objects forever.
    pub(crate) async fn watch(&self, client: kube::Client) {
        let api = kube::Api::<ServiceCIDR>::all(client);
        let mut events = retrying_watch(api, watcher::Config::default(), warn_once!("ServiceCIDRs"));
        let mut objects = BTreeMap::new();
        while let Some(event) = events.next().await {
            let is_whole = is_complete(&event);
            match event {
                Event::Init => objects.clear(),
                Event::InitApply(object) | Event::Apply(object) => {
                    let name = object.name_any();
                    objects.insert(name, object.spec.and_then(|spec| spec.cidrs));
                }
                Event::Delete(object) => drop(objects.remove(&object.name_any())),
                Event::InitDone => {}
            }
            if is_whole {
                let texts: Vec<String> = objects.values().flatten().flatten().cloned().collect();
                self.set(texts).await;
            }
        }
    }

    async fn set(&self, texts: Vec<String>) {
        let ranges = served(&self.config, &texts);
        if *self.ranges.borrow() == ranges {
            return;
        }
        tracing::info!(?ranges, "the ranges of Services changed");
        self.ranges.send_replace(ranges);
        let checkpoint = self.checkpoint.clone();
        if let Ok(Err(error)) = tokio::task::spawn_blocking(move || checkpoint.save(&texts)).await {
            tracing::warn!(%error, "failed to save the ServiceCIDRs");
        }
    }
}

/// Returns the Service ranges that the node serves: the configured ranges, followed by those in `texts`. The node may route these ranges
/// to its bridge. A further range that includes the addresses of the node or of pods is therefore left out: it could cut the node off, so
/// that it would not even learn that the range was deleted.
fn served(config: &Config, texts: &[String]) -> Vec<IpNet> {
    let further: BTreeSet<IpNet> = texts.iter().filter_map(|text| text.parse().ok()).collect();
    let mut ranges = config.service_cidrs.clone();
    for range in further.iter().map(IpNet::trunc) {
        let overlaps = |other: &IpNet| other.contains(&range) || range.contains(other);
        if config.node_ips.iter().any(|ip| range.contains(ip)) || config.cluster_cidrs.iter().any(overlaps) {
            tracing::warn!(%range, "ignoring a ServiceCIDR that includes addresses of this node or of pods");
        } else if !ranges.iter().any(|known| known.contains(&range)) {
            ranges.push(range);
        }
    }
    ranges
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn config(agent_dir: &std::path::Path) -> Config {
        Config {
            agent_dir: agent_dir.into(),
            node_ips: vec![[192, 0, 2, 2].into()],
            cluster_cidrs: vec!["10.42.0.0/16".parse().unwrap()],
            service_cidrs: vec!["10.43.0.0/16".parse().unwrap()],
            ..Config::default()
        }
    }

    #[tokio::test(start_paused = true)]
    async fn node_keeps_its_saved_service_cidrs_after_a_restart_even_if_it_may_not_list_them() {
        let directory = tempfile::tempdir().unwrap();
        let config = config(directory.path());
        let texts = ["10.43.0.0/16", "10.43.1.0/24", "10.44.0.0/24", "192.0.2.0/24", "10.42.9.0/24"];
        ServiceCidrs::load(&config).set(texts.map(String::from).into()).await;

        let restarted = ServiceCidrs::load(&config);
        let forbidden =
            tower::service_fn(|_| async { http::Response::builder().status(403).body(kube::client::Body::empty()) });
        let watching = restarted.watch(kube::Client::new(forbidden, "default"));
        assert!(tokio::time::timeout(Duration::from_secs(60), watching).await.is_err());
        let ranges = restarted.follow(|config| async move { config.service_cidrs }).await;
        assert_eq!(format!("{ranges:?}"), "[10.43.0.0/16, 10.44.0.0/24]");
    }
}
