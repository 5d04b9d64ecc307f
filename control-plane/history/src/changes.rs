//! Lists and purges the entries of the change journal.

use std::cmp::Reverse;

use api_machinery::Status;

use crate::api::{Action, CHANGES, Change, ChangeList, Purged};
use crate::caller::Caller;
use crate::journal::{self, Entry, SECRETS};
use crate::selection::Selection;
use crate::{Pause, diff};

const DEFAULT_PAGE: usize = 100;
const LARGEST_PAGE: usize = 2000;
/// The limit on the total size of the objects that are diffed for one page of the change history. The page ends with the change whose diff
/// exceeds the limit.
const DIFFED_BYTES_LIMIT: u64 = 4 << 20;

pub(crate) async fn list(caller: &mut Caller<'_>, pause: Option<Pause>) -> Result<ChangeList, Status> {
    let limit = caller.query.limit.unwrap_or(DEFAULT_PAGE).clamp(1, LARGEST_PAGE);
    let selection = Selection::of(caller).await?;
    let (mut scan, mut newest) = (selection.scan(caller.host), Vec::new());
    while let Some(mut page) = scan.next_page().await? {
        page.retain(|entry| selection.matches(entry));
        newest.extend(caller.visible(page).await);
        newest.sort_by_key(|entry| Reverse(entry.change.id));
        newest.truncate(limit + 1);
    }
    let (mut items, mut diffed) = (Vec::new(), 0);
    for entry in newest.iter().take(limit) {
        items.push(shown(caller, entry).await?);
        diffed += entry.weight();
        if caller.query.diff && diffed > DIFFED_BYTES_LIMIT {
            break;
        }
    }
    Ok(ChangeList { more: newest.len() > items.len(), items, paused: pause.map(|pause| pause.to_string()) })
}

/// Returns the change of a journal entry as the API shows it, with its diff if the request asks for one.
pub(crate) async fn shown(caller: &Caller<'_>, entry: &Entry) -> Result<Change, Status> {
    let mut change = entry.change.clone();
    if caller.query.diff
        && matches!(change.action, Action::Update | Action::Delete)
        && let Some(states) = journal::states(caller.host.store(), entry).await?
    {
        let is_secret = change.group_resource() == SECRETS;
        let hides = is_secret && !caller.query.show_secrets;
        if is_secret && !hides {
            caller.audit_secret(&change.namespace, &change.name);
        }
        let diff = tokio::task::spawn_blocking(move || diff::unified(&states, hides));
        change.diff = Some(diff.await.map_err(Status::internal_error)?);
    }
    Ok(change)
}

pub(crate) async fn purge(caller: &mut Caller<'_>) -> Result<Purged, Status> {
    // A Role with wildcards must not let a tenant erase what it did.
    caller.require("deletecollection", CHANGES, "").await?;
    let selection = Selection::of(caller).await?.with_earlier_namespaces();
    let matches = |entry: &Entry| selection.matches(entry);
    let changes = if caller.query.dry_run {
        selection.scan(caller.host).collect(matches).await?.len()
    } else {
        selection.scan(caller.host).delete(matches).await?
    };
    Ok(Purged { changes })
}
