//! The faults that can be injected into a cluster, their schedule as derived from a seed, and their injection.

mod act;
mod followers;
mod hogs;
mod links;
mod on_node;
mod partial;
mod schedule;
mod stalls;
mod surroundings;
mod symptoms;
mod vanish;
mod witness;

use std::fmt;
use std::str::FromStr;

pub use act::{Needs, Nemesis, heal};
pub use schedule::{Step, Strike, schedule};

/// Every kind of fault, with its name.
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
    (Kind::HungMount, "hung-mount"),
    (Kind::SlowLink, "slow-link"),
    (Kind::MemoryCap, "memory-cap"),
    (Kind::HogEmptyDir, "hog-empty-dir"),
    (Kind::HogLayer, "hog-layer"),
    (Kind::HogLogs, "hog-logs"),
    (Kind::HogInodes, "hog-inodes"),
    (Kind::HogImages, "hog-images"),
    (Kind::HogMemory, "hog-memory"),
    (Kind::HogPids, "hog-pids"),
    (Kind::WitnessAhead, "witness-ahead"),
    (Kind::BlockedTunnel, "blocked-tunnel"),
    (Kind::WrongMtu, "wrong-mtu"),
    (Kind::SecondInterface, "second-interface"),
    (Kind::DeadWebhook, "dead-webhook"),
    (Kind::SecondCluster, "second-cluster"),
    (Kind::FollowersDown, "followers-down"),
    (Kind::Vanish, "vanish"),
];

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Kind {
    /// A member is killed with SIGKILL, and started again later.
    Kill,
    /// A member is paused with SIGSTOP, and resumed later with SIGCONT.
    Pause,
    /// A member is partitioned from the other members, but not from clients.
    Isolate,
    /// A member is partitioned from both the other members and the clients.
    CutOff,
    /// A member receives no packets from the other members, but they still receive its packets.
    OneWay,
    /// Two members are partitioned from each other, while a third reaches both.
    Bridge,
    /// A member is repeatedly isolated and reconnected.
    Flap,
    /// A part of the packets between members is lost.
    Loss,
    /// Packets between the cluster's members are delayed.
    Delay,
    /// Every fsync of a member is delayed.
    SlowFsync,
    /// The member's disk runs out of space.
    FullDisk,
    /// A member's wall clock is skewed.
    Clock,
    /// A member is removed, wiped and added again.
    Members,
    /// The members are stopped with SIGTERM and restarted, one after the other.
    RollingRestart,
    /// All members are killed with SIGKILL at once.
    All,
    /// A node's agent is killed with SIGKILL, while its containers keep running.
    Agent,
    /// The database processes on a node are killed with SIGKILL.
    Containers,
    /// A whole node stops, including its containers and mounts, and starts again later.
    Reboot,
    /// The leader is killed with SIGKILL as soon as a volume has been provisioned for a claim.
    Provision,
    /// A node is cordoned, and its pods are deleted.
    Drain,
    /// A master's disk runs out of inodes.
    FullInodes,
    /// All masters are restored from a snapshot that was taken some seconds earlier.
    Restore,
    /// A node's link goes down and up repeatedly, and finally stays down.
    LinkFlap,
    /// During a rollout, the node that holds a load balancer's address is cut off from the masters, but not from other machines.
    NodeIsolate,
    /// All masters are down for longer than a load balancer address takes to fail over to another node.
    MastersDown,
    /// Two nodes have a second interface for pod traffic, joined by a direct cable. That interface goes down on the node that holds the
    /// load balancer's address.
    CableDown,
    /// Two nodes exchange pod traffic over a direct cable. The one that holds the load balancer's address is switched off, so the other
    /// loses the carrier on that cable.
    CablePeerOff,
    /// A node's main routing table is flushed. The test then restores only the routes of the host's own network configuration, so the agent
    /// must restore its own routes.
    FlushRoutes,
    /// A node's nftables are flushed, and forwarding is turned off.
    FlushRules,
    /// The bridge of a node's pods is deleted.
    DeleteBridge,
    /// A node's cluster DNS is killed with SIGKILL.
    KillDns,
    /// A node's containerd is killed with SIGKILL.
    KillContainerd,
    /// A node's containerd is paused with SIGSTOP, and the fault never resumes it with SIGCONT.
    PauseContainerd,
    /// Another file takes the place of a node's containerd binary.
    ReplaceContainerd,
    /// A node loses power: all its processes end, and its disk loses unsynced writes.
    PowerCut,
    /// A node's disk runs out of space.
    NodeFullDisk,
    /// A node's disk runs out of inodes.
    NodeFullInodes,
    /// A node's clock is stepped, and later stepped back.
    NodeClock,
    /// A mount on a pod's emptyDir hangs.
    HungMount,
    /// A node's round trip to all other machines takes seconds.
    SlowLink,
    /// A master can take only a little more memory, so the kernel drops its page cache or kills it.
    MemoryCap,
    /// A pod fills its emptyDir. Like all `Hog` faults, this targets a small node that joins the cluster for the fault.
    HogEmptyDir,
    /// A pod fills its container's writable layer.
    HogLayer,
    /// A pod fills the disk with its log.
    HogLogs,
    /// A pod uses up all free inodes.
    HogInodes,
    /// Unused images fill the disk.
    HogImages,
    /// A pod takes all memory.
    HogMemory,
    /// A pod uses up all available process IDs.
    HogPids,
    /// One master misses writes, and then the other master is killed, so that the witness is the only survivor that has those writes.
    WitnessAhead,
    /// The LAN drops packets with pods' addresses, and those of VXLAN.
    BlockedTunnel,
    /// The LAN silently drops large packets between nodes.
    WrongMtu,
    /// The nodes get a second interface with the default route, and restart without `--node-ip`.
    SecondInterface,
    /// A webhook for pods has lost its Service.
    DeadWebhook,
    /// Another cluster on the LAN wants an address that this one announces, and this one's cables are out for a moment.
    SecondCluster,
    /// All followers are down for longer than a lease lasts, while the leader stays.
    FollowersDown,
    /// A member loses its link and its power again and again, so that its connections end without being closed.
    Vanish,
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (_, name) = KINDS.iter().find(|(kind, _)| kind == self).expect("every fault has a row");
        f.write_str(name)
    }
}

impl FromStr for Kind {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let found = KINDS.iter().find(|(_, name)| *name == text);
        let known = || KINDS.iter().map(|(_, name)| *name).collect::<Vec<_>>().join(", ");
        found.map(|(kind, _)| *kind).ok_or_else(|| anyhow::anyhow!("known faults are {}", known()))
    }
}

impl Kind {
    /// Returns the faults of `--faults mixed`. A change of this list changes the schedule of every seed.
    pub fn mixed() -> impl Iterator<Item = Self> {
        KINDS.iter().map(|(kind, _)| *kind).filter(|kind| !matches!(kind, Self::FollowersDown | Self::Vanish))
    }

    /// Returns whether the fault sets up, observes and reverts a situation of its own. It begins in a recovered cluster, and runs alone.
    fn is_scenario(self) -> bool {
        self.is_hog() || self.is_partial() || self.is_stall() || self.is_of_surroundings()
    }

    /// Returns the target that this kind of fault always has, such as a node or the leader. Returns `None` if the target is drawn at random
    /// for each fault.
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
            Self::Restore | Self::Vanish | Self::DeadWebhook | Self::SecondCluster => Some(Target::Random),
            Self::Provision | Self::WitnessAhead | Self::FollowersDown => Some(Target::Leader),
            _ => self.is_scenario().then_some(Target::Node),
        }
    }
}

/// The target of a fault. It is resolved to machines when the fault is injected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Target {
    /// One of the agent nodes, which are not members of the store.
    Node,
    Leader,
    Follower,
    /// The fault targets the leader, and enough other members to form a quorum.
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
