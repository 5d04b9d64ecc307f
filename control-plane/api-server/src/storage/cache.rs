//! The watch cache. It holds every object as the bytes that are sent to clients, and one watch on the store keeps it current.
//!
//! An object is encoded when it changes and never when it is read. Reads and watches are served from the cache. The store is asked only for
//! its current revision, for history that the cache no longer holds, and for Events. This module does not depend on HTTP or users.
//!
//! Upstream: `staging/src/k8s.io/apiserver/pkg/storage/cacher`.

mod encoded;
mod event;
mod feed;
mod history;
mod in_use;
mod kind_cache;
mod object;
mod objects;
mod packed;
mod parsed;
mod presentation;
mod recent;
mod replay;
mod stored;
mod type_meta;
mod unread;
mod watch;
mod watcher;

pub(crate) use event::{CacheEvent, EventType, line as event_line};
pub(crate) use feed::{Caches, FeedError, custom_prefix};
pub(crate) use kind_cache::{KindCache, Page, Selected};
pub(crate) use object::{CachedObject, with_resource_version};
pub(crate) use objects::Layout;
pub(crate) use presentation::{GrowthBudget, Presentation};
pub(crate) use recent::recent_protobuf;
pub(crate) use replay::ResumeError;
pub(crate) use unread::{Account, SMALL_BYTES, is_sharing_free};
pub(crate) use watch::{Change, Watch};
pub(crate) use watcher::Interest;
