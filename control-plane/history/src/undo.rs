//! Plans and runs an undo.
//!
//! An undo keeps no state of its own. Each request compares the journal with the cluster, so it can be repeated on any master.

mod cascade;
mod choice;
mod decision;
mod kinds;
mod loss;
mod objects;
mod reactions;
mod request;
mod restore;
mod revert;
mod targets;

use std::collections::{BTreeSet, HashMap, HashSet};

use api_machinery::versions::unavailable;
use api_machinery::{SignedDuration, Status, Timestamp};
use futures::{StreamExt, stream};
use health::invariant;
use serde_json::Value;

use crate::api::{Action, Effect, Failure, Plan, Step, UNDOS};
use crate::caller::Caller;
use crate::journal::{CLAIMS, Entry, Scan, VOLUMES};
use crate::{Pause, changes};
use decision::Decision;
use kinds::{Stage, stage};
use objects::Objects;
use reactions::ScaleDown;
use request::Request;
use targets::{Cause, Goal, Target};

/// The number of objects that an undo handles concurrently, so that the store can sync their writes together.
const CONCURRENT: usize = 16;
/// The number of times that an undo retries its write to one object after a conflict with a controller's write.
const CONFLICT_RETRIES: usize = 5;
/// A cascading deletion counts as finished once the garbage collector has deleted nothing more for this long.
const SETTLING: SignedDuration = SignedDuration::from_secs(1);
/// The part of an error message that identifies a rejection by a ResourceQuota. As in Kubernetes, admission errors have no specific
/// `reason`, so this text and `MISSING_ACCOUNT` are searched for in the message.
const EXCEEDED_QUOTA: &str = "exceeded quota";
const MISSING_ACCOUNT: &str = "error looking up service account";

/// The state of one undo request.
struct Undo<'a> {
    caller: &'a Caller<'a>,
    objects: Objects<'a>,
    request: Request,
    /// No object is a target twice.
    stages: Vec<Vec<Target>>,
    /// For each object to be undone, by its UID: the index of its stage in the undo, and its index within that stage.
    positions: HashMap<String, (usize, usize)>,
}

pub(crate) async fn run(caller: &mut Caller<'_>, pause: Option<Pause>) -> Result<Plan, Status> {
    let request = Request::find(caller, pause).await?;
    let undo = Undo::new(caller, request).await?;
    let mut plan = undo.plan().await?;
    if !undo.caller.query.dry_run && !plan.blocked && plan.waits_for().is_none() {
        undo.apply(&mut plan.steps).await;
    }
    Ok(plan)
}

/// Returns the journal entries that are relevant to undoing `changes`, sorted: those that may be consequences of the changes, such as
/// cascading deletions, and those about the same objects.
async fn related(caller: &Caller<'_>, changes: &[Entry]) -> Result<Vec<Entry>, Status> {
    let changes = || changes.iter().map(|entry| &entry.change);
    let uids = HashSet::<_>::from_iter(changes().map(|change| &change.uid));
    let helm_users = HashSet::<_>::from_iter(changes().filter_map(reactions::helm_user));
    let has_cascade = changes().any(|change| {
        matches!(change.action, Action::Delete | Action::Finalize) || reactions::may_be_scale_down(change)
    });
    let mut scopes = BTreeSet::from_iter(changes().map(|change| change.namespace.as_str()));
    // What is outside of all namespaces can own objects in each, and a release can have objects in each.
    if scopes.contains("") || !helm_users.is_empty() {
        scopes.clear();
    }
    let scan = Scan::new(caller.host.store(), &Vec::from_iter(scopes));
    scan.collect(|entry| {
        uids.contains(&entry.change.uid)
            || has_cascade && (cascade::may_concern(entry) || reactions::concerns_releases(entry))
            || helm_users.contains(&entry.change.user)
    })
    .await
}

/// Returns a warning if the undo of a namespace's `deletion` leaves out objects that were deleted just before it. `covered` holds the UIDs
/// of the objects that the undo acts on.
async fn preceding_warning(
    caller: &mut Caller<'_>,
    deletion: &Entry,
    related: &[Entry],
    covered: &HashSet<String>,
) -> Option<String> {
    let mut left_out = Vec::new();
    for entry in cascade::preceding(deletion, related) {
        if !covered.contains(&entry.change.uid) && caller.sees(entry).await {
            left_out.push(&entry.change);
        }
    }
    let example = left_out.first()?.object();
    let ids = Vec::from_iter(left_out.iter().map(|change| change.id.to_string())).join(",");
    Some(format!(
        "what was deleted just before the namespace, such as {example}, does not come back with it; `xebec undo --change {ids},{}` \
         restores that too",
        deletion.change.id
    ))
}

/// Runs the futures with limited concurrency and returns their outputs in order.
async fn concurrently<F: Future>(all: Vec<F>) -> Vec<F::Output> {
    stream::iter(all).buffered(CONCURRENT).collect().await
}

impl<'a> Undo<'a> {
    async fn new(caller: &'a mut Caller<'_>, mut request: Request) -> Result<Self, Status> {
        let authorities = request.changes.iter().map(|entry| caller.authority(entry));
        for namespace in BTreeSet::from_iter(authorities) {
            caller.require("create", UNDOS, namespace).await?;
        }
        let related = related(caller, &request.changes).await?;
        let (mut changes, mut condemned) = (Vec::new(), Vec::new());
        for entry in &request.changes {
            let mut all = vec![entry];
            all.extend(reactions::uninstallation(caller.host, entry, &related).await?);
            all.extend(reactions::uninstall_marks(caller.host, entry, &related).await?);
            if let Some(scale_down) = ScaleDown::of(caller.host, entry).await? {
                all.extend(scale_down.deleted_claims(&related));
                condemned.extend(scale_down.condemned_claims(caller.host));
            }
            changes.extend(all.into_iter().map(|one| (one.clone(), Cause::of(entry))));
        }
        changes.sort_by_key(|(entry, _)| entry.change.id);
        let (targets, is_incomplete) = targets::of(&changes, &related);
        request.is_incomplete = is_incomplete;
        if is_incomplete {
            let warning = "the history holds only a part of this deletion; a backup has the rest";
            request.warnings.push(warning.to_owned());
        }
        let (mut visible, mut uids) = (Vec::new(), HashSet::new());
        for target in targets.into_iter().chain(condemned) {
            if !caller.sees(&target.entry).await {
                request.hidden += 1;
            } else if uids.insert(target.entry.change.uid.clone()) {
                visible.push(target);
            }
        }
        if !caller.query.all {
            for deletion in &request.changes {
                request.warnings.extend(preceding_warning(caller, deletion, &related, &uids).await);
            }
        }
        let stages = targets::stages(visible);
        let positions = stages.iter().enumerate().flat_map(|(stage, targets)| {
            let uids = targets.iter().map(|target| target.entry.change.uid.clone());
            uids.zip((0..).map(move |position| (stage, position)))
        });
        let positions = HashMap::from_iter(positions);
        invariant(
            positions.len() == stages.iter().map(Vec::len).sum::<usize>(),
            "an undo has one target for each object",
        );
        Ok(Self { objects: Objects::new(caller.host), caller, request, positions, stages })
    }

    fn targets(&self) -> impl Iterator<Item = &Target> {
        self.stages.iter().flatten()
    }

    /// Returns the `Target` (an object that this undo acts on) with the UID `uid`. Returns `None` if there is none, or if the undo's
    /// intended effect on it is not `goal`.
    fn target(&self, uid: &str, goal: Goal) -> Option<&Target> {
        let (stage, position) = *self.positions.get(uid)?;
        Some(&self.stages[stage][position]).filter(|target| target.goal == goal)
    }

    fn restores(&self, uid: &str) -> bool {
        self.target(uid, Goal::Restore).is_some()
    }

    async fn decide(&self, target: &Target) -> Result<Decision, Status> {
        let current = self.objects.get(&target.entry).await?;
        let kind = self.objects.kind(&target.entry);
        let lacking = |object: &Value| match &kind {
            Some(kind) => unavailable(kind, object, self.caller.request.features),
            None => Vec::new(),
        };
        // The API keeps the fields of a disabled feature in an object that already has them.
        let kept = current.as_ref().map(lacking).unwrap_or_default();
        let decision = match target.goal {
            Goal::Delete => self.decide_creation(target, current.as_ref()),
            Goal::Revert => self.decide_updates(target, current.clone()).await?,
            Goal::Restore => self.decide_deletion(target, current.clone()).await?,
            Goal::Keep => revert::keep_claim(target, current.clone()),
        };
        let decision = self.guard(decision, target, current.as_ref());
        let mut lost = lacking(&decision.body);
        lost.retain(|path| decision.effect == Effect::Restore || !kept.contains(path));
        let decision = decision.losing(&lost, self.caller.query.overwrite, self.caller.request.features);
        Ok(decision.authorized(self.caller, &target.entry).await)
    }

    /// Keeps the decision from causing the loss of a claim or a volume.
    fn guard(&self, decision: Decision, target: &Target, current: Option<&Value>) -> Decision {
        let query = &self.caller.query;
        let write = loss::Write {
            entry: &target.entry,
            current,
            is_of_period: query.all,
            is_named: query.changes.contains(&target.entry.change.id),
            overwrite: query.overwrite,
        };
        loss::guard(decision, &write, &self.objects)
    }

    async fn preview(&self, target: &Target) -> Result<Step, Status> {
        Ok(self.decide(target).await?.step(&target.entry))
    }

    async fn plan(&self) -> Result<Plan, Status> {
        let previews = Vec::from_iter(self.targets().map(|target| self.preview(target)));
        let mut steps = concurrently(previews).await.into_iter().collect::<Result<Vec<_>, _>>()?;
        let blocked = self.resolve_conflicts(&mut steps);
        let is_settling = self.is_settling();
        for (target, step) in self.targets().zip(&mut steps) {
            // A namespace or a CRD outlasts its objects. Other owners go first, and nothing marks the end of their cascade.
            if is_settling
                && target.is_root
                && step.effect == Effect::Restore
                && stage(&target.entry) != Stage::Container
            {
                step.effect = Effect::Wait;
                step.note = "its dependents may still be being deleted".to_owned();
            }
        }
        let mut warnings = self.request.warnings.clone();
        if let hidden @ 1.. = self.request.hidden {
            warnings.push(format!("{hidden} more objects were changed, which you may not read"));
        }
        let (first, others) = (self.request.changes.split_first()).expect("a request has a change");
        Ok(Plan {
            change: changes::shown(self.caller, first).await?,
            more_changes: others.iter().map(|entry| entry.change.clone()).collect(),
            steps,
            warnings,
            incomplete: self.request.is_incomplete,
            ends_early: self.request.ends_early,
            blocked,
        })
    }

    /// Returns whether the conflicts in `steps` block the whole undo. If the user asked for a partial undo, the conflicting objects are
    /// left out instead. If such an object is an owner or a namespace, the steps of the objects that were deleted with it are marked as
    /// conflicts too, so that they are left out as well.
    fn resolve_conflicts(&self, steps: &mut [Step]) -> bool {
        if self.caller.query.partial {
            self.leave_out_mixed_namespaces(steps);
        }
        let conflicts = self.targets().zip(&*steps);
        let conflicts = conflicts.filter(|(_, step)| step.effect == Effect::Conflict);
        let conflicts =
            HashMap::<_, _>::from_iter(conflicts.map(|(target, _)| (target.entry.change.uid.as_str(), target)));
        if !self.caller.query.partial {
            return !conflicts.is_empty() || self.request.hidden > 0;
        }
        let named = self.request.changes.iter().map(|entry| &entry.change);
        let failed = named.filter(|change| conflicts.contains_key(change.uid.as_str()));
        let failed = HashSet::<_>::from_iter(failed.map(|change| change.id));
        if failed.len() == self.request.changes.len() {
            return true;
        }
        for (target, step) in self.targets().zip(steps) {
            let namespace = conflicts.get(target.entry.namespace_uid.as_str());
            let lacks_namespace = namespace.is_some_and(|one| one.goal == Goal::Restore);
            if step.effect.writes() && (lacks_namespace || failed.contains(&target.cause.id)) {
                step.effect = Effect::Conflict;
                step.note = "it is left out with its owner or its namespace".to_owned();
            }
        }
        false
    }

    /// Skips all of the undo's writes in a namespace if two things are true there: a step has a conflict, and the undo would delete an
    /// object in order to restore an earlier one with the same name.
    ///
    /// A partial undo of such a namespace is unsafe. A newer object that stays, such as a claim, may depend on an object that would be
    /// replaced, such as the Secret with the password for the claim's data.
    fn leave_out_mixed_namespaces(&self, steps: &mut [Step]) {
        let mut mixed = targets::namespaces_with_replacements(self.targets());
        let conflicts = steps.iter().filter(|step| step.effect == Effect::Conflict);
        let with_conflicts = HashSet::<_>::from_iter(conflicts.map(|step| step.namespace.clone()));
        mixed.retain(|name| with_conflicts.contains(*name));
        for step in steps {
            if step.effect.writes() && mixed.contains(step.namespace.as_str()) {
                step.effect = Effect::Conflict;
                step.note =
                    "it is left out with its namespace, which has both a conflict and objects that were replaced"
                        .to_owned();
            }
        }
    }

    fn is_settling(&self) -> bool {
        let now = Timestamp::now();
        self.targets()
            .any(|target| target.goal == Goal::Restore && now.duration_since(target.entry.change.time).abs() < SETTLING)
    }

    /// Runs the steps of an undo stage by stage. A stage runs only if the earlier ones succeeded. For example, a StatefulSet that was
    /// restored without its PersistentVolumeClaims would get new, empty ones.
    async fn apply(&self, steps: &mut [Step]) {
        let has_conflict = steps.iter().any(|step| step.effect == Effect::Conflict);
        invariant(!has_conflict || self.caller.query.partial, "only a partial undo goes on despite a conflict");
        let mut rest = steps.iter_mut();
        for stage in &self.stages {
            let writes = stage.iter().zip(&mut rest).filter(|(_, step)| step.effect.writes());
            let writes = Vec::from_iter(writes.map(|(target, step)| self.apply_step(target, step)));
            if concurrently(writes).await.contains(&false) {
                return;
            }
        }
        // All owners are back now.
        let is_there =
            |step: &Step| step.failure.is_none() && (step.effect.writes() || step.effect == Effect::Unchanged);
        let owned = self
            .targets()
            .zip(steps)
            .filter(|(target, step)| target.goal == Goal::Restore && !target.entry.owners.is_empty() && is_there(step));
        let links = Vec::from_iter(owned.map(|(target, step)| self.apply_step(target, step)));
        concurrently(links).await;
    }

    /// Runs one step of an undo, and records the outcome in `step`. Returns whether the later stages of the undo may run.
    async fn apply_step(&self, target: &Target, step: &mut Step) -> bool {
        let mut outcome = self.write(target).await;
        for _ in 0..CONFLICT_RETRIES {
            if outcome.as_ref().is_err_and(|status| status.code == 409) {
                outcome = self.write(target).await;
            }
        }
        let Err(status) = outcome else { return true };
        // A restored CRD is not served at once. A webhook that is down gives 500, and may never come back.
        let is_partial = self.caller.query.partial;
        let transient = matches!(status.code, 404 | 409 | 429 | 501..)
            || status.code == 500 && !is_partial
            || status.message.contains(MISSING_ACCOUNT);
        let fatal = stage(&target.entry) == Stage::Container;
        step.failure = Some(Failure { message: status.message.clone(), transient, fatal });
        is_partial && !transient && !fatal
    }

    /// Performs the write that undoes the changes of one target object. What to write is decided again at this point, because the undo's
    /// plan does not keep the objects' content, and because earlier stages of the undo have changed the cluster.
    async fn write(&self, target: &Target) -> Result<(), Status> {
        let decision = self.decide(target).await?;
        let (query, change) = (&self.caller.query, &target.entry.change);
        invariant(!query.dry_run, "a dry run writes nothing");
        let deletes_data = decision.effect == Effect::Delete && matches!(change.group_resource(), CLAIMS | VOLUMES);
        let is_agreed = query.overwrite || query.changes.contains(&change.id);
        invariant(!deletes_data || is_agreed, "an undo deletes a claim or a volume only if the user has asked for it");
        decision.send(self.caller, &target.entry, target.cause.id).await
    }
}
