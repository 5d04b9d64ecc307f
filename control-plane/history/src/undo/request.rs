//! Finds the changes that a request asks to undo: by their IDs, by the names of objects, or by a period.

use api_machinery::{Reason, Status};

use super::Undo;
use super::choice::{self, Candidates};
use crate::Pause;
use crate::api::{Effect, ObjectFilter};
use crate::caller::Caller;
use crate::journal::{Entry, Scan};
use crate::selection::Selection;

#[derive(Default)]
pub(super) struct Request {
    /// The changes to undo. They are sorted, and there is at least one.
    pub changes: Vec<Entry>,
    /// The number of changes that match the request but are not in `changes`, because the user is not permitted to see them.
    pub hidden: usize,
    /// Whether the journal holds only a part of a deletion.
    pub is_incomplete: bool,
    /// Whether changes of the period are left out, because they followed an earlier undo.
    pub ends_early: bool,
    pub warnings: Vec<String>,
}

fn not_in_journal(wanted: &str) -> Status {
    let why = format!("the history has no {wanted} that you may see; `xebec history -A` lists the changes");
    Status::new(410, Reason::Gone, why)
}

impl Request {
    pub async fn find(caller: &mut Caller<'_>, pause: Option<Pause>) -> Result<Self, Status> {
        let query = &caller.query;
        let (has_ids, is_period) = (!query.changes.is_empty(), query.all);
        let is_named = |object: &ObjectFilter| !object.types.is_empty() && object.name.is_some();
        let is_complete = if is_period {
            query.since.is_some() && !has_ids
        } else {
            has_ids || !query.objects.is_empty() && query.objects.iter().all(is_named)
        };
        if !is_complete {
            return Err(Status::bad_request(
                "an undo needs either changes, or resources with names, or all=true and since",
            ));
        }
        if let Some(pause) = pause.filter(|_| !has_ids) {
            let why =
                format!("the last changes may not be recorded: {pause}. An earlier change can be undone with --change");
            return Err(Status::new(409, Reason::Conflict, why));
        }
        let (selection, mut request) = (Selection::of(caller).await?, Self::default());
        if is_period {
            request.add_period(caller, selection).await?;
        } else {
            let entries = selection.scan(caller.host).collect(|entry| selection.matches(entry));
            let entries = caller.visible(entries.await?).await;
            if has_ids {
                request.add_ids(&caller.query.changes, entries)?;
            } else {
                request.add_names(caller, &selection, &entries).await?;
            }
        }
        request.changes.sort_by_key(|entry| entry.change.id);
        request.changes.dedup_by_key(|entry| entry.change.id);
        Ok(request)
    }

    fn add_ids(&mut self, ids: &[u64], entries: Vec<Entry>) -> Result<(), Status> {
        let is_missing = |id: &&u64| entries.iter().all(|entry| entry.change.id != **id);
        if let Some(id) = ids.iter().find(is_missing) {
            return Err(not_in_journal(&format!("change {id}")));
        }
        self.changes = entries;
        Ok(())
    }

    async fn add_names(
        &mut self,
        caller: &mut Caller<'_>,
        selection: &Selection<'_>,
        entries: &[Entry],
    ) -> Result<(), Status> {
        for (position, object) in caller.query.objects.clone().iter().enumerate() {
            let own = entries.iter().filter(|entry| selection.is_of_object(position, entry));
            let mut own = Vec::from_iter(own.cloned());
            if own.iter().any(|entry| entry.scope() != own[0].scope()) {
                return Err(Status::bad_request(format!("{object} was changed in several namespaces: name one")));
            }
            // `deploy,svc web` names two objects.
            own.sort_by(|one, other| one.change.group_resource().cmp(&other.change.group_resource()));
            let known = self.changes.len();
            for own in own.chunk_by(|one, next| one.change.group_resource() == next.change.group_resource()) {
                let candidates = choice::by_name(own, &caller.request.user.name);
                let change = self.choose(caller, candidates).await?;
                self.changes.extend(change.cloned());
            }
            if self.changes.len() == known {
                return Err(not_in_journal(&format!("update or deletion of {object}")));
            }
        }
        Ok(())
    }

    /// Chooses which change of an object to undo: its last deletion or a later update. If both exist, the update is chosen only if undoing
    /// the deletion would no longer change anything.
    async fn choose<'e>(
        &mut self,
        caller: &mut Caller<'_>,
        candidates: Candidates<'e>,
    ) -> Result<Option<&'e Entry>, Status> {
        let Some((deletion, update)) = candidates.deletion.zip(candidates.update) else {
            return Ok(candidates.deletion.or(candidates.update));
        };
        let request = Self { changes: vec![deletion.clone()], ..Self::default() };
        let steps = Undo::new(caller, request).await?.plan().await?.steps;
        let (deleted, updated) = (&deletion.change, &update.change);
        if steps.iter().all(|step| matches!(step.effect, Effect::Unchanged | Effect::Skip)) {
            return Ok(Some(update));
        }
        if candidates.is_restored && steps.iter().any(|step| step.effect.writes()) {
            self.warnings.push(format!(
                "this continues an earlier undo; to revert the later update of {}, use --change {}",
                updated.object(),
                updated.id
            ));
            return Ok(Some(deletion));
        }
        let why = format!(
            "nothing was changed, because {} can mean two changes:\n  \
             its deletion at {:.0} by {}: xebec undo --change {}\n  \
             a later update at {:.0} by {}: xebec undo --change {}",
            deleted.object(),
            deleted.time,
            deleted.user,
            deleted.id,
            updated.time,
            updated.user,
            updated.id,
        );
        Err(Status::new(409, Reason::Conflict, why))
    }

    async fn add_period(&mut self, caller: &mut Caller<'_>, selection: Selection<'_>) -> Result<(), Status> {
        // The mistake may include the deletion of the namespace.
        let (selection, since) = (selection.with_earlier_namespaces(), caller.query.since);
        let entries = selection.scan(caller.host).collect(|entry| since <= Some(entry.change.time));
        let entries = entries.await?;
        let period = choice::in_period(&entries, |entry| selection.matches(entry));
        for entry in period.changes {
            if caller.sees(entry).await {
                self.changes.push(entry.clone());
            } else if caller.may_list(entry).await {
                self.hidden += 1;
            }
        }
        if self.changes.is_empty() {
            return Err(not_in_journal("such change"));
        }
        let later = caller.visible(period.after_undo.into_iter().cloned().collect());
        if let Some(first) = later.await.first() {
            self.ends_early = true;
            self.warnings.push(format!(
                "the changes that followed an earlier undo of this period are left alone; --since {} undoes them",
                first.change.time
            ));
        }
        if caller.query.objects.is_empty() && !caller.request.info.namespace.is_empty() {
            let outside = Scan::new(caller.host.store(), &[""]).collect(|entry| {
                let mut authors = self.changes.iter().map(|own| &own.change.user);
                selection.passes_filters(entry) && authors.any(|user| *user == entry.change.user)
            });
            if let Some(first) = caller.visible(outside.await?).await.first() {
                self.warnings.push(format!(
                    "the same users also changed objects outside of all namespaces, such as {}; without -n, those are undone too",
                    first.change.object()
                ));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::super::targets::tests::journal;
    use super::*;

    #[test]
    fn undo_request_is_rejected_entirely_if_one_of_its_change_ids_is_unknown() {
        let entries = journal(&["update secrets/a a", "delete secrets/b b"]);
        let mut request = Request::default();
        let status = request.add_ids(&[1, 3], entries.clone()).unwrap_err();
        assert_eq!(status.code, 410);
        assert!(status.message.contains("no change 3 "), "{status}");
        assert!(request.changes.is_empty());
        request.add_ids(&[1, 2], entries).unwrap();
        assert_eq!(request.changes.len(), 2);
    }
}
