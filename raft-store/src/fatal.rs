//! Exits the process when continuing could lose or corrupt data.
//!
//! Not an orderly end on purpose: nothing may be written any more, least of all what destructors would write.

use std::fmt::Display;
use std::panic::{AssertUnwindSafe, catch_unwind};

/// Says what failed and what an operator should do, and ends the process with status 1.
#[allow(clippy::disallowed_methods)]
pub fn end_process(what: &str, error: &dyn Display) -> ! {
    let text = error.to_string();
    let advice = if crate::disk::is_disk_full(error) {
        "the disk is full: free up space and restart; no acknowledged write is lost"
    } else {
        "the state on disk is unknown to this process: check the disk, then restart"
    };
    tracing::error!(error = text, advice, "{what} failed; ending");
    eprintln!("{what} failed: {text}; ending: {advice}");
    std::process::exit(1)
}

/// Runs what others wait for without end: a panic in it is the end of the process.
pub fn ends_the_process<T>(what: &str, work: impl FnOnce() -> T) -> T {
    catch_unwind(AssertUnwindSafe(work))
        .unwrap_or_else(|_| end_process(what, &"panicked (see the message above)"))
}
