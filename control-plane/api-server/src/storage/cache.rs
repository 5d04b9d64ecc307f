//! The watch cache: every object as the bytes that clients get, kept current by one watch on the store.
//!
//! An object is encoded when it changes and never when it is read. Reads and watches are served from here; the store itself is
//! asked only for its revision, for history that is no longer held, and for Events. Knows nothing of HTTP or users.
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
mod recent;
mod replay;
mod stored;
mod type_meta;
mod watch;
mod watcher;

pub(crate) use event::{CacheEvent, EventType, line as event_line};
pub(crate) use feed::{Caches, FeedError, custom_prefix};
pub(crate) use kind_cache::{KindCache, Page, Selected};
pub(crate) use object::{CachedObject, with_resource_version};
pub(crate) use objects::Layout;
pub(crate) use recent::recent_protobuf;
pub(crate) use replay::ResumeError;
pub(crate) use watch::{Change, Watch};
pub(crate) use watcher::Interest;
