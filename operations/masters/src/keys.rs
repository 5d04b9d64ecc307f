//! The CAs, keys and server token that all masters share (docs/adr/0162).
//!
//! `decide` is the one rule that says which keys a master has. It gets them from this master's disk (`own`), and from a store or a snapshot
//! (`stored`). `stopped` applies the rule before the store opens, and `running` afterwards. `rotation` replaces the root key and the server
//! token.

mod bundle;
mod credential;
mod decide;
mod own;
pub mod rotation;
mod running;
mod stopped;
mod stored;

pub(crate) use bundle::Bundle;
pub(crate) use credential::Credential;
pub(crate) use own::{SAVED, bundle_on};
pub(crate) use running::Current;
pub use running::Keys;
pub(crate) use stopped::{Decision, Snapshot, for_join, for_reset, for_restore, prepare_start};
pub(crate) use stored::{KEY, NO_KEYS, is_stored};
