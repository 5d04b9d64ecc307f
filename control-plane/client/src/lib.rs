//! api-client: the client through which the scheduler, the controllers and other components inside the process use the API.
//!
//! These components are clients like any other: every call names its user and goes through the API server's whole pipeline (authorization,
//! admission, validation), only without HTTP. This crate holds the interface to the API server ([`Backend`]), typed calls over it
//! ([`Client`]), shared informers ([`Informer`]), the work queue ([`WorkQueue`]) and the event recorder ([`EventRecorder`]). It also holds
//! the pure rules that several of these components must apply in the same way: [`storage`] (which volume matches which claim) and
//! [`devices`] (which ResourceClaims a pod uses). It does not depend on the API server's code, the store, or any controller.
//!
//! Upstream: `staging/src/k8s.io/client-go`.

mod admin_kind;
mod backend;
mod client;
mod deleted_claim;
pub mod devices;
mod events;
#[doc(hidden)]
pub mod fake;
mod informer;
mod kind;
mod label_index;
mod memoized;
mod missing;
mod pace;
mod pacer;
mod panics;
mod queue;
mod read;
mod reader;
pub mod storage;
mod unknown_fields;
mod writes;

pub use admin_kind::AdminKind;
pub use backend::{Backend, Call, RawEvent, User, Verb, WITHOUT_SPEC, WatchStream};
pub use client::{
    Client, DeleteOptions, Patch, Propagation, escape, is_already_exists, is_conflict, is_invalid, is_not_found,
};
pub use deleted_claim::{ClaimData, FormerVolume, recover_claim};
pub use event_recorder::EventType;
pub use events::EventRecorder;
pub use informer::{Change, Informer, Informers, ObjectKey, PartialMetadata, Summaries, Summary};
pub use kind::Kind;
pub use label_index::{Label, LabelIndex, SelectorIndex, label_pairs, shrink};
pub use memoized::Memoized;
pub use missing::wait_until_missing;
pub use pacer::Pacer;
pub use panics::Panics;
pub use queue::WorkQueue;
pub use reader::{ChangedObject, ChangedObjects, ObjectReader, Unparsed};
pub use writes::Writes;
