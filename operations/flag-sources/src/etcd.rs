//! etcd's flags, variables and configuration file, as settings of `xebec store`.

pub mod feature_gates;
mod file;
mod flags;
mod known_flags;
mod line;

pub use flags::{Argument, ROWS};
pub use known_flags::KnownFlags;
pub use line::{FlagNotices, Line};
