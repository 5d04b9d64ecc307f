//! The I/O that both the node agent and the node's network need: HTTP listeners, processes, the host's programs, and watches of the
//! API. This crate must not depend on pods, Services or the container runtime.

mod backoff;
pub mod connections;
mod process;
mod program;
pub mod subprocess;
mod watch;

pub use process::{Process, ProcessStat, async_fd, processes, same_file};
pub use program::{find_program, program_path, truncate};
pub use watch::{WatchFailure, is_complete, retrying_object_watch, retrying_watch};
