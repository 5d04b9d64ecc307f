//! The eviction loop for one node pressure condition. It observes the signals, collects garbage, evicts one pod, waits until that pod's
//! resources are free, and observes again.
//!
//! Upstream: `pkg/kubelet/eviction/eviction_manager.go`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::FutureExt;
use node_core::spec;
use node_core::thresholds::{Resource, Signal};
use node_runtime::gc::Collector;
use tokio::sync::Notify;
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

use super::cleanups::{self, Cleanup, Cleanups};
use super::evict::{Eviction, Evictor, HARD_GRACE_PERIOD};
use super::growth::Growth;
use super::measure::Storage;
use super::notifier::Notifier;
use super::observe::Observer;
use super::rank::Candidate;
use super::rules::{Kind, Rules, Shortage};
use super::trend::{Interval, MAX_INTERVAL, MIN_INTERVAL};
use super::{Conditions, Pressure, limits, measure, metrics, rank};

/// How long to wait for an evicted pod's cleanup, beyond its grace period, before the next pod is chosen for eviction. The kubelet waits
/// for the same time.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(30);
/// How long eviction waits for garbage collection to free space. After that, pods are evicted while the collection continues.
const GC_TIMEOUT: Duration = Duration::from_secs(60);
/// How long eviction waits for disk space to become free after a deletion. containerd responds first, and then deletes the files of layers
/// in the background.
const DISK_SETTLE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long eviction waits for the kernel to free the memory and the process ids of killed processes.
const KERNEL_SETTLE_TIMEOUT: Duration = Duration::from_secs(2);

/// The state that the eviction loops of all node conditions share.
#[derive(Clone)]
pub(super) struct Manager {
    pub(super) evictor: Evictor,
    pub(super) collector: Collector,
    pub(super) conditions: Conditions,
    /// Notified when free disk space drops noticeably. It wakes the task that checks pods against their own ephemeral storage limits.
    pub(super) disk_fills: Arc<Notify>,
}

struct Loop {
    manager: Manager,
    pressure: Pressure,
    rules: Rules,
    observer: Observer,
    /// For each eviction signal, the last time at which its threshold was met but no pod could be evicted.
    gave_up: BTreeMap<Signal, Instant>,
    /// The free bytes of the node's disk at the last observation.
    disk_free: u64,
    collection: Option<JoinHandle<()>>,
    /// The evicted pods whose cleanup the eviction loop stopped waiting for. They are not chosen for eviction again while the current
    /// resource shortage lasts.
    not_awaited: Cleanups,
}

impl Manager {
    /// Runs the eviction loop for one kind of node pressure, such as memory pressure or disk pressure. Never returns.
    pub(super) async fn run(self, pressure: Pressure) {
        let deps = self.evictor.deps.clone();
        let is_master = deps.config.settings.is_some();
        let mut this = Loop {
            manager: self,
            pressure,
            rules: Rules::new(&deps.config.kubelet, is_master, pressure),
            observer: Observer::new(deps),
            gave_up: BTreeMap::new(),
            disk_free: 0,
            collection: None,
            not_awaited: Cleanups::new(),
        };
        let notifier = match pressure {
            Pressure::Memory => this.notifier().await,
            _ => None,
        };
        loop {
            if pressure == Pressure::Disk {
                this.observer.find_image_fs().await;
            }
            this.observe();
            let is_new = |shortage: &Shortage| {
                let gave_up = this.gave_up.get(&shortage.signal);
                gave_up.is_none_or(|at| at.elapsed() >= MAX_INTERVAL)
            };
            let shortage = this.rules.shortages().find(is_new);
            if let Some(shortage) = shortage {
                this.reclaim(shortage).await;
            } else {
                this.not_awaited.clear();
                wait(this.rules.interval(), notifier.as_ref()).await;
            }
        }
    }
}

async fn wait(Interval { earliest, latest }: Interval, notifier: Option<&Notifier>) {
    let Some(notifier) = notifier.filter(|_| earliest < latest) else {
        return sleep(latest).await;
    };
    let started = Instant::now();
    let _ = timeout(latest, notifier.notified()).await;
    // A cgroup that reclaims its cache sends notifications without end.
    sleep(earliest.saturating_sub(started.elapsed())).await;
}

impl Loop {
    async fn notifier(&self) -> Option<Notifier> {
        let cgroups = &self.manager.evictor.deps.cgroups;
        let groups = self.observer.groups();
        let [root, pods] = groups.map(|group| cgroups.directory("memory", &group.path));
        let notifier = if cgroups.is_unified() {
            Notifier::v2(&root, &pods)
        } else {
            Notifier::v1(&root, self.observer.observe(Signal::Memory)?.all).await
        };
        let warn = |error: &_| tracing::info!(%error, "the memory cgroup sends no notifications");
        notifier.inspect_err(warn).ok()
    }

    /// Reads the eviction signals, and updates the node condition.
    fn observe(&mut self) {
        let (now, mut seen) = (Instant::now(), BTreeMap::new());
        let observer = &self.observer;
        let mut read = |signal| *seen.entry(signal).or_insert_with(|| observer.observe(signal));
        self.rules.update(now, &mut read);
        if self.pressure == Pressure::Disk
            && let Some(disk) = read(Signal::NodeFs)
        {
            let before = std::mem::replace(&mut self.disk_free, disk.free);
            if before.saturating_sub(disk.free) >= rank::negligible(Resource::Disk) {
                self.manager.disk_fills.notify_one();
            }
        }
        let (pressure, is_under) = (self.pressure, self.rules.is_under_pressure(now));
        self.manager.conditions.send_if_modified(
            |all| {
                if is_under { all.insert(pressure) } else { all.remove(&pressure) }
            },
        );
    }

    /// Reads the eviction signals again, and returns the resource shortage that `signal` shows, or `None` if there no longer is one.
    fn recheck(&mut self, signal: Signal) -> Option<Shortage> {
        self.observe();
        self.rules.shortage_of(signal)
    }

    async fn reclaim(&mut self, shortage: Shortage) {
        let (signal, deps) = (shortage.signal, self.manager.evictor.deps.clone());
        let message = format!("Attempting to reclaim {}", signal.resource().name());
        let node = &deps.config.node_name;
        deps.recorder.node(node, true, "EvictionThresholdMet", message);
        if self.pressure == Pressure::Disk {
            self.await_cleanups(signal).await;
            // Images can be pulled again, so they go first.
            self.collect_garbage(signal).await;
            if self.remove_kept_volumes(signal).await {
                return;
            }
        }
        if self.recheck(signal).is_some() && self.evict_one(shortage).await.is_none() {
            if self.rules.shortage_of(signal).is_some() {
                self.gave_up.insert(signal, Instant::now());
            }
            sleep(MIN_INTERVAL).await;
        }
    }

    /// Waits while the already evicted pods that are still being cleaned up are expected to free enough to end the shortage of `signal`.
    async fn await_cleanups(&mut self, signal: Signal) {
        let pods = self.manager.evictor.pods.clone();
        let is_running = |uid: &str| pods.reclaimed(uid).now_or_never().is_none();
        while !self.not_awaited.is_empty()
            && let Some(shortage) = self.recheck(signal)
            && cleanups::will_end(&self.not_awaited, &shortage, Instant::now(), is_running)
        {
            sleep(MIN_INTERVAL).await;
        }
    }

    /// Frees space on the file system that the eviction `signal` measures, by removing the data that the node still keeps of deleted local
    /// volumes. Returns whether any such data was removed.
    async fn remove_kept_volumes(&mut self, signal: Signal) -> bool {
        let Some(shortage) = self.recheck(signal) else {
            return false;
        };
        let needed = shortage.threshold.saturating_sub(shortage.available).max(1);
        let volumes = &self.manager.evictor.deps.local_volumes;
        let path = self.observer.filesystem(signal);
        if !volumes.reclaim(path, signal.resource(), needed).await {
            return false;
        }
        // Some filesystems free the blocks in the background.
        let deadline = Instant::now() + KERNEL_SETTLE_TIMEOUT;
        let is_unchanged = |now: Shortage| now.available <= shortage.available && !now.is_urgent;
        while self.recheck(signal).is_some_and(is_unchanged) && Instant::now() < deadline {
            sleep(MIN_INTERVAL).await;
        }
        true
    }

    /// Deletes dead containers and unused images, if they are on the filesystem that the eviction `signal` measures. Returns early if pods
    /// write so fast that the disk would be full before the deletion has finished.
    async fn collect_garbage(&mut self, signal: Signal) {
        let device = |signal| measure::device_of(self.observer.filesystem(signal));
        if device(signal) != device(Signal::ImageFs) {
            return;
        }
        if self.collection.as_ref().is_none_or(JoinHandle::is_finished) {
            let collector = self.manager.collector.clone();
            self.collection = Some(tokio::spawn(async move {
                collector.delete_unused_containers().await;
                collector.delete_unused_images().await;
            }));
        }
        let mut growth = Growth::default();
        let mut deadline = Instant::now() + GC_TIMEOUT;
        let mut available = self.rules.shortage_of(signal).map_or(0, |s| s.available);
        while Instant::now() < deadline {
            sleep(MIN_INTERVAL).await;
            let Some(shortage) = self.recheck(signal) else {
                return;
            };
            let is_finished = self.collection.as_ref().is_none_or(JoinHandle::is_finished);
            if is_finished {
                // containerd deletes in the background: the end is a second in which nothing became free.
                let quiet = Instant::now() + Duration::from_secs(1);
                let frees = shortage.available > available + rank::negligible(signal.resource());
                deadline = if frees { quiet } else { deadline.min(quiet) };
            }
            available = shortage.available;
            if self.pods_fill_disk(signal, &mut growth, None).await {
                return;
            }
        }
    }

    /// Returns whether the pods' disk usage grows so fast that they are about to fill the disk. It can be true only while `signal` has an
    /// urgent shortage that would remain even after the space of the `evicted` pod is freed.
    async fn pods_fill_disk(&self, signal: Signal, growth: &mut Growth, evicted: Option<&Candidate>) -> bool {
        let remains =
            |s: &Shortage| s.is_urgent && evicted.is_none_or(|one| s.available.saturating_add(one.used) < s.threshold);
        if self.pressure == Pressure::Disk
            && let Some(shortage) = self.rules.shortage_of(signal).filter(remains)
            && let Some(mut storage) = self.storage().await
        {
            let evicted = evicted.map(|one| spec::uid(&one.pod));
            storage.retain(|one| Some(spec::uid(&one.pod)) != evicted);
            let used = self.on_disk(signal, &storage).iter().map(|c| c.used).sum();
            return growth.is_too_fast(Instant::now(), used, &shortage);
        }
        false
    }

    async fn storage(&self) -> Option<Vec<Storage>> {
        let evictor = &self.manager.evictor;
        let mut pods = evictor.candidates();
        pods.retain(|pod| !self.not_awaited.contains_key(spec::uid(pod)));
        measure::storage(&evictor.deps, pods).await
    }

    fn on_disk(&self, signal: Signal, storage: &[Storage]) -> Vec<Candidate> {
        let device = measure::device_of(self.observer.filesystem(signal));
        let candidate = |one: &Storage| one.candidate(signal.resource(), device);
        storage.iter().map(candidate).collect()
    }

    /// Chooses and evicts one pod for a shortage. Returns `None` if no pod was evicted.
    async fn evict_one(&mut self, shortage: Shortage) -> Option<()> {
        let evictor = self.manager.evictor.clone();
        let (signal, deps, measured) = (shortage.signal, &evictor.deps, Instant::now());
        let config = &deps.config.kubelet;
        let candidates = if self.pressure == Pressure::Disk {
            let storage = self.storage().await?;
            let mut candidates = self.on_disk(signal, &storage);
            // A pod above its own limit goes before all others.
            let exceeds = |(index, one)| Some((index, limits::exceeded(one)?));
            let above = storage.iter().enumerate().find_map(exceeds);
            if let Some((index, eviction)) = above.filter(|_| config.local_storage_capacity_isolation) {
                self.evict(signal, &candidates.swap_remove(index), eviction).await;
                return Some(());
            }
            candidates
        } else {
            let measure = |pod| measure::in_cgroup(deps, pod, signal.resource());
            evictor.candidates().into_iter().map(measure).collect()
        };
        let mut victim = rank::victim(&shortage, candidates)?;
        if self.pressure == Pressure::Memory {
            measure::add_container_memory(deps, &mut victim).await;
        }
        // The kernel may have killed the cause meanwhile.
        let shortage = self.recheck(signal)?;
        let (message, annotations) = rank::explain(&shortage, &victim);
        let eviction = Eviction {
            signal: signal.name(),
            message,
            annotations,
            grace_period: match shortage.kind {
                Kind::Soft(_) => config.eviction_max_pod_grace_period,
                Kind::Hard | Kind::Store => Some(HARD_GRACE_PERIOD),
            },
            is_disruption: true,
        };
        metrics::stats_used(signal.name(), measured.elapsed());
        self.evict(signal, &victim, eviction).await;
        Some(())
    }

    /// Evicts a pod, and waits until the resources that it used are free. If the shortage gets worse meanwhile, the pod's grace period is
    /// shortened. The wait ends early if other pods would fill the disk in the meantime.
    async fn evict(&mut self, signal: Signal, victim: &Candidate, eviction: Eviction) {
        let (evictor, pod) = (self.manager.evictor.clone(), &victim.pod);
        let own = Duration::from_secs(spec::grace_period_seconds(pod).unsigned_abs());
        let mut grace = eviction.grace_period.map_or(own, |most| most.min(own));
        let (started, mut is_killed) = (Instant::now(), false);
        let mut lowest = self.rules.shortage_of(signal).map_or(0, |s| s.available);
        let mut growth = Growth::default();
        evictor.evict(pod, eviction);
        let mut reclaimed = evictor.pods.reclaimed(spec::uid(pod));
        while started.elapsed().saturating_sub(grace) < CLEANUP_TIMEOUT {
            let is_soft = |shortage: Shortage| matches!(shortage.kind, Kind::Soft(_));
            if !is_killed && self.rules.shortages().any(|shortage| shortage.is_urgent) {
                (grace, is_killed) = (Duration::ZERO, true);
                evictor.hurry(pod, grace);
            } else if grace > HARD_GRACE_PERIOD && !self.rules.shortages().all(is_soft) {
                grace = HARD_GRACE_PERIOD;
                evictor.hurry(pod, grace);
            }
            if (&mut reclaimed).now_or_never().is_some() {
                break;
            }
            if self.pods_fill_disk(signal, &mut growth, Some(victim)).await {
                let cleanup = Cleanup { signal, used: victim.used, deadline: started + CLEANUP_TIMEOUT };
                self.not_awaited.insert(spec::uid(pod).to_owned(), cleanup);
                return;
            }
            sleep(self.rules.interval().latest.min(4 * MIN_INTERVAL)).await;
            lowest = self.recheck(signal).map_or(lowest, |s| s.available.min(lowest));
        }
        let expected = lowest.saturating_add(victim.used / 10 * 9);
        let deadline = Instant::now()
            + match self.pressure {
                Pressure::Disk => DISK_SETTLE_TIMEOUT,
                Pressure::Memory | Pressure::Pid => KERNEL_SETTLE_TIMEOUT,
            };
        loop {
            sleep(MIN_INTERVAL).await;
            let is_freed = self.recheck(signal).is_none_or(|s| s.available >= expected);
            if is_freed || Instant::now() >= deadline || self.pods_fill_disk(signal, &mut growth, Some(victim)).await {
                return;
            }
        }
    }
}
