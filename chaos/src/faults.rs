//! Faults: what can be done to a cluster, when a seed says so, and how it is done.

mod act;
mod hogs;
mod links;
mod on_node;
mod partial;
mod schedule;
mod symptoms;
mod witness;

use std::fmt;
use std::str::FromStr;

pub use act::{Needs, Nemesis, heal};
pub use schedule::{Step, Strike, schedule};

/// One row per fault.
const KINDS: &[(Kind, &str)] = &[
    (Kind::Kill, "kill"),
    (Kind::Pause, "pause"),
    (Kind::Isolate, "isolate"),
    (Kind::CutOff, "cut-off"),
    (Kind::OneWay, "one-way"),
    (Kind::Bridge, "bridge"),
    (Kind::Flap, "flap"),
    (Kind::Loss, "loss"),
    (Kind::Delay, "delay"),
    (Kind::SlowFsync, "slow-fsync"),
    (Kind::FullDisk, "full-disk"),
    (Kind::Clock, "clock"),
    (Kind::Members, "members"),
    (Kind::RollingRestart, "rolling-restart"),
    (Kind::All, "all"),
    (Kind::Agent, "agent"),
    (Kind::Containers, "containers"),
    (Kind::Reboot, "reboot"),
    (Kind::Provision, "provision"),
    (Kind::Drain, "drain"),
    (Kind::FullInodes, "full-inodes"),
    (Kind::Restore, "restore"),
    (Kind::LinkFlap, "link-flap"),
    (Kind::NodeIsolate, "node-isolate"),
    (Kind::MastersDown, "masters-down"),
    (Kind::CableDown, "cable-down"),
    (Kind::CablePeerOff, "cable-peer-off"),
    (Kind::FlushRoutes, "flush-routes"),
    (Kind::FlushRules, "flush-rules"),
    (Kind::DeleteBridge, "delete-bridge"),
    (Kind::KillDns, "kill-dns"),
    (Kind::KillContainerd, "kill-containerd"),
    (Kind::PauseContainerd, "pause-containerd"),
    (Kind::ReplaceContainerd, "replace-containerd"),
    (Kind::PowerCut, "power-cut"),
    (Kind::NodeFullDisk, "node-full-disk"),
    (Kind::NodeFullInodes, "node-full-inodes"),
    (Kind::NodeClock, "node-clock"),
    (Kind::HogEmptyDir, "hog-empty-dir"),
    (Kind::HogLayer, "hog-layer"),
    (Kind::HogLogs, "hog-logs"),
    (Kind::HogInodes, "hog-inodes"),
    (Kind::HogImages, "hog-images"),
    (Kind::HogMemory, "hog-memory"),
    (Kind::HogPids, "hog-pids"),
    (Kind::WitnessAhead, "witness-ahead"),
];

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Kind {
    /// kill -9, started again later.
    Kill,
    /// SIGSTOP, SIGCONT later.
    Pause,
    /// Cut off from the other members, not from clients.
    Isolate,
    /// Cut off from members and clients.
    CutOff,
    /// Hears no other member, but is heard.
    OneWay,
    /// Two members do not hear each other; a third hears both.
    Bridge,
    /// Isolated and back, again and again.
    Flap,
    /// A part of the packets between members is lost.
    Loss,
    /// Packets between members are late.
    Delay,
    /// Every fsync takes long.
    SlowFsync,
    /// No space left on the member's disk.
    FullDisk,
    /// The time of day is wrong.
    Clock,
    /// Removed, wiped and added again.
    Members,
    /// SIGTERM and a new start, one member after the other.
    RollingRestart,
    /// kill -9 of all members at once.
    All,
    /// kill -9 of a node's agent; its containers go on.
    Agent,
    /// kill -9 of the databases on a node.
    Containers,
    /// A node ends whole, its containers and mounts too, and starts again later.
    Reboot,
    /// kill -9 of the leader, as soon as a volume was made for a claim.
    Provision,
    /// A node gets no pods, and those that it has are deleted.
    Drain,
    /// No inodes left on the master's disk.
    FullInodes,
    /// All masters go back to a snapshot of some seconds ago.
    Restore,
    /// A node's link goes down and up, and at last stays down.
    LinkFlap,
    /// The holder of a load balancer's address is cut off from the masters only, during a rollout.
    NodeIsolate,
    /// All masters are down for longer than an address takes to move.
    MastersDown,
    /// Two nodes have a second interface for pods, with a direct cable. That of the holder goes down.
    CableDown,
    /// The holder is switched off, so that the other end of such a cable has no carrier.
    CablePeerOff,
    /// A node loses all routes that its network manager did not make.
    FlushRoutes,
    /// A node's nftables are flushed, and forwarding is turned off.
    FlushRules,
    /// The bridge of a node's pods is deleted.
    DeleteBridge,
    /// kill -9 of a node's cluster DNS.
    KillDns,
    /// kill -9 of a node's containerd.
    KillContainerd,
    /// SIGSTOP of a node's containerd, and no SIGCONT.
    PauseContainerd,
    /// Another file takes the place of a node's containerd binary.
    ReplaceContainerd,
    /// A node ends whole, and its disk loses what was not synced.
    PowerCut,
    /// No space left on a node's disk.
    NodeFullDisk,
    /// No inodes left on a node's disk.
    NodeFullInodes,
    /// A node's clock steps away, and back later.
    NodeClock,
    /// A pod fills its emptyDir. This and the following hit a small node that joins for them.
    HogEmptyDir,
    /// A pod fills its container's writable layer.
    HogLayer,
    /// A pod fills the disk with its log.
    HogLogs,
    /// A pod takes all inodes.
    HogInodes,
    /// Unused images fill the disk.
    HogImages,
    /// A pod takes all memory.
    HogMemory,
    /// A pod takes all process ids.
    HogPids,
    /// One master misses writes, then the other is killed: the witness is the only survivor that has them.
    WitnessAhead,
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (_, name) = KINDS
            .iter()
            .find(|(kind, _)| kind == self)
            .expect("every fault has a row");
        f.write_str(name)
    }
}

impl FromStr for Kind {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let found = KINDS.iter().find(|(_, name)| *name == text);
        let known = || {
            KINDS
                .iter()
                .map(|(_, name)| *name)
                .collect::<Vec<_>>()
                .join(", ")
        };
        found
            .map(|(kind, _)| *kind)
            .ok_or_else(|| anyhow::anyhow!("known faults are {}", known()))
    }
}

impl Kind {
    pub fn all() -> impl Iterator<Item = Self> {
        KINDS.iter().map(|(kind, _)| *kind)
    }
}

impl Kind {
    /// Whom it hits, if that is no matter of chance.
    fn target(self) -> Option<Target> {
        match self {
            Self::Agent
            | Self::Containers
            | Self::Reboot
            | Self::Drain
            | Self::LinkFlap
            | Self::FlushRoutes
            | Self::FlushRules
            | Self::DeleteBridge
            | Self::KillDns
            | Self::KillContainerd
            | Self::PauseContainerd
            | Self::ReplaceContainerd
            | Self::PowerCut
            | Self::NodeFullDisk
            | Self::NodeFullInodes
            | Self::NodeClock => Some(Target::Node),
            Self::Restore => Some(Target::Random),
            Self::Provision | Self::WitnessAhead => Some(Target::Leader),
            _ => (self.is_hog() || self.is_partial()).then_some(Target::Node),
        }
    }
}

/// Whom a fault hits; found out when it does.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Target {
    /// One of the nodes beside the members.
    Node,
    Leader,
    Follower,
    /// The leader and as many others as make a majority.
    Majority,
    Random,
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Node => "node",
            Self::Leader => "leader",
            Self::Follower => "follower",
            Self::Majority => "majority",
            Self::Random => "random",
        })
    }
}
