//! What makes a server one of several masters: its member of the store, how it joins, and how masters are listed and removed.
//!
//! It connects the store's membership with the cluster's certificates and the API; the rules of either are theirs.

mod bundle;
mod certificates;
mod disk;
mod endpoint;
mod join;
mod kept;
mod left_out;
mod life;
mod member;
mod node_name;
mod rejoin;
mod reset;
mod seal;
mod server_token;
mod settings;
mod staging;
mod versions;

pub use bundle::complete as complete_take_over;
pub use certificates::{CertificatesApi, PATH as CERTIFICATES_PATH};
pub use disk::monitor as monitor_disk;
pub use endpoint::Masters;
pub use join::begin;
pub use kept::{adopt, follow as follow_keys, keep_bundle};
pub use left_out::{LeftOut, present_reset, successor};
pub use life::{follow as follow_signs, keep_sign};
pub use member::{Member, await_majority, ended, open, reset, warn_about_two};
pub use rejoin::request as request_rejoin;
pub use reset::{Restore, reset as reset_store};
pub use settings::ClusterSettings;
pub use versions::Versions;

/// The path under which masters join, are listed and removed.
pub const PATH: &str = "/xebec/masters";
