//! The scheduler's plugin interface: the types of the entries in the tables in `plugins.rs`.
//!
//! In a scheduling cycle each filter prepares itself once (PreFilter: it may reject the pod as a whole, or skip it), then checks nodes one
//! by one; scores rank the feasible nodes; Reserve plugins record the choice and may return work to be done before the pod is bound
//! (PreBind). If no node is feasible, PostFilter plugins may preempt. All of it is pure except for the [`Task`]s.
//!
//! Upstream: `pkg/scheduler/framework`.

use std::borrow::Cow;
use std::cell::OnceCell;
use std::collections::{BTreeSet, HashMap};
use std::rc::Rc;
use std::sync::Arc;

use api_client::{Client, EventRecorder, Informers, ObjectKey};
use api_machinery::Status;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

use crate::args::Args;
use crate::cache::Cluster;
use crate::cluster_events::ClusterEvents;
use crate::filters::{Diagnosis, Filters};
use crate::node_info::NodeInfo;
use crate::pod_info::PodInfo;

/// The highest score that a plugin gives a node before weighting.
pub const MAX_SCORE: i64 = 100;

/// The context of one scheduling cycle: the pod, the cluster and the plugin arguments.
#[derive(Clone, Copy)]
pub struct Cycle<'a> {
    pub pod: &'a Arc<PodInfo>,
    pub cluster: &'a Cluster,
    /// The plugin arguments of the pod's scheduling profile.
    pub args: &'a Args,
}

/// A reason why a node rejects a pod. The failure message counts the nodes per reason.
pub type Reason = Cow<'static, str>;

/// Why a filter rejects a node, or the pod as a whole.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rejection {
    /// The reasons for the rejection. There is at least one.
    pub reasons: Vec<Reason>,
    /// Whether preempting some of the node's pods could make the pod fit.
    pub resolvable: bool,
}

impl Rejection {
    /// Creates a rejection with upstream's status `Unschedulable`, which means that preempting pods on the node may make the pod fit.
    pub fn unschedulable(reason: impl Into<Reason>) -> Self {
        Self { reasons: vec![reason.into()], resolvable: true }
    }

    /// Creates a rejection that preemption cannot resolve, like upstream's `UnschedulableAndUnresolvable`.
    pub fn unresolvable(reason: impl Into<Reason>) -> Self {
        Self { reasons: vec![reason.into()], resolvable: false }
    }
}

/// A filter, prepared for one pod, that checks one node. The node may be a copy with pods hypothetically added or removed; see
/// [`NodeInfo::changes`].
pub type NodeFilter<'a> = Box<dyn Fn(&NodeInfo) -> Result<(), Rejection> + 'a>;
/// A prepared Score plugin, which gives one node a raw score.
pub type NodeScore<'a> = Box<dyn Fn(&NodeInfo) -> i64 + 'a>;

/// The cell in which a filter stores an error that aborts the pod's scheduling cycle, like upstream's `Error` status.
pub type Abort = Rc<OnceCell<String>>;

/// The result of preparing a filter for a pod (PreFilter).
pub struct PreFilterResult<'a> {
    /// If a PreFilter sets this, only the nodes with these names can be feasible for the pod.
    pub only: Option<BTreeSet<String>>,
    pub check: Option<NodeFilter<'a>>,
    pub abort: Option<Abort>,
}

impl<'a> PreFilterResult<'a> {
    /// Upstream's `Skip`: the filter does not apply to this pod.
    pub fn skip() -> Self {
        Self { only: None, check: None, abort: None }
    }

    pub fn each(check: impl Fn(&NodeInfo) -> Result<(), Rejection> + 'a) -> Self {
        Self { check: Some(Box::new(check)), ..Self::skip() }
    }

    pub fn only(names: BTreeSet<String>, check: impl Fn(&NodeInfo) -> Result<(), Rejection> + 'a) -> Self {
        Self { only: Some(names), ..Self::each(check) }
    }
}

/// A PreEnqueue plugin. If it keeps a pod out of the scheduling queue, the scheduler sets no condition on that pod and records no Event for
/// it.
pub struct PreEnqueue {
    pub name: &'static str,
    /// The cluster events after which this PreEnqueue plugin may admit a pod that it held back. A change of the pod itself always counts
    /// too.
    pub events: ClusterEvents,
    pub admits: fn(&Cluster, &PodInfo) -> bool,
}

/// A Filter plugin, as an entry in the table of filters.
pub struct Filter {
    pub name: &'static str,
    /// The plugin's queueing hints: the events after which it may accept the pod.
    pub events: fn(&PodInfo) -> ClusterEvents,
    /// Prepares the filter for a pod (PreFilter). An error rejects the pod without evaluating any node.
    pub prepare: for<'a> fn(Cycle<'a>) -> Result<PreFilterResult<'a>, Rejection>,
}

/// The method by which a plugin's raw scores are scaled to the range from 0 to [`MAX_SCORE`].
pub enum Normalize {
    /// A Score plugin's raw scores are used unchanged, because they are already between 0 and the maximum score.
    AsIs,
    /// A Score plugin's raw scores are scaled proportionally, so that the highest of them becomes [`MAX_SCORE`].
    HighestIsBest,
    /// A Score plugin's raw scores are scaled and reversed, so that a raw score of 0 becomes the maximum score and the highest raw score
    /// becomes 0.
    LowestIsBest,
    /// A Score plugin's raw scores are scaled so that the lowest becomes 0 and the highest becomes the maximum score.
    Spread,
    /// Lower raw scores are better. The lowest raw score is mapped to the maximum score, and the highest to `lowest / highest` of the
    /// maximum. A negative raw score becomes 0.
    FewestIsBest,
}

/// A Score plugin, as an entry in the table of scores.
pub struct Score {
    pub name: &'static str,
    pub weight: i64,
    pub normalize: Normalize,
    /// Prepares the scoring of the feasible nodes (PreScore). Returns `None` if the plugin would score all nodes equally.
    pub prepare: for<'a> fn(Cycle<'a>, &[&'a NodeInfo]) -> Option<NodeScore<'a>>,
}

/// The clients and settings that a [`Task`] may use.
#[derive(Clone)]
pub struct Handle {
    /// The plugin arguments of the pod's scheduling profile.
    pub args: Arc<Args>,
    pub client: Client,
    pub informers: Informers,
    pub recorder: EventRecorder,
    /// The tokens that cancel the pre-bind tasks of each pod, by pod UID. A pod whose token a preemption has taken is not bound.
    pub pre_binds: Arc<Mutex<HashMap<String, CancellationToken>>>,
}

/// Asynchronous work that a plugin requests. It runs outside the lock on the scheduler's state.
pub type Task = Box<dyn FnOnce(Handle) -> BoxFuture<'static, Result<(), TaskError>> + Send>;

/// Why a [`Task`] failed.
#[derive(Debug, thiserror::Error)]
pub enum TaskError {
    #[error("failed to evict pod {pod}: {}", .status.message)]
    Eviction { pod: ObjectKey, status: Box<Status> },
    #[error("failed to deallocate claim {claim}: {}", .status.message)]
    Deallocation { claim: ObjectKey, status: Box<Status> },
    /// A PreBind step failed. The message is upstream's, and users see it in the pod's events.
    #[error("{0}")]
    PreBind(String),
}

/// A Reserve function: it records a pod on a node, and returns the task to run before the pod is bound, if any.
pub type Reservation = fn(&mut Cluster, &Args, &Arc<PodInfo>, &str) -> Result<Option<Task>, Rejection>;

/// A Reserve plugin: its name, and the functions that make and undo its reservation for a pod.
pub struct Reserve {
    pub name: &'static str,
    /// Records that the pod, which the scheduler has just assumed on the node, will be bound there. If the function returns a task, that
    /// task is awaited before the binding is written. If the task fails, the pod is not bound.
    pub reserve: Reservation,
    /// Undoes the reservation, because the pod will not be bound to the node. It is also called if `reserve` failed or never ran, and if
    /// another pod with the same name has appeared since.
    pub unreserve: fn(&mut Cluster, &PodInfo, &str),
}

/// The result of a PostFilter plugin, which tries to make an unschedulable pod fit by preempting pods or by deallocating a ResourceClaim.
#[derive(Default)]
pub struct PostFilterResult {
    /// The text that a PostFilter plugin appends to the scheduler's message about why the pod fits on no node. It may be empty.
    pub message: String,
    /// The node that the pod is nominated for.
    pub nominated: Option<String>,
    pub task: Option<Task>,
}

/// The name and the function of a PostFilter plugin, as listed in the table of these plugins. Once one plugin acts on the unschedulable
/// pod, the later plugins are not run.
pub struct PostFilter {
    pub name: &'static str,
    pub run: for<'a> fn(Cycle<'a>, &Filters<'a>, &Diagnosis<'a>) -> PostFilterResult,
}
