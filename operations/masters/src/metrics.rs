//! The metrics that only a master has. They describe its member of the store, the leadership, the other masters and the snapshots.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use component_metrics::Kind::{Counter, Gauge};
use component_metrics::{Collector, Component, Page};
use control_plane::{LivingMasters, ScrapeTargets};
use etcd_api::Front;
use health::Health;
use raft_store::{AlarmKind, Member, Store};

use crate::redundancy::Redundancy;

/// The interval at which the scrape targets are updated, which limits how soon Prometheus can find a master that has joined.
const TARGETS_PERIOD: Duration = Duration::from_secs(3);

/// The sources from which a master's metrics are read.
#[derive(Clone)]
pub struct Metrics {
    pub store: Store,
    pub front: Front,
    pub living: LivingMasters,
    pub health: Health,
    pub address: IpAddr,
}

impl Metrics {
    /// Exports the master's metrics and, on the leader, keeps the scrape targets up to date. Runs until it is dropped.
    pub async fn run(self, targets: ScrapeTargets) {
        let _shown = [
            self.collect(Component::Store, Self::store),
            self.collect(Component::ApiServer, Self::storage_size),
            self.collect(Component::Scheduler, |own, page| own.leads(page, "kube-scheduler")),
            self.collect(Component::ControllerManager, |own, page| own.leads(page, "kube-controller-manager")),
        ];
        loop {
            if self.store.leader().is_leader
                && let Err(status) = targets.sync(|| self.addresses()).await
            {
                tracing::warn!(%status, "failed to update the endpoints of the Service kube-system/xebec-masters");
            }
            health::tick(TARGETS_PERIOD).await;
        }
    }

    fn collect(&self, on: Component, write: fn(&Self, &mut Page)) -> Collector {
        let own = self.clone();
        on.collect(move |page| write(&own, page))
    }

    /// Returns the members that have started. A member has no name until then.
    fn members(&self) -> impl Iterator<Item = Member> {
        let all = self.store.status().members.into_iter();
        all.filter(|member| !member.name.is_empty())
    }

    fn addresses(&self) -> Vec<IpAddr> {
        let masters = self.members().filter(|member| !self.store.is_witness(member.id));
        let urls = masters.flat_map(|member| member.peer_urls);
        let peers = urls.filter_map(|url| url.strip_prefix("https://")?.parse::<SocketAddr>().ok());
        peers.map(|peer| peer.ip()).chain([self.address]).collect()
    }

    fn store(&self, page: &mut Page) {
        self.front.write_metrics(page);
        let redundancy = Redundancy::of(&self.store);
        page.single("xebec_store_voters", Gauge, "Masters and witnesses that vote", &[], redundancy.voters as f64);
        if let Some(tolerance) = redundancy.failure_tolerance() {
            let help = "How many more members may fail before writes stop";
            page.single("xebec_store_failure_tolerance", Gauge, help, &[], tolerance as f64);
        }
        let name = "xebec_master_up";
        page.family(name, Gauge, "Whether a master or witness renews its lease");
        for member in self.members() {
            let is_up = if self.store.is_witness(member.id) {
                super::witness::problems(&self.store, member.id).is_some()
            } else {
                self.living.borrow().contains_key(&member.name)
            };
            page.series(name, &[("master", &member.name)], is_up.into(), None);
        }
        let name = "xebec_witness_panics_total";
        page.family(name, Counter, "Panics of a witness's process");
        for member in self.members() {
            if let Some(count) = super::witness::panics(&self.store, member.id) {
                page.series(name, &[("witness", &member.name)], count as f64, None);
            }
        }
        let name = "xebec_health_check";
        page.family(name, Gauge, "Whether a check of this master passes");
        for (check, problems) in self.health.checks() {
            page.series(name, &[("name", check)], problems.is_empty().into(), None);
        }
        let (name, alarms) = ("xebec_store_alarm", self.store.known_alarms());
        page.family(name, Gauge, "Whether any member has raised an alarm");
        for (label, kind) in [("NOSPACE", AlarmKind::NoSpace), ("CORRUPT", AlarmKind::Corrupt)] {
            let is_raised = alarms.iter().any(|alarm| alarm.kind == kind);
            page.series(name, &[("alarm", label)], is_raised.into(), None);
        }
        let disk = self.store.disk_status();
        let (name, help) = ("xebec_store_disk_free_bytes", "Free space on the store's disk");
        page.single(name, Gauge, help, &[], disk.free_bytes as f64);
        let (name, help) = ("xebec_store_disk_low", "Whether the store's disk is nearly full");
        page.single(name, Gauge, help, &[], disk.is_low.into());
    }

    fn storage_size(&self, page: &mut Page) {
        let (name, labels) = ("apiserver_storage_size_bytes", [("storage_cluster_id", "etcd-0")]);
        let bytes = self.store.status().db_size as f64;
        page.single(name, Gauge, "Size of the store on disk", &labels, bytes);
    }

    fn leads(&self, page: &mut Page, lease: &str) {
        let (name, help) = ("leader_election_master_status", "Whether this master leads");
        let leads = self.store.leader().is_leader;
        page.single(name, Gauge, help, &[("name", lease)], leads.into());
    }
}
