//! What a plugin is: the types that the tables in `plugins.rs` are made of.
//!
//! In a scheduling cycle each filter prepares itself once (PreFilter: it may reject the pod as a whole, or skip it), then checks
//! nodes one by one; scores rank the feasible nodes; Reserve plugins record the choice and may return work to be done before the
//! pod is bound (PreBind). Where no node is feasible, PostFilter plugins may preempt. All of it is pure except for the [`Task`]s.
//!
//! Upstream: `pkg/scheduler/framework`.

use std::borrow::Cow;
use std::cell::OnceCell;
use std::collections::BTreeSet;
use std::rc::Rc;
use std::sync::Arc;

use api_client::{Client, EventRecorder, Informers, ObjectKey};
use api_machinery::Status;
use futures::future::BoxFuture;

use crate::args::Args;
use crate::cache::Cluster;
use crate::cluster_events::ClusterEvents;
use crate::filters::{Diagnosis, Filters};
use crate::node_info::NodeInfo;
use crate::pod_info::PodInfo;

/// The highest score that a plugin gives a node before weighting.
pub const MAX_SCORE: i64 = 100;

/// All that a plugin may know while it decides about a pod.
#[derive(Clone, Copy)]
pub struct Cycle<'a> {
    pub pod: &'a Arc<PodInfo>,
    pub cluster: &'a Cluster,
    /// The settings of the pod's profile.
    pub args: &'a Args,
}

/// Why a node cannot take a pod, in the words that users see counted.
pub type Reason = Cow<'static, str>;

/// Why a filter rejects a node, or the pod as a whole.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rejection {
    /// At least one.
    pub reasons: Vec<Reason>,
    /// Whether the node could take the pod without some of the pods that it has.
    pub resolvable: bool,
}

impl Rejection {
    /// Upstream's `Unschedulable`: removing pods from the node may help.
    pub fn unschedulable(reason: impl Into<Reason>) -> Self {
        Self {
            reasons: vec![reason.into()],
            resolvable: true,
        }
    }

    /// Upstream's `UnschedulableAndUnresolvable`: preemption cannot help.
    pub fn unresolvable(reason: impl Into<Reason>) -> Self {
        Self {
            reasons: vec![reason.into()],
            resolvable: false,
        }
    }
}

/// Looks at one node, which may be a trial copy: see [`NodeInfo::changes`].
pub type NodeFilter<'a> = Box<dyn Fn(&NodeInfo) -> Result<(), Rejection> + 'a>;
/// Gives one node a raw score.
pub type NodeScore<'a> = Box<dyn Fn(&NodeInfo) -> i64 + 'a>;

/// Where a filter puts an error that ends the pod's scheduling cycle: upstream's `Error`.
pub type Abort = Rc<OnceCell<String>>;

/// What a filter returns once it knows the pod.
pub struct PreFilterResult<'a> {
    /// Where given, no other nodes than these can take the pod.
    pub only: Option<BTreeSet<String>>,
    pub check: Option<NodeFilter<'a>>,
    pub abort: Option<Abort>,
}

impl<'a> PreFilterResult<'a> {
    /// Upstream's `Skip`: the filter does not apply to this pod.
    pub fn skip() -> Self {
        Self {
            only: None,
            check: None,
            abort: None,
        }
    }

    pub fn each(check: impl Fn(&NodeInfo) -> Result<(), Rejection> + 'a) -> Self {
        Self {
            check: Some(Box::new(check)),
            ..Self::skip()
        }
    }

    pub fn only(
        names: BTreeSet<String>,
        check: impl Fn(&NodeInfo) -> Result<(), Rejection> + 'a,
    ) -> Self {
        Self {
            only: Some(names),
            ..Self::each(check)
        }
    }
}

/// One row of the table of gates. A pod that one holds back waits without a condition or an event.
pub struct PreEnqueue {
    pub name: &'static str,
    /// After which it may admit the pod, besides changes of the pod.
    pub events: ClusterEvents,
    pub admits: fn(&Cluster, &PodInfo) -> bool,
}

/// One row of the table of filters.
pub struct Filter {
    pub name: &'static str,
    /// Its queueing hints: the events after which it may accept the pod.
    pub events: fn(&PodInfo) -> ClusterEvents,
    /// An error rejects the pod as a whole: no node is looked at.
    pub prepare: for<'a> fn(Cycle<'a>) -> Result<PreFilterResult<'a>, Rejection>,
}

/// How raw scores become 0 to [`MAX_SCORE`].
pub enum Normalize {
    /// They are already.
    AsIs,
    /// The highest becomes the maximum.
    HighestIsBest,
    /// The lowest (0) becomes the maximum.
    LowestIsBest,
    /// Lowest to highest is spread over the whole scale.
    Spread,
    /// The lowest becomes the maximum, the highest its share of that; a negative one becomes 0.
    FewestIsBest,
}

/// One row of the table of scores.
pub struct Score {
    pub name: &'static str,
    pub weight: i64,
    pub normalize: Normalize,
    /// None where all nodes are alike to the plugin. It gets the feasible nodes.
    pub prepare: for<'a> fn(Cycle<'a>, &[&'a NodeInfo]) -> Option<NodeScore<'a>>,
}

/// What a [`Task`] may use.
#[derive(Clone)]
pub struct Handle {
    /// The settings of the pod's profile.
    pub args: Arc<Args>,
    pub client: Client,
    pub informers: Informers,
    pub recorder: EventRecorder,
}

/// Work outside of the lock.
pub type Task = Box<dyn FnOnce(Handle) -> BoxFuture<'static, Result<(), TaskError>> + Send>;

/// Why a [`Task`] failed.
#[derive(Debug, thiserror::Error)]
pub enum TaskError {
    #[error("failed to evict pod {pod}: {}", .status.message)]
    Eviction { pod: ObjectKey, status: Box<Status> },
    #[error("failed to deallocate claim {claim}: {}", .status.message)]
    Deallocation {
        claim: ObjectKey,
        status: Box<Status>,
    },
    /// In upstream's words, which users see in the pod's events.
    #[error("{0}")]
    PreBind(String),
}

/// Records a pod on a node, and says what is to be done before the pod is bound.
pub type Reservation =
    fn(&mut Cluster, &Args, &Arc<PodInfo>, &str) -> Result<Option<Task>, Rejection>;

/// One row of the table of reservations.
pub struct Reserve {
    pub name: &'static str,
    /// Records that the pod, just counted on the node, will be bound there. The task, if any, is awaited before the
    /// binding is written; when it fails, the pod is not bound.
    pub reserve: Reservation,
    /// The pod will not be bound there after all. Also called where `reserve` has rejected, or was not asked,
    /// and where another pod of that name has come since.
    pub unreserve: fn(&mut Cluster, &PodInfo, &str),
}

/// The result of preemption or deallocation.
#[derive(Default)]
pub struct PostFilterResult {
    /// Follows the reasons in the message that users see; may be empty.
    pub message: String,
    /// The node that the pod is nominated for.
    pub nominated: Option<String>,
    pub task: Option<Task>,
}

/// One row of the table of post filters: the first that has something to do ends the search.
pub struct PostFilter {
    pub name: &'static str,
    pub run: for<'a> fn(Cycle<'a>, &Filters<'a>, &Diagnosis<'a>) -> PostFilterResult,
}
