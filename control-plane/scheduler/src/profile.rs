//! A scheduler profile: the plugins, weights and settings for the pods that request one scheduler name.
//!
//! Upstream: `pkg/scheduler/profile`.

use std::collections::HashMap;
use std::sync::Arc;

use crate::args::Args;
use crate::framework::{Filter, PostFilter, PreEnqueue, Reserve, Score};
use crate::plugins::{FILTERS, POST_FILTERS, PRE_ENQUEUES, RESERVES, SCORES};

/// The scheduler name of pods that do not set `schedulerName`.
pub const DEFAULT_NAME: &str = "default-scheduler";

/// A scheduler profile: the plugins, weights and settings for the pods that request one scheduler name.
#[derive(Clone)]
pub struct Profile {
    /// The profile's scheduler name. Like the configuration, it lives as long as the process.
    pub name: &'static str,
    pub args: Arc<Args>,
    /// `percentageOfNodesToScore`: the share of a large cluster's nodes from which the best is chosen. With `None`, the share shrinks as
    /// the cluster grows.
    pub percentage: Option<usize>,
    pub pre_enqueues: Vec<&'static PreEnqueue>,
    pub filters: Vec<&'static Filter>,
    /// The enabled Score plugins with their weights.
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

    /// Returns the scheduling profile for pods with this `schedulerName`, if there is one. A `scheduler_name` of `None` stands for the
    /// default scheduler.
    pub fn get(&self, scheduler_name: Option<&str>) -> Option<&Arc<Profile>> {
        self.0.get(scheduler_name.unwrap_or(DEFAULT_NAME))
    }
}

impl Default for Profiles {
    fn default() -> Self {
        Self::new([Profile::default()])
    }
}
