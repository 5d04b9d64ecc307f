//! masters: the code that lets a server be one of several masters. It covers the server's member of the store, joining, backups, restore
//! and reset.
//!
//! This crate connects the store's membership with the cluster's certificates and with the API server, and leaves the rules of those three
//! to their own crates. It must not know the command line, which the binary turns into [`Options`]. Functions that make decisions have
//! typed errors. Procedures such as a join or a restore only report to an operator which step failed, as an `anyhow` chain.
//!
//! A new master verifies the cluster by the CA hash in its token, and calls `POST /xebec/masters`. It receives the files that all masters
//! share, encrypted with the token's secret. Its store member starts as a learner, and votes once it has caught up. The store holds the same
//! files, encrypted with the server token, and every rotation replaces them there (`keys`, ADR 0162).
//!
//! Each master keeps a heartbeat key under a lease (`heartbeat`). From these keys, the leader writes the endpoints of the Service
//! `default/kubernetes`. `directory` decides what a start or a command does to a master's files (ADR 0063). A restore or `reset` gives
//! the store a new cluster id, and `fencing` stops the former masters. A `witness` is a store member that has none of the shared files.

mod admission;
mod alarms;
pub mod api_vip;
pub mod backups;
mod ca_expiry;
mod certificates;
mod contents;
pub mod copy;
mod crash_loop;
pub mod data_dir;
mod deleted_tokens;
pub mod diff;
mod directory;
mod disk;
mod early_compaction;
mod embedded_store;
mod encryption;
mod endpoint;
mod fencing;
mod hand_over;
mod heartbeat;
mod import;
mod join;
mod join_client;
pub mod join_token;
mod journal;
mod json_file;
mod json_key;
pub mod keys;
mod known_tokens;
pub mod kubernetes_version;
mod leadership;
mod member;
pub mod metrics;
mod node_name;
mod options;
mod peers;
pub mod pre_shared;
pub mod preflight;
pub mod quorum;
pub mod redundancy;
mod rejoin;
mod reset;
mod retired;
pub mod settings;
mod staging;
mod start;
mod unstarted;
pub mod version;
mod versions;
pub mod witness;

pub use alarms::clear_obsolete as clear_obsolete_alarms;
pub use ca_expiry::monitor as monitor_ca_expiry;
pub use certificates::{CertificatesApi, PATH as CERTIFICATES_PATH};
pub use contents::Contents;
pub use crash_loop::CrashLoopBackoff;
pub use directory::{MasterDirectory, Purpose, Rejection, attend_restore, purpose_commands};
pub use disk::monitor as monitor_disk;
pub use embedded_store::EmbeddedStore;
pub use endpoint::Masters;
pub use fencing::{Fenced, notify_of_reset};
pub use heartbeat::{keep_heartbeat, keep_watching as watch_heartbeats};
pub use import::{Put, import};
pub use journal::JournalHost;
pub use leadership::watch_leadership;
pub use member::{Member, Timers, cannot_start, ended, failed_start, open, reset, socket_address, warn_about_two};
pub use options::Options;
pub use rejoin::request as request_rejoin;
pub use reset::restore::{Intent, Restore};
pub use reset::{Assurance, Recovered, others_have_quorum, promote, reset as reset_store};
pub use start::{Begun, await_purpose, begin, complete_restore};
pub use versions::check_versions;

/// The path under which masters join, are listed and removed.
pub const PATH: &str = "/xebec/masters";
