//! ResourceQuota: charges an object against its namespace's quotas when it is written.
//!
//! The usage is stored in each quota's status, and changes in the same transaction as the object. So two API servers never both grant the
//! same remaining quota, and a failed write consumes no quota. A recount of the usage is correct if it reads the quota first and then
//! counts objects that are at least as new, because any later create also changes the quota.
//!
//! Upstream: `staging/src/k8s.io/apiserver/pkg/admission/plugin/resourcequota`.

mod controller;
mod count;
mod devices;
mod limited;
mod recounts;
mod scope;
#[cfg(test)]
mod tests;
mod usage;

use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;
use std::time::Instant;

use api_client::{AdminKind, ObjectReader};
use api_machinery::{ObjectExt, Quantity, Status};
use component_helpers::resource::{ResourceList, add, quantities};
use dyn_async::dyn_async;
use features::Features;
use serde_json::{Value, json};
use tokio::sync::Mutex;
use validation::is_review;

use super::forbid;
use crate::interfaces::{Admission, Attributes, CommitPlan, CompanionWrite, Operation};

use recounts::Recounts;

pub use controller::run_quota_controller;
pub(super) use limited::Configuration;

/// The number of locks that serialize quota updates, and so the number of namespaces whose usage can be counted concurrently. The locks
/// only avoid write conflicts; the conditional write ensures correctness.
const LOCKS: usize = 64;
/// The resources that quotas never count, as upstream.
const IGNORED: [(&str, &str); 3] = [("", "events"), ("events.k8s.io", "events"), ("", "bindings")];

pub(super) struct ResourceQuota {
    reader: Arc<dyn ObjectReader>,
    locks: Box<[Arc<Mutex<()>>]>,
    hasher: RandomState,
    recounts: Recounts,
    limited: Configuration,
}

impl ResourceQuota {
    pub(super) fn new(reader: Arc<dyn ObjectReader>) -> Self {
        let locks = std::iter::repeat_with(Arc::default).take(LOCKS).collect();
        Self {
            reader,
            locks,
            hasher: RandomState::new(),
            recounts: Recounts::default(),
            limited: Configuration::default(),
        }
    }

    pub(super) fn with_limited(self, limited: Configuration) -> Self {
        Self { limited, ..self }
    }

    /// Waits until the caches have caught up with all writes in the store, so that they hold every object that the quotas count.
    async fn catch_up(&self) -> Result<(), Status> {
        let latest = self.reader.get_latest("", "resourcequotas", "", "");
        latest.await.map(drop)
    }

    async fn recount(&self, quota: &Arc<Value>, features: Features) -> Result<ResourceList, Status> {
        let began = Instant::now();
        self.catch_up().await?;
        let used = count::usage(self.reader.clone(), quota.clone(), features).await?;
        self.recounts.record(quota, began, used.clone());
        Ok(used)
    }

    /// Returns the quota's usage after the write, or `None` if the write does not change it. `arrival` is when the write reached this
    /// plugin.
    async fn check(
        &self,
        attributes: &Attributes,
        object: &Value,
        quota: &Arc<Value>,
        arrival: Instant,
    ) -> Result<Option<ResourceList>, Status> {
        let (group, resource) = (attributes.group.as_str(), attributes.resource.as_str());
        let hard = quantities(quota.field(&["spec", "hard"]));
        let counts = |name: &String| usage::counts(group, resource, name);
        let tracked: Vec<&String> = hard.keys().filter(|name| counts(name)).collect();
        if tracked.is_empty() {
            return Ok(None);
        }
        let matches = scope::matches(quota, group, resource, object, attributes.features);
        if matches
            && (group, resource) == ("", "pods")
            && let Some(missing) = usage::missing_requests(object, &tracked, attributes.features)
        {
            return Err(forbid(attributes, format!("failed quota: {}: {missing}", quota.name())));
        }
        let of = |object: &Value| {
            if scope::matches(quota, group, resource, object, attributes.features) {
                usage::of(&*self.reader, group, resource, object)
            } else {
                ResourceList::new()
            }
        };
        let mut delta = of(object);
        for (name, amount) in attributes.old.as_deref().map(of).unwrap_or_default() {
            let new = delta.get(&name).copied().unwrap_or(Quantity::ZERO);
            delta.insert(name, new - amount);
        }
        delta.retain(|name, amount| hard.contains_key(name) && !amount.is_zero());
        if delta.is_empty() {
            return Ok(None);
        }
        let used = quantities(quota.field(&["status", "used"]));
        if hard.keys().all(|name| used.contains_key(name))
            && let Ok(used) = add_within_quota(quota, &hard, used, &delta)
        {
            return Ok(Some(used));
        }
        // Not counted yet, or counted before something went away: recount before refusing.
        let used = match self.recounts.since(quota, arrival) {
            Some(used) => used,
            None => self.recount(quota, attributes.features).await?,
        };
        add_within_quota(quota, &hard, used, &delta).map(Some).map_err(|reason| forbid(attributes, reason))
    }
}

/// Returns whether the quota has a limit towards which the written kind counts.
fn limits(quota: &Value, attributes: &Attributes) -> bool {
    let mut names = quota["spec"]["hard"].as_object().into_iter().flat_map(|hard| hard.keys());
    names.any(|name| usage::counts(&attributes.group, &attributes.resource, name))
}

/// Adds `delta` to the usage and returns the sum, or an error message if that exceeds the quota.
fn add_within_quota(
    quota: &Value,
    hard: &ResourceList,
    mut used: ResourceList,
    delta: &ResourceList,
) -> Result<ResourceList, String> {
    let before = used.clone();
    add(&mut used, delta);
    let over: Vec<&String> = delta
        .iter()
        .filter(|(name, amount)| amount.sign() > 0 && used.get(*name) > hard.get(*name))
        .map(|(name, _)| name)
        .collect();
    if over.is_empty() {
        // What was not counted in cannot be given back.
        used.values_mut().for_each(|amount| *amount = (*amount).max(Quantity::ZERO));
        return Ok(used);
    }
    let show = |list: &ResourceList| {
        let amount = |name: &&String| list.get(*name).copied().unwrap_or(Quantity::ZERO);
        over.iter().map(|name| format!("{name}={}", amount(name))).collect::<Vec<_>>().join(",")
    };
    Err(format!(
        "exceeded quota: {}, requested: {}, used: {}, limited: {}",
        quota.name(),
        show(delta),
        show(&before),
        show(hard)
    ))
}

/// Returns the fields of a claim's status that count towards quota: the capacity that a resizer has allocated, and the volume's current and
/// target attributes classes.
fn counted_status(claim: Option<&Value>) -> [Option<&Value>; 3] {
    const PATHS: [&[&str]; 3] = [
        &["status", "allocatedResources"],
        &["status", "currentVolumeAttributesClassName"],
        &["status", "modifyVolumeStatus"],
    ];
    PATHS.map(|path| claim.and_then(|claim| claim.field(path)))
}

fn to_value(list: &ResourceList) -> Value {
    list.iter()
        .map(|(name, amount)| (name.clone(), json!(amount.to_string())))
        .collect::<serde_json::Map<_, _>>()
        .into()
}

#[dyn_async]
impl Admission for ResourceQuota {
    fn name(&self) -> &'static str {
        "ResourceQuota"
    }

    fn handles(&self, attributes: &Attributes) -> bool {
        let resource = (attributes.group.as_str(), attributes.resource.as_str());
        if attributes.namespace.is_empty() || IGNORED.contains(&resource) || is_review(resource.0, resource.1) {
            return false;
        }
        if attributes.is_bootstrap {
            return false;
        }
        match (attributes.operation, attributes.subresource.as_str()) {
            (Operation::Create, "") => true,
            (Operation::Update, "resize") => resource == ("", "pods"),
            (Operation::Update, "") if resource == ("", "pods") => {
                // Nothing else that counts can change in a running pod.
                let deadline =
                    |pod: Option<&Value>| pod.and_then(|p| p.number(&["spec", "activeDeadlineSeconds"])).is_some();
                deadline(attributes.object.as_ref()) != deadline(attributes.old.as_deref())
            }
            (Operation::Update, "") => {
                matches!(resource, ("", "services" | "persistentvolumeclaims"))
            }
            (Operation::Update, "status") => {
                resource == ("", "persistentvolumeclaims")
                    && counted_status(attributes.object.as_ref()) != counted_status(attributes.old.as_deref())
            }
            _ => false,
        }
    }

    async fn plan_commit(&self, attributes: &Attributes) -> Result<CommitPlan, Status> {
        let namespace = Some(attributes.namespace.as_str());
        let quotas = || self.reader.list(AdminKind::RESOURCE_QUOTAS, namespace);
        if self.limited.check(&*self.reader, attributes, quotas).is_err() {
            // The quota may just have been created.
            self.catch_up().await?;
            self.limited.check(&*self.reader, attributes, quotas)?;
        }
        let Some(object) = attributes.object.as_ref().filter(|_| !quotas().is_empty()) else {
            return Ok(CommitPlan::default());
        };
        let (mut plan, arrival) = (CommitPlan::default(), Instant::now());
        // A write that no quota limits does not wait for the lock.
        let is_limited = || quotas().iter().any(|quota| limits(quota, attributes));
        if !is_limited() {
            self.catch_up().await?;
            if !is_limited() {
                return Ok(plan);
            }
        }
        if !attributes.dry_run {
            let lock = self.hasher.hash_one(&attributes.namespace) as usize % LOCKS;
            let turn = self.locks[lock].clone().lock_owned();
            plan.lock = Some(flow_control::release_while(turn).await);
        }
        self.catch_up().await?;
        for quota in quotas() {
            let Some(used) = self.check(attributes, object, &quota, arrival).await? else {
                continue;
            };
            let mut changed = Value::clone(&quota);
            changed["status"]["hard"] = changed["spec"]["hard"].clone();
            changed["status"]["used"] = to_value(&used);
            plan.companions.push(CompanionWrite { group: "", resource: "resourcequotas", object: changed });
        }
        Ok(plan)
    }
}
