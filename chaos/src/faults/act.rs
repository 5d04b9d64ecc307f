//! Injects the faults of a schedule into a cluster, and reverts them.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use anyhow::{Context, Result};
use nix::sys::signal::Signal;
use testbed::probe::Prober;
use testbed::{PacketLoss, Random, Resource};
use tokio::time::{Instant, sleep, sleep_until};
use xebec_proto::etcdserverpb as pb;

use super::links::Links;
use super::{
    Kind, Step, Strike, Target, followers, hogs, on_node, partial, stalls, surroundings, symptoms, vanish, witness,
};
use crate::cluster::{Cluster, Level, ask};
use crate::history::{Exhaustion, Recovery};
use crate::observe::{FaultRecord, Observed};
use crate::{probe, recovery, volumes};

/// The possible delays that [`Kind::SlowFsync`] adds to each fsync, in milliseconds.
const DELAYS_MS: [u64; 3] = [50, 200, 1000];
/// The time that [`Kind::Delay`] adds to a network round trip between members.
const ROUND_TRIP: Duration = Duration::from_millis(200);
/// The possible amounts of further memory that [`Kind::MemoryCap`] leaves a master, in bytes.
const MEMORY_BYTES: [u64; 3] = [256 << 10, 2 << 20, 16 << 20];
/// The possible clock offsets of [`Kind::Clock`], in seconds. Certificates and leases must tolerate them.
const CLOCK_SECONDS: [i64; 5] = [-60, -3, 3, 60, 3600];
/// The possible clock offsets in a cluster with nodes, in seconds. They are as large as on a machine without a clock battery, and reach
/// past the expiry of certificates.
pub const LARGE_CLOCK_STEPS: [i64; 5] = [-400 * 86_400, -3600, 60, 3600, 400 * 86_400];
/// The maximum number of fault injection steps that run before the test checks that the cluster recovers.
const STEPS_BETWEEN_RECOVERIES: usize = 4;
/// The interval between two state changes of a flapping link.
pub const FLAP_EVERY: Duration = Duration::from_millis(700);
/// How long a member may take to come back before the run goes on without it.
const RETURN_TIMEOUT: Duration = Duration::from_secs(60);

/// The capabilities that a fault requires of the test machine.
#[derive(Clone, Copy, Debug)]
pub struct Needs {
    pub links: bool,
    pub slow_fsync: bool,
    pub clock_offset: bool,
    pub small_disk: bool,
    pub delay: bool,
    pub fuse: bool,
    /// Whether nodes with real containers are required.
    pub nodes: bool,
    pub witness: bool,
    pub probe: bool,
}

impl Kind {
    /// Returns the reason why this fault cannot be injected on this machine, if there is one.
    pub fn missing(self, has: Needs) -> Option<&'static str> {
        let (there, what) = match self {
            _ if self.is_of_surroundings() && !has.probe => (false, "needs the probe (masters, and two minutes)"),
            Self::Isolate
            | Self::CutOff
            | Self::OneWay
            | Self::Bridge
            | Self::Flap
            | Self::Loss
            | Self::Vanish
            | Self::SecondCluster => (has.links, "needs network namespaces (root)"),
            Self::WitnessAhead => (has.witness, "needs a witness (--witness)"),
            Self::Delay => (has.delay, "needs network namespaces and TUN devices (root)"),
            Self::SlowFsync => {
                (has.slow_fsync, "needs the library slow-fsync beside this program (cargo build -p slow-fsync)")
            }
            _ if self.needs_nodes() && !has.nodes => (false, "needs nodes (--level nodes)"),
            Self::SlowLink => (has.delay, "needs TUN devices"),
            Self::HungMount => (has.fuse, "needs FUSE"),
            Self::Clock | Self::NodeClock => {
                (has.clock_offset, "needs the library clock-offset beside this program (cargo build -p clock-offset)")
            }
            Self::FullDisk => (has.small_disk, "needs to mount small disks (root)"),
            _ => (true, ""),
        };
        (!there).then_some(what)
    }

    fn needs_nodes(self) -> bool {
        matches!(self, Self::Provision | Self::FullInodes | Self::Restore | Self::MemoryCap)
            || self.target() == Some(Target::Node)
    }
}

pub struct Nemesis {
    pub observed: Rc<RefCell<Observed>>,
    pub start: Instant,
    pub prober: Option<Prober>,
}

impl Nemesis {
    /// Runs the schedule, and returns after `length`. A step that overruns delays the later steps, and steps that would then end after
    /// `length` are skipped. The run ends early if the cluster does not recover.
    pub async fn run(&self, cluster: &mut Cluster, steps: &[Step], length: Duration) -> Result<()> {
        if !self.settles(cluster).await? {
            return Ok(());
        }
        let (mut late, mut unchecked) = (Duration::ZERO, 0);
        for step in steps {
            let planned = self.start + step.at + late;
            // A restore undoes all that is under way, which no node could be blamed for. The node of a hog has to join.
            let mut kinds = step.strikes.iter().map(|one| one.kind);
            let needs_calm = kinds.any(|kind| kind == Kind::Restore || kind.is_scenario());
            if unchecked == STEPS_BETWEEN_RECOVERIES || needs_calm && unchecked > 0 {
                unchecked = 0;
                if !self.recovers(cluster).await? {
                    return Ok(());
                }
            }
            let begin = planned.max(Instant::now());
            let until = begin + step.lasts;
            if until > self.start + length {
                break;
            }
            sleep_until(begin).await;
            let text = self.step(cluster, step, until).await?;
            self.note(begin - self.start, text);
            late += Instant::now().saturating_duration_since(planned + step.lasts);
            // The next fault would hide a status that stays red, or add its outage to an already long one.
            let kind = step.strikes[0].kind;
            let was_long = kind.is_of_surroundings() || kind.is_partial();
            unchecked = if was_long { STEPS_BETWEEN_RECOVERIES } else { unchecked + 1 };
        }
        if unchecked == 0 || self.recovers(cluster).await? {
            sleep_until(self.start + length).await;
        }
        Ok(())
    }

    /// Waits until pods work again after the last fault, records the recovery, and returns whether it succeeded. It waits for the probe
    /// too, so that the short outages of many faults do not add up to a long one.
    async fn recovers(&self, cluster: &mut Cluster) -> Result<bool> {
        if cluster.level() != Level::Nodes {
            return self.settles(cluster).await;
        }
        let at = self.observed.borrow().healed;
        let recovery = recovery::wait(cluster, self.start, at).await?;
        let recovered = recovery.failure.is_none();
        self.record(recovery);
        Ok(recovered && self.settles(cluster).await?)
    }

    /// Returns whether the probe passes and status is green in time. Without a probe, it always returns true.
    pub async fn settles(&self, cluster: &mut Cluster) -> Result<bool> {
        match &self.prober {
            Some(prober) => probe::settles(cluster, prober).await,
            None => Ok(true),
        }
    }

    fn record(&self, recovery: Recovery) {
        println!("{:6.1} s: {recovery}", recovery.at.as_secs_f64());
        self.observed.borrow_mut().recoveries.push(recovery);
    }

    /// Prints and records a fault that began at `from` and has just ended.
    pub fn note(&self, from: Duration, text: String) {
        println!("{:6.1} s: {text}", from.as_secs_f64());
        let to = self.start.elapsed();
        self.observed.borrow_mut().notes.push(FaultRecord { from, to, text });
    }

    /// Injects the faults of one step, and returns a description of the faults and their targets.
    async fn step(&self, cluster: &mut Cluster, step: &Step, until: Instant) -> Result<String> {
        let mut texts = Vec::new();
        let mut drops = vec![Vec::new(); cluster.members.len()];
        for strike in &step.strikes {
            let targets = self.targets(cluster, strike);
            texts.push(format!("{} {} {targets:?}", strike.kind, strike.target));
            let expected = match cluster.level() {
                Level::Nodes => symptoms::expect(cluster, strike.kind, &targets),
                _ => None,
            };
            let struck = self.strike(cluster, strike, &targets, until, &mut drops);
            struck.await.with_context(|| texts.join(", "))?;
            if let Some(expected) = expected {
                let observing = expected.observe(cluster, self.start.elapsed());
                let seen = on_node::sustain(cluster, strike.kind, targets[0], observing).await;
                texts.extend(seen.iter().map(|one| format!("{}: {}", one.machine, one.noticed)));
                self.observed.borrow_mut().symptoms.extend(seen);
            }
        }
        sleep_until(until).await;
        self.observed.borrow_mut().healed = self.start.elapsed();
        heal(cluster).await?;
        Ok(texts.join(", "))
    }

    async fn fail_partly(&self, cluster: &mut Cluster, kind: Kind) -> Result<()> {
        let seen = partial::strike(cluster, kind).await?;
        if let Some(last) = seen.samples.iter().rfind(|sample| !sample.is_served) {
            println!("        the last request that failed began after {:.1?}", last.after);
        }
        self.observed.borrow_mut().partial_failures.push(seen);
        Ok(())
    }

    fn targets(&self, cluster: &Cluster, strike: &Strike) -> Vec<usize> {
        let count = cluster.members.len();
        let mut random = Random::new(strike.random);
        let leader = self.observed.borrow().leader.unwrap_or_else(|| random.index(count));
        let mut others: Vec<usize> = (0..count).filter(|number| *number != leader).collect();
        random.shuffle(&mut others);
        match strike.target {
            Target::Node => vec![random.index(cluster.agents.len())],
            Target::Leader => vec![leader],
            Target::Follower => vec![others.first().copied().unwrap_or(leader)],
            Target::Random => vec![random.index(count)],
            Target::Majority => {
                let others = others.into_iter().take(count / 2);
                std::iter::once(leader).chain(others).collect()
            }
        }
    }

    async fn strike(
        &self,
        cluster: &mut Cluster,
        strike: &Strike,
        targets: &[usize],
        until: Instant,
        drops: &mut [Vec<PacketLoss>],
    ) -> Result<()> {
        let random = Random::new(strike.random);
        match strike.kind {
            Kind::Kill => kill(cluster, targets).await,
            Kind::All => kill(cluster, &(0..cluster.members.len()).collect::<Vec<_>>()).await,
            Kind::Pause => targets.iter().try_for_each(|target| cluster.members[*target].signal(Signal::SIGSTOP)),
            Kind::SlowFsync => {
                let delay = Duration::from_millis(*random.clone().pick(&DELAYS_MS));
                targets.iter().try_for_each(|target| cluster.members[*target].preload().set_fsync_delay(delay))
            }
            Kind::Clock => {
                let offset = *random.clone().pick(match cluster.level() {
                    Level::Nodes => &LARGE_CLOCK_STEPS,
                    _ => &CLOCK_SECONDS,
                });
                targets.iter().try_for_each(|target| cluster.members[*target].preload().set_clock(offset))
            }
            Kind::FullDisk => fill(cluster, targets, Resource::Bytes),
            Kind::FullInodes => fill(cluster, targets, Resource::Inodes),
            Kind::Restore => restore(cluster, targets[0], until).await,
            Kind::WitnessAhead => witness::leave_ahead(cluster, strike.random).await,
            Kind::FollowersDown => followers::take_down(cluster, targets[0], strike.random).await,
            Kind::Vanish => vanish::strike(cluster, targets[0]).await,
            Kind::Members => replace(cluster, targets[0]).await,
            Kind::RollingRestart => rolling_restart(cluster).await,
            Kind::Flap => flap(cluster, targets, until, drops).await,
            Kind::Isolate | Kind::CutOff | Kind::OneWay | Kind::Bridge | Kind::Loss => {
                cut(cluster, strike.kind, targets, drops)
            }
            Kind::Delay => cluster.set_round_trips(targets, ROUND_TRIP),
            Kind::HungMount => stalls::hang_mount(cluster, targets[0], self.start).await.map(|seen| self.record(seen)),
            Kind::SlowLink => stalls::slow_link(cluster, targets[0], self.start).await.map(|seen| self.record(seen)),
            Kind::MemoryCap => {
                let bytes = *random.clone().pick(&MEMORY_BYTES);
                targets.iter().try_for_each(|target| cluster.members[*target].cap_memory(bytes))
            }
            Kind::Provision => {
                let name = format!("provision-{}", random.clone().below(1_000_000));
                // A cluster that is still busy with the last fault may make none in time.
                if let Err(error) = volumes::provisioned(cluster, targets[0], &name).await {
                    println!("        {name}: {error:#}");
                }
                kill(cluster, targets).await
            }
            hog if hog.is_hog() => {
                let at = self.start.elapsed();
                let seen = hogs::strike(cluster, hog, random).await?;
                let (evicted, killed) = (&seen.evicted, seen.was_oom_killed);
                println!("        evicted: {evicted:?}; the hog was OOM-killed: {killed}");
                let exhaustions = &mut self.observed.borrow_mut().exhaustions;
                exhaustions.push(Exhaustion { at, ..seen });
                Ok(())
            }
            kind if kind.is_partial() => self.fail_partly(cluster, kind).await,
            kind if kind.is_of_surroundings() => {
                surroundings::strike(cluster, kind, self.prober.as_ref().context("no probe")?).await
            }
            of_a_node => on_node::strike(cluster, of_a_node, targets[0], random).await,
        }
    }
}

async fn kill(cluster: &mut Cluster, targets: &[usize]) -> Result<()> {
    for target in targets {
        cluster.members[*target].kill().await?;
    }
    Ok(())
}

/// Adds the packet drop rules of a network fault to those that other faults of the same step have set, and applies them.
fn cut(cluster: &Cluster, kind: Kind, targets: &[usize], drops: &mut [Vec<PacketLoss>]) -> Result<()> {
    let links = Links {
        hosts: (0..cluster.members.len()).map(|number| cluster.address(number)).collect(),
        clients: cluster.network.gateway(),
    };
    for (host, more) in links.drops(kind, targets).into_iter().enumerate() {
        drops[host].extend(more);
        cluster.network.hosts[host].set_losses(&drops[host])?;
    }
    Ok(())
}

async fn flap(cluster: &Cluster, targets: &[usize], until: Instant, drops: &mut [Vec<PacketLoss>]) -> Result<()> {
    let steady: Vec<Vec<PacketLoss>> = drops.to_vec();
    while Instant::now() < until {
        cut(cluster, Kind::Flap, targets, drops)?;
        sleep(FLAP_EVERY).await;
        drops.clone_from_slice(&steady);
        for (host, drops) in steady.iter().enumerate() {
            cluster.network.hosts[host].set_losses(drops)?;
        }
        sleep(FLAP_EVERY).await;
    }
    Ok(())
}

/// Replaces a member, and waits until it responds. A busy cluster may reject the membership change, which is not an error.
async fn replace(cluster: &mut Cluster, target: usize) -> Result<()> {
    if let Err(error) = cluster.replace(target).await {
        println!("        the member was not replaced: {error:#}");
        if !cluster.members[target].runs()? {
            cluster.start_member(target)?;
        }
    }
    // Until it is back, another loss would be that of the majority.
    cluster.await_response(target, RETURN_TIMEOUT).await
}

async fn rolling_restart(cluster: &mut Cluster) -> Result<()> {
    for number in 0..cluster.members.len() {
        cluster.restart(number, true, RETURN_TIMEOUT).await?;
    }
    Ok(())
}

fn fill(cluster: &Cluster, targets: &[usize], resource: Resource) -> Result<()> {
    for target in targets {
        cluster.members[*target].disk().fill(resource);
    }
    Ok(())
}

/// Saves a snapshot now and restores it at `until`, so that all changes in between are lost.
async fn restore(cluster: &mut Cluster, master: usize, until: Instant) -> Result<()> {
    let snapshot = cluster.save_snapshot(master).await?;
    sleep_until(until).await;
    cluster.restore(master, &snapshot).await?;
    volumes::delete_scratch(cluster).await
}

/// Reverts all faults, so that every member runs, reaches the others and has a working disk.
pub async fn heal(cluster: &mut Cluster) -> Result<()> {
    cluster.set_round_trips(&[], Duration::ZERO)?;
    let mut was_full = false;
    for number in 0..cluster.members.len() {
        if cluster.network.has_links() {
            cluster.network.hosts[number].set_losses(&[])?;
        }
        cluster.members[number].lift_memory_cap()?;
        cluster.members[number].signal(Signal::SIGCONT)?;
        cluster.members[number].preload().reset()?;
        was_full |= cluster.members[number].disk().empty();
    }
    (0..cluster.agents.len()).try_for_each(|number| on_node::heal(cluster, number))?;
    cluster.start_all()?;
    if !cluster.agents.is_empty() {
        volumes::uncordon(cluster).await?;
    }
    // Masters must do without.
    if was_full && cluster.level() == Level::Store {
        disarm(cluster).await;
    }
    Ok(())
}

/// Disarms the NOSPACE alarms, as an operator would after freeing space. It asks every member, because some may still be starting.
async fn disarm(cluster: &mut Cluster) {
    let request = pb::AlarmRequest {
        action: pb::alarm_request::AlarmAction::Deactivate.into(),
        member_id: 0,
        alarm: pb::AlarmType::Nospace.into(),
    };
    for url in cluster.urls() {
        let _ = ask::<pb::AlarmResponse>(&url, "Maintenance/Alarm", &request).await;
    }
}
