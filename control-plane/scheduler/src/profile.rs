//! A profile: the plugins for the pods that ask for one scheduler's name, with weights and settings.
//!
//! Upstream: `pkg/scheduler/profile`.

use std::collections::HashMap;
use std::sync::Arc;

use crate::args::Args;
use crate::framework::{Filter, PostFilter, PreEnqueue, Reserve, Score};
use crate::plugins::{FILTERS, POST_FILTERS, PRE_ENQUEUES, RESERVES, SCORES};

/// The name under which pods ask for a scheduler if they name none.
pub const DEFAULT_NAME: &str = "default-scheduler";

/// See the module.
#[derive(Clone)]
pub struct Profile {
    /// Lives as long as the process, as the configuration does.
    pub name: &'static str,
    pub args: Arc<Args>,
    /// Of how many nodes (percent) the best is chosen, in large clusters. None: fewer, the larger the cluster is.
    pub percentage: Option<usize>,
    pub pre_enqueues: Vec<&'static PreEnqueue>,
    pub filters: Vec<&'static Filter>,
    /// With their weights.
    pub scores: Vec<(&'static Score, i64)>,
    pub reserves: Vec<&'static Reserve>,
    pub post_filters: Vec<&'static PostFilter>,
}

impl Default for Profile {
    fn default() -> Self {
        Self {
            name: DEFAULT_NAME,
            args: Arc::default(),
            percentage: None,
            pre_enqueues: PRE_ENQUEUES.iter().collect(),
            filters: FILTERS.iter().collect(),
            scores: SCORES.iter().map(|row| (row, row.weight)).collect(),
            reserves: RESERVES.iter().collect(),
            post_filters: POST_FILTERS.iter().collect(),
        }
    }
}

/// All profiles by name.
#[derive(Clone)]
pub struct Profiles(HashMap<&'static str, Arc<Profile>>);

impl Profiles {
    pub fn new(profiles: impl IntoIterator<Item = Profile>) -> Self {
        let profiles = profiles.into_iter();
        Self(profiles.map(|p| (p.name, Arc::new(p))).collect())
    }

    pub fn iter(&self) -> impl Iterator<Item = &Arc<Profile>> {
        self.0.values()
    }

    /// The profile for pods that name this scheduler.
    pub fn get(&self, scheduler_name: Option<&str>) -> Option<&Arc<Profile>> {
        self.0.get(scheduler_name.unwrap_or(DEFAULT_NAME))
    }
}

impl Default for Profiles {
    fn default() -> Self {
        Self::new([Profile::default()])
    }
}
