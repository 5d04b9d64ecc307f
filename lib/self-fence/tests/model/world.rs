//! The state of the model, the events that can happen to it, and how each part reacts. All times are ages in seconds.

use self_fence::{Facts, Feeding, READ_MARGIN, WATCHDOG_TIMEOUT};

use crate::decisions::{Cluster, Decisions, GRACE_PERIOD, seconds};

/// The shortest `--node-monitor-grace-period` that self-fencing allows.
const NODE_GRACE_PERIOD: u8 = 40;
/// How long an agent takes to notice that `xebec-fence` hangs.
const DETECTION: u8 = 3;
/// No decision depends on an age beyond this.
const OLDEST: u8 = 86;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Event {
    CutLink,
    RestoreLink,
    /// The masters respond to reads, but reject every write.
    RejectWrites,
    /// One renewal gets through a link that is down.
    RenewOnce,
    /// One write of the Node gets through.
    RegisterOnce,
    FreezeAgent,
    ThawAgent,
    KillAgent,
    StopAgent,
    StartAgent,
    /// The agent freezes, and a killed pod waits for the disk for ever.
    StallDisk,
    KillFence,
    FreezeFence,
    TerminateFence,
    NewLeader,
    /// A snapshot is restored in which the Node has its promise.
    Restore,
    /// A package is installed, which restarts nothing.
    Upgrade,
    /// The binary of 0.6 is put back, which restarts nothing.
    RollBack,
    ShortenToleration,
}

impl Event {
    #[rustfmt::skip]
    pub const ALL: [Event; 19] = [
        Self::CutLink, Self::RestoreLink, Self::RejectWrites, Self::RenewOnce, Self::RegisterOnce, Self::FreezeAgent, Self::ThawAgent,
        Self::KillAgent, Self::StopAgent, Self::StartAgent, Self::StallDisk, Self::KillFence, Self::FreezeFence, Self::TerminateFence,
        Self::NewLeader, Self::Restore, Self::Upgrade, Self::RollBack, Self::ShortenToleration,
    ];
}

/// A rule that is taken out, to show that the model needs it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Omitted {
    FenceProcess,
    Watchdog,
    OutlivingTheBinary,
    LeavingTheFormerFence,
    ForgettingAtRestore,
    NoPromiseWhileLost,
    WaitAfterRenewal,
    ObservedSpec,
    ClosingForRollback,
    ReplacingTheFence,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Violation {
    RunsTwice,
    NeedlessReset,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum Link {
    Up,
    ReadOnly,
    Down,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
struct Agent {
    is_of_0_6: bool,
    is_frozen: bool,
    /// Since the last contact, or else since the start.
    silence: u8,
    has_contact: bool,
    /// Whether it has listed its pods, which it does after its first contact.
    knows_pods: bool,
    knows_edit: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
struct Fence {
    silence: u8,
    knows_edit: bool,
    frozen: Option<u8>,
    holds_device: bool,
    agent_has_ended: bool,
    binary_is_replaced: bool,
    is_terminated: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct World {
    cluster: Cluster,
    link: Link,
    agent: Option<Agent>,
    fence: Option<Fence>,
    /// Since the last feeding, while the watchdog runs.
    watchdog: Option<u8>,
    pod_runs: bool,
    runtime_hangs: bool,
    disk_is_stalled: bool,
    binary_is_of_0_6: bool,
    /// Whether `xebec-fence` has closed the device although it still had the pod.
    has_closed: bool,
    may_run_twice: bool,
    may_reset: bool,
}

const NEW_AGENT: Agent =
    Agent { is_of_0_6: false, is_frozen: false, silence: 0, has_contact: false, knows_pods: false, knows_edit: false };

impl World {
    /// Returns a node whose agent has just started. A pod that is not patient is as after the edit.
    pub fn new(runtime_hangs: bool, is_patient: bool) -> World {
        let is_edited = !is_patient;
        World {
            cluster: Cluster {
                has_promise: false,
                taint: None,
                renewal: Some(0),
                is_edited,
                edit_is_observed: is_edited,
            },
            link: Link::Up,
            agent: Some(NEW_AGENT),
            fence: None,
            watchdog: None,
            pod_runs: true,
            runtime_hangs,
            disk_is_stalled: false,
            binary_is_of_0_6: false,
            has_closed: false,
            may_run_twice: false,
            may_reset: false,
        }
    }

    /// Returns whether no rule can be violated any more.
    pub fn is_over(&self) -> bool {
        !self.pod_runs && self.watchdog.is_none() || self.may_run_twice && self.may_reset
    }

    fn running_agent(&mut self) -> Option<&mut Agent> {
        self.agent.as_mut().filter(|agent| !agent.is_frozen)
    }

    pub fn apply(&mut self, event: Event, decisions: &Decisions, omitted: Option<Omitted>) {
        match event {
            Event::CutLink => self.link = Link::Down,
            Event::RestoreLink => self.link = Link::Up,
            Event::RejectWrites => self.link = Link::ReadOnly,
            Event::RenewOnce => self.renew(),
            Event::RegisterOnce => self.register(decisions, omitted),
            Event::FreezeAgent => self.agent.iter_mut().for_each(|agent| agent.is_frozen = true),
            Event::ThawAgent if !self.disk_is_stalled => {
                self.agent.iter_mut().for_each(|agent| agent.is_frozen = false)
            }
            Event::StopAgent if self.link == Link::Up && self.running_agent().is_some() => {
                self.cluster.has_promise = false;
                self.dismiss_fence();
                self.agent = None;
            }
            Event::StopAgent | Event::KillAgent => {
                self.agent = None;
                self.fence.iter_mut().for_each(|fence| fence.agent_has_ended = true);
            }
            Event::StartAgent if self.agent.is_none() && !self.disk_is_stalled => {
                let knows_pods = omitted == Some(Omitted::LeavingTheFormerFence);
                let knows_edit = self.cluster.edit_is_observed;
                self.agent = Some(Agent { is_of_0_6: self.binary_is_of_0_6, knows_pods, knows_edit, ..NEW_AGENT });
            }
            Event::StallDisk => {
                self.disk_is_stalled = true;
                self.apply(Event::FreezeAgent, decisions, omitted);
            }
            Event::KillFence => self.kill_fence(),
            Event::FreezeFence => self.fence.iter_mut().for_each(|fence| fence.frozen = fence.frozen.or(Some(0))),
            Event::TerminateFence => self.fence.iter_mut().for_each(|fence| fence.is_terminated = true),
            Event::NewLeader => self.cluster.renewal = Some(0),
            Event::Restore => {
                self.cluster.has_promise = omitted == Some(Omitted::ForgettingAtRestore);
                (self.cluster.taint, self.cluster.renewal) = (None, Some(0));
            }
            Event::Upgrade | Event::RollBack => {
                self.binary_is_of_0_6 = event == Event::RollBack;
                self.fence.iter_mut().for_each(|fence| fence.binary_is_replaced = true);
            }
            Event::ShortenToleration => self.cluster.is_edited = true,
            Event::ThawAgent | Event::StartAgent => {}
        }
    }

    pub fn pass_second(&mut self) {
        let age = |age: &mut u8, oldest: u8| *age = oldest.min(*age + 1);
        let of_masters = self.cluster.taint.iter_mut().chain(&mut self.cluster.renewal);
        let of_node = self.agent.iter_mut().map(|agent| &mut agent.silence).chain(&mut self.watchdog);
        of_masters.chain(of_node).for_each(|one| age(one, OLDEST));
        if let Some(fence) = &mut self.fence {
            age(&mut fence.silence, OLDEST);
            fence.frozen.iter_mut().for_each(|frozen| age(frozen, DETECTION));
        }
    }

    /// Lets every part react. The watchdog and the masters go first, which is the worst order.
    pub fn react(&mut self, decisions: &Decisions, omitted: Option<Omitted>) -> Result<(), Violation> {
        self.run_masters(decisions, omitted)?;
        if self.watchdog.is_some_and(|age| age >= seconds(WATCHDOG_TIMEOUT)) && omitted != Some(Omitted::Watchdog) {
            if !self.may_reset {
                return Err(Violation::NeedlessReset);
            }
            (self.pod_runs, self.agent, self.fence, self.watchdog) = (false, None, None, None);
        }
        self.run_agent(decisions, omitted);
        self.run_fence(decisions, omitted);
        let works = self.fence.is_some_and(|fence| fence.frozen.is_none());
        let can_replace_it = self.running_agent().is_some_and(|agent| agent.knows_pods && !agent.is_of_0_6);
        self.may_reset |= !works && !can_replace_it && self.watchdog.is_some() && !self.is_taken_over();
        self.may_run_twice |= self.has_closed && (!works || self.disk_is_stalled);
        Ok(())
    }

    /// Returns whether `xebec-fence` is gone because an agent of 0.6 has killed it, which excuses no reset.
    fn is_taken_over(&self) -> bool {
        self.fence.is_none() && self.agent.is_some_and(|agent| agent.is_of_0_6 && agent.has_contact)
    }

    fn run_masters(&mut self, decisions: &Decisions, omitted: Option<Omitted>) -> Result<(), Violation> {
        if self.cluster.taint.is_none() && self.cluster.renewal >= Some(NODE_GRACE_PERIOD) {
            // A taint's time is rounded down to a second.
            self.cluster.taint = Some(1);
        }
        let seen = Cluster {
            renewal: self.cluster.renewal.filter(|_| omitted != Some(Omitted::WaitAfterRenewal)),
            edit_is_observed: self.cluster.edit_is_observed || omitted == Some(Omitted::ObservedSpec),
            ..self.cluster
        };
        let runs_twice = decisions.about(seen).may_replace && self.pod_runs && !self.may_run_twice;
        if runs_twice { Err(Violation::RunsTwice) } else { Ok(()) }
    }

    fn renew(&mut self) {
        if let Some(agent) = self.running_agent() {
            (agent.silence, agent.has_contact) = (0, true);
            self.cluster.renewal = Some(0);
        }
    }

    fn run_agent(&mut self, decisions: &Decisions, omitted: Option<Omitted>) {
        if self.link == Link::Up {
            self.renew();
        }
        let answers = decisions.about(self.cluster);
        let (link, is_edited) = (self.link, self.cluster.is_edited);
        let Some(agent) = self.running_agent() else { return };
        if link == Link::ReadOnly && !answers.is_lost {
            let read = seconds(READ_MARGIN);
            (agent.silence, agent.has_contact) = (if agent.has_contact { agent.silence.min(read) } else { read }, true);
        }
        agent.knows_pods |= agent.has_contact && link != Link::Down;
        agent.knows_edit |= is_edited && link != Link::Down;
        let agent = *agent;
        if agent.is_of_0_6 {
            if agent.has_contact {
                self.kill_fence();
                self.may_run_twice = true;
            }
            return;
        }
        if agent.knows_pods {
            self.keep_fence(agent, omitted);
        }
        if link == Link::Up {
            self.register(decisions, omitted);
            self.cluster.taint = None;
            self.cluster.edit_is_observed |= agent.knows_edit && self.fence.is_some_and(|fence| fence.knows_edit);
        }
        let stop_after = decisions.stop_after[usize::from(agent.knows_edit)];
        self.pod_runs &= self.runtime_hangs || agent.silence < stop_after + GRACE_PERIOD;
    }

    /// Writes the promise or removes it, and then ends a former `xebec-fence`.
    fn register(&mut self, decisions: &Decisions, omitted: Option<Omitted>) {
        let Some(agent) = self.running_agent().copied().filter(|agent| !agent.is_of_0_6) else { return };
        let may_promise = agent.knows_pods && decisions.about(self.cluster).may_promise;
        self.cluster.has_promise = may_promise || omitted == Some(Omitted::NoPromiseWhileLost);
        if !self.cluster.has_promise && !agent.knows_pods {
            self.dismiss_fence();
        }
    }

    /// Replaces a former or failed `xebec-fence`, and gives the agent's own its orders.
    fn keep_fence(&mut self, agent: Agent, omitted: Option<Omitted>) {
        let has_failed = |fence: Fence| fence.frozen == Some(DETECTION) && omitted != Some(Omitted::ReplacingTheFence);
        if self.fence.is_none_or(|fence| fence.agent_has_ended || fence.is_terminated || has_failed(fence)) {
            let binary_is_replaced =
                self.binary_is_of_0_6 || self.fence.is_some_and(|own| !own.agent_has_ended && own.binary_is_replaced);
            self.kill_fence();
            self.fence = Some(Fence {
                silence: 0,
                knows_edit: false,
                frozen: None,
                holds_device: false,
                agent_has_ended: false,
                binary_is_replaced,
                is_terminated: false,
            });
        }
        if let Some(fence) = self.fence.as_mut().filter(|fence| fence.frozen.is_none()) {
            (fence.silence, fence.knows_edit) = (agent.silence, agent.knows_edit);
        }
    }

    fn run_fence(&mut self, decisions: &Decisions, omitted: Option<Omitted>) {
        let Some(fence) = self.fence.as_mut().filter(|fence| fence.frozen.is_none()) else { return };
        let gives_up =
            fence.agent_has_ended && fence.binary_is_replaced && omitted == Some(Omitted::OutlivingTheBinary);
        let is_overdue = fence.silence >= decisions.kill_after[usize::from(fence.knows_edit)]
            && !gives_up
            && omitted != Some(Omitted::FenceProcess);
        self.pod_runs &= !is_overdue || self.disk_is_stalled;
        let facts = Facts {
            has_pods: self.pod_runs,
            has_overdue_pod: is_overdue && self.pod_runs,
            agent_has_ended: fence.agent_has_ended,
            binary_is_replaced: fence.binary_is_replaced && omitted != Some(Omitted::ClosingForRollback),
            is_terminated: fence.is_terminated,
        };
        match Feeding::decide(facts) {
            Feeding::Feed => (fence.holds_device, self.watchdog, self.has_closed) = (true, Some(0), false),
            Feeding::Starve => self.may_reset = true,
            Feeding::Close => (fence.holds_device, self.watchdog, self.has_closed) = (false, None, true),
        }
        if facts.agent_has_ended && !facts.has_pods {
            self.fence = None;
        }
    }

    /// The kernel feeds the watchdog when its holder dies.
    fn kill_fence(&mut self) {
        if self.fence.take().is_some_and(|fence| fence.holds_device) {
            self.watchdog = Some(0);
        }
    }

    fn dismiss_fence(&mut self) {
        (self.fence, self.watchdog, self.has_closed) = (None, None, false);
    }
}
