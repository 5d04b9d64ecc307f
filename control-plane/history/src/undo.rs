//! Plans and runs an undo.
//!
//! An undo keeps no state of its own. Each request compares the journal with the cluster, so it can be repeated on any master.

mod cascade;
mod decision;
mod kinds;
mod objects;
mod restore;
mod revert;

use api_machinery::{Reason, SignedDuration, Status, Timestamp};
use futures::{StreamExt, stream};

use crate::api::{Action, Effect, Failure, Plan, Step, UNDOS};
use crate::caller::Caller;
use crate::journal::{CRDS, Entry, NAMESPACES, Scan};
use crate::selection::Selection;
use crate::{Pause, changes};
use cascade::Cascade;
use decision::Decision;
use objects::Objects;

/// Objects that are handled at the same time, so that the store can sync them together.
const CONCURRENT: usize = 16;
/// How often a step is decided again because a controller wrote first.
const CONFLICT_RETRIES: usize = 5;
/// The garbage collector counts as done when it has deleted nothing of a cascade for this long.
const SETTLING: SignedDuration = SignedDuration::from_secs(1);
/// Rejections that end when a controller has caught up.
const TRANSIENT_MESSAGES: [&str; 2] = [
    "status unknown for quota",
    "error looking up service account",
];

/// One request.
struct Undo<'a> {
    caller: Caller<'a>,
    objects: Objects<'a>,
    root: Entry,
    cascade: Cascade,
}

pub(crate) async fn run(mut caller: Caller<'_>, pause: Option<Pause>) -> Result<Plan, Status> {
    let root = find_root(&mut caller, pause).await?;
    caller
        .require("create", UNDOS, caller.authority(&root))
        .await?;
    // What is outside of all namespaces can own objects in each.
    let scopes =
        Vec::from_iter(Some(root.change.namespace.as_str()).filter(|name| !name.is_empty()));
    let related = Scan::new(caller.host.store(), &scopes)
        .collect(|entry| cascade::may_concern(&root, entry))
        .await?;
    let mut cascade = Cascade::of(&root, &related);
    let mut hidden = 0;
    for stage in &mut cascade.stages {
        hidden += stage.len();
        *stage = caller.visible(std::mem::take(stage)).await;
        hidden -= stage.len();
    }
    let undo = Undo {
        objects: Objects::new(caller.host),
        caller,
        root,
        cascade,
    };
    let mut plan = undo.plan(hidden).await?;
    if !undo.caller.query.dry_run && !plan.blocked && plan.waits_for().is_none() {
        undo.apply(&mut plan.steps).await;
    }
    Ok(plan)
}

async fn find_root(caller: &mut Caller<'_>, pause: Option<Pause>) -> Result<Entry, Status> {
    let wanted = match (
        caller.query.change,
        &caller.query.resource,
        &caller.query.name,
    ) {
        (Some(id), ..) => format!("change {id}"),
        (None, Some(resource), Some(name)) => format!("update or deletion of {resource}/{name}"),
        _ => {
            return Err(Status::bad_request(
                "an undo needs a change, or a resource and a name",
            ));
        }
    };
    if let (None, Some(pause)) = (caller.query.change, &pause) {
        let why = format!(
            "the last {wanted} may not be recorded: {pause}. An earlier change can be undone with --change"
        );
        return Err(Status::new(409, Reason::Conflict, why));
    }
    let selection = Selection::of(caller);
    let entries = selection
        .scan()
        .collect(|entry| selection.matches(entry))
        .await?;
    let entries = caller.visible(entries).await;
    if entries
        .iter()
        .any(|entry| entry.scope() != entries[0].scope())
    {
        return Err(Status::bad_request(
            "objects of this name were changed in several namespaces: name one",
        ));
    }
    let root = match caller.query.change {
        Some(_) => entries.first(),
        None => cascade::latest(&entries, &caller.request.user.name),
    };
    root.cloned().ok_or_else(|| {
        Status::new(
            410,
            Reason::Gone,
            format!(
                "the journal has no {wanted} that you may see; `xebec history -A` lists the changes"
            ),
        )
    })
}

/// Runs the futures some at a time, and keeps their order.
async fn concurrently<F: Future>(all: Vec<F>) -> Vec<F::Output> {
    stream::iter(all).buffered(CONCURRENT).collect().await
}

impl Undo<'_> {
    fn is_root(&self, entry: &Entry) -> bool {
        entry.change.uid == self.root.change.uid
    }

    async fn decide(&self, entry: &Entry) -> Result<Decision, Status> {
        let current = self.objects.get(entry).await?;
        let decision = match entry.change.action {
            Action::Create => self.decide_creation(entry, current),
            Action::Update => self.decide_update(entry, current).await?,
            Action::Delete | Action::Finalize => self.decide_deletion(entry, current).await?,
        };
        Ok(decision.authorized(&self.caller, entry).await)
    }

    async fn preview(&self, entry: &Entry) -> Result<Step, Status> {
        Ok(self.decide(entry).await?.step(entry))
    }

    /// `hidden` is the number of deleted objects that the user may not see.
    async fn plan(&self, hidden: usize) -> Result<Plan, Status> {
        let previews = Vec::from_iter(self.cascade.entries().map(|entry| self.preview(entry)));
        let mut steps = concurrently(previews)
            .await
            .into_iter()
            .collect::<Result<Vec<_>, _>>()?;
        let is_partial = self.caller.query.partial;
        let mut blocked = hidden > 0 && !is_partial;
        for (entry, step) in self.cascade.entries().zip(&mut steps) {
            blocked |= step.effect == Effect::Conflict && (!is_partial || self.is_root(entry));
            if self.is_root(entry) && step.effect == Effect::Restore && self.is_settling() {
                (step.effect, step.note) = (
                    Effect::Wait,
                    "its dependents may still be being deleted".to_owned(),
                );
            }
        }
        let mut warnings = Vec::new();
        if hidden > 0 {
            warnings.push(format!(
                "{hidden} more objects were deleted, which you may not read"
            ));
        }
        if self.cascade.is_incomplete {
            warnings.push(
                "the journal holds only a part of this deletion; a backup has the rest".to_owned(),
            );
        }
        Ok(Plan {
            change: changes::shown(&self.caller, &self.root).await?,
            steps,
            warnings,
            blocked,
        })
    }

    /// A namespace or a CRD outlasts its objects. Other owners go first, and nothing marks the end of their cascade.
    fn is_settling(&self) -> bool {
        let now = Timestamp::now();
        !matches!(self.root.change.group_resource(), NAMESPACES | CRDS)
            && self
                .cascade
                .entries()
                .any(|entry| now.duration_since(entry.change.time).abs() < SETTLING)
    }

    /// A stage runs only after those before it: a StatefulSet without its claims would get empty ones.
    async fn apply(&self, steps: &mut [Step]) {
        let mut rest = steps.iter_mut();
        for stage in &self.cascade.stages {
            let writes = stage
                .iter()
                .zip(&mut rest)
                .filter(|(_, step)| step.effect.writes());
            let writes = Vec::from_iter(writes.map(|(entry, step)| self.apply_step(entry, step)));
            if concurrently(writes).await.contains(&false) {
                return;
            }
        }
        // All owners are back now.
        let is_there = |step: &Step| {
            step.failure.is_none() && (step.effect.writes() || step.effect == Effect::Unchanged)
        };
        let owned = self
            .cascade
            .entries()
            .zip(steps)
            .filter(|(entry, step)| !entry.owners.is_empty() && is_there(step));
        let links = Vec::from_iter(owned.map(|(entry, step)| self.apply_step(entry, step)));
        concurrently(links).await;
    }

    /// Returns whether later stages may run.
    async fn apply_step(&self, entry: &Entry, step: &mut Step) -> bool {
        let mut outcome = self.write(entry).await;
        for _ in 0..CONFLICT_RETRIES {
            if outcome.as_ref().is_err_and(|status| status.code == 409) {
                outcome = self.write(entry).await;
            }
        }
        let Err(status) = outcome else { return true };
        // A restored CRD is not served at once. A webhook that is down gives 500, and may never come back.
        let is_partial = self.caller.query.partial;
        let transient = matches!(status.code, 404 | 409 | 429 | 501..)
            || status.code == 500 && !is_partial
            || TRANSIENT_MESSAGES
                .iter()
                .any(|part| status.message.contains(part));
        step.failure = Some(Failure {
            message: status.message.clone(),
            transient,
        });
        is_partial && !transient && !self.is_root(entry)
    }

    /// Decides again, because the plan holds no objects and earlier stages have changed the cluster.
    async fn write(&self, entry: &Entry) -> Result<(), Status> {
        self.decide(entry)
            .await?
            .send(&self.caller, entry, self.root.change.id)
            .await
    }
}
