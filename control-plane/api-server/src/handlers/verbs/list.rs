//! Handles the `list` verb, which returns the objects of a kind at one revision. The result is paginated if the client asks for that.

use std::sync::{Arc, LazyLock};

use api_machinery::{ListMeta, ShardInfo, Status};
use flow_control::{Budget, Reservation};

use super::list_token::ContinueToken;
use crate::endpoints::negotiation::Shape;
use crate::endpoints::{Context, Response, render};
use crate::handlers::Core;
use crate::registry::Resource;
use crate::storage::cache::{Account, CachedObject, KindCache, Page, Selected};
use crate::storage::errors::from_store;
use crate::storage::scope::{ReadRevision, Scope};

/// The bytes of a list that a connection buffers if its client does not read. Smaller lists are not charged.
const BUFFERED_BYTES: usize = 320 << 10;
const TOO_MANY_UNSENT: &str = "Too many lists have not been read, please try again later.";

/// The memory of the lists that are being sent. Unlike upstream's, they hold no seats, which would bound their number.
static UNSENT: LazyLock<Budget> = LazyLock::new(|| Budget::new(256 << 20));

pub(super) async fn run(core: &Core, cx: &Context, resource: &Resource) -> Result<Response, Status> {
    let (meta, objects) = read(core, cx, resource).await?;
    let reservation = reserve(cx, &objects)?;
    let mut response = render::list(&core.heavy, cx, resource, &meta, objects).await?;
    if let Some(reservation) = reservation {
        response.body = response.body.holding(reservation);
    }
    Ok(response)
}

/// Charges a large list to its user. Superusers and callers in the process are exempt.
fn reserve(cx: &Context, objects: &[Arc<CachedObject>]) -> Result<Option<Reservation<'static>>, Status> {
    let is_exempt = cx.origin.remote.is_none() || cx.user.is_in_group(auth::SUPERUSERS);
    let room = objects.iter().try_fold(BUFFERED_BYTES, |room, object| room.checked_sub(object.json_len()));
    if is_exempt || room.is_some() {
        return Ok(None);
    }
    let account = Account { budget: &UNSENT, ..Account::of(&cx.user.name) };
    let reservation = account.reserve(BUFFERED_BYTES + size_of_val(objects));
    reservation.map(Some).ok_or_else(|| Status::too_many_requests(TOO_MANY_UNSENT, 1))
}

/// Reads the objects that a list request selects, or the requested page of them, with the list's metadata.
pub(super) async fn read(
    core: &Core,
    cx: &Context,
    resource: &Resource,
) -> Result<(ListMeta, Vec<Arc<CachedObject>>), Status> {
    let mut scope = cx.scope(resource)?;
    let mut page = Page { limit: cx.query.page_limit(), ..Page::default() };
    let selected = if cx.query.continue_token.is_empty() {
        at(core, resource, &scope, &page).await?
    } else {
        let token = ContinueToken::decode(&cx.query.continue_token)?;
        if !matches!(scope.read_revision, ReadRevision::Newest | ReadRevision::Any) {
            return Err(Status::bad_request("specifying resource version is not allowed when using continue"));
        }
        scope.read_revision = token.revision.map_or(ReadRevision::Newest, ReadRevision::At);
        page.from.clone_from(&token.start);
        let read = at(core, resource, &scope, &page).await;
        read.map_err(|status| {
            if status.is_expired() { Status::continue_expired(Some(token.without_revision().encode())) } else { status }
        })?
    };
    let mut meta = meta(&selected, &scope);
    if resource.kind.is_custom() && cx.accepted.shape == Shape::Object {
        meta.continue_token.get_or_insert_default();
    }
    Ok((meta, selected.objects))
}

fn meta(selected: &Selected, scope: &Scope) -> ListMeta {
    let shard_info = scope.shard().map(|shard| ShardInfo { selector: shard.to_string() });
    let mut meta = ListMeta { resource_version: selected.revision.to_string(), shard_info, ..ListMeta::default() };
    if let (true, Some(last)) = (selected.more, selected.objects.last()) {
        // All pages show one revision; one that goes on after its own was forgotten has begun a new one.
        let last = scope.keys().relative(&last.key);
        meta.continue_token = Some(ContinueToken::after(selected.revision, last).encode());
        meta.remaining_item_count = selected.remaining.and_then(|n| i64::try_from(n).ok());
    }
    meta
}

/// Selects a page of objects at the revision that the scope requests.
async fn at(core: &Core, resource: &Resource, scope: &Scope, page: &Page) -> Result<Selected, Status> {
    let source = resource.wait_until_fresh_or_source(&core.caches, scope.read_revision).await?;
    // A filter looks into objects of this version: those among the keys are converted first.
    let is_past = matches!(scope.read_revision, ReadRevision::At(_));
    if scope.is_unfiltered() || source.is_none() && !(is_past && resource.view.is_some()) {
        return select(core, resource, source, scope, page).await;
    }
    let rest = Page { from: page.from.clone(), limit: 0 };
    let all = select(core, resource, source, &scope.unfiltered(), &rest).await?;
    Ok(page.filter(all.objects, scope, all.revision))
}

/// Selects one page of the objects in `scope`. If `source` is `None`, the page comes from the cache of the requested API version. Otherwise
/// it comes from `source`, the cache of the objects as they are stored, and is then converted to the requested version.
async fn select(
    core: &Core,
    resource: &Resource,
    source: Option<&Arc<KindCache>>,
    scope: &Scope,
    page: &Page,
) -> Result<Selected, Status> {
    let cache = match source {
        Some(source) => source,
        None => resource.stored("list")?,
    };
    let known = match scope.read_revision {
        // What the store has forgotten is gone for every reader at the same time, whatever a cache may still know.
        ReadRevision::At(revision) if !core.caches.remembers(revision) => Err(revision),
        ReadRevision::At(revision) => cache.select_at(revision, scope, page).ok_or(revision),
        _ if !cache.holds_objects() => Err(core.caches.revision()),
        _ => Ok(cache.select(scope, page)),
    };
    let mut selected = match known {
        Ok(selected) if source.is_none() => return Ok(selected),
        Ok(selected) => selected,
        Err(revision) => {
            let stored = core.caches.select_stored(cache, scope, page, revision);
            stored.await.map_err(from_store)?
        }
    };
    selected.objects = resource.present(selected.objects).await?;
    Ok(selected)
}
